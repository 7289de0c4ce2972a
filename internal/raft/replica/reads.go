package replica

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// outlineLog is a Core's view of the log. It avoids the disk (wal.Log.Outline has the exceptions),
// because a loop iteration that waited for the disk would delay heartbeats. Raft needs only the
// size of an entry's data, so the data itself is loaded later by the worker that sends or applies
// the entry.
type outlineLog struct{ durable.Log }

// Entries implements LogReader.
func (l outlineLog) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	return l.Outline(lo, hi, maxBytes)
}

// maxReads bounds the messages per member that are waiting for the disk. Excess messages are
// dropped, as a network would drop them, and Raft resends them.
const maxReads = 4096

// send sends msgs, overwriting the slice in the process. Messages whose entries must be read from
// disk go through the read worker. To keep entries in order, so do any later entries for the same
// member.
func (r *Replica) send(now int64, msgs []raftpb.Message) {
	direct := msgs[:0]
	for i := range msgs {
		msg := &msgs[i]
		if !r.pendingReads.needsReadWorker(msg) {
			direct = append(direct, *msg)
			continue
		}

		// Beyond the limit the message is dropped, and Raft resends it.
		if r.pendingReads[msg.To] < maxReads {
			r.pendingReads[msg.To]++
			r.core.ReadStarted(now)
			r.reads.put([]raftpb.Message{*msg})
		}
	}

	if len(direct) > 0 {
		r.cfg.Transport.Send(direct)
	}
}

// pendingReads counts the messages that the read worker has for each member.
type pendingReads map[uint64]int

// needsReadWorker reports whether msg lacks the data of its entries, or must stay behind a message
// that does.
func (p pendingReads) needsReadWorker(msg *raftpb.Message) bool {
	if msg.Type != raftpb.MsgApp && msg.Type != transport.MsgPassed {
		return false
	}
	return p[msg.To] != 0 || wal.IsOutline(msg.Entries)
}

// readWorker reads the entries that lagging members are missing, and sends them.
func (r *Replica) readWorker() {
	r.reads.serve(r.ctx.Done(), func(msgs []raftpb.Message) bool {
		congested := map[uint64]bool{}
		for _, msg := range msgs {
			if r.ctx.Err() != nil {
				return false
			}

			// One message goes even to a congested member, so that busy groups cannot starve this
			// one. The rest are dropped.
			loaded := false
			if !congested[msg.To] {
				congested[msg.To] = !awaitRoom(r.ctx, r.cfg.Transport, msg.To)
				var err error
				loaded, err = r.loadEntries(&msg)
				if err != nil {
					r.fail(err)
					return false
				}
			}
			if loaded {
				r.cfg.Transport.Send([]raftpb.Message{msg})
			}

			r.call(func(now int64) {
				r.core.ReadDone(now)
				r.pendingReads[msg.To]--
				if r.pendingReads[msg.To] == 0 {
					delete(r.pendingReads, msg.To)
				}
				if !loaded {
					// Raft must learn that the message was dropped, so that it sends another or a
					// snapshot.
					r.core.Unreachable(now, msg.To)
				}
			})
		}
		return true
	})
}

// awaitRoom reports whether the transport has room for entries within memoryTimeout. When a node
// returns, all groups would otherwise read their whole windows into memory at once.
func awaitRoom(ctx context.Context, others Transport, to uint64) bool {
	paced, ok := others.(pacedTransport)
	if !ok {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	return paced.AwaitRoom(ctx, transport.MemberID(to)) == nil
}

// loadEntries loads the entry data of msg from the log. It returns false if the log no longer has
// the entries, or is about to drop them because they are damaged.
func (r *Replica) loadEntries(msg *raftpb.Message) (bool, error) {
	entries, err := r.cfg.Log.Complete(msg.Entries)
	if errors.Is(err, raft.ErrCompacted) || errors.Is(err, raft.ErrUnavailable) {
		return false, nil
	}
	if errors.Is(err, wal.ErrCorrupt) {
		if dropped := r.dropDamaged(msg.Entries, err); dropped {
			return false, nil
		}
	}
	if err != nil {
		return false, fmt.Errorf("replica: read the log: %w", err)
	}

	msg.Entries = entries
	return true, nil
}

// dropDamaged schedules the removal of the first damaged entry and all entries before it. It
// returns false if this replica has not applied that entry, and so needs it itself. cause is the
// error of the failed read, and is only logged.
func (r *Replica) dropDamaged(entries []raftpb.Entry, cause error) bool {
	// The entries are read again one by one, to find the damaged one.
	for i := range entries {
		if _, err := r.cfg.Log.Complete(entries[i : i+1]); !errors.Is(err, wal.ErrCorrupt) {
			continue
		}

		index := entries[i].Index
		if index > r.cfg.StateMachine.Applied() {
			return false
		}

		if index > r.damagedIndex.Load() {
			r.damagedIndex.Store(index)
			r.cfg.Logger.Warn("dropping a damaged part of the log", "index", index, "err", cause)
		}
		r.RequestCheckpoint()
		return true
	}

	// No entry has failed again, so the next attempt can send them.
	return true
}
