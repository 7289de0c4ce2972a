package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// backups implements the operations on backups that run on the responding node, and not on a
// volume's leader.
type backups struct {
	n       *Node
	volumes workflow.Volumes
	keptMu  sync.Mutex // held while a kept copy is being read
}

// check refuses a request that this node cannot serve.
func (b *backups) check(where *config.Repository) error {
	if durable.IsWitness(b.n.id.Node) {
		return api.Errorf(http.StatusConflict, "node %s is a witness and holds no data: use a data node", b.n.id.Name)
	}
	if err := where.Validate(); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return nil
}

// adviseAccess explains the errors that the service's sandbox causes in a directory that the
// administrator can use.
func adviseAccess(err error, where *config.Repository) error {
	e, ok := errors.AsType[*os.PathError](err)
	if !ok || !strings.HasPrefix(e.Path, filepath.Clean(where.Location)) || !os.IsPermission(e) && !errors.Is(e, syscall.EROFS) {
		return err
	}
	return fmt.Errorf("%w. The directory must be outside /home and /root, and belong to the user holdfast, like its files. Then run `systemctl bind --mkdir holdfast %s` to let the service use it until it restarts", err, where.Location)
}

// backUpCopy implements api.OpBackUpCopy.
func (b *backups) backUpCopy(ctx context.Context, name string, q api.CopyBackupRequest) (res api.CopyBackup, err error) {
	if err := b.check(&q.Repository); err != nil {
		return res, err
	}
	var c offsite.Copy
	defer c.CleanUp(ctx)
	backUp := func(ctx context.Context) (err error) {
		res, err = b.n.offsite.BackUp(ctx, &c, &q.Repository, offsite.Progress(ctx))
		return adviseAccess(err, &q.Repository)
	}
	var s *volumeserver.Server
	v, err := b.n.cluster.Volume(name)
	if err == nil {
		c.Spec, s = &v.Spec, b.n.server(v.ID)
	}
	switch {
	case q.Kept != "":
		err = b.readKept(ctx, name, filepath.Base(q.Kept), &c, backUp)
	case s != nil:
		if !q.AsIs {
			c.Exec = b.volumes.Exec
		}
		err = s.ReadCopy(ctx, &c, backUp)
	case err == nil:
		err = fmt.Errorf("node %s has no readable copy of volume %s: use a node on which `holdfast status` shows one", b.n.id.Name, name)
	}
	return res, offsite.Classify(err)
}

// readKept is like volumeserver.Server.ReadCopy for a copy that this node has set aside.
func (b *backups) readKept(ctx context.Context, name, kept string, c *offsite.Copy, f func(ctx context.Context) error) error {
	dir := b.findKept(kept)
	if dir == "" {
		return api.Errorf(http.StatusNotFound, "node %s has no kept copy named %s: `holdfast events` shows where copies are kept", b.n.id.Name, kept)
	}
	if !b.keptMu.TryLock() {
		return errors.New("a kept copy is already being read: try again when that has finished")
	}
	defer b.keptMu.Unlock()
	guard := capacity.Guard{Disk: &capacity.Disk{Data: dir}, Reserve: uint64(cmp.Or(c.Spec, new(config.NewVolume(name))).Reserve) / 2}
	stored := volumeserver.StoredReplica{Handle: handleOf(b.n.state(), name, kept), Volume: name, Dir: dir, SegmentBytes: int64(b.n.local.LogSegment), Log: b.n.log.With("kept", kept)}
	return stored.Read(ctx, func(ctx context.Context, v *volume.Volume, until time.Time) error {
		c.Volume, c.Until, c.Admit = v, until, guard.AdmitIn
		return f(ctx)
	})
}

// findKept returns the directory of a kept copy, or "".
func (b *backups) findKept(kept string) string {
	for _, name := range append([]string{""}, b.n.local.DiskNames()...) {
		disk, err := b.n.disks.dir(name)
		if err != nil {
			continue
		}
		if _, err := os.Stat(disk.Join(datadir.Kept, kept, volumeserver.MetaFile)); err == nil {
			return disk.Join(datadir.Kept, kept)
		}
	}
	return ""
}

// handleOf returns the volume number used in the file handles of the copy in dir. If the cluster
// does not know the volume, as with a directory copied from a dead machine's disk, handleOf takes
// the number from the directory's name. The two numbers differ only for restored or recovered
// volumes.
func handleOf(state *cluster.State, volume, dir string) uint32 {
	if v := state.Volume(volume); v != nil {
		return v.Handle
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(dir, volume+"-"), ".")
	handle, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return state.NextVolume
	}
	return uint32(handle)
}

// takeOver implements api.OpTakeOver.
func (b *backups) takeOver(ctx context.Context, name string, q api.TakeOverRequest) (res api.RestoredBackup, err error) {
	if err := b.check(&q.Repository); err != nil {
		return res, err
	}
	s, err := b.n.offsite.Successor(ctx, name, &q)
	if err != nil {
		return res, offsite.Classify(adviseAccess(err, &q.Repository))
	}
	add := &cluster.AddVolume{Spec: s.Spec, Restored: clock.ID(), On: b.n.id.Node, Handle: s.Identity.ID}
	if err := b.checkTakeOver(ctx, add, q.Force); err != nil {
		return res, err
	}
	by, say := apiserver.CallerOf(ctx).Name, offsite.Progress(ctx)
	err = b.onStorage(ctx, &s.Spec, func(ctx context.Context, disk *datadir.Dir) error {
		// As for any new copy, half of the reserve is enough: the backup may be of a full volume.
		guard := capacity.Guard{Disk: &capacity.Disk{Data: disk.Path}, Reserve: uint64(s.Spec.Reserve) / 2}
		if have, err := guard.Disk.Usage(); err == nil && have.Free < s.Bytes() && !q.Force {
			return api.Errorf(http.StatusConflict, "the backup holds %s, but %s on node %s has only %s free: free space there, or add --force if its file system compresses",
				humanize.IBytes(s.Bytes()), disk.Path, b.n.id.Name, humanize.IBytes(have.Free))
		}
		dir, complete := disk.Join(datadir.Restored, add.Restored+datadir.Unfinished), disk.Join(datadir.Restored, add.Restored)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create the restore directory: %w", err)
		}
		err := volumeserver.Restore(dir, name, s.Identity, b.n.replicas.newEpoch(true), func(r *volume.Restorer) (err error) {
			res, err = s.Fill(ctx, r, guard.Admit, say)
			return err
		})
		if ctx.Err() != nil { // another operation may be waiting for the disk
			return errors.Join(context.Cause(ctx), disk.ToTrash(dir, add.Restored))
		} else if err == nil {
			err = disk.MoveInto(dir, complete)
		}
		if err != nil {
			return errors.Join(err, os.RemoveAll(dir), os.RemoveAll(complete))
		}
		result, err := b.n.doUnlessLocked(ctx, by, cluster.Command{AddVolume: add})
		return settleRestored(complete, cmp.Or(err, result.Err()))
	})
	return res, offsite.Classify(err)
}

// checkTakeOver refuses a volume before its files are restored, which may take hours.
func (b *backups) checkTakeOver(ctx context.Context, add *cluster.AddVolume, force bool) error {
	state, err := b.n.cluster.AwaitState(ctx)
	if err != nil {
		return err
	}
	for _, v := range state.Volumes {
		if v.Spec.Name == add.Spec.Name {
			return api.Errorf(http.StatusConflict, "volume %s already exists: delete it first, or restore without --take-over", v.Spec.Name)
		} else if v.Handle == add.Handle {
			return api.Errorf(http.StatusConflict,
				"volume %s has the number by which clients know the backed-up volume (%d): delete it first, or restore without --take-over and remount the clients", v.Spec.Name, v.Handle)
		}
	}
	_, err = b.volumes.Create(ctx, api.VolumeRequest{Spec: add.Spec, Force: force, DryRun: true})
	cmd := cluster.Command{AddVolume: add, Remote: apiserver.CallerOf(ctx).Party.Remote()}
	if err = cmp.Or(err, b.n.state().Try(cmd, b.n.platform.Now()), b.n.checkListeners(&cmd)); err != nil {
		return api.Errorf(http.StatusConflict, "%v. --file restores the volume with other settings", err)
	}
	return nil
}

// onStorage calls f with the directory that is to hold a new volume. For a volume on a group's
// storage, the group must be on this node, and f's context ends if it leaves.
func (b *backups) onStorage(ctx context.Context, spec *config.VolumeSpec, f func(ctx context.Context, dir *datadir.Dir) error) error {
	if spec.Group != "" {
		return b.n.groupVolumes.Use(ctx, spec.Group, f)
	}
	dir, err := b.n.disks.dir(spec.Disk)
	if err != nil {
		return err
	}
	return f(ctx, dir)
}

// settleRestored takes the outcome of the command that creates a volume from dir. It deletes dir
// only if the cluster has refused, because a command that got no response may still take effect.
func settleRestored(dir string, err error) error {
	if cluster.IsRefusal(err) {
		return errors.Join(err, os.RemoveAll(dir))
	} else if err != nil {
		return fmt.Errorf("%w. The volume may still be created. If `holdfast volume list` does not show it when the cluster is working again, delete %s and restore again", err, dir)
	}
	return nil
}
