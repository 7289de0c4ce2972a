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

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// leavingFile is a marker that is created in a volume's directory before the cluster is asked to
// switch to another copy. If that switch took effect, later client writes to this directory would
// be lost. A marked directory is therefore served again only after a cluster.VolumeBegun command,
// which makes the cluster reject any pending switch.
const leavingFile = "leaving"

// Leave converts a volume that is served here into a replicated volume with the given number of
// replicas. The first replica is placed in this node's data directory. Clients notice a pause. On
// failure, the volume stays where it was.
func (k *Manager) Leave(ctx context.Context, by string, v *cluster.Volume, copies int) error {
	for _, s := range k.all() {
		if s.group != v.Spec.Group {
			continue
		}
		if !s.leaveMu.TryLock() {
			return api.Errorf(http.StatusConflict, "a volume of group %s is already being copied: wait until that has finished", s.group)
		}
		defer s.leaveMu.Unlock()
		if server, _ := s.server(v.ID); server != nil {
			return s.users.Do(ctx, func(ctx context.Context) error { return s.leave(ctx, by, server, v, copies) })
		}
	}
	return api.Errorf(http.StatusConflict, "volume %s is no longer served on this node: try again", v.Spec.Name)
}

func (s *storage) leave(ctx context.Context, by string, server *volumeserver.Server, v *cluster.Volume, copies int) (err error) {
	left := cluster.VolumeLeft{Volume: v.ID, Epoch: s.epoch, Copies: copies, Restored: fmt.Sprintf("%s-%d", v.Spec.Name, v.ID)}
	to := s.cfg.Data.Join(datadir.Restored, left.Restored)
	// The volume is still served here, so any earlier attempt has failed.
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
	defer func() { _ = closeTwin() }() // the error is checked below where it matters
	if err := precopy(ctx, twin, server); err != nil {
		return err
	}
	return s.whileClosed(ctx, v.ID, func(v *cluster.Volume) error {
		from := &volumeserver.StoredReplica{Handle: v.Handle, Volume: v.Spec.Name, Dir: s.dir.Volume(v.Spec.Name, v.ID), SegmentBytes: s.cfg.Server(v).SegmentBytes, Log: s.log}
		if err := errors.Join(twin.Complete(ctx, from), closeTwin(), vfs.OS().SyncDir(to)); err != nil {
			return err
		}
		if err := vfs.WriteFile(vfs.OS(), filepath.Join(from.Dir, leavingFile), nil); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(s.ctx, commandTimeout+s.cfg.Host.State().Timing.Slack())
		defer cancel()
		left.Beginnings = v.Beginnings
		r, err := s.cfg.Host.Do(ctx, by, cluster.Command{VolumeLeft: &left})
		mayCount = err != nil || r.Err() == nil
		if err != nil {
			return fmt.Errorf("%w. Nothing is lost: if `holdfast volume list` still shows the volume on group %s, try again", err, s.group)
		}
		return r.Err()
	})
}

// precopy copies the volume while clients are using it. It repeats the copy until a pass no longer
// halves the amount of data to transfer.
func precopy(ctx context.Context, twin *volumeserver.Twin, server *volumeserver.Server) error {
	for last := int64(math.MaxInt64); ; {
		bytes, err := twin.Precopy(ctx, server)
		if err != nil || bytes >= last/2 {
			return err
		}
		last = bytes
	}
}

// whileClosed closes a volume and calls the given function. The volume is reopened afterward if it
// still belongs to the group.
func (s *storage) whileClosed(ctx context.Context, id uint32, do func(v *cluster.Volume) error) error {
	done := make(chan error, 1)
	job := func() error {
		v := s.cfg.Host.State().VolumeByID(id)
		server, _ := s.server(id)
		if v == nil || server == nil {
			return errors.New("it was deleted in the meantime")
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

// begin ensures that the cluster recognizes the files in dir as the volume's files.
func (s *storage) begin(v *cluster.Volume, dir string) error {
	mark := filepath.Join(dir, leavingFile)
	if _, err := os.Lstat(mark); v.Begun && errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := s.reportStarted(v); err != nil {
		return err
	}
	return os.RemoveAll(mark)
}
