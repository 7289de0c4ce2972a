package replica

import (
	"context"
	"io"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// Manual is a Core with its storage but without goroutines, for use by a simulator. The simulator
// decides when each piece of work runs, and the work uses the same code as a Replica's workers.
// Manual performs appends and applies; the simulator itself handles messages, events and outgoing
// snapshots. Methods must be called from one goroutine at a time, except that Install may run
// concurrently with any method other than Apply and Checkpoint.
type Manual struct {
	// Core is the protocol.
	Core *core.Core

	r *Replica
}

// NewManual is like New, but ignores cfg.Transport, cfg.Clock and cfg.Event. seed replaces
// cfg.Seed.
func NewManual(now int64, cfg Config, seed uint64) (*Manual, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	start, err := load(cfg)
	if err != nil {
		return nil, err
	}
	start.Seed = seed
	c, err := core.New(now, start)
	if err != nil {
		return nil, err
	}
	return &Manual{Core: c, r: newReplica(cfg, c, start)}, nil
}

// Append performs the work items, in one write if possible. The caller must then call AppendDone
// for each.
func (m *Manual) Append(works []core.AppendWork) error { return m.r.appendAll(works) }

// Flush performs Output.Flush. The caller must then call FlushDone.
func (m *Manual) Flush() error { return m.r.syncLog() }

// Apply applies entries. The caller must then call ApplyDone.
func (m *Manual) Apply(entries []raftpb.Entry) error { return m.r.apply(entries) }

// Complete loads the entry data of msg from the log, and must be called before msg is sent. If it
// returns false, msg must be dropped.
func (m *Manual) Complete(msg *raftpb.Message) (bool, error) { return m.r.complete(msg) }

// Checkpoint checkpoints the state machine and drops the part of the log that is no longer needed.
func (m *Manual) Checkpoint(ctx context.Context, now int64) error {
	return m.r.checkpoint(ctx, func(f func(now int64)) error { f(now); return nil })
}

// LimitLog sets a target for the log's disk usage; see Replica.LimitLog.
func (m *Manual) LimitLog(bytes int64) { m.r.LimitLog(bytes) }

// TrimLog affects the next Checkpoint; see Replica.TrimLog.
func (m *Manual) TrimLog() { m.r.TrimLog() }

// Install replaces the state machine's state with the contents of stream. since is the applied
// index that was reported to the sender. If the installation fails, whole is called to learn
// whether the stream arrived intact. The caller must call EndInstall afterward.
func (m *Manual) Install(in durable.SnapshotMeta, since uint64, stream io.Reader, whole func() bool) (*durable.SnapshotMeta, error) {
	return m.r.installStream(in, since, stream, whole)
}

// EndInstall reports the outcome of an installation to the Core. meta is nil if the installation
// failed.
func (m *Manual) EndInstall(now int64, from uint64, meta *durable.SnapshotMeta) {
	m.r.endInstallNow(now, from, meta)
}
