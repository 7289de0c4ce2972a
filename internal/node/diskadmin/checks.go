package diskadmin

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
)

// check returns an error if a change makes no sense, or could lose data.
func (a *Admin) check(ctx context.Context, change peerapi.DiskChange) error {
	disks := a.cfg.Disks
	name := change.Name
	old := disks.Named(name)
	other := disks.At(change.Dir)

	// The administrator has probably just mounted or unmounted something.
	disks.Refresh(ctx)
	var hangs bool
	if old != nil {
		hangs = old.Check(ctx) != nil && old.InUse()
	}
	inUse := old != nil && old.InUse()

	switch {
	case durable.IsWitness(a.cfg.Identity.Node):
		return conflict("a witness stores no data, so it needs no disks")
	case name == disk.DataDir:
		return conflict("the data directory is replaced together with its node: see `holdfast node replace --help`")
	case hangs:
		return conflict("%s is not responding, so the node cannot let go of it: check the kernel log (`dmesg`). "+
			"If the disk is dead, restart the machine without it, and then try again", old)
	case change.Action == api.DiskRemove:
		return a.checkRemove(ctx, change, old)
	case other != nil && other != old:
		return conflict("the node already uses %s: give the disk its own directory", change.Dir)
	case inUse && other != old:
		return conflict("disk %s is working, in %s: add the new disk under another name, and move the volumes "+
			"with `holdfast volume set VOLUME --disk`", name, old.Dir.Path)
	case old == nil && filepath.IsAbs(name):
		return conflict("%s is not a fast part of this node: name the disk first, as in `big %[1]s`", name)
	case change.Action == api.DiskAdd:
		return nil
	case change.Action != api.DiskReplace:
		return api.Errorf(http.StatusBadRequest, "unknown action %q", change.Action)
	case inUse && !slices.ContainsFunc(a.cfg.Replicas.VolumesOn(name), a.cfg.Replicas.IsLost):
		return conflict("disk %s is working, so there is nothing to replace", name)
	default:
		return a.checkExpendable(ctx, change)
	}
}

func (a *Admin) checkRemove(ctx context.Context, change peerapi.DiskChange, old *disk.Disk) error {
	if filepath.IsAbs(change.Name) {
		return conflict("to give up a fast part, remove it from `fast` in the configuration file, and restart")
	}
	if old != nil && old.InUse() {
		return a.checkEmpty(old)
	}

	if err := a.checkUnwanted(change.Name); err != nil {
		return err
	}
	return a.checkExpendable(ctx, change)
}

// checkUnwanted returns an error if the configuration of a volume or of another disk needs a disk.
func (a *Admin) checkUnwanted(name string) error {
	var volumes []string
	for _, vol := range a.cfg.Member.State().Volumes {
		if vol.Spec.Disk == name && slices.Contains(vol.Members, a.cfg.Identity.Node) {
			volumes = append(volumes, vol.Spec.Name)
		}
	}
	if len(volumes) > 0 {
		return conflict("disk %s holds %s: empty it first with `holdfast volume set %s --disk OTHER`",
			name, api.List(volumes), volumes[0])
	}

	for _, one := range a.cfg.Disks.ForVolumes() {
		if fast := one.Fast(); fast != nil && fast.Name == name {
			return conflict("disk %s is the fast part of %s: remove that from `fast` in the configuration file "+
				"first, and restart", name, config.DescribeDisk(one.Name))
		}
	}
	return nil
}

// checkEmpty returns an error if a working disk holds anything of value.
func (a *Admin) checkEmpty(one *disk.Disk) error {
	if err := a.checkUnwanted(one.Name); err != nil {
		return err
	}
	if volumes := a.cfg.Replicas.VolumesOn(one.Name); len(volumes) > 0 {
		return conflict("volume %s has not left disk %s yet: `holdfast status` shows the progress",
			volumes[0].Spec.Name, one.Name)
	}
	if fast := one.Fast(); fast != nil && fast.IsFastOnly() {
		for _, vol := range a.cfg.Replicas.VolumesOn(fast.Name) {
			if home := a.cfg.Disks.Named(a.cfg.Replicas.DiskOf(vol)); home != nil && home.Fast() != fast {
				return conflict("the log and metadata of volume %s have not left %s yet: "+
					"`holdfast status` shows the progress", vol.Spec.Name, fast.Name)
			}
		}
	}

	// The command checks datadir.Adopted, which only root can read.
	valuable := []string{datadir.Volumes, datadir.Kept, datadir.Restored, datadir.Released, datadir.FastParts}
	for _, name := range valuable {
		if entries, _ := one.Dir.Files().ReadDir(one.Dir.Join(name)); len(entries) > 0 { // it usually does not exist
			return conflict("disk %s still has %s: wait for any restore or release, or delete it if you no "+
				"longer need it", one.Name, one.Dir.Join(name, entries[0].Name()))
		}
	}
	return nil
}

// checkExpendable returns an error unless other nodes serve all volumes that are on a failed disk.
func (a *Admin) checkExpendable(ctx context.Context, change peerapi.DiskChange) error {
	if change.Force {
		return nil
	}
	if volumes := a.servedNowhereElse(ctx, change.Name); len(volumes) > 0 {
		return conflict("no other node serves volume %s, so disk %s may have its only current copy. "+
			"If the disk can be mounted, run `holdfast node disk add %[2]s`. To give up its data, add --force",
			volumes[0], change.Name)
	}
	return nil
}

// servedNowhereElse names the volumes on a device that no other node serves.
func (a *Admin) servedNowhereElse(ctx context.Context, device string) (names []string) {
	volumes := a.cfg.Replicas.VolumesOn(device)
	if len(volumes) == 0 {
		return nil
	}

	status := a.cfg.Cluster.Status(ctx, false /* local */)
	for _, vol := range volumes {
		if !redundancy.MayGiveUp(status.Volume(vol.Spec.Name), status.Node).Yes {
			names = append(names, vol.Spec.Name)
		}
	}
	return names
}

// checkOwnDirectory returns an error if a disk would overlap another, which may be in no file.
func (a *Admin) checkOwnDirectory(change peerapi.DiskChange) error {
	inEffect := a.overrides.Apply(a.cfg.Settings.Load())
	if err := inEffect.WithDisk(change.Name, change.Dir, "" /* fast */).CheckDisks(); err != nil {
		return conflict("%v", err)
	}
	return nil
}

// checkContents returns an error unless the directory of a disk that is to be added or replaced
// holds what the action expects. It changes nothing.
func (a *Admin) checkContents(ctx context.Context, change peerapi.DiskChange) error {
	disks := a.cfg.Disks
	if change.Action == api.DiskRemove || disks.InUse(change.Name) {
		return nil
	}

	candidate := disks.Candidate(change.Name, change.Dir, a.cfg.Settings.Load())
	intent, err := a.intentOf(ctx, change, candidate)
	if err != nil {
		return err
	}
	err = candidate.Check(ctx, intent)

	// Replacing is advised only where it would be accepted.
	if err != nil && change.Action == api.DiskAdd && candidate.Check(ctx, datadir.Replace) == nil {
		return conflict("%v. If %s is an empty disk in place of a dead one, use `holdfast node disk replace`, "+
			"or replace that disk instead on the web page", err, change.Dir)
	}
	if err != nil {
		return contentsError{refusal: conflict("%s", describeUnusable(change.Dir, err)), cause: err}
	}

	if change.Action != api.DiskReplace {
		return nil
	}
	if isOldDisk := candidate.Check(ctx, datadir.Resume) == nil; isOldDisk && disks.Named(change.Name) != nil {
		return conflict("%s has the old disk, not a new one: mount an empty disk there or, if the old one is intact, "+
			"run `holdfast node disk add %s`", change.Dir, change.Name)
	}
	return a.checkFits(ctx, change, candidate)
}

// contentsError is a refusal that keeps its cause for isUnprepared.
type contentsError struct{ refusal, cause error }

func (e contentsError) Error() string { return e.refusal.Error() }
func (e contentsError) Unwrap() error { return e.refusal }

// isUnprepared reports whether checkContents has failed only because the service cannot see into
// the directory.
func isUnprepared(err error) bool {
	refused, ok := errors.AsType[contentsError](err)
	if !ok {
		return false
	}
	hidden := errors.Is(refused.cause, os.ErrPermission) || errors.Is(refused.cause, unix.EROFS)
	return hidden || errors.Is(refused.cause, datadir.ErrAbsent)
}

// checkFits returns an error if a new disk is too small for the volumes of the one that it
// replaces. That of a fast part is not checked, because its volumes can do without it.
func (a *Admin) checkFits(ctx context.Context, change peerapi.DiskChange, candidate disk.Candidate) error {
	_, size, err := candidate.Space()
	if err != nil || change.Force {
		return nil // opening reports the error
	}

	var used, reserve uint64
	status := a.cfg.Cluster.Status(ctx, false /* local */)
	for _, vol := range a.cfg.Replicas.VolumesOn(change.Name) {
		if live := status.Volume(vol.Spec.Name); live != nil && vol.Spec.Disk == change.Name {
			used += live.UsedBytes
			reserve = max(reserve, uint64(vol.Spec.Reserve))
		}
	}
	if size < used+reserve {
		return conflict("the new disk has %s, but its volumes need %s and a reserve of %s: use a larger one. "+
			"If its file system compresses, you can skip all checks with --force",
			humanize.IBytes(size), humanize.IBytes(used), humanize.IBytes(reserve))
	}
	return nil
}
