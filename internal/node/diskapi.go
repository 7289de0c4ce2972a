package node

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
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/shell"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/disklist"
)

// diskAPI implements the public operations on disks. Unlike the commands, their callers are not
// root on the machine, so they can use only what its owner has offered. A forwarded request does
// not tell where it came from, so every caller counts as remote.
type diskAPI struct {
	*diskAdmin
	node *Node
}

func diskRoutes(node *Node) []apiserver.Route {
	disks := diskAPI{diskAdmin: node.diskAdmin, node: node}
	list := func(context.Context, api.None) (api.AvailableDisks, error) { return disks.available() }
	return []apiserver.Route{
		apiserver.Handle(peerapi.OpChangeDisk, node.diskAdmin.change),
		onNodeWithDisks(node, api.OpAvailableDisks, list),
		onNodeWithDisks(node, api.OpChangeDisk, disks.changeOffered),
	}
}

// onNodeWithDisks returns a route that runs an operation on the data node in its path.
func onNodeWithDisks[In, Out any](
	node *Node, op api.Op[In, Out], run func(context.Context, In) (Out, error),
) apiserver.Route {
	return apiserver.HandleNamed(op, func(ctx context.Context, name string, options In) (none Out, err error) {
		state, err := node.cluster.AwaitState(ctx)
		if err != nil {
			return none, err
		}

		target := state.NodeNamed(name)
		switch {
		case target == nil:
			return none, api.ErrorFrom(cause.Missing("node", name, "node %q not found", name))
		case target.Role == cluster.RoleWitness:
			return none, diskConflict("a witness stores no data, so it needs no disks")
		case target.Number == node.id.Node:
			return run(ctx, options)
		case apiserver.Forwarded(ctx):
			return none, diskConflict("node %s has just been replaced: try again", name)
		case target.MaxVersion < clusterversion.DiskOverrides:
			return none, diskConflict("the release on node %s cannot change disks while it runs: upgrade it", name)
		}

		client, err := node.peers.Client(target.Number, apiserver.CallerOf(ctx).Name)
		if err != nil {
			return none, err
		}
		result, err := op.CallNamed(ctx, client.Conn, name, options)
		if err != nil && api.HTTPStatus(err) == 0 {
			return none, api.Errorf(http.StatusServiceUnavailable,
				"node %s did not respond (%v): try again when it is up", name, err)
		}
		return result, err
	})
}

// changeOffered implements api.OpChangeDisk.
func (a diskAPI) changeOffered(ctx context.Context, request api.DiskRequest) (none api.DiskResult, err error) {
	a.changing.Lock()
	defer a.changing.Unlock()

	change, err := a.resolve(request)
	if err != nil {
		return none, err
	}
	checks := []func(context.Context, peerapi.DiskChange) error{a.check, a.checkLocks, a.checkLasts, a.checkContents}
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
	detached := apiserver.WithCaller(a.replicas.ctx, apiserver.CallerOf(ctx))
	changed, err := a.perform(detached, change, a.settings.Load())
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
func (a diskAPI) resolve(request api.DiskRequest) (peerapi.DiskChange, error) {
	name := request.Name
	change := peerapi.DiskChange{Action: request.Action, Name: name, Force: request.Force, DryRun: request.DryRun}
	if !slices.Contains([]api.DiskAction{api.DiskAdd, api.DiskReplace, api.DiskRemove}, request.Action) {
		return change, api.Errorf(http.StatusBadRequest, "unknown action %q: use add, replace or remove", change.Action)
	}

	configured := a.settings.Load()
	known := configured.DiskDir(name)
	old := a.replicas.disks.named(name)
	if old != nil {
		known = filepath.Clean(old.dir.Path)
	}
	fastOnly := old != nil && old.isFastOnly()
	if err := cluster.CheckName("disk", name); err != nil && !fastOnly {
		return change, api.Errorf(http.StatusBadRequest, "%v", err)
	}

	if request.Action == api.DiskRemove {
		if old == nil && len(a.volumesOn(name)) == 0 {
			return change, api.Errorf(http.StatusNotFound, "node %s has no disk named %s", a.node.id.Name, name)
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
		return change, diskConflict("a fast part stays where it is configured: mount the SSD on %s", known)
	case !disklist.InMountDir(configured.Data, change.Dir):
		return change, diskConflict("mount the disk on a subdirectory of %s: only `holdfast node disk` on the node "+
			"can choose another place for disk %s", disklist.MountDir(configured.Data), name)
	}
	return change, nil
}

// checkLocks refuses to give up what may be the last copy of a locked snapshot. Without Force,
// diskAdmin.check has found each volume on another node.
func (a diskAPI) checkLocks(ctx context.Context, change peerapi.DiskChange) error {
	if !change.Force || change.Action == api.DiskAdd {
		return nil
	}

	for _, vol := range a.volumesOn(change.Name) {
		// At the zero time, every lock is in effect.
		if vol.CheckRemoteDiskLoss(time.Time{}) == nil {
			continue
		}

		agreed, _ := a.node.agreedTime(ctx) // without a majority, no lock has ended
		if err := vol.CheckRemoteDiskLoss(agreed); err != nil {
			if !change.DryRun {
				by := apiserver.CallerOf(ctx).Name
				a.node.recordEvent(event.Event{Kind: event.Refused, By: by, Text: err.Error()})
			}
			return err
		}
	}
	return nil
}

// checkLasts returns an error if a restart, or a return to release 1.0, would undo a change.
func (a diskAPI) checkLasts(_ context.Context, change peerapi.DiskChange) error {
	name := change.Name
	if filepath.IsAbs(name) {
		return nil
	}

	configured := a.settings.Load()
	if now, err := configured.RereadDisk(name); err != nil || now.DiskDir(name) != configured.DiskDir(name) {
		return diskConflict("%s has changed since the node started: check it, and restart the node first",
			configured.File())
	}
	if change.Dir != configured.DiskDir(name) && a.node.state().Version < clusterversion.DiskOverrides {
		command := fmt.Sprintf("holdfast node disk %s %s %s", change.Action, name, shell.Quote(change.Dir))
		return diskConflict("release 1.0 would not know of this change: finalize the upgrade first, "+
			"or run `%s` on the node", strings.TrimSpace(command))
	}
	if change.Action == api.DiskRemove {
		return nil
	}

	if configured.DiskDir(name) == "" && configured.Fast[name] != "" {
		return diskConflict("the name %s stands for the data directory under `fast` in %s: choose another",
			name, configured.File())
	}
	return a.checkOwnDirectory(change)
}

// checkContents returns an error unless the disk is what the action expects.
func (a diskAPI) checkContents(ctx context.Context, change peerapi.DiskChange) error {
	disks := a.replicas.disks
	old := disks.named(change.Name)
	working := disks.isWorking(change.Name)
	if working && change.Action == api.DiskRemove {
		return checkNoAdoption(old)
	}
	if working || change.Action == api.DiskRemove {
		return nil
	}

	// A directory keeps its mark when it becomes a fast part, or ceases to be one.
	found := a.examine(change.Dir)
	involvesFastPart := filepath.IsAbs(found.Disk) || filepath.IsAbs(change.Name)
	roleChanged := involvesFastPart && old != nil && old == disks.at(change.Dir)

	switch {
	case found.Problem != "":
		return diskConflict("%s", found.Problem)
	case found.Disk != "" && found.Disk != change.Name && !roleChanged:
		return diskConflict("%s is disk %s of this node: add it under that name, or format it", change.Dir, found.Disk)
	case found.Disk == "" && old != nil && change.Action == api.DiskAdd:
		return diskConflict("%s is empty: if it takes the place of the dead disk %s, replace that disk instead",
			change.Dir, change.Name)
	case change.Action == api.DiskReplace:
		return a.checkFits(ctx, change, newDisk(change.Name, change.Dir, a.settings.Load(), a.tuning, a.replicas.log))
	}
	return nil
}

// effect says what a change that has not been made yet does to copies and clients.
func (a diskAPI) effect(change peerapi.DiskChange) (sentences []string) {
	say := func(format string, args ...any) { sentences = append(sentences, fmt.Sprintf(format, args...)) }
	node := a.node.id.Name

	switch {
	case change.Action == api.DiskRemove:
		say("Node %s stops using disk %s, which you can then unmount. The disk is not wiped.", node, change.Name)
	case change.Action == api.DiskReplace:
		say("Node %s uses %s as disk %s, and no longer accepts the old disk.", node, change.Dir, change.Name)
	case a.replicas.disks.isWorking(change.Name):
		say("Node %s already uses %s as disk %s, so nothing changes.", node, change.Dir, change.Name)
		return sentences
	default:
		say("Node %s uses %s as disk %s.", node, change.Dir, change.Name)
	}

	var volumes []string
	for _, vol := range a.volumesOn(change.Name) {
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
func (a diskAPI) warnings(ctx context.Context, change peerapi.DiskChange) []string {
	warnings := []string{}
	if change.Force && change.Action != api.DiskAdd {
		if volumes := a.servedNowhereElse(ctx, change.Name); len(volumes) > 0 {
			warnings = append(warnings, fmt.Sprintf("No other node serves %s. Data that only the old disk has is "+
				"lost, and clients may wait until you recover or restore it.", api.List(volumes)))
		}
	}

	old := a.replicas.disks.named(change.Name)
	if change.Action == api.DiskAdd && old != nil && breaksDisk(old.failed()) {
		warnings = append(warnings, "The disk has failed a write. It must have been unmounted and mounted again "+
			"since then, so that the kernel has forgotten the data that it could not write.")
	}

	configured := a.settings.Load()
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
