package heal

import (
	"context"
	"time"

	"holdfast/internal/base/pace"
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
	Bytes          uint64 // read
	Repaired, Lost uint64 // blocks

	// sealed is set if a proposal of seals has succeeded. unsealed is set if any block was read,
	// which in a search for unsealed blocks means that there are some.
	sealed, unsealed bool
}

// pass verifies and repairs the replica from a position to the end. step verifies the blocks at one
// position, and returns the next position, or nil after the last. rate returns the current limit in
// bytes per second, or 0 for none. progress is called after each step with the next position, the
// findings so far and the bytes that the step has read. It ends the pass by returning false.
func (h *Healer) pass(
	ctx context.Context,
	step func([]byte) (filedata.ScrubStep, error),
	position []byte,
	rate func() uint64,
	progress func(next []byte, findings *Findings, bytes uint64) bool,
) (findings Findings, err error) {
	limiter := pacer{clock: h.Scheduler}
	for {
		pace.TurnstileFrom(ctx).Yield(ctx)

		began := h.now()
		result, err := step(position)
		took := h.since(began)
		if err != nil {
			return findings, err
		}

		if len(result.Damaged) > 0 {
			h.Log.Warn("the scrub has found damaged blocks",
				"inode", result.Damaged[0].File, "offset", result.Damaged[0].First*content.BlockBytes,
				"bytes", content.Bytes(result.Damaged))
		}
		repaired, lost, err := h.repairAll(ctx, result.Damaged)
		if err != nil {
			return findings, err
		}
		if err := ctx.Err(); err != nil {
			return findings, err
		}

		findings.Bytes += result.Bytes
		findings.Repaired += repaired
		findings.Lost += lost
		if result.Reads > 0 {
			// This matters only to seal, whose steps read nothing but blocks without checksums.
			findings.unsealed = true
		}

		// Seals are the checksums of blocks that had none. They reach all replicas through the log.
		// If the proposal fails, a later search finds the blocks again.
		if result.Seals != nil && h.Owner.IsServing() {
			if err := h.Owner.Propose(volume.EntrySeal, result.Seals); err == nil {
				findings.sealed = true
			}
		}

		position = result.Next
		proceed := progress(position, &findings, result.Bytes)
		if !proceed || position == nil {
			return findings, nil
		}

		if limit := rate(); limit > 0 {
			// Pausing for as long as the step took leaves a busy disk to the clients at least half
			// of the time.
			h.Scheduler.Pause(ctx, took)

			// A small read counts as seekBytes, because its seek keeps the disk busy for as long.
			limiter.wait(ctx, max(result.Bytes, result.Reads*seekBytes), limit)
		}
	}
}

func (h *Healer) scrubRate() uint64 {
	rate, _ := h.Owner.Rates()
	return rate
}

func (h *Healer) rebuildRate() uint64 {
	_, rate := h.Owner.Rates()
	return rate
}

// sealDueLocked reports whether this replica should now search for adopted blocks that have no
// checksum. Only the leader can propose their checksums. h.mu must be held.
func (h *Healer) sealDueLocked(now time.Time) bool {
	return h.Blocks.Unsealed() && h.Owner.IsServing() && !now.Before(h.state.sealAt)
}

// scrub continues or starts the periodic pass if it is due. Otherwise it seals adopted blocks,
// which means giving them checksums.
func (h *Healer) scrub(ctx context.Context) error {
	now := h.now()
	h.mu.Lock()
	scrubDue := h.scrubDueLocked(now)
	sealDue := h.sealDueLocked(now)
	position := h.state.Position
	h.mu.Unlock()

	switch {
	case scrubDue:
		return h.scrubFrom(ctx, position, now)
	case sealDue:
		return h.seal(ctx)
	}
	return nil
}

// scrubFrom continues the periodic pass at position, or starts a pass if position is nil.
func (h *Healer) scrubFrom(ctx context.Context, position []byte, now time.Time) error {
	// The scrub waits for the end of a rebuild, which needs the disk and verifies the blocks that
	// it writes anyway.
	if h.Incomplete() {
		return nil
	}

	// A pass also gives adopted blocks their checksums, but only on the leader. Just after a start,
	// a new pass therefore waits to see whether this replica is elected.
	wouldSeal := h.Blocks.Unsealed() && position == nil
	justStarted := now.Sub(h.started) < leaderWait
	if wouldSeal && justStarted && !h.Owner.IsServing() {
		return nil
	}

	savedAt := now
	recordProgress := func(next []byte, _ *Findings, bytes uint64) bool {
		h.mu.Lock()
		defer h.mu.Unlock()

		if h.state.Position == nil {
			// This was the first step of a new pass.
			h.state.Began = now
			h.state.ScrubBytes = 0
		}
		h.state.Position = next
		h.state.ScrubBytes += bytes

		finished := next == nil
		if finished {
			h.state.Scrubbed = h.now()
		}
		if finished || h.since(savedAt) > saveInterval {
			h.stateDirty = true
			savedAt = h.now()
		}
		return h.scrubRate() > 0 // a rate of 0 turns the scrub off
	}
	_, err := h.pass(ctx, h.Blocks.Scrub, position, h.scrubRate, recordProgress)
	return err
}

// leaderWait is how long after its start a replica may still be about to lead.
const leaderWait = 10 * time.Second

// seal computes and proposes the checksums of the adopted blocks that still have none.
func (h *Healer) seal(ctx context.Context) error {
	finished := false
	proceed := func(next []byte, _ *Findings, _ uint64) bool {
		finished = next == nil
		return h.Owner.IsServing() && h.scrubRate() > 0
	}
	findings, err := h.pass(ctx, h.Blocks.ScrubUnsealed, nil /* position */, h.scrubRate, proceed)
	if err != nil || !finished {
		return err
	}

	noneLeft := !findings.unsealed
	fruitless := !findings.sealed
	switch {
	case noneLeft:
		// An empty entry says that all blocks are sealed. If the proposal fails, the next leader
		// repeats the search.
		_ = h.Owner.Propose(volume.EntrySeal, nil)
	case fruitless:
		h.mu.Lock()
		h.state.sealAt = h.now().Add(sealRetry)
		h.mu.Unlock()
	}
	return nil
}

// Check verifies and repairs the whole replica now, as fast as a rebuild may. progress is called
// with the findings so far. The check counts as a pass of the scrub.
func (h *Healer) Check(ctx context.Context, progress func(findings Findings)) (Findings, error) {
	began := h.now()
	report := func(_ []byte, soFar *Findings, _ uint64) bool {
		progress(*soFar)
		return true
	}
	findings, err := h.pass(ctx, h.Blocks.Scrub, nil /* position */, h.rebuildRate, report)
	if err != nil {
		return findings, err
	}

	// Bring the list of lost blocks up to date and make the repairs durable before reporting.
	if err := h.retryLost(ctx); err != nil {
		return findings, err
	}
	if err := h.Blocks.Settle(ctx); err != nil {
		return findings, h.stopOnDiskError(err)
	}
	h.nameLost(ctx)

	h.mu.Lock()
	defer h.mu.Unlock()

	// The pass has counted only damaged blocks, while the list includes missing ones.
	findings.Lost = max(findings.Lost, content.Bytes(h.state.Lost)/content.BlockBytes)
	h.state.Scrubbed = h.now()
	h.stateDirty = true

	// The next periodic pass is scheduled from Began. One that is under way keeps its own start.
	if h.state.Position == nil {
		h.state.Began = began
	}
	return findings, nil
}
