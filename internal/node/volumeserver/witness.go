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
	"holdfast/internal/node/capacity"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// A witness is to be small in memory and on disk. Nobody reads its log but itself, at the end: it
// keeps what raft may ask for again, and no more.
const (
	// witnessSegmentBytes is the size of a segment of a witness's log, whose entries have no
	// content: this is room for some 25,000 of them.
	witnessSegmentBytes = 1 << 20
	// witnessCacheBytes is room for some 5,000 entries in memory.
	witnessCacheBytes = 256 << 10
	// witnessGCPercent makes the process collect its garbage when it is a quarter of what is in
	// use.
	witnessGCPercent = 25
)

// thrift sets the process up for a witness, unless the environment says how (GOGC).
var thrift = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(witnessGCPercent)
	}
})

// Witness is a volume's third vote at this node: terms and indexes, no data.
type Witness struct {
	host    Host
	node    Node
	log     *slog.Logger
	wal     *wal.Log
	group   *transport.Group
	replica Member

	waiter *capacity.Waiter
	stop   context.CancelFunc // ends the waiting
}

// OpenWitness opens this node's vote in a volume.
func OpenWitness(ctx context.Context, v *cluster.Volume, c *Config) (_ *Witness, err error) {
	thrift()
	w := &Witness{log: c.Log.With("volume", v.Spec.Name), host: c.Host, node: c.Node}
	dir := c.Dir
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make its folder: %w", err)
	}
	ctx, w.stop = context.WithCancel(ctx)
	w.waiter = capacity.NewWaiter(ctx, c.Disk, c.Fail)
	defer func() {
		if err != nil {
			w.stop()
		}
		if err != nil && w.wal != nil {
			err = errors.Join(err, w.wal.Close())
		}
	}()
	defer catchOpening(&err, w.log)
	if w.wal, err = wal.Open(vfs.OS(), filepath.Join(dir, "log"), wal.Options{SegmentBytes: witnessSegmentBytes, Spares: 1, CacheBytes: witnessCacheBytes}); err != nil {
		return nil, fmt.Errorf("open its log: %w", err)
	}
	var link groupLink
	w.replica, err = newMember(v, c, w.waiter, replica.Config{
		Log: w.waiter.Log(w.wal), Transport: &link, Logger: w.log,
		CheckpointBytes: witnessSegmentBytes, RetainBytes: witnessCacheBytes, RetainMaxBytes: witnessCacheBytes,
	})
	if err != nil {
		return nil, err
	}
	link.Group = c.Transport.Join(uint64(v.ID), v.MemberID(c.Node.Number), w.replica)
	w.group = link.Group
	return w, nil
}

// Raft returns this node's member of the volume's group.
func (w *Witness) Raft() Member { return w.replica }

// Reluctant reports whether this node should rather not lead the group.
func (w *Witness) Reluctant() bool { return standsBack(w.host, w.node) }

// Configure does nothing: a witness has nothing to configure.
func (w *Witness) Configure(*cluster.Volume) {}

// HandOver does nothing: a witness does not lead.
func (w *Witness) HandOver(ctx context.Context) {}

// Start sets the witness to work.
func (w *Witness) Start() {
	w.waiter.Begin()
	w.replica.Start()
}

// Close ends the witness.
func (w *Witness) Close() error {
	w.stop()
	err := w.replica.Close()
	w.group.Leave()
	return errors.Join(err, w.wal.Close())
}
