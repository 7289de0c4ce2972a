package replica

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// outlines is the log as a Core reads it. A turn must not wait for the disk, or heartbeats would.
// Raft needs only the size of an entry's data; who sends or applies it reads the rest.
type outlines struct{ Log }

// Entries implements LogReader.
func (l outlines) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	return l.Outline(lo, hi, maxBytes)
}

// maxReads bounds the messages for one member that wait for the disk. Those beyond are dropped, as
// a network would; raft sends again.
const maxReads = 4096

// send sends messages, and changes the slice. Those whose entries have to be read go by way of the
// read worker, and so do all entries that follow them to the same member.
func (r *Replica) send(now int64, msgs []Message) {
	msgs = slices.DeleteFunc(msgs, func(m Message) bool {
		if m.Type != raftpb.MsgApp || r.reading[m.To] == 0 && !wal.IsOutline(m.Entries) {
			return false
		}
		if r.reading[m.To] < maxReads {
			r.reading[m.To]++
			r.core.disk.reads.begin(now, 1)
			r.reads.put([]Message{m})
		}
		return true
	})
	if len(msgs) > 0 {
		r.cfg.Transport.Send(msgs)
	}
}

// readWorker reads what members lack that lag, and sends it.
func (r *Replica) readWorker() {
	r.reads.serve(r.ctx.Done(), func(msgs []Message) bool {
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
				r.cfg.Transport.Send([]Message{m})
			}
			r.call(func(now int64) {
				r.core.disk.reads.end(now)
				if r.reading[m.To]--; r.reading[m.To] == 0 {
					delete(r.reading, m.To)
				}
				if !ok {
					r.core.Unreachable(now, m.To)
				}
			})
		}
		return true
	}, nil)
}

// complete reads the entries of a message; false: the log has them no longer.
func (r *Replica) complete(m *Message) (bool, error) {
	entries, err := r.cfg.Log.Complete(m.Entries)
	switch {
	case errors.Is(err, raft.ErrCompacted), errors.Is(err, raft.ErrUnavailable):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("replica: read the log: %w", err)
	}
	m.Entries = entries
	return true, nil
}

// lag is what somebodyLags found at its last look, and where the log ended then.
type lag struct {
	at    int64
	last  uint64
	found bool
}

// somebodyLags reports whether a member with data lacks what was logged half a second ago. Then the
// log is kept in the page cache: he is going to need it, and until then a restart of this replica,
// which reads all of it, may make clients wait.
func (c *Core) somebodyLags() bool {
	if c.now-c.lag.at >= 5*tellAcks {
		c.lag = lag{c.now, c.last, slices.ContainsFunc(c.members, func(id uint64) bool {
			return id != c.cfg.ID && !c.stateless(id) && c.memory.acked[id] < c.lag.last
		})}
	}
	return c.lag.found
}
