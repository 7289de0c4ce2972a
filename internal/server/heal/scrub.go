package heal

import (
	"cmp"
	"context"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

const (
	// ScrubInterval is the time from the start of one pass to the start of the next.
	ScrubInterval = 14 * 24 * time.Hour
	// seekBytes is the least that a read counts for against the rate, because a disk could have
	// transferred about as much while it was seeking.
	seekBytes = 256 << 10
	// saveInterval bounds the progress of a pass that a crash can undo.
	saveInterval = 30 * time.Second
	// sealRetry is the delay after a search for unsealed blocks that could not seal any.
	sealRetry = 10 * time.Minute
)

// Findings is the result of a pass.
type Findings struct {
	Bytes            uint64 // read
	Repaired, Lost   uint64 // blocks
	sealed, unsealed bool
}

// pass verifies the replica with step from a position to the end, and repairs it. rate returns the
// current limit. progress is called after each step with the next position, and ends the pass by
// returning false.
func (h *Healer) pass(ctx context.Context, step func([]byte) (filedata.ScrubStep, error), at []byte, rate func() uint64, progress func(next []byte, f *Findings, bytes uint64) bool) (f Findings, err error) {
	pace := pacer{clock: h.Scheduler}
	for {
		began := h.now()
		s, err := step(at)
		took := h.since(began)
		if err != nil {
			return f, err
		}
		if len(s.Damaged) > 0 {
			h.Log.Warn("the scrub has found damaged blocks", "inode", s.Damaged[0].File, "offset", s.Damaged[0].First*content.BlockBytes, "bytes", content.Bytes(s.Damaged))
		}
		repaired, lost, err := h.repairAll(ctx, s.Damaged)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return f, err
		}
		f.Bytes = f.Bytes + s.Bytes
		f.Repaired = f.Repaired + repaired
		f.Lost = f.Lost + lost
		f.unsealed = f.unsealed || s.Reads > 0
		if s.Seals != nil && h.Owner.IsServing() && h.Owner.Propose(volume.EntrySeal, s.Seals) == nil {
			f.sealed = true
		}
		if at = s.Next; !progress(at, &f, s.Bytes) || at == nil {
			return f, nil
		}
		if limit := rate(); limit > 0 {
			h.Scheduler.Pause(ctx, took) // a busy disk is left to the clients at least half of the time
			pace.wait(ctx, max(s.Bytes, s.Reads*seekBytes), limit)
		}
	}
}

func (h *Healer) scrubRate() uint64 {
	rate, _ := h.Owner.Rates()
	return rate
}

func (h *Healer) sealDueLocked(now time.Time) bool {
	return h.Blocks.Unsealed() && h.Owner.IsServing() && !now.Before(h.state.sealAt)
}

// scrub continues or starts the periodic pass if it is due, and otherwise seals adopted blocks.
func (h *Healer) scrub(ctx context.Context) error {
	now := h.now()
	h.mu.Lock()
	due := h.scrubDueLocked(now)
	seal := h.sealDueLocked(now)
	at := h.state.Position
	h.mu.Unlock()
	switch {
	case !due && seal:
		return h.seal(ctx)
	case !due || h.Incomplete(): // the rebuild needs the disk, and verifies what it writes
		return nil
	case h.Blocks.Unsealed() && at == nil && now.Sub(h.started) < leaderWait && !h.Owner.IsServing():
		return nil // the first pass can seal only if this replica leads
	}
	saved := now
	_, err := h.pass(ctx, h.Blocks.Scrub, at, h.scrubRate, func(next []byte, _ *Findings, bytes uint64) bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.state.Position == nil {
			h.state.Began = now
			h.state.ScrubBytes = 0
		}
		h.state.Position = next
		h.state.ScrubBytes = h.state.ScrubBytes + bytes
		if next == nil {
			h.state.Scrubbed = h.now()
		}
		if next == nil || h.since(saved) > saveInterval {
			h.dirty, saved = true, h.now()
		}
		return h.scrubRate() > 0
	})
	return err
}

// leaderWait is how long after its start a replica may still be about to lead.
const leaderWait = 10 * time.Second

// seal gives their checksums to the blocks that the periodic pass has left without.
func (h *Healer) seal(ctx context.Context) error {
	whole := false
	f, err := h.pass(ctx, h.Blocks.ScrubUnsealed, nil, h.scrubRate, func(next []byte, _ *Findings, _ uint64) bool {
		whole = next == nil
		return h.Owner.IsServing() && h.scrubRate() > 0
	})
	switch {
	case err != nil || !whole:
		return err
	case !f.unsealed:
		_ = h.Owner.Propose(volume.EntrySeal, nil) // if it fails, the next leader repeats the search
	case !f.sealed:
		h.mu.Lock()
		h.state.sealAt = h.now().Add(sealRetry)
		h.mu.Unlock()
	}
	return nil
}

// Check verifies and repairs the whole replica now, as fast as a rebuild may. progress is called
// with the findings so far. The check counts as a pass of the scrub.
func (h *Healer) Check(ctx context.Context, progress func(f Findings)) (Findings, error) {
	began := h.now()
	rate := func() uint64 { _, rebuild := h.Owner.Rates(); return rebuild }
	f, err := h.pass(ctx, h.Blocks.Scrub, nil, rate, func(_ []byte, f *Findings, _ uint64) bool { progress(*f); return true })
	if err == nil {
		err = h.retryLost(ctx)
	}
	if err == nil {
		err = h.failed(h.Blocks.Settle(ctx))
	}
	if err != nil {
		return f, err
	}
	h.nameLost(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	f.Lost = max(f.Lost, content.Bytes(h.state.Lost)/content.BlockBytes) // including missing blocks
	h.state.Scrubbed = h.now()
	h.dirty = true
	if h.state.Position == nil {
		h.state.Began = began
	}
	return f, nil
}
