package heal

import (
	"cmp"
	"context"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/volume"
	"holdfast/internal/volume/txn"
)

const (
	// DefragmentInterval is the least time between two passes of the defragmentation.
	DefragmentInterval = 10 * time.Minute
	// defragmentRest is how many times as long as a pass has taken the next one waits, but at most
	// ScrubInterval. Frequent snapshots would otherwise have an image rewritten all the time, which
	// keeps a hard disk busy and wears out an SSD.
	defragmentRest = 30
)

// Defragmenter is a volume.Defragmenter.
type Defragmenter interface {
	Step(ctx context.Context) (volume.DefragmentStep, error)
	Stop()
}

// defragmentation is the part of state that concerns defragmentation. Losing it costs a look at all
// files.
type defragmentation struct {
	// Since is the applied index at which the last complete pass began. The next begins at Due.
	Since uint64    `json:"since"`
	Due   time.Time `json:"due,omitzero"`
	// Began is the applied index at which the current pass began, or 0 between passes.
	Began    uint64                    `json:"began,omitempty"`
	Position volume.DefragmentPosition `json:"position,omitzero"`
}

func (h *Healer) defragmentInterval() time.Duration {
	return cmp.Or(h.DefragmentInterval, DefragmentInterval)
}

// mayDefragment reports whether blocks may be copied now. Defragmentation goes at the rate of the
// scrub, and is off if that is.
func (h *Healer) mayDefragment() bool {
	return h.scrubRate() > 0 && !h.Incomplete() && h.Owner.MayDefragment()
}

// defragmentDueLocked reports whether a pass is unfinished or the next one should begin.
func (h *Healer) defragmentDueLocked(now time.Time) bool {
	progress := &h.state.Defragmentation
	unfinished := progress.Began != 0
	changed := h.Volume.Applied() != progress.Since

	// Due is too far ahead if the clock has been set back.
	rested := !now.Before(progress.Due) || progress.Due.Sub(now) > ScrubInterval
	settled := now.Sub(h.started) >= h.defragmentInterval()
	due := unfinished || (changed && rested && settled)
	return due && h.mayDefragment()
}

// defragment continues or starts a pass over the files that have changed since the last one.
func (h *Healer) defragment(ctx context.Context) error {
	began := h.now()
	progress, due := h.beginDefragmentation(began)
	if !due {
		return nil // the signal was sent during the last pass
	}

	var movedBytes uint64
	limiter := pacer{clock: h.Scheduler}
	defragmenter := h.Owner.NewDefragmenter(progress.Since, progress.Position)
	for ctx.Err() == nil {
		stops := !h.mayDefragment()
		if stops {
			defragmenter.Stop()
		}

		pace.TurnstileFrom(ctx).Yield(ctx)
		step, err := defragmenter.Step(ctx)
		if txn.IsDamage(err) {
			return err // the volume has reported it
		}
		if err != nil {
			return h.stopOnDiskError(err)
		}

		movedBytes += step.MovedBytes
		h.noteDefragmentStep(step, began)
		if step.Done || stops {
			break
		}
		limiter.wait(ctx, step.Bytes, h.scrubRate())
	}

	if movedBytes > 0 {
		h.Log.Info("defragmented file data", "bytes", movedBytes, "took", h.since(began))
	}
	return ctx.Err()
}

// beginDefragmentation starts a pass if one is due and none is under way, and returns its progress.
func (h *Healer) beginDefragmentation(now time.Time) (progress defragmentation, due bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.defragmentDueLocked(now) {
		return progress, false
	}

	current := &h.state.Defragmentation
	current.Began = cmp.Or(current.Began, h.Volume.Applied())
	return *current, true
}

// noteDefragmentStep records the progress of a pass that has been running since began.
func (h *Healer) noteDefragmentStep(step volume.DefragmentStep, began time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	progress := &h.state.Defragmentation
	progress.Position = step.Resume
	if step.Done {
		rest := min(defragmentRest*h.since(began), ScrubInterval)
		rest = max(rest, h.defragmentInterval())
		*progress = defragmentation{Since: progress.Began, Due: h.now().Add(rest)}
	}
	if step.Done || step.MovedBytes > 0 {
		h.stateDirty = true
	}
}
