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
	"holdfast/internal/base/pace"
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
// failure, the volume stays where it was, unless the cluster has accepted the switch without
// answering in time.
func (m *Manager) Leave(ctx context.Context, requester string, vol *cluster.Volume, copies int) error {
	for _, storage := range m.all() {
		if storage.group != vol.Spec.Group {
			continue
		}

		if !storage.leaveMu.TryLock() {
			return api.Errorf(http.StatusConflict,
				"a volume of group %s is already being copied: wait until that has finished", storage.group)
		}
		defer storage.leaveMu.Unlock()

		if server, _ := storage.server(vol.ID); server != nil {
			return storage.users.Do(ctx, func(ctx context.Context) error {
				return storage.leave(ctx, requester, server, vol, copies)
			})
		}
	}
	return api.Errorf(http.StatusConflict, "volume %s is no longer served on this node: try again", vol.Spec.Name)
}

// leave copies a volume to the data directory, for the most part while it is being served, and
// then asks the cluster to switch to that copy.
func (s *storage) leave(
	ctx context.Context, requester string, server *volumeserver.Server, vol *cluster.Volume, copies int,
) (err error) {
	left := cluster.VolumeLeft{
		Volume:   vol.ID,
		Epoch:    s.groupEpoch,
		Copies:   copies,
		Restored: fmt.Sprintf("%s-%d", vol.Spec.Name, vol.ID),
	}
	target := s.cfg.Data.Join(datadir.Restored, left.Restored)

	// The volume is still served here, so any earlier attempt has failed.
	removeErr := os.RemoveAll(target)
	mkdirErr := vfs.MkdirDurable(vfs.OS(), target)
	if err := errors.Join(removeErr, mkdirErr); err != nil {
		return err
	}

	// The copy is deleted unless the cluster may have switched to it.
	mayHaveLeft := false
	defer func() {
		if !mayHaveLeft {
			removeErr := os.RemoveAll(target)
			err = fmt.Errorf("volume %s stays on the storage of group %s: %w",
				vol.Spec.Name, s.group, errors.Join(err, removeErr))
		}
	}()

	twin, err := volumeserver.NewTwin(target, vol)
	if err != nil {
		return err
	}
	closeTwin := sync.OnceValue(twin.Close)
	defer func() { _ = closeTwin() }() // the error is checked below where it matters

	if err := precopy(ctx, twin, server); err != nil {
		return err
	}

	return s.whileClosed(ctx, vol.ID, func(vol *cluster.Volume) error {
		from := &volumeserver.StoredReplica{
			Handle:       vol.Handle,
			Volume:       vol.Spec.Name,
			Dir:          s.dir.Volume(vol.Spec.Name, vol.ID),
			SegmentBytes: s.cfg.ServerConfig(vol).SegmentBytes,
			Log:          s.log,
		}
		copyErr := twin.Complete(ctx, from)
		closeErr := closeTwin()
		syncErr := vfs.OS().SyncDir(target)
		if err := errors.Join(copyErr, closeErr, syncErr); err != nil {
			return err
		}

		// The marker keeps these files from being served again while the switch may still take
		// effect.
		if err := vfs.WriteFile(vfs.OS(), filepath.Join(from.Dir, leavingFile), nil); err != nil {
			return err
		}

		// The command runs under the storage's context, so it goes on even if the requester
		// disconnects.
		ctx, cancel := context.WithTimeout(s.ctx, commandTimeout+pace.From(s.ctx).Slack())
		defer cancel()

		// With this count, the cluster rejects the command if the volume has been reopened since.
		left.Beginnings = vol.Beginnings
		result, err := s.cfg.Host.Do(ctx, requester, cluster.Command{VolumeLeft: &left})
		// A command that got no answer may still take effect.
		mayHaveLeft = err != nil || result.Err() == nil
		if err != nil {
			return fmt.Errorf(
				"%w. Nothing is lost: if `holdfast volume list` still shows the volume on group %s, try again",
				err, s.group)
		}
		return result.Err()
	})
}

// precopy copies the volume while clients are using it. It repeats the copy until a pass no longer
// halves the amount of data to transfer.
func precopy(ctx context.Context, twin *volumeserver.Twin, server *volumeserver.Server) error {
	last := int64(math.MaxInt64)
	for {
		bytes, err := twin.Precopy(ctx, server)
		if err != nil || bytes >= last/2 {
			return err
		}
		last = bytes
	}
}

// whileClosed closes a volume and calls the given function. The volume is reopened afterward if it
// still belongs to the group. ctx limits only the wait for the storage's goroutine to take the job.
func (s *storage) whileClosed(ctx context.Context, id uint32, work func(vol *cluster.Volume) error) error {
	done := make(chan error, 1)
	job := func() error {
		vol := s.cfg.Host.State().VolumeByID(id)
		server, _ := s.server(id)
		if vol == nil || server == nil {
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
		return work(vol)
	}

	// The job runs on the goroutine that opens volumes, so nothing reopens this one meanwhile.
	select {
	case s.jobs <- func() { done <- job() }:
		return <-done
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// begin ensures that the cluster recognizes the files in dir as the volume's files. It must be told
// of a new volume, and of one that was about to move to another copy (see leavingFile).
func (s *storage) begin(vol *cluster.Volume, dir string) error {
	mark := filepath.Join(dir, leavingFile)
	_, err := os.Lstat(mark)
	unmarked := errors.Is(err, os.ErrNotExist)
	if vol.Begun && unmarked {
		return nil
	}

	if err := s.reportStarted(vol); err != nil {
		return err
	}
	return os.RemoveAll(mark)
}
