// Package diskadmin adds, replaces and removes the disks of a running node.
//
// A change comes either from root's command on the machine, or from a user of the API. Both pass
// the checks in checks.go. The second is also confined to what the machine's owner has offered
// (remote.go and offers.go).
//
// A change is recorded before it is made, so that a restart does not undo it: a command edits the
// node's configuration file, and for the API, the node saves an override (package disklist). Each
// change can be repeated.
package diskadmin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/disklist"
	"holdfast/internal/node/replicas"
	"holdfast/internal/storage/datadir"
)

// Config connects an Admin to its node.
type Config struct {
	Identity *identity.Identity
	Disks    *disk.Set
	Replicas *replicas.Manager
	Member   *clustergroup.Member
	Cluster  workflow.Cluster
	// Settings is the node's configuration, with the disks that commands have changed in its file.
	Settings *atomic.Pointer[config.Local]
	// Overrides is the result of LoadOverrides.
	Overrides disklist.Overrides

	// AgreedTime returns a time that a majority of the nodes has reached.
	AgreedTime func(context.Context) (time.Time, error)
	// RecordEvent records an event in the background.
	RecordEvent func(event.Event)
	// IsMountPoint, if not nil, replaces the test of whether a disk is mounted on a directory.
	IsMountPoint func(dir string) bool
}

// Admin makes the changes of one node's disks, one at a time.
type Admin struct {
	cfg Config
	ctx context.Context // canceled when the node stops

	changing  wait.Mutex
	overrides disklist.Overrides // guarded by changing
}

// New returns an Admin for a node that runs until ctx is done.
func New(ctx context.Context, cfg Config) *Admin {
	if cfg.IsMountPoint == nil {
		cfg.IsMountPoint = isMountPoint
	}
	return &Admin{cfg: cfg, ctx: ctx, overrides: cfg.Overrides}
}

// LoadOverrides returns the changes that were made through the API, and that the configuration has
// not superseded since.
func LoadOverrides(configured *config.Local, log *slog.Logger) (disklist.Overrides, error) {
	stored, err := disklist.Load(configured.Data)
	if err != nil {
		return nil, err
	}

	// A superseded override would apply again if the file were changed back.
	current := stored.Current(configured)
	if maps.Equal(current, stored) {
		return stored, nil
	}
	if err := current.Save(configured.Data); err != nil {
		log.Warn("failed to forget the changes of disks that the configuration file has superseded", "err", err)
		return stored, nil
	}
	return current, nil
}

// setOverrides durably replaces the overrides. It needs no space unless they change.
func (a *Admin) setOverrides(next disklist.Overrides) error {
	if maps.Equal(next, a.overrides) {
		return nil
	}
	if err := next.Save(a.cfg.Disks.Data().Dir.Path); err != nil {
		return err
	}
	a.overrides = next
	return nil
}

func conflict(format string, args ...any) error {
	return api.Errorf(http.StatusConflict, format, args...)
}

// Change implements peerapi.OpChangeDisk, for root's command. After an error, the node's disks are
// as they were.
func (a *Admin) Change(ctx context.Context, change peerapi.DiskChange) (none peerapi.DiskChanged, err error) {
	a.changing.Lock()
	defer a.changing.Unlock()

	if err := a.check(ctx, change); err != nil {
		return none, err
	}

	// The command gives the directory to the service only after its dry run.
	err = a.checkContents(ctx, change)
	if change.DryRun && isUnprepared(err) {
		err = nil
	}
	if err != nil || change.DryRun {
		return none, err
	}

	configured, err := a.reread(change)
	if err != nil {
		return none, err
	}
	return a.perform(ctx, change, configured)
}

// reread returns the node's settings with the change, or an error if a restart would undo it.
func (a *Admin) reread(change peerapi.DiskChange) (*config.Local, error) {
	current := a.cfg.Settings.Load()
	if filepath.IsAbs(change.Name) {
		return current, nil
	}

	settings, err := current.RereadDisk(change.Name)
	if err != nil {
		return nil, conflict("%v", err)
	}
	if settings.DiskDir(change.Name) != change.Dir {
		return nil, conflict("the node would undo this change at its next start, because it takes disk %s "+
			"from a --disk flag or from %s. Change the flag and restart the node, or name that file with --config",
			change.Name, current.File())
	}

	changesFastPart := change.Dir != "" && settings.FastDir(change.Name) != current.FastDir(change.Name)
	if changesFastPart && a.cfg.Disks.InUse(change.Name) {
		return nil, conflict("to change the fast part of a disk that is in use, edit `fast` in %s, and restart",
			current.File())
	}
	return settings, a.checkOwnDirectory(change)
}

// perform makes a change that has been checked. It overrides the configured settings if they
// disagree with the change, and otherwise ends any override of that disk.
func (a *Admin) perform(
	ctx context.Context, change peerapi.DiskChange, configured *config.Local,
) (none peerapi.DiskChanged, err error) {
	before := a.overrides
	if !filepath.IsAbs(change.Name) {
		if err := a.setOverrides(before.With(configured, change.Name, change.Dir)); err != nil {
			return none, conflict("%v", err)
		}
	}

	if change.Action == api.DiskRemove {
		err = a.remove(ctx, change.Name)
	} else {
		err = a.add(ctx, change, a.overrides.Apply(configured))
	}
	if err != nil {
		if undoErr := a.setOverrides(before); undoErr != nil {
			return none, conflict("%v. The node will try again at its next start, because it could not %v",
				err, undoErr)
		}
		return none, conflict("%v", err)
	}
	a.cfg.Settings.Store(configured)

	// Only an attempt to open a replica shows whether it has lost its files.
	a.cfg.Replicas.Settle(ctx)

	var result peerapi.DiskChanged
	if change.Action != api.DiskAdd {
		result = a.rebuildLost(ctx, change.Name)
	}
	if added := a.cfg.Disks.Named(change.Name); added != nil && added.Fast() != nil {
		if health := added.Fast().Health(); !health.Responds() {
			result.Warnings = append(result.Warnings, "its fast part cannot be used: "+health.Why.Error())
		}
	}
	if err := a.awaitRecorded(ctx); err != nil {
		result.Warnings = append(result.Warnings, "the cluster has not recorded the change yet: see `holdfast status`")
	}
	return result, nil
}

// add starts to use a disk, in place of any of that name that is out of use.
func (a *Admin) add(ctx context.Context, change peerapi.DiskChange, settings *config.Local) error {
	disks := a.cfg.Disks
	if old := disks.At(change.Dir); old != nil && old.InUse() {
		return nil
	}

	candidate := disks.Candidate(change.Name, change.Dir, settings)
	intent, err := a.intentOf(ctx, change, candidate)
	if err != nil {
		return err
	}
	if err := disks.Add(ctx, candidate, intent, settings); err != nil {
		return err
	}

	switch intent {
	case datadir.TakeOver:
		a.note(ctx, "now uses disk %s in %s, which it has taken over from a former node", change.Name, change.Dir)
	case datadir.Replace:
		a.note(ctx, "now uses disk %s in %s, in place of a failed one", change.Name, change.Dir)
	default:
		a.note(ctx, "now uses disk %s in %s", change.Name, change.Dir)
	}
	return nil
}

// remove stops using a disk, and its fast part unless that has another use.
func (a *Admin) remove(ctx context.Context, name string) error {
	disks := a.cfg.Disks
	removed := disks.Named(name)
	if removed == nil {
		return nil
	}

	// A volume may have been placed on the disk since the first check.
	if err := disks.Remove(ctx, removed, func() error { return a.checkEmpty(removed) }); err != nil {
		return err
	}
	a.note(ctx, "no longer uses disk %s", name)

	fast := removed.Fast()
	if fast == nil || !fast.IsFastOnly() {
		return nil
	}
	if a.checkUnwanted(fast.Name) != nil || len(a.cfg.Replicas.VolumesOn(fast.Name)) > 0 {
		return nil
	}
	if err := disks.Remove(ctx, fast, func() error { return nil }); err != nil {
		fast.Dir.Log.Warn("failed to release the fast part of a removed disk", "err", err)
	}
	return nil
}

// rebuildLost has the cluster rebuild the replicas that were on a disk which is gone.
func (a *Admin) rebuildLost(ctx context.Context, name string) (result peerapi.DiskChanged) {
	self := a.cfg.Identity
	for _, vol := range a.cfg.Replicas.VolumesOn(name) {
		// While a volume has the members with which it was created, one of them can start without
		// files. That needs no change of members, for which the others may be too few.
		hasFirstMembers := vol.Changes == 0 && len(vol.DataMembers()) > 1
		recoversByItself := hasFirstMembers && a.cfg.Replicas.DiskOf(vol) == name && a.cfg.Disks.InUse(name)
		if recoversByItself || slices.Contains(vol.Rebuild, self.Node) {
			result.Rebuilding = append(result.Rebuilding, vol.Spec.Name)
			continue
		}
		if !a.cfg.Replicas.IsLost(vol) {
			continue
		}

		why := "disk " + name + " was lost"
		rebuild := &cluster.RebuildCopy{Volume: vol.Spec.Name, Node: self.Name, Why: why, Discard: true}
		outcome, err := a.cfg.Cluster.Do(ctx, apiserver.CallerOf(ctx).Name, cluster.Command{RebuildCopy: rebuild})
		if err := errors.Join(err, outcome.Err()); err != nil {
			result.Warnings = append(result.Warnings, fmt.Sprintf("volume %s is not rebuilt: %v", vol.Spec.Name, err))
			continue
		}
		result.Rebuilding = append(result.Rebuilding, vol.Spec.Name)
	}
	return result
}

// reportTimeout is how long a change waits for the cluster to record the node's disks.
const reportTimeout = 10 * time.Second

// awaitRecorded waits until the cluster knows this node's disks, so that volumes can use them.
func (a *Admin) awaitRecorded(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, reportTimeout+pace.From(a.ctx).Slack())
	defer cancel()

	return a.cfg.Member.Changes.Until(limited, func() bool {
		self := a.cfg.Member.State().Node(a.cfg.Identity.Node)
		return self != nil && slices.Equal(self.Disks, a.cfg.Disks.NamesInUse())
	})
}

func (a *Admin) note(ctx context.Context, format string, args ...any) {
	a.cfg.RecordEvent(event.Event{
		Kind: event.Node,
		Node: a.cfg.Identity.Name,
		By:   apiserver.CallerOf(ctx).Name,
		Text: fmt.Sprintf(format, args...),
	})
}
