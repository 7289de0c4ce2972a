package sim

import (
	"bytes"
	"context"
	"io"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/server/heal"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

// This file gives package heal a simulated network and disk. Both take time, so that entries,
// snapshots and faults fall between the steps of a repair, a rebuild, a fold or a scrub.

const (
	healInterval = 200 * msec
	// A store is scrubbed every scrubInterval, or every scarredInterval after a fault.
	scrubInterval   = 3 * sec
	scarredInterval = 500 * msec
	// linkTimeout is how long a connection between nodes outlasts a cut.
	linkTimeout = 400 * msec
	// rebuildBlocks is the most that a rebuild asks for at a time, so that it takes several steps.
	rebuildBlocks = 16
	// foldBytes is the size of one fold in an entry: the file, the block, the version and the data.
	foldBytes = 24 + content.BlockBytes
)

// healer is the heal.Healer of a process, and its heal.Owner.
type healer struct {
	*heal.Healer
	l     *serverProcess
	rng   stream
	tasks tasks
	// openedLast is the last index that the log had when it was opened.
	openedLast uint64
	scrubAt    int64 // when the next pass is due
	// cleared is the number of scars before the current pass, or 0 if the pass has found damage.
	cleared  int
	unsynced bool // received blocks may not be durable
}

// fetchState describes a task's latest round of requests to the other replicas.
type fetchState struct {
	began int64
	// inconclusive is set if a replica has not answered, or has another version of a block.
	inconclusive bool
}

func newHealer(l *serverProcess) *healer {
	h := &healer{l: l, rng: l.w.stream("healer", l.n.id, uint64(l.n.starts)), tasks: tasks{l: l}, openedLast: l.log.LastIndex()}
	h.scrubAt = l.w.now + h.rng.Int64N(scrubInterval)
	if l.n.store.healFiles == nil {
		l.n.store.healFiles = simdisk.New(0)
	}
	h.Healer = heal.New(heal.Config{
		Volume: l.volume, Blocks: healedBlocks{l.volume.Blocks, h}, Owner: h, FS: l.n.store.healFiles, File: "scrub.json", Log: quiet,
		Scheduler: &h.tasks, ScrubInterval: time.Duration(scarredInterval * taskSpeed), OnLost: h.lost,
	})
	return h
}

func (h *healer) start() {
	h.l.stops = append(h.l.stops, h.tasks.stop)
	for _, work := range h.Workers(context.Background()) {
		h.tasks.start(work)
	}
	h.tick()
}

func (h *healer) tick() {
	h.l.after(h.rng.between(healInterval/2, healInterval*3/2), h.tick)
	if h.l.failed == nil && !h.l.n.retired {
		h.Tick()
		h.tasks.poll()
	}
}

// incomplete reports whether the replica lacks blocks, even if the healer has given them up.
func (l *serverProcess) incomplete() bool { return l.volume != nil && l.volume.Blocks.Missing() > 0 }

// rebuilding implements replica.Config.Incomplete.
func (l *serverProcess) rebuilding() bool { return l.healer != nil && l.healer.Incomplete() }

func (h *healer) IsServing() bool { return h.l.isServing() }
func (h *healer) Changed()        {}
func (h *healer) Event(string)    {}
func (h *healer) Fail(err error)  { h.l.fatal(err) }

func (h *healer) Replayed() bool {
	return h.l.volume.Valid() && h.l.volume.Applied() >= min(h.openedLast, h.l.log.LastIndex())
}

func (h *healer) Rates() (scrub, rebuild uint64) {
	if h.l.w.now >= h.scrubAt || h.l.n.store.scarred() {
		scrub = 1 << 30
	}
	return scrub, 0
}

func (h *healer) HasSpace() bool {
	d, size := h.l.n.shared, min(h.l.volume.Blocks.Missing(), 3*rebuildBlocks*content.BlockBytes) // with those in flight
	return d == nil || d.room(size, size/content.BlockBytes)
}

// Propose divides an entry of folds, each of which stands alone, because the simulated log takes
// only small entries. No other kind occurs without adopted files.
func (h *healer) Propose(kind volume.EntryKind, payload []byte) error {
	for part := range slices.Chunk(payload, 4*foldBytes) {
		if err := h.l.gate.Command(kind, netip.AddrPort{}, part); err != nil {
			return err
		}
		h.l.w.stats.Folds += len(part) / foldBytes
	}
	return nil
}

func (h *healer) Sources() (all []heal.Source) {
	w, state := h.l.w, &h.tasks.current.fetch
	*state = fetchState{began: w.now}
	for _, n := range w.dataNodes() {
		if n != h.l.n && w.cfg.Mutation != SkipRepair {
			all = append(all, heal.Source{Node: n.id, Fetch: heal.Remote(func(ctx context.Context, request []byte) (io.ReadCloser, error) {
				answer, whole := h.ask(ctx, n, request)
				state.inconclusive = state.inconclusive || !whole
				return io.NopCloser(bytes.NewReader(answer)), nil
			})})
		}
	}
	h.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// ask sends a request for blocks, and waits for as much of the answer as arrives.
func (h *healer) ask(ctx context.Context, source *node, request []byte) (answer []byte, whole bool) {
	l, w, over := h.l, h.l.w, false
	finish := func() { over = true; h.tasks.poll() }
	a, b := station(l.n.id), station(source.id)
	hop := func(fn func()) {
		w.after(w.net.delay(a, b), func() {
			if w.net.blocked(a, b) || w.net.blocked(b, a) {
				l.after(linkTimeout, finish)
			} else {
				fn()
			}
		})
	}
	hop(func() {
		from := source.up
		if from == nil {
			hop(finish)
			return
		}
		from.onDisk(h.rng.Int64N(2*msec), func() {
			defer from.catch()
			var out bytes.Buffer
			ok := from.failed == nil && from.healer.Supply(request, &out) == nil
			hop(func() { answer, whole = out.Bytes(), ok; finish() })
		})
	})
	h.tasks.until(func() bool { return over || ctx.Err() != nil })
	return answer, whole
}

// found checks that a fault explains the damaged blocks that the replica has met.
func (h *healer) found(damaged []content.Range) {
	if l := h.l; len(damaged) > 0 && h.Replayed() && !l.n.store.scarred() {
		l.w.fail("node %d has damaged blocks although its disk is whole: %v", l.n.id, damaged)
	}
}

// lost judges the blocks that the healer gives up after all replicas have answered.
func (h *healer) lost(ranges []content.Range) {
	state := h.tasks.current.fetch
	h.l.w.logf("node %d gives up %v: %+v", h.l.n.id, ranges, state)
	if state.inconclusive {
		return
	}
	for _, r := range ranges {
		if faults, err := h.l.volume.Blocks.Verify(r, content.Disk); err == nil {
			h.l.w.lose(h.l.n, slices.Concat(faults.Damaged, faults.Missing), state.began)
		}
	}
}

// useDisk suspends the current task while the disk does work that takes at most the given time.
func (h *healer) useDisk(most int64) {
	h.tasks.sleep(context.Background(), h.l.onDisk, h.rng.Int64N(most))
}

// healedBlocks delays and observes a healer's calls of its volume.
type healedBlocks struct {
	*filedata.Blocks
	h *healer
}

func (v healedBlocks) NextMissing(after content.Range) ([]content.Range, error) {
	most := msec
	if after != (content.Range{}) {
		most += int64(v.h.l.w.faults.RebuildPause)
	}
	v.h.useDisk(most)
	ranges, err := v.Blocks.NextMissing(after)
	return firstBlocks(ranges, rebuildBlocks), err
}

// firstBlocks shortens ranges to at most n blocks.
func firstBlocks(ranges []content.Range, n uint64) []content.Range {
	for i, r := range ranges {
		if r.Blocks() >= n {
			ranges[i].End = r.First + n
			return ranges[:i+1]
		}
		n -= r.Blocks()
	}
	return ranges
}

func (v healedBlocks) Supply(ranges []content.Range, yield func(*content.Blocks) error) ([]content.Range, error) {
	damaged, err := v.Blocks.Supply(ranges, yield)
	v.h.found(damaged)
	return damaged, err
}

func (v healedBlocks) Take(b *content.Blocks) (content.Outcome, error) {
	h, l, state := v.h, v.h.l, &v.h.tasks.current.fetch
	h.useDisk(msec / 4)
	l.n.store.repairing = true
	defer func() { l.n.store.repairing = false }()
	out, err := v.Blocks.Take(b)
	h.unsynced = h.unsynced || len(out.Written) > 0
	state.inconclusive = state.inconclusive || len(out.Other) > 0
	l.w.stats.Fetched += int(content.Bytes(out.Written) / content.BlockBytes)
	l.w.note("accept", l.n.id, b.File, b.First, b.End, content.Bytes(out.Written))
	return out, err
}

func (v healedBlocks) Settle(ctx context.Context) error { return v.sync(ctx, v.Blocks.Settle) }
func (v healedBlocks) SaveProgress(ctx context.Context) error {
	return v.sync(ctx, v.Blocks.SaveProgress)
}

func (v healedBlocks) sync(ctx context.Context, settle func(context.Context) error) error {
	l := v.h.l
	v.h.useDisk(5 * msec)
	l.n.store.settling = true
	err := settle(ctx)
	l.n.store.settling = false
	v.h.unsynced = err != nil
	l.w.note("settle blocks", l.n.id, v.Blocks.Missing())
	return err
}

func (v healedBlocks) Folds(after content.Patch) (filedata.Folding, error) {
	f, err := v.Blocks.Folds(after)
	v.h.useDisk(30 * msec) // the patches may change before the folds are proposed
	return f, err
}

// Scrub counts the store as healed when a whole pass has found no damage, and the repairs are
// durable.
func (v healedBlocks) Scrub(from []byte) (filedata.ScrubStep, error) {
	h, st := v.h, v.h.l.n.store
	h.useDisk(20 * msec)
	if from == nil {
		h.cleared = st.scars
	}
	step, err := v.Blocks.Scrub(from)
	h.found(step.Damaged)
	switch {
	case err != nil || len(step.Damaged) > 0 || (h.unsynced && st.scarred()):
		h.cleared = 0
	case step.Next == nil:
		st.healed = max(st.healed, h.cleared)
		h.scrubAt = h.l.w.now + scrubInterval
	}
	return step, err
}
