package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// A witness should use little memory and disk space. No other member reads its log, and the witness
// itself reads only the end, so it retains just the entries that Raft may request again.
const (
	// witnessSegmentBytes is the segment size of a witness's log. Its entries have no content, so a
	// segment holds about 25,000 of them.
	witnessSegmentBytes = 1 << 20
	// witnessCacheBytes is enough memory for about 5,000 entries.
	witnessCacheBytes = 256 << 10
	// witnessGCPercent triggers a garbage collection when the garbage reaches a quarter of the live
	// heap.
	witnessGCPercent = 25
)

// tuneWitnessGC configures the garbage collector for a witness, unless GOGC is set.
var tuneWitnessGC = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(witnessGCPercent)
	}
})

// Witness is a volume's third vote on this node. It stores terms and indexes but no data.
type Witness struct {
	host    Host
	node    Node
	log     *slog.Logger
	wal     *wal.Log
	group   *transport.Group
	replica Member

	waiter *capacity.Waiter
	stop   context.CancelFunc // cancels any wait for space
}

// OpenWitness opens this node's witness for a volume.
func OpenWitness(ctx context.Context, vol *cluster.Volume, cfg *Config) (_ *Witness, err error) {
	tuneWitnessGC()

	witness := &Witness{log: cfg.Log.With("volume", vol.Spec.Name), host: cfg.Host, node: cfg.Node}
	dir := cfg.Dir
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create its directory: %w", err)
	}

	ctx, witness.stop = context.WithCancel(ctx)
	witness.waiter = capacity.NewWaiter(ctx, cfg.Disk, cfg.Fail)
	defer func() {
		if err == nil {
			return
		}
		witness.stop()
		if witness.wal != nil {
			err = errors.Join(err, witness.wal.Close())
		}
	}()
	defer catchOpening(&err, witness.log)

	options := wal.Options{SegmentBytes: witnessSegmentBytes, Spares: 1, CacheBytes: witnessCacheBytes}
	witness.wal, err = wal.Open(vfs.OS(), filepath.Join(dir, "log"), options)
	if err != nil {
		return nil, fmt.Errorf("open its log: %w", err)
	}

	var link groupLink
	witness.replica, err = newMember(vol, cfg, witness.waiter, replica.Config{
		Log:             witness.waiter.WrapLog(witness.wal),
		Transport:       &link,
		Logger:          witness.log,
		CheckpointBytes: witnessSegmentBytes,
		RetainBytes:     witnessCacheBytes,
		RetainMaxBytes:  witnessCacheBytes,
	})
	if err != nil {
		return nil, err
	}

	link.Group = cfg.Transport.Join(uint64(vol.ID), vol.MemberID(cfg.Node.Number), witness.replica)
	witness.group = link.Group
	return witness, nil
}

// Raft returns this node's member of the volume's group.
func (w *Witness) Raft() Member { return w.replica }

// LowPriority reports whether this node should have low election priority in the group.
func (w *Witness) LowPriority() bool { return isDraining(w.host, w.node) }

// Configure does nothing, because a witness has nothing to configure.
func (w *Witness) Configure() {}

// HandOver does nothing, because a witness does not lead.
func (w *Witness) HandOver(context.Context, string) {}

// Start starts the witness.
func (w *Witness) Start() {
	w.waiter.MarkRunning()
	w.replica.Start()
}

// Close stops the witness.
func (w *Witness) Close() error {
	w.stop()
	replicaErr := w.replica.Close()
	w.group.Leave()
	logErr := w.wal.Close()
	return errors.Join(replicaErr, logErr)
}
