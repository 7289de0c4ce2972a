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
// concurrently with any method other than Execute, Finish and Checkpoint.
type Manual struct {
	// Core is the protocol.
	Core *core.Core

	replica *Replica
}

// NewManual is like New, but ignores cfg.Event. cfg.Transport and cfg.Clock must be set, and the
// former is not used. seed replaces cfg.Seed.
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

	protocol, err := core.New(now, start)
	if err != nil {
		return nil, err
	}
	return &Manual{Core: protocol, replica: newReplica(cfg, protocol, start)}, nil
}

// Append performs the work items, in one write if possible. The caller must then call AppendDone
// for each.
func (m *Manual) Append(works []core.AppendWork) error { return m.replica.appendAll(works) }

// Flush performs Output.Flush. The caller must then call FlushDone.
func (m *Manual) Flush() error { return m.replica.syncLog() }

// Execute takes a work item through the first stage of applying it.
func (m *Manual) Execute(work core.ApplyWork) error { return m.replica.applier.execute(&work) }

// Finish takes the executed work items through the second stage, and returns them. The caller must
// then call ApplyDone for each.
func (m *Manual) Finish() ([]core.ApplyWork, error) {
	err := m.replica.applier.finish()
	return m.replica.inbox.take(nil /* spare */).applied, err
}

// Complete loads the entry data of msg from the log, and must be called before msg is sent. If it
// returns false, msg must be dropped.
func (m *Manual) Complete(msg *raftpb.Message) (bool, error) { return m.replica.loadEntries(msg) }

// Checkpoint checkpoints the state machine and drops the part of the log that is no longer needed.
func (m *Manual) Checkpoint(ctx context.Context, now int64) error {
	withCore := func(f func(now int64)) error {
		f(now)
		return nil
	}
	return m.replica.checkpoint(ctx, withCore)
}

// LimitLog sets a target for the log's disk usage; see Replica.LimitLog.
func (m *Manual) LimitLog(bytes int64) { m.replica.LimitLog(bytes) }

// TrimLog affects the next Checkpoint; see Replica.TrimLog.
func (m *Manual) TrimLog() { m.replica.TrimLog() }

// Install replaces the state machine's state with the contents of stream. since is the applied
// index that was reported to the sender. If the installation fails, whole is called to learn
// whether the stream arrived intact. The caller must call EndInstall afterward.
func (m *Manual) Install(
	snapshot durable.SnapshotMeta, since uint64, stream io.Reader, whole func() bool,
) (*durable.SnapshotMeta, error) {
	return m.replica.installStream(snapshot, since, stream, whole)
}

// EndInstall reports the outcome of an installation to the Core. meta is nil if the installation
// failed.
func (m *Manual) EndInstall(now int64, from uint64, meta *durable.SnapshotMeta) {
	m.replica.endInstallNow(now, from, meta)
}
