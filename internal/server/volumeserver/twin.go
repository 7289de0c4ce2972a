package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
)

// Twin is a duplicate of a volume's store on another disk of the same node. It has all of the
// volume's data, including client state. A volume can start from it in the same way as from a
// restored backup.
type Twin struct {
	store  *diskstore.Disk
	volume *volume.Volume
	guard  capacity.Guard
}

// NewTwin creates an empty twin in a directory.
func NewTwin(dir string, vol *cluster.Volume) (*Twin, error) {
	disk, err := openStore(dir, diskstore.Options{})
	if err != nil {
		return nil, err
	}

	guard := capacity.Guard{Disk: &capacity.Disk{Data: dir}, Reserve: uint64(vol.Spec.Reserve)}
	twin := &Twin{store: disk, guard: guard}
	twin.volume, err = volume.Open(offlineVolume(vol.Handle, vol.Spec.Name, disk))
	if err != nil {
		return nil, errors.Join(err, disk.Close())
	}
	return twin, nil
}

// Precopy copies the changes since the last call while clients keep working. It returns the number
// of bytes copied.
func (t *Twin) Precopy(ctx context.Context, s *Server) (bytes int64, err error) {
	err = s.users.Do(ctx, func(ctx context.Context) (err error) {
		bytes, err = t.copy(wait.WithPanicHandler(ctx, s.replica.panicked), s.volume)
		return err
	})
	return bytes, err
}

// Complete durably copies the remaining changes from the files of a closed server.
func (t *Twin) Complete(ctx context.Context, stored *StoredReplica) error {
	return stored.Read(ctx, func(ctx context.Context, v *volume.Volume, _ time.Time) error {
		_, err := t.copy(ctx, v)

		// Blocks that are still missing could not be read from the source.
		if lost := t.volume.Blocks.Missing(); err == nil && lost > 0 {
			err = fmt.Errorf("%s of the volume's file data is damaged: `holdfast volume check %s` lists the files; "+
				"restore or delete them first", humanize.IBytes(lost), stored.Volume)
		}
		return err
	})
}

// Close closes the twin's files.
func (t *Twin) Close() error { return t.store.Close() }

// copy brings the twin's metadata up to date, and then copies the blocks that it is missing.
func (t *Twin) copy(ctx context.Context, from *volume.Volume) (bytes int64, err error) {
	if from.Applied() > t.volume.Applied() {
		bytes, err = t.copyMetadata(ctx, from)
		if err != nil {
			return bytes, err
		}
	}

	err = t.volume.Blocks.Fill(ctx, from.Blocks, func(n uint64) error {
		t.store.AwaitWriteback(ctx)
		bytes += int64(n)
		return t.guard.Admit(int(n))
	})
	return bytes, err
}

// copyMetadata installs a snapshot of the changes that the twin does not have yet.
func (t *Twin) copyMetadata(ctx context.Context, from *volume.Volume) (bytes int64, err error) {
	snapshot, err := from.Image(t.volume.Applied())
	if err != nil {
		return 0, err
	}

	reader, writer := io.Pipe()
	stop := context.AfterFunc(ctx, func() { writer.CloseWithError(context.Cause(ctx)) })
	defer stop()

	var sending sync.WaitGroup
	wait.Go(ctx, &sending, func() {
		// After a panic, the reader gets this error and not a regular end of the stream.
		err := errInterrupted
		defer func() { writer.CloseWithError(err) }()
		bytes, err = snapshot.WriteTo(io.MultiWriter(&t.guard, writer))
	})

	err = t.volume.Install(reader)
	reader.Close() // after a failure, the sender may be blocked on the pipe
	sending.Wait()
	closeErr := snapshot.Close()
	return bytes, errors.Join(err, closeErr)
}
