package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

// ReplicaFiles holds the open files of a volume's replica.
type ReplicaFiles struct {
	dir string
	// logDir holds the log and the metadata. It is dir, unless the replica has a fast part.
	logDir string
	// advancedAt is when the generation of the two parts was last raised.
	advancedAt time.Time

	disk  *diskstore.Disk
	store store.Store
	// ahead is store as the volume uses it.
	ahead  *store.WriteAhead
	Log    *wal.Log
	Volume *volume.Volume
}

// openStore opens or creates the store in a volume's directory.
func openStore(dir string, options diskstore.Options) (*diskstore.Disk, error) {
	located, err := fastpart.Locate(dir)
	if err != nil {
		return nil, err
	}
	if located != dir {
		options.MetadataDir = filepath.Join(located, fastpart.MetadataDir)
	}

	disk, err := diskstore.Open(filepath.Join(dir, storeDir), options)
	if err != nil {
		return nil, fmt.Errorf("open its store: %w", err)
	}
	return disk, nil
}

// fileOptions configures the parts of a ReplicaFiles.
type fileOptions struct {
	store  diskstore.Options
	wrap   func(store.Store) store.Store // may be nil
	log    wal.Options
	volume volume.Config // without the store
}

// open opens the files in dir. The caller must call close even if open fails or panics.
func (f *ReplicaFiles) open(dir string, options fileOptions) error {
	// The store must not get ahead of the log on the disk, so the log is synced before each flush.
	// The pointer is atomic because the store's background work starts before the log is open.
	var log atomic.Pointer[wal.Log]
	options.store.BeforeFlush = func() error {
		if l := log.Load(); l != nil {
			return l.Sync()
		}
		return nil
	}

	logDir, err := fastpart.Open(dir)
	if err != nil {
		return err
	}
	disk, err := openStore(dir, options.store)
	if err != nil {
		return err
	}
	f.dir = dir
	f.logDir = logDir
	f.advancedAt = time.Now()
	f.disk = disk
	f.store = disk
	if options.wrap != nil {
		f.store = options.wrap(disk)
	}

	options.log.FirstBytes = firstSegmentBytes
	f.Log, err = wal.Open(vfs.OS(), filepath.Join(logDir, fastpart.LogDir), options.log)
	if err != nil {
		return fmt.Errorf("open its log: %w", err)
	}
	log.Store(f.Log)

	f.ahead = store.NewWriteAhead(f.store, f.Log)
	options.volume.Store = f.ahead
	options.volume.Packs = f.Log
	f.Volume, err = volume.Open(options.volume)
	if err != nil {
		return err
	}
	f.Volume.Backlog.SetReplayEnd(f.Log.LastIndex())
	return nil
}

// hasFastPart reports whether the log and the metadata are on another disk than the file data.
func (f *ReplicaFiles) hasFastPart() bool { return f.logDir != f.dir }

// lastCheckpoint makes a checkpoint before the files are closed, unless the deadline of ctx comes
// first. The log has whatever is left.
func (f *ReplicaFiles) lastCheckpoint(ctx context.Context) (err error) {
	for err == nil && ctx.Err() == nil && f.Volume.Backlog.Bytes() > 0 {
		err = f.Volume.Backlog.WriteNext()
	}

	// A write that waited for space has been canceled, and the checkpoint stops short of it.
	if err == nil || errors.Is(err, context.Canceled) {
		_, err = f.Volume.Checkpoint(ctx)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// close closes the files that are open. With checkpoint, the next start has little to replay.
func (f *ReplicaFiles) close(ctx context.Context, checkpoint bool) error {
	var errs []error
	if checkpoint && f.Volume != nil && f.Volume.Valid() {
		errs = append(errs, f.lastCheckpoint(ctx))
	}

	if f.Log != nil {
		errs = append(errs, f.Log.Close())
	}
	if f.store != nil {
		errs = append(errs, f.store.Close())
	}

	err := errors.Join(errs...)
	if err == nil && checkpoint && f.hasFastPart() {
		return fastpart.Advance(f.dir)
	}
	return err
}

// advanceInterval limits how often checkpoints spend flushes on fastpart.Advance.
const advanceInterval = time.Minute

// checkpointed is called after each of Raft's checkpoints that had something to save.
func (f *ReplicaFiles) checkpointed() error {
	if !f.hasFastPart() || time.Since(f.advancedAt) < advanceInterval {
		return nil
	}
	f.advancedAt = time.Now()
	return fastpart.Advance(f.dir)
}

// offlineVolume returns the configuration of a volume that serves no clients. handle is the number
// in its file handles.
func offlineVolume(handle uint32, name string, storage store.Store) volume.Config {
	_, programs := NewPrograms(nfs4.Config{}, nil /* clients */)
	return volume.Config{ID: handle, Name: name, Store: storage, Programs: programs}
}

// meta returns the replica's metadata file.
func (f *ReplicaFiles) meta() durable.MetaFile {
	return durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(f.logDir, MetaFile)}
}

// InitLog creates the Raft log and membership for a volume that starts a new epoch. The group
// consists of only the given voters. files names the Raft group and the member that own the files
// from now on.
func (f *ReplicaFiles) InitLog(voters []transport.MemberID, files durable.Files) error {
	// The new log continues after the applied state, in a term that the old log has never seen.
	index := f.Volume.Applied()
	if err := f.Log.Reset(index, f.Log.HardState().Term+1); err != nil {
		return fmt.Errorf("reset its log: %w", err)
	}

	members := durable.ConfState{Voters: durable.RaftIDs(voters)}
	return f.meta().Save(&durable.Meta{Conf: members, ConfIndex: index, Files: files})
}

// HasMember reports whether these files have ever been used by a member of a Raft group.
func (f *ReplicaFiles) HasMember() (bool, error) {
	meta, err := f.meta().Load()
	return meta != nil, err
}

// ContinueIntact makes a replica that has all acknowledged writes the only member of a Raft group.
// files names that group and the member. The epoch stays the same, so clients notice only a pause.
func (f *ReplicaFiles) ContinueIntact(files durable.Files) error {
	return durable.ContinueAlone(f.Log, stateMachine{Volume: f.Volume}, f.meta(), files)
}

// ContinueInNewEpoch continues with a replica that may be missing writes that clients and backups
// have seen. The volume starts a new epoch, as it does when a restored backup replaces the original
// volume. voters and files are passed to InitLog.
func (f *ReplicaFiles) ContinueInNewEpoch(voters []transport.MemberID, files durable.Files, epoch volume.Epoch) error {
	if err := durable.ApplyLog(f.Log, stateMachine{Volume: f.Volume}, f.meta()); err != nil {
		return err
	}
	if err := f.Volume.StartEpoch(f.Log.LastIndex(), epoch); err != nil {
		return err
	}
	return f.InitLog(voters, files)
}

// Restore creates a replica's store in dir, and calls fill to populate it from a backup. name is
// the new volume's name, former identifies the volume that was backed up, and epoch is the epoch in
// which the new volume starts.
func Restore(
	dir, name string, former *volume.Identity, epoch volume.Epoch, fill func(r *volume.Restorer) error,
) (err error) {
	disk, err := openStore(dir, diskstore.Options{})
	if err != nil {
		return fmt.Errorf("restore the data: %w", err)
	}
	defer func() { err = errors.Join(err, disk.Close()) }()

	restorer, err := volume.NewRestorer(offlineVolume(former.ID, name, disk), former, epoch)
	if err != nil {
		return err
	}
	if err := fill(restorer); err != nil {
		return err
	}
	_, err = restorer.Finish()
	return err
}

// Build creates a replica's store in dir and calls fill to populate it from existing files. handle
// is the volume number used in file handles.
func Build(
	dir string,
	handle uint32,
	name string,
	epoch volume.Epoch,
	fill func(disk *diskstore.Disk, b *volume.Builder) error,
) (err error) {
	disk, err := openStore(dir, diskstore.Options{})
	if err != nil {
		return fmt.Errorf("add the existing files: %w", err)
	}
	defer func() { err = errors.Join(err, disk.Close()) }()

	builder, err := volume.NewBuilder(disk, epoch)
	if err != nil {
		return err
	}
	if err := fill(disk, builder); err != nil {
		return err
	}
	_, err = builder.Finish(offlineVolume(handle, name, disk))
	return err
}

// storeDir is the subdirectory of a volume's directory that holds its state.
const storeDir = "store"

// MetaFile holds a replica's metadata in the directory that has its log.
const MetaFile = fastpart.MemberFile
