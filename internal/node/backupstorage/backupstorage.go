// Package backupstorage gives backups and restores a node's disks and its cluster commands.
package backupstorage

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/commands"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/groupvolumes"
	"holdfast/internal/node/replicas"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
)

// Config configures a Storage.
type Config struct {
	Name         string // of this node
	SegmentBytes int64  // of a replica's log
	Cluster      *clustergroup.Member
	Commands     *commands.Submitter
	Volumes      workflow.Volumes
	Disks        *disk.Set
	GroupVolumes *groupvolumes.Manager
	Replicas     *replicas.Manager
	Clock        clock.Clock
	Log          *slog.Logger
}

// Storage implements offsite.Storage. It is safe for concurrent use.
type Storage struct {
	cfg    Config
	keptMu sync.Mutex // held while a kept copy is being read
}

// New returns a Storage.
func New(cfg Config) *Storage { return &Storage{cfg: cfg} }

// Exec implements offsite.Storage.
func (s *Storage) Exec(ctx context.Context, name string, command dataset.Command) error {
	return s.cfg.Volumes.Exec(ctx, name, command)
}

// ReadKept implements offsite.Storage. It opens a copy of the named volume that was set aside in
// the directory kept, and calls read with it.
func (s *Storage) ReadKept(
	ctx context.Context, name, kept string, read func(context.Context, offsite.KeptReplica) error,
) error {
	dir := s.findKept(kept)
	if dir == "" {
		return api.Errorf(http.StatusNotFound,
			"node %s has no kept copy named %s: `holdfast events` shows where copies are kept", s.cfg.Name, kept)
	}

	if !s.keptMu.TryLock() {
		return errors.New("a kept copy is already being read: try again when that has finished")
	}
	defer s.keptMu.Unlock()

	stored := volumeserver.StoredReplica{
		Handle:       handleOf(s.cfg.Cluster.State(), name, kept),
		Volume:       name,
		Dir:          dir,
		SegmentBytes: s.cfg.SegmentBytes,
		Log:          s.cfg.Log.With("kept", kept),
	}
	return stored.Read(ctx, func(ctx context.Context, v *volume.Volume, until time.Time) error {
		return read(ctx, offsite.KeptReplica{Dir: dir, Volume: v, Until: until})
	})
}

// findKept returns the directory of a kept copy, or "".
func (s *Storage) findKept(kept string) string {
	for _, candidate := range s.cfg.Disks.ForVolumes() {
		if candidate.Err() != nil {
			continue
		}
		for _, file := range []string{volumeserver.MetaFile, fastpart.Pointer} {
			if _, err := os.Stat(candidate.Dir.Join(datadir.Kept, kept, file)); err == nil {
				return candidate.Dir.Join(datadir.Kept, kept)
			}
		}
	}
	return ""
}

// handleOf returns the volume number used in the file handles of the copy in dir. If the cluster
// does not know the volume, as with a directory copied from a dead machine's disk, handleOf takes
// the number from the directory's name. The two numbers differ only for restored or recovered
// volumes.
func handleOf(state *cluster.State, name, dir string) uint32 {
	if v := state.Volume(name); v != nil {
		return v.Handle
	}

	// The directory is named VOLUME-NUMBER, possibly followed by a dot and a suffix.
	number, _, _ := strings.Cut(strings.TrimPrefix(dir, name+"-"), ".")
	handle, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return state.NextVolume // a number that no volume has
	}
	return uint32(handle)
}

// UseDisk implements offsite.Storage. It calls use with the directory that is to hold a new volume.
func (s *Storage) UseDisk(
	ctx context.Context, spec *config.VolumeSpec, use func(context.Context, *datadir.Dir) error,
) error {
	if spec.Group != "" {
		return s.cfg.GroupVolumes.Use(ctx, spec.Group, use)
	}

	err := s.cfg.Disks.WhileInUse(ctx, spec.Disk, use)
	if disk.IsUnusable(err) {
		return api.Errorf(http.StatusConflict, "%v: use a node on which `holdfast status` shows that disk", err)
	}
	return err
}

// Restore implements offsite.Storage.
func (s *Storage) Restore(dir, name string, former *volume.Identity, fill func(*volume.Restorer) error) error {
	epoch := s.cfg.Replicas.NewEpoch(true /* takeOver */)
	return volumeserver.Restore(dir, name, former, epoch, fill)
}

// AwaitState implements offsite.Storage.
func (s *Storage) AwaitState(ctx context.Context) (*cluster.State, error) {
	return s.cfg.Cluster.AwaitState(ctx)
}

// CheckVolume implements offsite.Storage. It returns the error with which a new volume would be
// refused, and changes nothing.
func (s *Storage) CheckVolume(ctx context.Context, add *cluster.AddVolume, force bool) error {
	dryRun := api.VolumeRequest{Spec: add.Spec, Force: force, DryRun: true}
	if _, err := s.cfg.Volumes.Create(ctx, dryRun); err != nil {
		return err
	}

	command := cluster.Command{AddVolume: add, Remote: apiserver.CallerOf(ctx).Party.Remote()}
	if err := s.cfg.Cluster.State().DryRun(command, s.cfg.Clock.Now()); err != nil {
		return err
	}
	return s.cfg.Commands.CheckListeners(&command)
}

// AddVolume implements offsite.Storage.
func (s *Storage) AddVolume(ctx context.Context, by string, add *cluster.AddVolume) error {
	result, err := s.cfg.Commands.DoUnlessLocked(ctx, by, cluster.Command{AddVolume: add})
	if err != nil {
		return err
	}
	return result.Err()
}
