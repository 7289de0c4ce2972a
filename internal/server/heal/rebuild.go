package heal

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
	"holdfast/internal/volume/content"
)

const (
	// rebuildRequests is the number of concurrent requests, so that the two disks and the network
	// work at the same time.
	rebuildRequests = 2
	// progressInterval bounds the progress that a crash can undo.
	progressInterval = 2 * time.Second
)

// rebuildPass is what the concurrent requests of one pass have found.
type rebuildPass struct {
	unobtainableBytes atomic.Uint64 // the bytes that no replica can supply
	allReplicasSilent atomic.Bool   // no replica answers, which ends the pass
}

// rebuild makes one pass over the missing blocks, and tells the Owner if the pass has completed the
// replica. Otherwise it returns errFruitless if no fewer blocks are missing than before.
func (h *Healer) rebuild(ctx context.Context) error {
	missingBefore := h.Blocks.Missing()
	unobtainable, err := h.fetchMissing(ctx)
	if err != nil {
		return err
	}
	if err := h.Blocks.SaveProgress(ctx); err != nil {
		return h.stopOnDiskError(err)
	}

	// The rebuild ends once only unobtainable blocks are missing. Later passes that retry those do
	// not report the end again.
	unobtainableBefore := h.unobtainableBytes.Swap(unobtainable)
	wasIncomplete := missingBefore > unobtainableBefore
	if !h.Incomplete() && wasIncomplete {
		h.mu.Lock()
		h.Log.Info("this copy has received all file data that the others have",
			"bytes", h.meter.totalBytes, "lost_bytes", unobtainable)
		h.meter = meter{}
		h.mu.Unlock()

		h.Owner.Changed()
		return nil
	}

	if h.Blocks.Missing() >= missingBefore {
		return errFruitless
	}
	return nil
}

// fetchMissing asks once for each missing block, at the rate of rebuilds, and returns the bytes
// that no replica can supply. It stops early if no replica answers or the disk has no space.
func (h *Healer) fetchMissing(ctx context.Context) (unobtainable uint64, err error) {
	var (
		pass     rebuildPass
		position content.Range
		localErr error
	)
	savedAt := h.now()
	pace := pacer{clock: h.Scheduler}
	requests, running := h.Scheduler.Group(ctx, rebuildRequests)

	for running.Err() == nil && !pass.allReplicasSilent.Load() && h.Owner.HasSpace() {
		var ranges []content.Range
		ranges, localErr = h.Blocks.NextMissing(position)
		if len(ranges) == 0 {
			break // no more are missing, or localErr is set
		}
		position = ranges[len(ranges)-1]

		requests.Go(func() error { return h.rebuildRanges(running, &pass, ranges) })
		_, rate := h.Owner.Rates()
		pace.wait(running, content.Bytes(ranges), rate)

		// Saving limits what has to be fetched again after a crash.
		if h.since(savedAt) >= progressInterval {
			if err := h.Blocks.SaveProgress(ctx); err != nil {
				localErr = h.stopOnDiskError(err)
				break
			}
			savedAt = h.now()
		}
	}

	if err := requests.Wait(); err != nil {
		return 0, err
	}
	if localErr != nil {
		return 0, localErr
	}
	return pass.unobtainableBytes.Load(), ctx.Err()
}

// rebuildRanges fetches one batch of missing blocks, and records in pass why any are left.
func (h *Healer) rebuildRanges(ctx context.Context, pass *rebuildPass, ranges []content.Range) error {
	release, err := memory.From(ctx).Reserve(ctx, memory.BlockFetch, RequestBytes)
	if err != nil {
		return err
	}
	defer release()
	written, rest, err := h.fetch(ctx, ranges, rebuildTimeout)

	// Blocks may have been written even if there is an error.
	h.mu.Lock()
	h.meter.totalBytes += content.Bytes(written)
	h.mu.Unlock()
	if len(written) > 0 {
		h.unobtainableBytes.Store(0) // the last pass has given up too early
	}
	if err != nil || len(rest.ranges) == 0 {
		return err
	}

	if rest.replicaSilent {
		knownLost := len(h.withoutKnownLost(rest.ranges)) == 0
		if knownLost {
			// The silent replica did not have these blocks when it last answered.
			pass.unobtainableBytes.Add(content.Bytes(rest.ranges))
			return nil
		}

		noReplicaAnswers := len(written) == 0 && h.allSilent()
		pass.allReplicasSilent.Store(noReplicaAnswers)
		return nil
	}

	if !rest.replicaBehind {
		// No replica is silent or behind, so asking again would not help.
		pass.unobtainableBytes.Add(content.Bytes(rest.ranges))
		h.noteLost(rest.ranges)
	}
	return nil
}

// allSilent reports whether every other replica has failed to answer recently.
func (h *Healer) allSilent() bool {
	sources := h.Owner.Sources()

	h.mu.Lock()
	defer h.mu.Unlock()
	for _, source := range sources {
		if !h.avoidedSources[source.Node].active(h.now()) {
			return false
		}
	}
	return true
}

// pacer limits a rate.
type pacer struct {
	clock Scheduler
	next  time.Time
}

// wait accounts for a transfer of the given bytes, and pauses for as long as is needed to keep to
// rate, in bytes per second. A rate of 0 means no limit. Time that was not used is not saved up for
// a burst.
func (p *pacer) wait(ctx context.Context, bytes, rate uint64) {
	if rate == 0 {
		return
	}

	cost := time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
	now := p.clock.Now()
	if earliest := now.Add(-cost); p.next.Before(earliest) {
		p.next = earliest
	}

	p.next = p.next.Add(cost)
	p.clock.Pause(ctx, p.next.Sub(now))
}

// meterWindow is the time over which the rate of a rebuild is averaged.
const meterWindow = 30 * time.Second

// meter measures the progress of a rebuild.
type meter struct {
	totalBytes uint64
	samples    []sample // oldest first
}

type sample struct {
	at         time.Time
	totalBytes uint64
}

// sample records the current total. The time before the first byte does not count toward the rate.
func (m *meter) sample(now time.Time) {
	if m.totalBytes == 0 {
		m.samples = m.samples[:0]
	}
	m.samples = slices.DeleteFunc(m.samples, func(s sample) bool { return now.Sub(s.at) > meterWindow })
	m.samples = append(m.samples, sample{at: now, totalBytes: m.totalBytes})
}

// rate returns the recent rate in bytes per second.
func (m *meter) rate() uint64 {
	if len(m.samples) < 2 {
		return 0
	}

	first := m.samples[0]
	last := m.samples[len(m.samples)-1]
	seconds := max(last.at.Sub(first.at).Seconds(), 1) // the samples may be from the same moment
	return uint64(float64(last.totalBytes-first.totalBytes) / seconds)
}
