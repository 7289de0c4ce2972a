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

// A replica that was set aside can still be read. It becomes the only member of a private group,
// which applies its log so that it can be backed up.

// noTransport is the transport of a group without other members.
type noTransport struct{}

// Send implements replica.Transport.
func (noTransport) Send([]raftpb.Message) {}

// OpenSnapshot implements replica.Transport.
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

// Read applies the replica's whole log, and then calls the given function with the resulting state
// and the time up to which that state is complete. The function's context is also canceled if the
// rest of the replica cannot be read.
func (c *StoredReplica) Read(
	ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error,
) (err error) {
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	private := &privateReplica{ready: make(chan struct{})}
	defer func() { err = errors.Join(err, private.close()) }()
	if err := private.open(ctx, c, cancel); err != nil {
		return fmt.Errorf("open the copy in %s: %w", c.Dir, err)
	}

	select {
	case <-private.ready:
	case <-reading.Done():
		return fmt.Errorf("read the copy in %s: %w", c.Dir, context.Cause(reading))
	}

	// A failed Reuse may have left intact blocks marked as missing.
	if err := private.files.Volume.Blocks.Recheck(reading, func(uint64) {}); err != nil {
		return fmt.Errorf("read the copy in %s: %w", c.Dir, err)
	}

	until := CompleteUntil(private.files.Log, private.files.Volume)
	if c.Fold {
		if err := private.fold(reading); err != nil {
			return fmt.Errorf("read the copy in %s: %w", c.Dir, err)
		}
	}
	return use(reading, private.files.Volume, until)
}

// fold finishes the background work and writes the patches into their blocks, as a leader does.
func (k *privateReplica) fold(ctx context.Context) error {
	vol := k.files.Volume
	apply := func(kind volume.EntryKind, payload []byte) error {
		entry := volume.Entry{Kind: kind, Payload: payload}
		next := k.files.Log.LastIndex() + 1
		if err := k.replica.Propose(ctx, entry.Encode()); err != nil {
			return err
		}
		return vol.WaitApplied(ctx, next)
	}

	if vol.HasWork() {
		// The volume's size limit is lifted, so that no background job has to wait for space.
		if err := apply(volume.EntryLimit, volume.LimitPayload(0)); err != nil {
			return err
		}
	}
	for vol.HasWork() {
		if err := apply(volume.EntryWork, nil); err != nil {
			return err
		}
	}

	var cursor content.Patch
	for {
		batch, err := vol.Blocks.Folds(cursor)
		if err != nil {
			return err
		}
		if batch.Payload != nil {
			if err := apply(volume.EntryFold, batch.Payload); err != nil {
				return err
			}
		}

		cursor = batch.Next
		if wasLastBatch := cursor == (content.Patch{}); wasLastBatch {
			return nil
		}
	}
}

// open opens a stored replica. fail is called if it cannot be read to the end.
func (k *privateReplica) open(ctx context.Context, stored *StoredReplica, fail context.CancelCauseFunc) (err error) {
	options := fileOptions{
		log:    wal.Options{SegmentBytes: stored.SegmentBytes},
		volume: offlineVolume(stored.Handle, stored.Volume, nil /* storage */),
	}
	if err := k.files.open(stored.Dir, options); err != nil {
		return err
	}

	// As the only member of a private group, the replica elects itself and applies its whole log.
	const member, group = 1, "kept"
	state := stateMachine{Volume: k.files.Volume}
	meta := k.files.meta()
	owner := durable.Files{Group: group, Member: member}
	if err := durable.ContinueAlone(k.files.Log, state, meta, owner); err != nil {
		return err
	}

	ready := sync.OnceFunc(func() { close(k.ready) })
	k.replica, err = replica.New(replica.Config{
		ID:           member,
		Peers:        []transport.MemberID{member},
		Group:        group,
		Log:          k.files.Log,
		Meta:         meta,
		StateMachine: state,
		Transport:    noTransport{},
		Clock:        platform.From(ctx),
		Fatal:        fail,
		Logger:       stored.Log,
		Event: func(e core.Event) {
			if e.Kind == core.LeaderReady {
				ready()
			}
		},
	})
	if err != nil {
		return err
	}

	k.replica.Start()
	return nil
}

// close closes everything that was opened, and leaves the replica in its current state.
func (k *privateReplica) close() error {
	var replicaErr error
	if k.replica != nil {
		replicaErr = k.replica.Close()
	}
	filesErr := k.files.close(context.Background(), true /* checkpoint */)
	return errors.Join(replicaErr, filesErr)
}
