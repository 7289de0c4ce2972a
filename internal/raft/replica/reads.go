package replica

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// outlineLog is a Core's view of the log. It never reads from the disk, because a loop iteration
// that waited for the disk would delay heartbeats. Raft needs only the size of an entry's data, so
// the data itself is loaded later by the worker that sends or applies the entry.
type outlineLog struct{ durable.Log }

// Entries implements LogReader.
func (l outlineLog) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	return l.Outline(lo, hi, maxBytes)
}

// maxReads bounds the messages per member that are waiting for the disk. Excess messages are
// dropped, as a network would drop them, and Raft resends them.
const maxReads = 4096

// send sends msgs, overwriting the slice in the process. Messages whose entries must be read from
// disk go through the read worker. To keep entries in order, so does any later MsgApp for the same
// member.
func (r *Replica) send(now int64, msgs []raftpb.Message) {
	msgs = slices.DeleteFunc(msgs, func(m raftpb.Message) bool {
		if m.Type != raftpb.MsgApp || (r.pendingReads[m.To] == 0 && !wal.IsOutline(m.Entries)) {
			return false
		}
		if r.pendingReads[m.To] < maxReads {
			r.pendingReads[m.To]++
			r.core.ReadStarted(now)
			r.reads.put([]raftpb.Message{m})
		}
		return true
	})
	if len(msgs) > 0 {
		r.cfg.Transport.Send(msgs)
	}
}

// readWorker reads the entries that lagging members are missing, and sends them.
func (r *Replica) readWorker() {
	r.reads.serve(r.ctx.Done(), func(msgs []raftpb.Message) bool {
		for _, m := range msgs {
			if r.ctx.Err() != nil {
				return false
			}
			ok, err := r.complete(&m)
			if err != nil {
				r.fail(err)
				return false
			}
			if ok {
				r.cfg.Transport.Send([]raftpb.Message{m})
			}
			r.call(func(now int64) {
				r.core.ReadDone(now)
				r.pendingReads[m.To]--
				if r.pendingReads[m.To] == 0 {
					delete(r.pendingReads, m.To)
				}
				if !ok {
					r.core.Unreachable(now, m.To)
				}
			})
		}
		return true
	})
}

// complete loads the entry data of m from the log. It returns false if the log no longer has the
// entries, or is about to drop them because they are damaged.
func (r *Replica) complete(m *raftpb.Message) (bool, error) {
	entries, err := r.cfg.Log.Complete(m.Entries)
	switch {
	case errors.Is(err, raft.ErrCompacted), errors.Is(err, raft.ErrUnavailable):
		return false, nil
	case errors.Is(err, wal.ErrCorrupt) && r.dropDamaged(m.Entries, err):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("replica: read the log: %w", err)
	}
	m.Entries = entries
	return true, nil
}

// dropDamaged schedules the removal of the first damaged entry and all entries before it. It
// returns false if this replica has not applied that entry, and so needs it itself.
func (r *Replica) dropDamaged(entries []raftpb.Entry, cause error) bool {
	for i := range entries {
		if _, err := r.cfg.Log.Complete(entries[i : i+1]); !errors.Is(err, wal.ErrCorrupt) {
			continue
		}
		index := entries[i].Index
		if index > r.cfg.StateMachine.Applied() {
			return false
		}
		if index > r.damaged.Load() {
			r.damaged.Store(index)
			r.cfg.Logger.Warn("dropping a damaged part of the log", "index", index, "err", cause)
		}
		r.RequestCheckpoint()
		break
	}
	return true // if no entry failed again, the next attempt can send them
}
