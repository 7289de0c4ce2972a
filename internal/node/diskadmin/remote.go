package diskadmin

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/shell"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/disklist"
)

// The users of the API are not root on the machine, so they can use only what its owner has
// offered. A forwarded request does not tell where it came from, so every such caller counts as
// remote.

// ChangeOffered implements api.OpChangeDisk.
func (a *Admin) ChangeOffered(ctx context.Context, request api.DiskRequest) (none api.DiskResult, err error) {
	a.changing.Lock()
	defer a.changing.Unlock()

	change, err := a.resolve(request)
	if err != nil {
		return none, err
	}
	checks := []func(context.Context, peerapi.DiskChange) error{
		a.check, a.checkLocks, a.checkLasts, a.checkOffered, a.checkContents,
	}
	for _, check := range checks {
		if err := check(ctx, change); err != nil {
			return none, err
		}
	}

	result := api.DiskResult{Effect: a.effect(change), Warnings: a.warnings(ctx, change)}
	if request.DryRun {
		return result, nil
	}

	// A browser that goes away must not leave the lost copies without their rebuild.
	detached := apiserver.WithCaller(a.ctx, apiserver.CallerOf(ctx))
	changed, err := a.perform(detached, change, a.cfg.Settings.Load())
	if err != nil {
		return none, err
	}
	for _, warning := range changed.Warnings {
		result.Warnings = append(result.Warnings, "The disk was changed, but "+warning+".")
	}
	return result, nil
}

// resolve validates a request, and confines it to the directories that the machine's owner has
// chosen. It looks at none of them, so a caller learns nothing about other paths.
func (a *Admin) resolve(request api.DiskRequest) (peerapi.DiskChange, error) {
	name := request.Name
	change := peerapi.DiskChange{Action: request.Action, Name: name, Force: request.Force, DryRun: request.DryRun}
	if !slices.Contains([]api.DiskAction{api.DiskAdd, api.DiskReplace, api.DiskRemove}, request.Action) {
		return change, api.Errorf(http.StatusBadRequest, "unknown action %q: use add, replace or remove", change.Action)
	}

	configured := a.cfg.Settings.Load()
	known := configured.DiskDir(name)
	old := a.cfg.Disks.Named(name)
	if old != nil {
		known = filepath.Clean(old.Dir.Path)
	}
	fastOnly := old != nil && old.IsFastOnly()
	if err := cluster.CheckName("disk", name); err != nil && !fastOnly {
		return change, api.Errorf(http.StatusBadRequest, "%v", err)
	}

	if request.Action == api.DiskRemove {
		if old == nil && len(a.cfg.Replicas.VolumesOn(name)) == 0 {
			return change, api.Errorf(http.StatusNotFound, "node %s has no disk named %s", a.cfg.Identity.Name, name)
		}
		return change, nil
	}

	change.Dir = known
	if request.Path != "" {
		change.Dir = filepath.Clean(request.Path)
	}
	switch {
	case change.Dir == "":
		return change, api.Errorf(http.StatusBadRequest, "disk %s is new to this node: also specify its path", name)
	case change.Dir == known, change.Dir == configured.DiskDir(name):
		return change, nil
	case fastOnly:
		return change, conflict("a fast part stays where it is configured: mount the SSD on %s", known)
	case !disklist.InMountDir(configured.Data, change.Dir):
		return change, conflict("mount the disk on a subdirectory of %s: only `holdfast node disk` on the node "+
			"can choose another place for disk %s", disklist.MountDir(configured.Data), name)
	}
	return change, nil
}

// checkLocks refuses to give up what may be the last copy of a locked snapshot. Without Force,
// check has found each volume on another node.
func (a *Admin) checkLocks(ctx context.Context, change peerapi.DiskChange) error {
	if !change.Force || change.Action == api.DiskAdd {
		return nil
	}

	for _, vol := range a.cfg.Replicas.VolumesOn(change.Name) {
		// At the zero time, every lock is in effect.
		if vol.CheckRemoteDiskLoss(time.Time{}) == nil {
			continue
		}

		agreed, _ := a.cfg.AgreedTime(ctx) // without a majority, no lock has ended
		if err := vol.CheckRemoteDiskLoss(agreed); err != nil {
			if !change.DryRun {
				by := apiserver.CallerOf(ctx).Name
				a.cfg.RecordEvent(event.Event{Kind: event.Refused, By: by, Text: err.Error()})
			}
			return err
		}
	}
	return nil
}

// checkLasts returns an error if a restart, or a return to release 1.0, would undo a change.
func (a *Admin) checkLasts(_ context.Context, change peerapi.DiskChange) error {
	name := change.Name
	if filepath.IsAbs(name) {
		return nil
	}

	configured := a.cfg.Settings.Load()
	if now, err := configured.RereadDisk(name); err != nil || now.DiskDir(name) != configured.DiskDir(name) {
		return conflict("%s has changed since the node started: check it, and restart the node first",
			configured.File())
	}
	if change.Dir != configured.DiskDir(name) && a.cfg.Member.State().Version < clusterversion.DiskOverrides {
		command := fmt.Sprintf("holdfast node disk %s %s %s", change.Action, name, shell.Quote(change.Dir))
		return conflict("release 1.0 would not know of this change: finalize the upgrade first, "+
			"or run `%s` on the node", strings.TrimSpace(command))
	}
	if change.Action == api.DiskRemove {
		return nil
	}

	if configured.DiskDir(name) == "" && configured.Fast[name] != "" {
		return conflict("the name %s stands for the data directory under `fast` in %s: choose another",
			name, configured.File())
	}
	return a.checkOwnDirectory(change)
}

// checkOffered returns an error for what only root on the machine may do: to use a directory on
// which no disk is mounted, or to give up a disk that may have users' files.
func (a *Admin) checkOffered(ctx context.Context, change peerapi.DiskChange) error {
	old := a.cfg.Disks.Named(change.Name)
	inUse := old != nil && old.InUse()
	if inUse && change.Action == api.DiskRemove {
		return checkNoAdoption(old)
	}
	if inUse || change.Action == api.DiskRemove {
		return nil
	}

	if found := a.examineInTime(ctx, change.Dir); found.Problem != "" {
		return conflict("%s", found.Problem)
	}
	return nil
}

// effect says what a change that has not been made yet does to copies and clients.
func (a *Admin) effect(change peerapi.DiskChange) (sentences []string) {
	say := func(format string, args ...any) { sentences = append(sentences, fmt.Sprintf(format, args...)) }
	node := a.cfg.Identity.Name

	switch {
	case change.Action == api.DiskRemove:
		say("Node %s stops using disk %s, which you can then unmount. The disk is not wiped.", node, change.Name)
	case change.Action == api.DiskReplace:
		say("Node %s uses %s as disk %s, and no longer accepts the old disk.", node, change.Dir, change.Name)
	case a.cfg.Disks.InUse(change.Name):
		say("Node %s already uses %s as disk %s, so nothing changes.", node, change.Dir, change.Name)
		return sentences
	default:
		say("Node %s uses %s as disk %s.", node, change.Dir, change.Name)
	}

	var volumes []string
	for _, vol := range a.cfg.Replicas.VolumesOn(change.Name) {
		volumes = append(volumes, vol.Spec.Name)
	}
	switch {
	case len(volumes) == 0 && change.Action == api.DiskRemove:
		say("The disk holds no copies, so clients notice nothing.")
	case len(volumes) == 0:
		say("It gets copies only of the volumes that are set to use disk %s. Clients stay mounted.", change.Name)
	case change.Action == api.DiskAdd:
		say("Its copies of %s start again and catch up. Clients stay mounted.", api.List(volumes))
	default:
		say("Its copies of %s are given up, and rebuilt from any that other nodes have.", api.List(volumes))
		say("Clients stay mounted. When the copying begins, they may wait as for a failover.")
	}
	return sentences
}

// warnings returns the risks of a change that has not been made yet.
func (a *Admin) warnings(ctx context.Context, change peerapi.DiskChange) []string {
	warnings := []string{}
	if change.Force && change.Action != api.DiskAdd {
		if volumes := a.servedNowhereElse(ctx, change.Name); len(volumes) > 0 {
			warnings = append(warnings, fmt.Sprintf("No other node serves %s. Data that only the old disk has is "+
				"lost, and clients may wait until you recover or restore it.", api.List(volumes)))
		}
	}

	old := a.cfg.Disks.Named(change.Name)
	if change.Action == api.DiskAdd && old != nil && old.Health().LostWrite {
		warnings = append(warnings, "The disk has failed a write. It must have been unmounted and mounted again "+
			"since then, so that the kernel has forgotten the data that it could not write.")
	}

	configured := a.cfg.Settings.Load()
	if filepath.IsAbs(change.Name) || change.Dir == configured.DiskDir(change.Name) {
		return warnings
	}
	if change.Dir != "" {
		warnings = append(warnings, restartWarnings(configured.Data, change.Dir)...)
	}
	if dir := configured.DiskDir(change.Name); dir != "" {
		warnings = append(warnings, fmt.Sprintf("The node's own configuration still has disk %s in %s. "+
			"The node ignores that entry until someone changes it.", change.Name, dir))
	}
	return warnings
}
