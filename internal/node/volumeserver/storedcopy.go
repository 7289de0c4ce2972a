package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

// A copy that was set aside can still be read. It becomes the only member of a private group, which
// applies its log so that it can be backed up.

// noTransport is the transport of a group without other members.
type noTransport struct{}

func (noTransport) Send([]replica.Message) {}

func (noTransport) OpenSnapshot(context.Context, replica.MemberID) (transport.Stream, error) {
	return nil, errors.New("there is no other member")
}

// openCopy is a set-aside copy that is open for reading.
type openCopy struct {
	store   store.Store
	wal     *wal.Log
	volume  *volume.Volume
	replica *replica.Replica
	ready   chan struct{} // closed when the whole log is applied
}

// StoredCopy is a copy of a volume in a directory that belongs to no group.
type StoredCopy struct {
	Handle       uint32 // the number in its file handles
	Volume       string
	Dir          string
	SegmentBytes int64 // log segment size
	Log          *slog.Logger
}

// Object returns the host file that holds the content of a file that is not stored in the metadata.
// whole reports whether the host file holds all of the content.
func (c *StoredCopy) Object(ino volume.Ino) (path string, whole bool) {
	return diskstore.ObjectFile(filepath.Join(c.Dir, storeDir), uint64(ino))
}

// Read applies the copy's whole log and calls use with the resulting state and the time up to which
// it is complete. The context passed to use is also canceled if the rest of the copy cannot be
// read.
func (c *StoredCopy) Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) (err error) {
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	k := &openCopy{ready: make(chan struct{})}
	defer func() { err = errors.Join(err, k.close()) }()
	if err := k.open(c, cancel); err != nil {
		return fmt.Errorf("open the copy in %s: %w", c.Dir, err)
	}
	select {
	case <-k.ready:
	case <-reading.Done():
		return fmt.Errorf("read the copy in %s: %w", c.Dir, context.Cause(reading))
	}
	return use(reading, k.volume, CompleteUntil(k.wal))
}

// open opens a copy. fail is called if it cannot be read to the end.
func (k *openCopy) open(c *StoredCopy, fail context.CancelCauseFunc) (err error) {
	files, err := diskstore.Open(filepath.Join(c.Dir, storeDir), diskstore.Options{})
	if err != nil {
		return err // and k.store stays nil
	}
	k.store = files
	if k.wal, err = wal.Open(vfs.OS(), filepath.Join(c.Dir, "log"), wal.Options{SegmentBytes: c.SegmentBytes, FirstBytes: firstSegmentBytes}); err != nil {
		return err
	}
	_, programs := newPrograms(nfs4.Config{}, nil)
	if k.volume, err = volume.Open(volume.Config{ID: c.Handle, Name: c.Volume, Store: k.store, Programs: programs}); err != nil {
		return err
	}
	k.volume.MarkAhead(k.wal.LastIndex())
	const member, group = 1, "kept"
	sm, meta := stateMachine{k.volume}, durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(c.Dir, MetaFile)}
	if err := durable.ContinueAlone(k.wal, sm, meta, durable.Files{Group: group, Member: member}); err != nil {
		return err
	}
	ready := sync.OnceFunc(func() { close(k.ready) })
	k.replica, err = replica.New(replica.Config{
		ID: member, Peers: []replica.MemberID{member}, Group: group, Log: k.wal, Meta: meta, StateMachine: sm, Transport: noTransport{}, Clock: clock.System{}, Fatal: fail,
		Logger: c.Log,
		Event: func(e replica.Event) {
			if e.Kind == replica.LeaderReady {
				ready()
			}
		},
	})
	if err == nil {
		k.replica.Start()
	}
	return err
}

// close closes everything that was opened, and leaves the copy in its current state.
func (k *openCopy) close() error {
	var errs []error
	if k.replica != nil {
		errs = append(errs, k.replica.Close())
	}
	if k.volume != nil && k.volume.Valid() {
		_, err := k.volume.Checkpoint(context.Background())
		errs = append(errs, err)
	}
	if k.wal != nil {
		errs = append(errs, k.wal.Close())
	}
	if k.store != nil {
		errs = append(errs, k.store.Close())
	}
	return errors.Join(errs...)
}
