package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/platform"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// A copy that was set aside can still be read. It becomes the only member of a private group, which
// applies its log so that it can be backed up.

// noTransport is the transport of a group without other members.
type noTransport struct{}

func (noTransport) Send([]raftpb.Message) {}

func (noTransport) OpenSnapshot(context.Context, transport.MemberID) (transport.Stream, error) {
	return nil, errors.New("there is no other member")
}

// privateReplica is a StoredReplica that is open for reading.
type privateReplica struct {
	files   ReplicaFiles
	replica *replica.Replica
	ready   chan struct{} // closed when the whole log is applied
}

// StoredReplica is a replica of a volume in a directory that belongs to no group.
type StoredReplica struct {
	Handle       uint32 // the number in its file handles
	Volume       string
	Dir          string
	SegmentBytes int64 // log segment size
	Log          *slog.Logger
	// Fold makes Read write the patches into their blocks first, so that only damaged blocks keep
	// theirs.
	Fold bool
}

// Object returns the path of the host file that stores a file's content, for files whose content is
// not stored in the metadata. whole reports whether the host file holds all of the content.
func (c *StoredReplica) Object(ino schema.Ino) (path string, whole bool) {
	return diskstore.ObjectFile(filepath.Join(c.Dir, storeDir), uint64(ino))
}

// Read applies the copy's whole log, and then calls the given function with the resulting state and
// the time up to which that state is complete. The function's context is also canceled if the rest
// of the copy cannot be read.
func (c *StoredReplica) Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) (err error) {
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	k := &privateReplica{ready: make(chan struct{})}
	defer func() { err = errors.Join(err, k.close()) }()
	if err := k.open(ctx, c, cancel); err != nil {
		return fmt.Errorf("open the copy in %s: %w", c.Dir, err)
	}
	select {
	case <-k.ready:
	case <-reading.Done():
		return fmt.Errorf("read the copy in %s: %w", c.Dir, context.Cause(reading))
	}
	until := CompleteUntil(k.files.Log)
	if c.Fold {
		if err := k.fold(reading); err != nil {
			return fmt.Errorf("read the copy in %s: %w", c.Dir, err)
		}
	}
	return use(reading, k.files.Volume, until)
}

// fold finishes the background work and writes the patches into their blocks, as a leader does.
func (k *privateReplica) fold(ctx context.Context) error {
	v := k.files.Volume
	apply := func(kind volume.EntryKind, payload []byte) error {
		e, next := volume.Entry{Kind: kind, Payload: payload}, k.files.Log.LastIndex()+1
		if err := k.replica.Propose(ctx, e.Encode()); err != nil {
			return err
		}
		return v.WaitApplied(ctx, next)
	}
	if v.HasWork() { // without a limit, no job has to wait for space
		if err := apply(volume.EntryLimit, volume.LimitPayload(0)); err != nil {
			return err
		}
	}
	for v.HasWork() {
		if err := apply(volume.EntryWork, nil); err != nil {
			return err
		}
	}
	for at := (content.Patch{}); ; {
		f, err := v.Blocks.Folds(at)
		if err == nil && f.Payload != nil {
			err = apply(volume.EntryFold, f.Payload)
		}
		if at = f.Next; err != nil || at == (content.Patch{}) {
			return err
		}
	}
}

// open opens a copy. fail is called if it cannot be read to the end.
func (k *privateReplica) open(ctx context.Context, c *StoredReplica, fail context.CancelCauseFunc) (err error) {
	if err := k.files.open(c.Dir, fileOptions{log: wal.Options{SegmentBytes: c.SegmentBytes}, volume: offlineVolume(c.Handle, c.Volume, nil)}); err != nil {
		return err
	}
	const member, group = 1, "kept"
	sm, meta := stateMachine{k.files.Volume}, k.files.meta()
	if err := durable.ContinueAlone(k.files.Log, sm, meta, durable.Files{Group: group, Member: member}); err != nil {
		return err
	}
	ready := sync.OnceFunc(func() { close(k.ready) })
	k.replica, err = replica.New(replica.Config{
		ID: member, Peers: []transport.MemberID{member}, Group: group, Log: k.files.Log, Meta: meta, StateMachine: sm, Transport: noTransport{}, Clock: platform.From(ctx), Fatal: fail,
		Logger: c.Log,
		Event: func(e core.Event) {
			if e.Kind == core.LeaderReady {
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
func (k *privateReplica) close() error {
	var err error
	if k.replica != nil {
		err = k.replica.Close()
	}
	return errors.Join(err, k.files.close(true))
}
