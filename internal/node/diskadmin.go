package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
)

// diskAdmin adds, replaces and removes the disks of a running node. A change is recorded before it
// is made, so a restart at any moment comes to the same result: a command edits the node's
// configuration file, and for the API, the node saves an override. Each change can be repeated.
type diskAdmin struct {
	replicas *replicas
	cluster  workflow.Cluster
	settings *atomic.Pointer[config.Local]
	tuning   Tuning

	changing wait.Mutex
}

// errDiskRemoved takes a disk out of use that an administrator has removed.
var errDiskRemoved = errors.New("it was removed")

// diskReportTimeout is how long a change waits for the cluster to record the node's disks.
const diskReportTimeout = 10 * time.Second

func diskConflict(format string, args ...any) error {
	return api.Errorf(http.StatusConflict, format, args...)
}

// change implements peerapi.OpChangeDisk. After an error, the node's disks are as they were.
func (a *diskAdmin) change(ctx context.Context, request peerapi.DiskChange) (peerapi.DiskChanged, error) {
	a.changing.Lock()
	defer a.changing.Unlock()

	if err := a.check(ctx, request); err != nil || request.DryRun {
		return peerapi.DiskChanged{}, err
	}
	configured, err := a.reread(request)
	if err != nil {
		return peerapi.DiskChanged{}, err
	}
	return a.perform(ctx, request, configured)
}

// perform makes a change that has been checked. It overrides the configured settings if they
// disagree with the change, and otherwise ends any override of that disk.
func (a *diskAdmin) perform(
	ctx context.Context, request peerapi.DiskChange, configured *config.Local,
) (none peerapi.DiskChanged, err error) {
	rs := a.replicas
	before := rs.disks.overrides
	if !filepath.IsAbs(request.Name) {
		if err := rs.disks.setOverrides(before.With(configured, request.Name, request.Dir)); err != nil {
			return none, diskConflict("%v", err)
		}
	}

	if request.Action == api.DiskRemove {
		err = a.remove(ctx, request.Name)
	} else {
		err = a.open(ctx, request, rs.disks.overrides.Apply(configured))
	}
	if err != nil {
		if undoErr := rs.disks.setOverrides(before); undoErr != nil {
			return none, diskConflict("%v. The node will try again at its next start, because it could not %v",
				err, undoErr)
		}
		return none, err
	}
	a.settings.Store(configured)
	rs.cluster.Changes.Signal()

	var result peerapi.DiskChanged
	if request.Action != api.DiskAdd {
		result = a.rebuildLost(ctx, request.Name)
	}
	if disk := rs.disks.named(request.Name); disk != nil && disk.fast() != nil && disk.fast().failed() != nil {
		result.Warnings = append(result.Warnings, "its fast part cannot be used: "+disk.fast().failed().Error())
	}
	if err := a.awaitRecorded(ctx); err != nil {
		result.Warnings = append(result.Warnings, "the cluster has not recorded the change yet: see `holdfast status`")
	}
	return result, nil
}

// check returns an error if a change makes no sense, or could lose data.
func (a *diskAdmin) check(ctx context.Context, request peerapi.DiskChange) error {
	rs := a.replicas
	name := request.Name
	old := rs.disks.named(name)
	working := old != nil && rs.disks.works(old)
	other := rs.disks.at(request.Dir)

	switch {
	case durable.IsWitness(rs.id.Node):
		return diskConflict("a witness stores no data, so it needs no disks")
	case name == dataDirName:
		return diskConflict("the data directory is replaced together with its node: see `holdfast node replace --help`")
	case request.Action == api.DiskRemove:
		return a.checkRemove(ctx, request, old)
	case other != nil && other != old:
		return diskConflict("the node already uses %s: give the disk its own directory", request.Dir)
	case working && other != old:
		return diskConflict("disk %s is working, in %s: add the new disk under another name, and move the volumes "+
			"with `holdfast volume set VOLUME --disk`", name, old.dir.Path)
	case old == nil && filepath.IsAbs(name):
		return diskConflict("%s is not a fast part of this node: name the disk first, as in `big %[1]s`", name)
	case request.Action == api.DiskAdd:
		return nil
	case request.Action != api.DiskReplace:
		return api.Errorf(http.StatusBadRequest, "unknown action %q", request.Action)
	case working && !slices.ContainsFunc(a.volumesOn(name), a.isLost):
		return diskConflict("disk %s is working, so there is nothing to replace", name)
	default:
		return a.checkExpendable(ctx, request)
	}
}

func (a *diskAdmin) checkRemove(ctx context.Context, request peerapi.DiskChange, disk *dataDisk) error {
	name := request.Name
	if filepath.IsAbs(name) {
		return diskConflict("to give up a fast part, remove it from `fast` in the configuration file, and restart")
	}
	if disk != nil && disk.failed() == nil {
		return a.checkEmpty(disk)
	}

	if err := a.checkUnwanted(name); err != nil {
		return err
	}
	return a.checkExpendable(ctx, request)
}

// checkUnwanted returns an error if the configuration of a volume or of another disk needs a disk.
func (a *diskAdmin) checkUnwanted(name string) error {
	rs := a.replicas
	var volumes []string
	for _, vol := range rs.cluster.State().Volumes {
		if vol.Spec.Disk == name && slices.Contains(vol.Members, rs.id.Node) {
			volumes = append(volumes, vol.Spec.Name)
		}
	}
	if len(volumes) > 0 {
		return diskConflict("disk %s holds %s: empty it first with `holdfast volume set %s --disk OTHER`",
			name, api.List(volumes), volumes[0])
	}

	for _, disk := range rs.disks.all() {
		if fast := disk.fast(); fast != nil && fast.name == name {
			return diskConflict("disk %s is the fast part of %s: remove that from `fast` in the configuration file "+
				"first, and restart", name, config.DescribeDisk(disk.name))
		}
	}
	return nil
}

// checkEmpty returns an error if a working disk holds anything of value.
func (a *diskAdmin) checkEmpty(disk *dataDisk) error {
	if err := a.checkUnwanted(disk.name); err != nil {
		return err
	}
	if volumes := a.volumesOn(disk.name); len(volumes) > 0 {
		return diskConflict("volume %s has not left disk %s yet: `holdfast status` shows the progress",
			volumes[0].Spec.Name, disk.name)
	}
	if fast := disk.fast(); fast != nil && fast.isFastOnly() {
		for _, vol := range a.volumesOn(fast.name) {
			if home := a.replicas.disks.named(a.replicas.diskOf(vol)); home != nil && home.fast() != fast {
				return diskConflict("the log and metadata of volume %s have not left %s yet: "+
					"`holdfast status` shows the progress", vol.Spec.Name, fast.name)
			}
		}
	}

	// The command checks datadir.Adopted, which only root can read.
	valuable := []string{datadir.Volumes, datadir.Kept, datadir.Restored, datadir.Released, datadir.FastParts}
	for _, name := range valuable {
		if entries, _ := os.ReadDir(disk.dir.Join(name)); len(entries) > 0 { // it usually does not exist
			return diskConflict("disk %s still has %s: wait for any restore or release, or delete it if you no "+
				"longer need it", disk.name, disk.dir.Join(name, entries[0].Name()))
		}
	}
	return nil
}

// checkExpendable returns an error unless other nodes serve all volumes that are on a failed disk.
func (a *diskAdmin) checkExpendable(ctx context.Context, request peerapi.DiskChange) error {
	if request.Force {
		return nil
	}
	if volumes := a.servedNowhereElse(ctx, request.Name); len(volumes) > 0 {
		return diskConflict("no other node serves volume %s, so disk %s may have its only current copy. "+
			"If the disk can be mounted, run `holdfast node disk add %[2]s`. To give up its data, add --force",
			volumes[0], request.Name)
	}
	return nil
}

// servedNowhereElse names the volumes on a device that no other node serves.
func (a *diskAdmin) servedNowhereElse(ctx context.Context, device string) (names []string) {
	volumes := a.volumesOn(device)
	if len(volumes) == 0 {
		return nil
	}

	status := a.cluster.Status(ctx, false /* local */)
	for _, vol := range volumes {
		if live := status.Volume(vol.Spec.Name); live == nil || !live.Serving || live.Leader == status.Node {
			names = append(names, vol.Spec.Name)
		}
	}
	return names
}

// volumesOn returns the volumes whose replicas have files on the named device.
func (a *diskAdmin) volumesOn(name string) (volumes []*cluster.Volume) {
	rs := a.replicas
	state := rs.cluster.State()
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if !slices.Contains(vol.ReplicaNodes(), rs.id.Node) {
			continue
		}

		var fast *dataDisk
		if disk, err := rs.disks.usable(rs.diskOf(vol)); err == nil {
			fast, _ = rs.disks.fastOf(disk.dir.Volume(vol.Spec.Name, vol.ID)) // opening reports the error
		}
		if rs.diskOf(vol) == name || (fast != nil && fast.name == name) {
			volumes = append(volumes, vol)
		}
	}
	return volumes
}

// reread returns the node's settings with the change, or an error if a restart would undo it.
func (a *diskAdmin) reread(request peerapi.DiskChange) (*config.Local, error) {
	current := a.settings.Load()
	if filepath.IsAbs(request.Name) {
		return current, nil
	}

	settings, err := current.RereadDisk(request.Name)
	if err != nil {
		return nil, diskConflict("%v", err)
	}
	if settings.DiskDir(request.Name) != request.Dir {
		return nil, diskConflict("the node would undo this change at its next start, because it takes disk %s "+
			"from a --disk flag or from %s. Change the flag and restart the node, or name that file with --config",
			request.Name, current.File())
	}
	if a.replicas.disks.isWorking(request.Name) && request.Dir != "" &&
		settings.FastDir(request.Name) != current.FastDir(request.Name) {
		return nil, diskConflict("to change the fast part of a disk that is in use, edit `fast` in %s, and restart",
			current.File())
	}
	return settings, a.checkOwnDirectory(request)
}

// checkOwnDirectory returns an error if a disk would overlap another, which may be in no file.
func (a *diskAdmin) checkOwnDirectory(request peerapi.DiskChange) error {
	inEffect := a.replicas.disks.overrides.Apply(a.settings.Load())
	if err := inEffect.WithDisk(request.Name, request.Dir, "" /* fast */).CheckDisks(); err != nil {
		return diskConflict("%v", err)
	}
	return nil
}

// open starts to use a disk, in place of any failed one of that name.
func (a *diskAdmin) open(ctx context.Context, request peerapi.DiskChange, settings *config.Local) error {
	rs := a.replicas
	old := rs.disks.named(request.Name)
	if old != nil && old.failed() == nil {
		return nil
	}
	if old != nil {
		if err := a.checkStopped(old); err != nil {
			return err
		}
		old.unlock()
	}

	disk := newDisk(request.Name, request.Dir, settings, a.tuning, rs.log)
	if request.Action == api.DiskReplace {
		if err := a.checkFits(ctx, request, disk); err != nil {
			return err
		}

		declaration := disk.dir.Join(datadir.NewDisk)
		if err := os.WriteFile(declaration, nil, 0o600); err != nil {
			return diskConflict("the node cannot write to the new disk: %v", err)
		}
		defer func() { _ = os.Remove(declaration) }() // it must not outlive a failure
	}
	if err := rs.disks.openOne(disk); err != nil {
		if request.Action == api.DiskReplace {
			return diskConflict("%v", err)
		}
		return diskConflict("%v. If this is an empty disk in place of a dead one, use `holdfast node disk replace`",
			err)
	}
	newFast := rs.disks.openFastOf(disk, settings, a.tuning, rs.log)

	rs.reconciling.Lock()
	rs.disks.exchange(old, disk)
	rs.disks.findRetired(settings, a.tuning, rs.log)
	a.reopenSoon()
	rs.reconciling.Unlock()

	for _, device := range []*dataDisk{disk, newFast} {
		if device != nil {
			rs.work.Go(func() { rs.disks.watch(rs.ctx, device) })
		}
	}
	if request.Action == api.DiskReplace {
		a.note(ctx, "now uses disk %s in %s, in place of a failed one", disk.name, disk.dir.Path)
	} else {
		a.note(ctx, "now uses disk %s in %s", disk.name, disk.dir.Path)
	}
	return nil
}

// checkFits returns an error if a new disk is too small for the volumes of the one that it
// replaces. That of a fast part is not checked, because its volumes can do without it.
func (a *diskAdmin) checkFits(ctx context.Context, request peerapi.DiskChange, disk *dataDisk) error {
	_, size, err := disk.space.Space()
	if err != nil || request.Force {
		return nil // opening reports the error
	}

	var used, reserve uint64
	status := a.cluster.Status(ctx, false /* local */)
	for _, vol := range a.volumesOn(disk.name) {
		if live := status.Volume(vol.Spec.Name); live != nil && vol.Spec.Disk == disk.name {
			used += live.UsedBytes
			reserve = max(reserve, uint64(vol.Spec.Reserve))
		}
	}
	if size < used+reserve {
		return diskConflict("the new disk has %s, but its volumes need %s and a reserve of %s: use a larger one. "+
			"If its file system compresses, you can skip all checks with --force",
			humanize.IBytes(size), humanize.IBytes(used), humanize.IBytes(reserve))
	}
	return nil
}

// reopenSoon ends the pause of the replicas that have stopped with their disk, and are closed.
func (a *diskAdmin) reopenSoon() {
	rs := a.replicas
	rs.mu.Lock()
	defer rs.mu.Unlock()

	maps.DeleteFunc(rs.openErrors, func(_ uint32, err error) bool {
		stopped, ok := errors.AsType[*volumeserver.StoppedError](err)
		return ok && errors.Is(err, errDiskUnusable) && wait.Ended(stopped.Closed())
	})
}

// checkStopped returns an error while a replica on a failed device has yet to be taken out of use.
func (a *diskAdmin) checkStopped(device *dataDisk) error {
	rs := a.replicas
	stopped := func() bool {
		return !slices.ContainsFunc(rs.servers(), func(server *volumeserver.Server) bool {
			return server.Disk() == &device.space || server.Fast() == &device.space
		})
	}

	limited, cancel := pace.WithTimeout(rs.ctx, closeTimeout)
	defer cancel()
	for !stopped() {
		if !wait.Pause(limited, workflow.DefaultPoll) {
			return diskConflict("the copies on disk %s have not stopped: try again, or restart the node", device.name)
		}
	}
	return nil
}

// remove stops using a disk.
func (a *diskAdmin) remove(ctx context.Context, name string) error {
	rs := a.replicas
	disk := rs.disks.named(name)
	if disk == nil {
		return nil
	}
	working := disk.failed() == nil
	if !working {
		if err := a.checkStopped(disk); err != nil {
			return err
		}
	}

	rs.reconciling.Lock()
	defer rs.reconciling.Unlock()

	// A volume may have been placed on the disk since the first check.
	if working {
		if err := a.checkEmpty(disk); err != nil {
			return err
		}
	}
	if err := rs.disks.data.dir.Unclaim(name); err != nil {
		return err
	}

	disk.failure.CompareAndSwap(nil, &errDiskRemoved)
	rs.disks.exchange(disk, nil)
	disk.unlock()
	if working {
		disk.dir.RemoveMark()
	}
	a.releaseFast(disk.fast())
	a.note(ctx, "no longer uses disk %s", name)
	return nil
}

// releaseFast stops using the fast part of a removed disk, which may be nil, unless it has another
// use.
func (a *diskAdmin) releaseFast(fast *dataDisk) {
	if fast == nil || !fast.isFastOnly() {
		return
	}
	if a.checkUnwanted(fast.name) != nil || len(a.volumesOn(fast.name)) > 0 {
		return
	}

	fast.failure.CompareAndSwap(nil, &errDiskRemoved)
	a.replicas.disks.exchange(fast, nil)
	fast.unlock()
}

// isLost reports whether this node's replica of a volume has lost files with a disk, and has not
// begun to get them back.
func (a *diskAdmin) isLost(vol *cluster.Volume) bool {
	rs := a.replicas
	member, openErr := rs.lookup(vol.ID)
	_, existed := rs.ledger.Get(uint64(vol.ID))
	if !existed || !slices.Contains(vol.Members, rs.id.Node) {
		return false
	}
	if member != nil {
		return member.Raft().Status().Role == core.RoleBlank
	}

	disk := rs.disks.named(rs.diskOf(vol))
	if disk == nil || errors.Is(openErr, core.ErrFilesGone) {
		return true
	}
	if disk.failed() != nil {
		return false
	}
	located, err := fastpart.Locate(disk.dir.Volume(vol.Spec.Name, vol.ID))
	if err == nil {
		_, err = os.Stat(filepath.Join(located, fastpart.MemberFile))
	}
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, fastpart.ErrMissing)
}

// rebuildLost has the cluster rebuild the replicas that were on a disk which is gone.
func (a *diskAdmin) rebuildLost(ctx context.Context, name string) (result peerapi.DiskChanged) {
	rs := a.replicas
	for _, vol := range a.volumesOn(name) {
		// While a volume has the members with which it was created, one of them can start without
		// files. That needs no change of members, for which the others may be too few.
		hasFirstMembers := vol.Changes == 0 && len(vol.DataMembers()) > 1
		recoversByItself := hasFirstMembers && rs.diskOf(vol) == name && rs.disks.isWorking(name)
		if recoversByItself || slices.Contains(vol.Rebuild, rs.id.Node) {
			result.Rebuilding = append(result.Rebuilding, vol.Spec.Name)
			continue
		}
		if !a.isLost(vol) {
			continue
		}

		why := "disk " + name + " was lost"
		rebuild := &cluster.RebuildCopy{Volume: vol.Spec.Name, Node: rs.id.Name, Why: why, Discard: true}
		outcome, err := a.cluster.Do(ctx, apiserver.CallerOf(ctx).Name, cluster.Command{RebuildCopy: rebuild})
		if err := errors.Join(err, outcome.Err()); err != nil {
			result.Warnings = append(result.Warnings, fmt.Sprintf("volume %s is not rebuilt: %v", vol.Spec.Name, err))
			continue
		}
		result.Rebuilding = append(result.Rebuilding, vol.Spec.Name)
	}
	return result
}

// awaitRecorded waits until the cluster knows this node's disks, so that volumes can use them.
func (a *diskAdmin) awaitRecorded(ctx context.Context) error {
	rs := a.replicas
	limited, cancel := context.WithTimeout(ctx, diskReportTimeout+pace.From(rs.ctx).Slack())
	defer cancel()

	return rs.cluster.Changes.Until(limited, func() bool {
		self := rs.cluster.State().Node(rs.id.Node)
		return self != nil && slices.Equal(self.Disks, rs.disks.workingNames())
	})
}

func (a *diskAdmin) note(ctx context.Context, format string, args ...any) {
	a.replicas.recordEvent(event.Event{
		Kind: event.Node,
		Node: a.replicas.id.Name,
		By:   apiserver.CallerOf(ctx).Name,
		Text: fmt.Sprintf(format, args...),
	})
}
