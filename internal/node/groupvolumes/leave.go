package groupvolumes

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"sync"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// leavingFile is in the folder of a volume from before the cluster is told to go on with another
// copy. What clients wrote here after that would be lost. So the folder is served again only after
// cluster.VolumeBegun, which makes the cluster refuse the other command if that is still to come.
const leavingFile = "leaving"

// Leave makes a replicated volume of one that is served here, with so many copies. The first is in
// this node's data folder. Clients notice a pause. If it fails, the volume stays where it was.
func (k *Keeper) Leave(ctx context.Context, by string, v *cluster.Volume, copies int) error {
	for _, s := range k.all() {
		if s.group != v.Spec.Group {
			continue
		}
		if !s.leaving.TryLock() {
			return api.Errorf(http.StatusConflict, "a volume of group %s is being copied already: wait until that has ended", s.group)
		}
		defer s.leaving.Unlock()
		if server, _ := s.server(v.ID); server != nil {
			return s.users.Do(ctx, func(ctx context.Context) error { return s.leave(ctx, by, server, v, copies) })
		}
	}
	return api.Errorf(http.StatusConflict, "volume %s is not served here any more: try again", v.Spec.Name)
}

func (s *storage) leave(ctx context.Context, by string, server *volumeserver.Server, v *cluster.Volume, copies int) (err error) {
	left := cluster.VolumeLeft{Volume: v.ID, Epoch: s.epoch, Copies: copies, Restored: fmt.Sprintf("%s-%d", v.Spec.Name, v.ID)}
	to := s.cfg.Data.Join(datadir.Restored, left.Restored)
	// As the volume is served here, an earlier attempt has come to nothing.
	if err := errors.Join(os.RemoveAll(to), vfs.MkdirDurable(vfs.OS(), to)); err != nil {
		return err
	}
	mayCount := false
	defer func() {
		if !mayCount {
			err = fmt.Errorf("volume %s stays on the storage of group %s: %w", v.Spec.Name, s.group, errors.Join(err, os.RemoveAll(to)))
		}
	}()
	twin, err := volumeserver.NewTwin(to, v)
	if err != nil {
		return err
	}
	closeTwin := sync.OnceValue(twin.Close)
	defer func() { _ = closeTwin() }() // where it matters, it is checked below
	if err := approach(ctx, twin, server); err != nil {
		return err
	}
	return s.whileClosed(ctx, v.ID, func(v *cluster.Volume) error {
		from := &volumeserver.StoredCopy{Handle: v.Handle, Volume: v.Spec.Name, Dir: s.folder.Volume(v.Spec.Name, v.ID), SegmentBytes: s.cfg.Server(v).SegmentBytes, Log: s.log}
		if err := errors.Join(twin.Complete(ctx, from), closeTwin(), vfs.OS().SyncDir(to)); err != nil {
			return err
		}
		if err := vfs.WriteFile(vfs.OS(), filepath.Join(from.Dir, leavingFile), nil); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
		defer cancel()
		left.Beginnings = v.Beginnings
		r, err := s.cfg.Host.Do(ctx, by, cluster.Command{VolumeLeft: &left})
		if mayCount = err != nil || r.Err() == nil; err != nil {
			return fmt.Errorf("%w. Nothing is lost: if `holdfast volume list` still shows the volume on group %s, try again", err, s.group)
		}
		return r.Err()
	})
}

// approach copies while clients work, as long as that halves what is left to do.
func approach(ctx context.Context, twin *volumeserver.Twin, server *volumeserver.Server) error {
	for last := int64(math.MaxInt64); ; {
		bytes, err := twin.Approach(ctx, server)
		if err != nil || bytes >= last/2 {
			return err
		}
		last = bytes
	}
}

// whileClosed closes a volume, and calls do. Afterwards it is opened again, if it is still the
// group's.
func (s *storage) whileClosed(ctx context.Context, id uint32, do func(v *cluster.Volume) error) error {
	done := make(chan error, 1)
	job := func() error {
		v := s.cfg.Host.State().VolumeByID(id)
		server, _ := s.server(id)
		if v == nil || server == nil {
			return errors.New("it was deleted meanwhile")
		}
		s.mu.Lock()
		delete(s.servers, id)
		s.mu.Unlock()
		s.cfg.Changes.Signal()
		if err := server.Close(); err != nil && !errors.Is(err, context.Canceled) {
			s.fail(err)
			return err
		}
		return do(v)
	}
	select {
	case s.jobs <- func() { done <- job() }:
		return <-done
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// begin makes sure that the cluster takes the files in dir for the volume's.
func (s *storage) begin(v *cluster.Volume, dir string) error {
	mark := filepath.Join(dir, leavingFile)
	if _, err := os.Lstat(mark); v.Begun && errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := s.noteBegun(v); err != nil {
		return err
	}
	return os.RemoveAll(mark)
}
