package replica

import (
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// Stages divides the time since Raft accepted an entry on the leader.
type Stages struct {
	// Flush lasts until the entry is on the leader's disk, or committed if that happens first.
	Flush time.Duration
	// Replication is the further wait for the other members, until the entry is committed.
	Replication time.Duration
	// Apply is the rest, and includes the wait for earlier entries to be applied.
	Apply time.Duration
}

// Stages returns the stages of the entry for which Config.Applied is being called. The result is
// meaningful only if this replica has been the leader since the entry was proposed.
func (r *Replica) Stages(index uint64) Stages {
	return r.timeline.stages(index, r.cfg.Clock.MonotonicNS())
}

// The milestones of an entry.
const (
	entryAccepted = iota
	entryFlushed
	entryCommitted
	milestones
)

// timeline records when a leader's unapplied entries reached each milestone.
type timeline struct {
	mu    sync.Mutex
	marks [milestones][]mark // in ascending order
}

// mark says that the entries up to last had reached a milestone at a time.
type mark struct {
	last uint64
	atNS int64
}

// reach records that entries have reached a milestone.
func (t *timeline) reach(milestone int, entries []raftpb.Entry, now int64) {
	if len(entries) == 0 {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.marks[milestone] = append(t.marks[milestone], mark{last: entries[len(entries)-1].Index, atNS: now})
}

// forget drops the marks of the entries up to last.
func (t *timeline) forget(last uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.marks {
		t.marks[i] = slices.DeleteFunc(t.marks[i], func(m mark) bool { return m.last <= last })
	}
}

// stages divides the time from the acceptance of the entry at index until now into its stages.
func (t *timeline) stages(index uint64, now int64) Stages {
	t.mu.Lock()
	defer t.mu.Unlock()

	// A milestone counts as reached no later than the next, so that no stage is negative. An entry
	// can be committed before the leader has flushed it.
	reached := func(milestone int, latest int64) int64 {
		for _, m := range t.marks[milestone] {
			if m.last >= index {
				return min(m.atNS, latest)
			}
		}
		return latest
	}

	committed := reached(entryCommitted, now)
	flushed := reached(entryFlushed, committed)
	accepted := reached(entryAccepted, flushed)
	return Stages{
		Flush:       time.Duration(flushed - accepted),
		Replication: time.Duration(committed - flushed),
		Apply:       time.Duration(now - committed),
	}
}
