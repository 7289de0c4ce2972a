package wal

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/test/tier"
)

var crashRuns = flag.Int("crash.runs", tier.Size(100, 1000), "runs of TestCrashes, each with many crashes")

// model is the expected content of the log.
type model struct {
	entries map[uint64]raftpb.Entry // includes entries before first until they are known to be gone
	first   uint64
	last    uint64
	hard    raftpb.HardState
	trunc   uint64 // term of first-1
}

func newModel() *model { return &model{entries: map[uint64]raftpb.Entry{}, first: 1} }

func (m *model) clone() *model {
	c := *m
	c.entries = maps.Clone(m.entries)
	return &c
}

// append adds entries. Each replaces the entries from its index on.
func (m *model) append(entries []raftpb.Entry) {
	for _, e := range entries {
		for i := e.Index; i <= m.last; i++ {
			delete(m.entries, i)
		}
		m.entries[e.Index] = e
		m.last = e.Index
	}
}

func (m *model) reset(index, term uint64) {
	// Only the term of this entry is ever read.
	m.entries = map[uint64]raftpb.Entry{index: {Index: index, Term: term}}
	m.first = index + 1
	m.last = index
	m.trunc = term
	m.hard.Commit = index
	if m.hard.Term < term {
		m.hard = raftpb.HardState{Term: term, Commit: index}
	}
}

// matches returns an error if log differs from m. log may start earlier, as long as those entries
// once existed.
func (m *model) matches(log *Log) error {
	if log.LastIndex() != m.last {
		return fmt.Errorf("last entry %d, want %d", log.LastIndex(), m.last)
	}
	if log.HardState() != m.hard {
		return fmt.Errorf("hard state %+v, want %+v", log.HardState(), m.hard)
	}
	first := log.FirstIndex()
	if first > m.first {
		return fmt.Errorf("first entry %d, want %d", first, m.first)
	}

	if first <= m.last {
		got, err := log.Entries(first, m.last+1, 1<<62)
		if err != nil {
			return err
		}
		for i, e := range got {
			want, ok := m.entries[first+uint64(i)]
			if !ok || !sameEntry(e, want) {
				return fmt.Errorf("entry %d is not what was appended", first+uint64(i))
			}
		}
	}

	term, err := log.Term(first - 1)
	want := m.trunc
	if first < m.first {
		want = m.entries[first-1].Term
	}
	if err != nil || term != want {
		return fmt.Errorf("Term(%d) = %d, %v, want %d", first-1, term, err, want)
	}
	return nil
}

// crashRun drives a log from a seed. possible holds the states that a crash may leave: the newest
// durable state, followed by one for each unsynced or unfinished change.
type crashRun struct {
	t        *testing.T
	rand     *rand.Rand
	fs       *simdisk.Disk
	opts     Options
	log      *Log
	now      *model
	possible []*model
	term     uint64
	crashes  int
	packs    map[uint64]bool // every pack seen so far, and whether the log still held it
}

// durable records that a crash can no longer restore an older state.
func (r *crashRun) durable() { r.possible = []*model{r.now.clone()} }

// step performs one random operation on the log and on the model.
func (r *crashRun) step() error {
	switch k := r.rand.IntN(22); {
	case k >= 20:
		return r.log.LimitBytes(r.rand.Int64N(16 * MinSegmentBytes))
	case k < 11:
		return r.append()
	case k < 15:
		return r.commit()
	case k < 18:
		return r.truncate()
	case k < 19:
		return r.reset()
	default:
		if err := r.log.Close(); err != nil {
			return err
		}
		r.durable()
		defer r.armPowerCut()
		return r.open()
	}
}

func (r *crashRun) armPowerCut() { r.fs.StopAfter(1 + r.rand.IntN(60)) }

// upTo returns a random number from 0 to limit, inclusive.
func (r *crashRun) upTo(limit uint64) uint64 { return uint64(r.rand.Int64N(int64(limit + 1))) }

// randomEntries returns a few entries of the current term, starting at the index first.
func (r *crashRun) randomEntries(first uint64) []raftpb.Entry {
	count := 1 + r.rand.IntN(4)
	sizeLimit := 3000
	if r.rand.IntN(8) == 0 {
		count += 10 // more than fits in a segment
	}
	if r.rand.IntN(2) == 0 {
		sizeLimit = 30
	} else if r.opts.Bulk != nil {
		sizeLimit = 3 * pageBytes
	}

	var entries []raftpb.Entry
	for i := range count {
		e := entry(first+uint64(i), r.term, r.rand.IntN(sizeLimit))
		for k := range e.Data {
			e.Data[k] = byte(r.rand.Uint32())
		}
		entries = append(entries, e)
	}
	return entries
}

// append appends a random batch, which sometimes replaces uncommitted entries in a new term.
func (r *crashRun) append() error {
	first := r.now.last + 1
	if r.rand.IntN(4) == 0 {
		replaceable := r.now.last - max(r.now.hard.Commit, r.now.first-1)
		first -= r.upTo(replaceable)
		r.term++
	}
	entries := r.randomEntries(first)

	hard := r.now.hard
	if hard.Term != r.term {
		hard.Term = r.term
		hard.Vote = r.rand.Uint64N(3)
	}

	base := r.now.clone()
	// A batch written in parts may leave a prefix of its entries. Every part carries all other
	// changes except the commit index.
	for i := range entries {
		partial := base.clone()
		partial.append(entries[:i+1])
		partial.hard.Term = hard.Term
		partial.hard.Vote = hard.Vote
		r.possible = append(r.possible, partial)
	}

	r.now.append(entries)
	hard.Commit += r.upTo(r.now.last - hard.Commit)
	r.now.hard = hard
	r.possible = append(r.possible, r.now.clone())

	if err := r.log.Append(Batch{Entries: entries, HardState: hard}); err != nil {
		return err
	}
	r.durable()
	return nil
}

// commit advances the commit index without a sync.
func (r *crashRun) commit() error {
	r.now.hard.Commit += r.upTo(r.now.last - r.now.hard.Commit)
	r.possible = append(r.possible, r.now.clone())
	return r.log.Append(Batch{HardState: r.now.hard, NoSync: true})
}

// truncate drops a random prefix of the committed entries.
func (r *crashRun) truncate() error {
	if r.now.hard.Commit < r.now.first {
		return nil
	}

	index := r.now.first + r.upTo(r.now.hard.Commit-r.now.first)
	r.now.trunc = r.now.entries[index].Term
	r.now.first = index + 1

	// The start of the log is checked against the newest state.
	for _, m := range r.possible {
		m.first = r.now.first
		m.trunc = r.now.trunc
	}

	return r.log.TruncatePrefix(index)
}

// reset empties the log at or after the commit index, in a new term.
func (r *crashRun) reset() error {
	index := r.now.hard.Commit + uint64(r.rand.IntN(50))
	if index == 0 {
		return nil
	}

	r.term++
	r.now.reset(index, r.term)
	r.possible = append(r.possible, r.now.clone())

	if err := r.log.Reset(index, r.term); err != nil {
		return err
	}
	r.durable()
	return nil
}

// openThroughCrashes opens the log, and retries if an injected power cut interrupts that.
func (r *crashRun) openThroughCrashes() error {
	for {
		if r.rand.IntN(3) == 0 {
			r.fs.StopAfter(1 + r.rand.IntN(12))
		}
		log, err := Open(r.fs, testDir, r.opts)
		if errors.Is(err, simdisk.ErrStopped) {
			r.fs.Crash()
			r.crashes++
			continue
		}

		r.fs.StopAfter(0)
		if err != nil {
			return fmt.Errorf("open: %w", err)
		}
		r.log = log
		return nil
	}
}

// open opens the log and checks that it is in one of the possible states, which becomes the
// current one.
func (r *crashRun) open() error {
	if err := r.openThroughCrashes(); err != nil {
		return err
	}
	if err := r.checkPacks(); err != nil {
		return err
	}

	var mismatches error
	for _, state := range r.possible {
		if err := state.matches(r.log); err != nil {
			mismatches = errors.Join(mismatches, err)
			continue
		}

		// Open has made the recovered state durable.
		r.now = state.clone()
		for i := range r.now.entries {
			if i < r.log.FirstIndex()-1 {
				delete(r.now.entries, i)
			}
		}
		r.durable()
		return nil
	}
	return fmt.Errorf("the log is none of the %d possible ones:\n%w", len(r.possible), mismatches)
}

// checkPacks checks that the log holds the packs of its entries, and that no released pack returns.
func (r *crashRun) checkPacks() error {
	for i := r.log.FirstIndex(); i <= r.log.LastIndex(); i++ {
		id, _, ok := r.log.Locate(i)
		if ok && !r.log.Holds(id) {
			return fmt.Errorf("entry %d lies in the released pack %x", i, id)
		}
		if _, seen := r.packs[id]; ok && !seen {
			r.packs[id] = true
		}
	}

	for id, held := range r.packs {
		r.packs[id] = r.log.Holds(id)
		if r.packs[id] && !held {
			return fmt.Errorf("the released pack %x is held again", id)
		}
	}
	return nil
}

// run performs random steps until the disk has crashed the given number of times.
func (r *crashRun) run(crashes int) error {
	r.durable()
	if err := r.open(); err != nil {
		return err
	}

	for r.crashes < crashes {
		r.armPowerCut()
		for !r.fs.Stopped() {
			if err := r.step(); err != nil && !errors.Is(err, simdisk.ErrStopped) {
				return err
			}
			if err := r.checkPacks(); err != nil {
				return err
			}
		}

		r.fs.Crash()
		r.crashes++
		if err := r.open(); err != nil {
			return err
		}
	}
	return nil
}
