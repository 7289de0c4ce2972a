package heal

import (
	"context"
	"time"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

const (
	// ScrubInterval is the time from the start of one pass to the start of the next.
	ScrubInterval = 14 * 24 * time.Hour
	// maxStepBytes is the file data that is sorted by its place on the disk. If the rate is
	// limited, a step lasts at most stepSeconds, since clients change the blocks meanwhile.
	maxStepBytes = 256 << 20
	stepSeconds  = 4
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

// passOptions describes a pass over the replica.
type passOptions struct {
	position     []byte // where to start; nil is the beginning
	unsealedOnly bool
	// rate returns the current limit in bytes per second, or 0 for none.
	rate func() uint64
	// read is called after every few reads with their bytes. It reports whether the pass has time
	// to spare.
	read func(bytes uint64) (leisurely bool)
	// stepped is called after each step with its bytes and the next position, which is nil after
	// the last. It ends the pass by returning false.
	stepped func(next []byte, bytes uint64) bool
}

// pass verifies and repairs the replica from a position to the end.
func (h *Healer) pass(ctx context.Context, options passOptions) (findings Findings, err error) {
	limiter := pacer{clock: h.Scheduler}
	var resumed time.Time
	step := filedata.ScrubOptions{UnsealedOnly: options.unsealedOnly}
	step.Progress = func(bytes uint64) {
		// Scattered files can keep a disk busy at any rate, and pace.Disk knows nothing of other
		// programs. So the disk is left alone for half of the time.
		if leisurely := options.read(bytes); leisurely {
			h.Scheduler.Pause(ctx, h.since(resumed))
		}
		limiter.wait(ctx, bytes, options.rate())
		resumed = h.now()
	}

	position := options.position
	for {
		pace.TurnstileFrom(ctx).Yield(ctx)

		step.Bytes = uint64(memory.From(ctx).Scale(maxStepBytes))
		if limit := options.rate(); limit > 0 {
			step.Bytes = min(step.Bytes/stepSeconds, limit) * stepSeconds
		}
		resumed = h.now()
		result, err := h.Blocks.Scrub(ctx, position, step)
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
		if result.Ranges > 0 {
			// This matters only to seal, whose steps read nothing but blocks without checksums.
			findings.unsealed = true
		}

		// Seals are the checksums of blocks that had none. They reach all replicas through the log.
		// If the proposal fails, a later search finds the blocks again.
		for _, seals := range result.Seals {
			if !h.Owner.IsServing() {
				break
			}
			if err := h.Owner.Propose(volume.EntrySeal, seals); err != nil {
				break
			}
			findings.sealed = true
		}

		position = result.Next
		proceed := options.stepped(position, result.Bytes)
		if !proceed || position == nil {
			return findings, nil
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
	recordProgress := func(next []byte, bytes uint64) bool {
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
			used, _ := h.Volume.Usage()
			h.state.UnreadBytes = used - min(used, h.state.ScrubBytes)
		}
		if finished || h.since(savedAt) > saveInterval {
			h.stateDirty = true
			savedAt = h.now()
		}
		return h.scrubRate() > 0 // a rate of 0 turns the scrub off
	}

	defer h.forgetScrubSpeed()
	_, err := h.pass(ctx, passOptions{
		position: position,
		rate:     h.scrubRate,
		read:     h.noteScrubbed,
		stepped:  recordProgress,
	})
	return err
}

// leaderWait is how long after its start a replica may still be about to lead.
const leaderWait = 10 * time.Second

// seal computes and proposes the checksums of the adopted blocks that still have none.
func (h *Healer) seal(ctx context.Context) error {
	finished := false
	proceed := func(next []byte, _ uint64) bool {
		finished = next == nil
		return h.Owner.IsServing() && h.scrubRate() > 0
	}
	findings, err := h.pass(ctx, passOptions{
		unsealedOnly: true,
		rate:         h.scrubRate,
		read:         func(uint64) bool { return true },
		stepped:      proceed,
	})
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
// with the bytes just read. The check counts as a pass of the scrub.
func (h *Healer) Check(ctx context.Context, progress func(bytes uint64)) (Findings, error) {
	began := h.now()
	findings, err := h.pass(ctx, passOptions{
		rate: h.rebuildRate,
		read: func(bytes uint64) bool {
			progress(bytes)
			return false
		},
		stepped: func([]byte, uint64) bool { return true },
	})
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
