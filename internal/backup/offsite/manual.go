package offsite

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/feature"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
)

// Storage is what backups need from a node beyond its open replicas.
type Storage interface {
	// Exec executes a command on a volume's leader.
	Exec(ctx context.Context, name string, command dataset.Command) error
	// ReadKept opens a replica that the node has set aside, and calls read with it.
	ReadKept(ctx context.Context, name, kept string, read func(context.Context, KeptReplica) error) error
	// UseDisk calls use with the directory that is to hold a new volume. For a volume on a group's
	// storage, the group must be on this node, and the context ends if it leaves.
	UseDisk(ctx context.Context, spec *config.VolumeSpec, use func(context.Context, *datadir.Dir) error) error
	// Restore creates a replica in dir that succeeds a former volume, and has fill populate it.
	Restore(dir, name string, former *volume.Identity, fill func(*volume.Restorer) error) error
	// AwaitState returns the cluster state once this node has one.
	AwaitState(ctx context.Context) (*cluster.State, error)
	// CheckVolume returns the reason for which a new volume would be refused, or nil.
	CheckVolume(ctx context.Context, add *cluster.AddVolume, force bool) error
	// AddVolume creates a volume on behalf of a user.
	AddVolume(ctx context.Context, by string, add *cluster.AddVolume) error
}

// KeptReplica is a replica that was set aside, and is open for reading.
type KeptReplica struct {
	Dir    string
	Volume *volume.Volume
	Until  time.Time // the time up to which it is complete
}

// manualBackups implements the operations that belong to no job. They run on the responding node,
// because the volume may have no leader, or may not exist.
type manualBackups struct {
	host    *Host
	node    *feature.Node
	storage Storage
}

// check refuses a request that this node cannot serve.
func (m *manualBackups) check(where *config.Repository) error {
	if durable.IsWitness(m.node.Number) {
		return api.Errorf(http.StatusConflict, "node %s is a witness and holds no data: use a data node", m.node.Name)
	}
	if err := where.Validate(); err != nil {
		return api.Errorf(http.StatusBadRequest, "%v", err)
	}
	return nil
}

// backUp implements api.OpBackUpCopy.
func (m *manualBackups) backUp(
	ctx context.Context, name string, request api.CopyBackupRequest,
) (result api.CopyBackup, err error) {
	if err := m.check(&request.Repository); err != nil {
		return result, err
	}

	// readKept or readOpen fills in the rest of source before it calls backUp.
	var source Copy
	defer source.CleanUp(ctx)
	backUp := func(ctx context.Context) (err error) {
		undo := m.host.prepare(ctx, &request.Repository)
		result, err = m.host.BackUp(ctx, &source, &request.Repository, ProgressReporter(ctx))
		if err != nil {
			undo(ctx)
		}
		return err
	}

	vol, err := m.node.Cluster.Volume(name)
	if err == nil {
		source.Spec = &vol.Spec
	}

	switch {
	case request.Kept != "":
		// A kept replica may outlive its volume, so the volume need not be known.
		err = m.readKept(ctx, name, filepath.Base(request.Kept), &source, backUp)
	case err == nil:
		err = m.readOpen(ctx, vol, request.AsIs, &source, backUp)
	}
	return result, Classify(err)
}

// readOpen makes source describe this node's replica of a volume, and calls read while it is open.
// With asIs, source gets no way to take snapshots or to repair blocks, so it needs no other node.
func (m *manualBackups) readOpen(
	ctx context.Context, vol *cluster.Volume, asIs bool, source *Copy, read func(context.Context) error,
) error {
	local, open := feature.ByID[*runner](m.node, vol.ID)
	if !open {
		return fmt.Errorf("node %s has no readable copy of volume %s: use a node on which `holdfast status` shows one",
			m.node.Name, vol.Spec.Name)
	}

	replica := local.replica
	return replica.Use(ctx, func(ctx context.Context) error {
		state := replica.Completeness()
		if state.Problem != "" {
			return fmt.Errorf("the copy of volume %s on node %s cannot be read: %s",
				replica.Name, state.Node, state.Problem)
		}

		source.Volume = replica.Volume
		source.Until = state.Until
		source.Admit = replica.Space.Guard().AdmitIn
		if !asIs {
			source.Exec = m.storage.Exec
			source.Repair = replica.Repair
		}
		return read(ctx)
	})
}

// readKept is like readOpen for a replica that this node has set aside.
func (m *manualBackups) readKept(
	ctx context.Context, name, kept string, source *Copy, read func(context.Context) error,
) error {
	spec := source.Spec
	if spec == nil {
		// The volume has been deleted, so the default reserve applies.
		spec = new(config.NewVolume(name))
	}

	return m.storage.ReadKept(ctx, name, kept, func(ctx context.Context, replica KeptReplica) error {
		source.Volume = replica.Volume
		source.Until = replica.Until
		source.Admit = guardOf(replica.Dir, spec).AdmitIn
		return read(ctx)
	})
}

// guardOf returns a guard that refuses writes which would fill the disk of dir. As for any new
// replica, it keeps only half of the volume's reserve free, because the volume may be full.
func guardOf(dir string, spec *config.VolumeSpec) *capacity.Guard {
	return &capacity.Guard{Disk: &capacity.Disk{Data: dir}, Reserve: uint64(spec.Reserve) / 2}
}

// takeOver implements api.OpTakeOver.
func (m *manualBackups) takeOver(
	ctx context.Context, name string, request api.TakeOverRequest, say func(string),
) (result api.RestoredBackup, err error) {
	if err := m.check(&request.Repository); err != nil {
		return result, err
	}
	successor, err := m.host.OpenSuccessor(ctx, name, &request)
	if err != nil {
		return result, Classify(err)
	}

	add := &cluster.AddVolume{
		Spec:     successor.Spec,
		Restored: clock.ID(),
		On:       m.node.Number,
		Handle:   successor.Identity.ID,
	}
	if err := m.checkTakeOver(ctx, add, request.Force); err != nil {
		return result, err
	}

	caller := apiserver.CallerOf(ctx).Name
	err = m.storage.UseDisk(ctx, &successor.Spec, func(ctx context.Context, disk *datadir.Dir) error {
		guard := guardOf(disk.Path, &successor.Spec)
		usage, err := guard.Disk.Usage()
		tooSmall := err == nil && usage.Free < successor.Bytes()
		if tooSmall && !request.Force {
			return api.Errorf(http.StatusConflict,
				"the backup holds %s, but %s on node %s has only %s free: "+
					"free space there, or add --force if its file system compresses",
				humanize.IBytes(successor.Bytes()), disk.Path, m.node.Name, humanize.IBytes(usage.Free))
		}

		fill := func(restorer *volume.Restorer) (err error) {
			result, err = successor.Fill(ctx, restorer, guard.Admit, say)
			return err
		}
		dir, err := stageRestored(ctx, disk, add.Restored, func(dir string) error {
			return m.storage.Restore(dir, name, successor.Identity, fill)
		})
		if err != nil {
			return err
		}

		err = m.storage.AddVolume(ctx, caller, add)
		return settleRestored(dir, err)
	})

	// The volume may have fit only because its clones shared their data.
	if size := uint64(successor.Spec.Size); err == nil && size != 0 && successor.Bytes() > size {
		result.Warnings = append(result.Warnings, fmt.Sprintf("the restored files take %s, which is more than the "+
			"volume's size, so clients cannot add data until you run `holdfast volume set %s --size SIZE`",
			humanize.IBytes(successor.Bytes()), name))
	}
	return result, Classify(err)
}

// checkTakeOver returns an error if the cluster would refuse to add the volume. It runs before the
// files are restored, which may take hours. force is passed to Storage.CheckVolume.
func (m *manualBackups) checkTakeOver(ctx context.Context, add *cluster.AddVolume, force bool) error {
	state, err := m.storage.AwaitState(ctx)
	if err != nil {
		return err
	}

	for _, vol := range state.Volumes {
		if vol.Spec.Name == add.Spec.Name {
			return api.Errorf(http.StatusConflict,
				"volume %s already exists: delete it first, or restore without --take-over", vol.Spec.Name)
		}
		if vol.Handle == add.Handle {
			return api.Errorf(http.StatusConflict,
				"volume %s has the number by which clients know the backed-up volume (%d): "+
					"delete it first, or restore without --take-over and remount the clients",
				vol.Spec.Name, vol.Handle)
		}
	}

	if err := m.storage.CheckVolume(ctx, add, force); err != nil {
		return api.Errorf(http.StatusConflict, "%v. --file restores the volume with other settings", err)
	}
	return nil
}

// stageRestored has restore fill a directory, and returns the name that it gets once it is
// complete.
func stageRestored(ctx context.Context, disk *datadir.Dir, id string, restore func(dir string) error) (string, error) {
	unfinished := disk.Join(datadir.Restored, id+datadir.Unfinished)
	if err := os.MkdirAll(unfinished, 0o700); err != nil {
		return "", fmt.Errorf("create the restore directory: %w", err)
	}

	err := restore(unfinished)
	if ctx.Err() != nil {
		// Another operation may be waiting for the disk, so there is no time to delete the files.
		trashErr := disk.ToTrash(unfinished, id)
		return "", errors.Join(context.Cause(ctx), trashErr)
	}

	complete := disk.Join(datadir.Restored, id)
	if err == nil {
		err = disk.MoveInto(unfinished, complete)
	}
	if err != nil {
		// A failed move may have left the files under either name.
		unfinishedErr := os.RemoveAll(unfinished)
		completeErr := os.RemoveAll(complete)
		return "", errors.Join(err, unfinishedErr, completeErr)
	}
	return complete, nil
}

// settleRestored takes the outcome of the command that creates a volume from dir. It deletes dir
// only if the cluster has refused, because a command that got no response may still take effect.
func settleRestored(dir string, err error) error {
	if cluster.IsRefusal(err) {
		removeErr := os.RemoveAll(dir)
		return errors.Join(err, removeErr)
	}
	if err != nil {
		return fmt.Errorf("%w. The volume may still be created. If `holdfast volume list` does not show it "+
			"when the cluster is working again, delete %s and restore again", err, dir)
	}
	return nil
}
