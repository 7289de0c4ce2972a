package sim

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
)

// This file mirrors package heal. Each step of a repair, a rebuild, a fold or a scrub is an event
// of its own, so that entries, snapshots and faults fall between them.

// The timings are shorter than those of package heal, because a run lasts only seconds.
const (
	healInterval     = 200 * msec
	scrubInterval    = 3 * sec
	fetchTimeout     = 300 * msec
	repairTimeout    = sec
	firstRepairPause = 10 * msec
	unavailablePause = 100 * msec
	// maxRepairs is the number of repairs that one request may cause, as in package volumeserver.
	maxRepairs = 8
	// rebuildBlocks is the most that a rebuild asks for at a time, so that it takes several steps.
	rebuildBlocks = 16
)

// healer looks after the file data of a process's replica.
type healer struct {
	l   *serverProcess
	rng stream
	// openedLast is the last index that the log had when it was opened.
	openedLast                     uint64
	rebuilding, folding, scrubbing bool
	scrubAt                        int64 // when the next pass is due
}

// remainder describes the blocks that no replica has supplied.
type remainder struct {
	ranges []content.Range
	// behind is set if a replica has another version of a block, and silent if one has not
	// answered.
	behind, silent bool
}

func (r remainder) hopeful() bool { return r.behind || r.silent }

func newHealer(l *serverProcess) *healer {
	h := &healer{l: l, rng: l.w.stream("healer", l.n.id, uint64(l.n.starts)), openedLast: l.log.LastIndex()}
	h.scrubAt = l.w.now + h.rng.Int64N(scrubInterval)
	return h
}

// replayed reports whether the replica has applied all that it may have applied before a crash.
func (h *healer) replayed() bool {
	return h.l.volume.Valid() && h.l.volume.Applied() >= min(h.openedLast, h.l.log.LastIndex())
}

// incomplete implements replica.Config.Incomplete.
func (l *serverProcess) incomplete() bool { return l.volume != nil && l.volume.Missing() > 0 }

// later runs fn after the disk has done some work, unless the process has failed by then.
func (h *healer) later(most int64, fn func()) {
	h.l.onDisk(h.rng.Int64N(most), func() {
		if h.l.failed == nil {
			defer h.l.catch()
			fn()
		}
	})
}

// failed stops the process if err means that its disk has refused a write.
func (h *healer) failed(err error) bool {
	if err != nil && !errors.Is(err, volume.ErrInvalid) {
		h.l.fatal(err)
	}
	return err != nil
}

// tick starts the work that is due.
func (h *healer) tick() {
	l := h.l
	l.after(h.rng.between(healInterval/2, healInterval*3/2), h.tick)
	if l.failed != nil || l.n.retired || !h.replayed() {
		return
	}
	if l.incomplete() && !h.rebuilding {
		h.rebuilding = true
		h.later(msec, func() { h.rebuild(content.Range{}) })
	}
	if l.volume.Patched() && l.phase() == serving.Serving && !h.folding {
		h.folding = true
		h.later(msec, func() { h.fold(content.Patch{}) })
	}
	if l.w.now >= h.scrubAt && !l.incomplete() && !h.scrubbing {
		h.scrubbing = true
		scars := l.n.store.scars
		h.later(msec, func() { h.scrub(nil, scars) })
	}
}

// fetch asks the other replicas for ranges, one after the other, and writes the blocks that are
// right.
func (h *healer) fetch(ranges []content.Range, done func(written bool, rest remainder)) {
	l, w := h.l, h.l.w
	sources := slices.DeleteFunc(w.dataNodes(), func(n *node) bool { return n == l.n || w.cfg.Mutation == SkipRepair })
	h.rng.Shuffle(len(sources), func(i, j int) { sources[i], sources[j] = sources[j], sources[i] })
	written, rest := false, remainder{ranges: ranges}
	var next func(answers []content.Blocks)
	ask := func() {
		if len(sources) == 0 || len(rest.ranges) == 0 {
			done(written, rest)
			return
		}
		source := sources[0]
		sources = sources[1:]
		h.ask(source, rest.ranges, next)
	}
	next = func(answers []content.Blocks) {
		unanswered := rest.ranges[len(answers):]
		rest.ranges, rest.silent = nil, rest.silent || len(unanswered) > 0
		for i := range answers {
			out, err := h.accept(&answers[i])
			if h.failed(err) {
				done(written, remainder{ranges: ranges, silent: true})
				return
			}
			written, rest.behind = written || len(out.Written) > 0, rest.behind || len(out.Other) > 0
			rest.ranges = slices.Concat(rest.ranges, out.Lacking, out.Other)
		}
		rest.ranges = append(rest.ranges, unanswered...)
		ask()
	}
	ask()
}

func (h *healer) accept(b *content.Blocks) (content.Outcome, error) {
	l := h.l
	l.n.store.repairing = true
	defer func() { l.n.store.repairing = false }()
	out, err := l.volume.Take(b)
	l.w.stats.Fetched += int(content.Bytes(out.Written) / content.BlockBytes)
	l.w.note("accept", l.n.id, b.File, b.First, b.End, content.Bytes(out.Written))
	return out, err
}

// ask sends one request for blocks. done receives the answers to the first ranges, or to none if
// the request fails.
func (h *healer) ask(source *node, ranges []content.Range, done func([]content.Blocks)) {
	l, w := h.l, h.l.w
	answered := false
	finish := func(answers []content.Blocks) {
		if !answered {
			answered = true
			h.later(msec, func() { done(answers) })
		}
	}
	l.after(fetchTimeout, func() { finish(nil) })
	a, b := station(l.n.id), station(source.id)
	hop := func(fn func()) {
		w.after(w.net.delay(a, b), func() {
			if !w.net.blocked(a, b) && !w.net.blocked(b, a) {
				fn()
			}
		})
	}
	hop(func() {
		from := source.up
		if from == nil {
			hop(func() { finish(nil) })
			return
		}
		from.healer.later(2*msec, func() {
			answers := from.healer.supply(ranges)
			hop(func() { finish(answers) })
		})
	})
}

// supply answers another replica's request, as far as this replica can.
func (h *healer) supply(ranges []content.Range) (answers []content.Blocks) {
	replayed := h.replayed()
	damaged, _ := h.l.volume.Supply(ranges, func(b *content.Blocks) error { // an error cuts the answer short
		for i := range b.Versions {
			if !replayed && !b.Intact[i] {
				b.Versions[i] = 0 // it may be right in a moment
			}
		}
		decoded, _, err := content.DecodeBlocks(append(b.AppendHead(nil), b.Data...))
		if err != nil {
			h.l.w.fail("node %d sends blocks that cannot be decoded: %v", h.l.n.id, err)
			return err
		}
		answers = append(answers, decoded)
		return nil
	})
	h.found(damaged)
	return answers
}

// found checks that a fault explains the damaged blocks that the replica has met.
func (h *healer) found(damaged []content.Range) {
	if l := h.l; len(damaged) > 0 && h.replayed() && !l.n.store.scarred() {
		l.w.fail("node %d has damaged blocks although its disk is whole: %v", l.n.id, damaged)
	}
}

// settle makes the received blocks durable, and then calls done.
func (h *healer) settle(done func(ok bool)) {
	h.later(5*msec, func() {
		st := h.l.n.store
		st.settling = true
		err := h.l.volume.Settle(context.Background())
		st.settling = false
		h.l.w.note("settle blocks", h.l.n.id, h.l.volume.Missing())
		done(!h.failed(err))
	})
}

// repair obtains blocks, and tries again for a while if that may help. done receives those that are
// still faulty.
func (h *healer) repair(ranges []content.Range, done func(rest remainder)) {
	w := h.l.w
	deadline := w.now + repairTimeout
	var try func(ranges []content.Range, pause int64)
	try = func(ranges []content.Range, pause int64) {
		began := w.now
		h.fetch(ranges, func(written bool, rest remainder) {
			judge := func(ok bool) {
				faulty, err := h.stillFaulty(rest.ranges)
				if !ok || err != nil {
					done(remainder{ranges: ranges, silent: true})
					return
				}
				switch rest.ranges = faulty; {
				case len(faulty) > 0 && !rest.hopeful():
					w.lose(h.l.n, faulty, began)
				case len(faulty) > 0 && w.now+pause < deadline:
					h.l.after(pause, func() { try(faulty, 2*pause) })
					return
				}
				done(rest)
			}
			if written && h.l.incomplete() {
				h.settle(judge)
			} else {
				judge(true)
			}
		})
	}
	try(ranges, firstRepairPause)
}

// stillFaulty returns the blocks of ranges that this replica cannot deliver now.
func (h *healer) stillFaulty(ranges []content.Range) (faulty []content.Range, err error) {
	for _, r := range ranges {
		faults, err := h.l.volume.Verify(r, content.Disk)
		if err != nil {
			return nil, err
		}
		faulty = slices.Concat(faulty, faults.Damaged, faults.Missing)
	}
	return faulty, nil
}

// repairRead obtains the blocks that a read could not deliver. It calls again when the read should
// be repeated, or giveUp if the client would get an I/O error.
func (h *healer) repairRead(e *volume.BlockError, again func(repaired bool), giveUp func()) {
	h.found(e.Damaged)
	h.l.w.stats.ReadRepairs++
	h.repair(e.Ranges(), func(rest remainder) {
		first := func(r content.Range) bool { return r.First <= e.First() && e.First() < r.End }
		switch {
		case !slices.ContainsFunc(rest.ranges, first):
			again(true)
		case slices.ContainsFunc(e.Missing, first) && rest.hopeful():
			h.l.after(unavailablePause, func() { again(false) })
		default:
			giveUp()
		}
	})
}

// rebuild continues a pass over the missing blocks.
func (h *healer) rebuild(after content.Range) {
	l := h.l
	ranges, _ := l.volume.NextMissing(after) // the next pass tries again
	ranges = firstBlocks(ranges, rebuildBlocks)
	if d := l.n.shared; len(ranges) == 0 || d != nil && !d.room(content.Bytes(ranges), uint64(len(ranges))) {
		h.settle(func(bool) { h.rebuilding = false })
		return
	}
	began := l.w.now
	h.fetch(ranges, func(written bool, rest remainder) {
		if faulty, _ := h.stillFaulty(rest.ranges); !rest.hopeful() {
			l.w.lose(l.n, faulty, began)
		}
		next := func(bool) { h.later(msec+int64(l.w.faults.RebuildPause), func() { h.rebuild(ranges[len(ranges)-1]) }) }
		if written && h.rng.chance(0.5) {
			h.settle(next)
		} else {
			next(true)
		}
	})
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

// fold proposes the folds of the patches after the given one.
func (h *healer) fold(after content.Patch) {
	l := h.l
	f, err := l.volume.Folds(after)
	if err != nil {
		h.folding = false
		return
	}
	h.later(30*msec, func() {
		// The simulated log takes only small entries, and each fold stands alone.
		for part := range slices.Chunk(f.Payload, 4*foldBytes) {
			if l.gate.Command(volume.EntryFold, netip.AddrPort{}, part) != nil {
				h.folding = false
				return
			}
			l.w.stats.Folds += len(part) / foldBytes
		}
		h.repair(f.Damaged, func(remainder) {
			if h.folding = f.Next != (content.Patch{}); h.folding {
				h.fold(f.Next)
			}
		})
	})
}

// foldBytes is the size of one fold in an entry: the file, the block, the version and the data.
const foldBytes = 24 + content.BlockBytes

// scrub continues a pass, which began after the given number of faults had damaged the store.
func (h *healer) scrub(at []byte, scars int) {
	l := h.l
	step, err := l.volume.Scrub(at)
	if err != nil {
		h.scrubbing = false
		return
	}
	h.found(step.Damaged)
	h.repair(step.Damaged, func(rest remainder) {
		switch {
		case len(rest.ranges) > 0:
			h.scrubbing = false // the next pass asks again
		case step.Next != nil:
			h.later(20*msec, func() { h.scrub(step.Next, scars) })
		case !l.n.store.scarred():
			h.scrubbing, h.scrubAt = false, l.w.now+scrubInterval
		default:
			h.settle(func(ok bool) {
				if h.scrubbing, h.scrubAt = false, l.w.now+scrubInterval/4; ok {
					l.n.store.healed = scars
				}
			})
		}
	})
}
