package replica

import (
	"cmp"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// appendWorker writes all queued work to the log in one write and one sync (group commit).
func (r *Replica) appendWorker() { r.appends.serve(r.ctx.Done(), r.doAppends) }

func (r *Replica) doAppends(works []core.AppendWork) (ok bool) {
	if err := r.appendAll(works); err != nil {
		r.fail(fmt.Errorf("%w: log: %w", ErrNotDurable, err))
		return false
	}
	r.inbox.appendDone(works)
	r.work()
	return true
}

// maxWriteBytes limits the size of one write, although the last work item in it may exceed the
// limit. Bounded writes let a slow disk show progress, so that it is not mistaken for a hung disk.
const maxWriteBytes = 8 << 20

// appendAll performs work items in order. An item that changes only the commit index causes no
// write. The new commit index is saved with the next write, and a replica that restarts before then
// learns it from the leader.
func (r *Replica) appendAll(works []core.AppendWork) error {
	var entries []raftpb.Entry
	var sums wal.Sums
	sync := false
	strict := false
	cached := false
	bytes := 0
	var entered *durable.Meta
	flush := func() error {
		if !sync {
			return nil
		}
		b := wal.Batch{Entries: entries, Sums: sums, HardState: r.unwritten, Cached: cached, Buffered: !strict}
		if err := r.cfg.Log.Append(b); err != nil {
			return r.logFailed(fmt.Errorf("append: %w", err))
		}
		r.recordAppended(entries)
		r.written.Add(1)
		entries = nil
		sums = nil
		r.unwritten = raftpb.HardState{}
		sync = false
		strict = false
		bytes = 0
		return nil
	}
	for i := range works {
		w := &works[i]
		if w.Meta != nil || w.Recover != 0 || w.Snapshot != nil {
			if err := flush(); err != nil {
				return err
			}
			if err := r.prepareAppend(w); err != nil {
				return err
			}
			entered = cmp.Or(w.Meta, entered)
		}
		buffered := w.Buffered && r.cfg.Boot != ""
		if buffered {
			if err := r.meta.setBuffering(r.cfg.Boot); err != nil {
				return err
			}
		}
		if !raft.IsEmptyHardState(w.HardState) {
			r.unwritten = w.HardState
		}
		if entries == nil {
			entries = w.Entries[:len(w.Entries):len(w.Entries)]
		} else {
			entries = append(entries, w.Entries...)
		}
		sums = append(sums, w.Sums...)
		sync = sync || w.Sync
		strict = strict || (w.Sync && !buffered)
		cached = cached || w.Cached
		bytes += dataBytes(w.Entries)
		if bytes >= maxWriteBytes || w.Settle {
			if err := flush(); err != nil {
				return err
			}
		}
		if w.Settle {
			if err := r.settle(); err != nil {
				return err
			}
		}
	}
	if err := flush(); err != nil || entered == nil {
		return err
	}
	return durable.RecordIncarnation(r.cfg.Incarnations, entered) // before the replica participates
}

// prepareAppend performs the steps of a work item that precede the append.
func (r *Replica) prepareAppend(w *core.AppendWork) error {
	if w.Meta != nil {
		if err := r.meta.update(func(m *durable.Meta) { *m = *w.Meta }); err != nil {
			return err
		}
	}
	if w.Recover != 0 {
		if err := r.meta.update(func(m *durable.Meta) {
			m.Recover = w.Recover
			m.RolledBack = w.RolledBack
			m.PowerLost = false
		}); err != nil {
			return err
		}
	}
	if s := w.Snapshot; s != nil {
		if err := r.cfg.Log.Reset(s.Index, s.Term); err != nil {
			return fmt.Errorf("reset to full copy %d: %w", s.Index, err)
		}
		r.sizes.reset(s.Index)
		return r.meta.update(func(m *durable.Meta) {
			m.Past = nil
			if in := m.Installing; in != nil && in.Index == s.Index {
				m.Past = in.Past
			}
			m.Conf = s.Conf
			m.ConfIndex = s.ConfIndex
			m.Installing = nil
		})
	}
	return nil
}

// recordAppended counts the logged bytes, for checkpoint scheduling and log retention.
func (r *Replica) recordAppended(entries []raftpb.Entry) {
	if len(entries) == 0 {
		return
	}
	n := int64(dataBytes(entries) + len(entries)*entryOverhead)
	r.burst.add(entries)
	r.sizes.add(entries[len(entries)-1].Index, n)
	if r.uncheckpointed.Add(n) >= r.capToLogLimit(r.cfg.CheckpointBytes, 4) {
		r.RequestCheckpoint()
	}
}

// applyWorker applies committed entries.
func (r *Replica) applyWorker() { r.applies.serve(r.ctx.Done(), r.doApplies) }

func (r *Replica) doApplies(works []core.ApplyWork) (ok bool) {
	for i := range works {
		if err := r.apply(works[i].Entries); err != nil {
			r.fail(fmt.Errorf("replica: apply: %w", err))
			return false
		}
		r.inbox.applyDone(works[i])
	}
	r.work()
	return true
}

// replyBulk is the maximum number of replies that are sent together.
const replyBulk = 16

func (r *Replica) apply(entries []raftpb.Entry) error {
	sm := r.cfg.StateMachine
	for have := sm.Applied(); len(entries) > 0 && entries[0].Index <= have; {
		entries = entries[1:] // already covered by an installed snapshot
	}
	entries, err := r.cfg.Log.Complete(entries)
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	for i := range entries {
		e := &entries[i]
		reply, err := durable.ApplyEntry(sm, e)
		if err != nil {
			return err
		}
		if e.Type == raftpb.EntryNormal && len(e.Data) > 0 {
			r.cfg.Applied(e.Index, e.Data, reply, (i+1)%replyBulk != 0 && i+1 < len(entries) && isSmall(&entries[i+1]))
		}
		r.executed.Add(1)
	}
	return nil
}

// isSmall reports whether e is a small state machine entry, which is usually applied very quickly.
func isSmall(e *raftpb.Entry) bool {
	return e.Type == raftpb.EntryNormal && len(e.Data) > 0 && len(e.Data) <= core.SmallBytes
}

// dataBytes returns the total size of the entries' payloads.
func dataBytes(entries []raftpb.Entry) (n int) {
	for i := range entries {
		n += len(entries[i].Data)
	}
	return n
}

// progress holds the workers' counters as last reported to the Core.
type progress struct {
	written, executed, installed uint64
}

// reportProgress reports the workers' partial progress on unfinished work to the Core.
func (r *Replica) reportProgress(now int64) {
	p := progress{r.written.Load(), r.executed.Load(), r.installedFrames.Load()}
	if p.written != r.lastProgress.written {
		r.core.AppendProgressed(now)
	}
	if p.executed != r.lastProgress.executed {
		r.core.ApplyProgressed(now)
	}
	if p.installed != r.lastProgress.installed {
		r.core.InstallProgressed(now)
	}
	r.lastProgress = p
}

// entryOverhead is the number of bytes added to each entry's payload when estimating the size of
// the log.
const entryOverhead = 32
