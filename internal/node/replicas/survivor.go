package replicas

import (
	"errors"
	"fmt"
	"os"

	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/vfs"
)

// reuseSurvivor lets a new replica start from the files that a former node has left on its disk
// (datadir.TakeOver), if there are any. Files that cannot be used stay kept, and the replica then
// begins empty.
func (r *replica) reuseSurvivor(cfg *volumeserver.Config) error {
	m := r.manager
	home := r.place.disk

	// The first member of a group has no leader whose state it could follow.
	if r.state() != absent || m.mustInitialize(r.vol) {
		return nil
	}
	survivor := home.Dir.Survivor(cfg.Dir)
	if _, err := home.Dir.Files().Lstat(survivor); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if _, err := home.Dir.Files().Lstat(cfg.Dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}

	stored := &volumeserver.StoredReplica{
		Handle:       r.vol.Handle,
		Volume:       r.vol.Spec.Name,
		Dir:          survivor,
		SegmentBytes: cfg.SegmentBytes,
	}
	err := volumeserver.Reuse(m.ctx, stored, m.replicaLabel(r.vol))

	// Giving up for a reason that may pass would cost the transfer of all data.
	mayPass := capacity.IsFull(err) || vfs.Exhausted(err) || errors.Is(err, os.ErrPermission) || m.ctx.Err() != nil
	switch {
	case err == nil:
		r.log.Info("the copy starts from the files of a former node, and verifies them", "directory", survivor)
		return home.Dir.MoveInto(survivor, cfg.Dir)
	case mayPass:
		return fmt.Errorf("reuse the files in %s: %w", survivor, err)
	}
	return m.setAside(home, survivor, r.vol.Spec.Name, "the new copy cannot start from it: "+err.Error())
}
