package heal

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
)

const (
	// rebuildRequests is the number of concurrent requests, so that the two disks and the network
	// work at the same time.
	rebuildRequests = 2
	// The progress is saved whenever a pass has run a tenth longer, within these bounds. Each time
	// costs a hard disk a dozen seeks.
	minProgressInterval = 2 * time.Second
	maxProgressInterval = 10 * time.Second
	// quickRequest is the duration up to which a larger request is in no danger of a timeout.
	quickRequest = rebuildTimeout / 12
	// A source answers a large request only after reading it, in turns with its clients and other
	// jobs. If no source manages that in time, the requests are like those of a repair for
	// urgentPeriod. They take no turns, and are answered range by range.
	urgentPeriod = 10 * rebuildTimeout
)

// rebuildPass is what the concurrent requests of one pass have found.
type rebuildPass struct {
	unobtainableBytes atomic.Uint64 // the bytes that no replica can supply
	allReplicasSilent atomic.Bool   // no replica answers, which ends the pass
	quick             atomic.Bool   // the last request took less than quickRequest
}

// rebuild makes one pass over the missing blocks, and tells the Owner if the pass has completed the
// replica. Otherwise it returns errFruitless if no fewer blocks are missing than before.
func (h *Healer) rebuild(ctx context.Context) error {
	installs := h.installs.Load()
	missingBefore := h.Blocks.Missing()
	if err := h.recheck(ctx); err != nil {
		return err
	}
	unobtainable, err := h.fetchMissing(ctx)
	if err != nil {
		return err
	}
	if err := h.Blocks.SaveProgress(ctx); err != nil {
		return h.stopOnDiskError(err)
	}

	// After a Raft snapshot, other blocks are missing than those that this pass has given up on.
	h.mu.Lock()
	if h.installs.Load() != installs {
		unobtainable = 0
	}
	unobtainableBefore := h.unobtainableBytes.Swap(unobtainable)
	h.mu.Unlock()

	// The rebuild ends once only unobtainable blocks are missing. Later passes that retry those do
	// not report the end again.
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

// recheck takes the missing blocks that are intact on this replica's own disk, if it has started
// from the files of a former member. The rate of rebuilds does not apply, because nothing is sent.
func (h *Healer) recheck(ctx context.Context) error {
	var total uint64
	err := h.Blocks.Recheck(ctx, func(bytes uint64) {
		total += bytes
		h.mu.Lock()
		defer h.mu.Unlock()
		h.meter.totalBytes += bytes
	})

	if total > 0 {
		h.Log.Info("verified file data that was already on this node's disk", "bytes", total)
	}
	return err
}

// fetchMissing asks once for each missing block, at the rate of rebuilds, and returns the bytes
// that no replica can supply. It stops early if no replica answers or the disk has no space.
func (h *Healer) fetchMissing(ctx context.Context) (unobtainable uint64, err error) {
	var (
		pass     rebuildPass
		position content.Range
		localErr error
	)
	began := h.now()
	savedAt := began
	pace := pacer{clock: h.Scheduler}
	requests, running := h.Scheduler.Group(ctx, rebuildRequests)
	saves, saving := h.Scheduler.Group(ctx, 1 /* limit */)

	for running.Err() == nil && saving.Err() == nil && !pass.allReplicasSilent.Load() && h.Owner.HasSpace() {
		var ranges []content.Range
		ranges, localErr = h.Blocks.NextMissing(position, h.requestBlocks(&pass, memory.From(ctx)))
		if len(ranges) == 0 {
			break // no more are missing, or localErr is set
		}
		position = ranges[len(ranges)-1]

		requests.Go(func() error { return h.rebuildRanges(running, &pass, ranges) })
		_, rate := h.Owner.Rates()
		pace.wait(running, content.Bytes(ranges), rate)

		// Saving limits what has to be fetched again after a crash. The requests go on meanwhile,
		// but only until the next save is due.
		if h.since(savedAt) >= min(max(h.since(began)/10, minProgressInterval), maxProgressInterval) {
			saves.Go(func() error { return h.stopOnDiskError(h.Blocks.SaveProgress(ctx)) })
			savedAt = h.now()
		}
	}

	requestErr := requests.Wait()
	saveErr := saves.Wait()
	if err := errors.Join(requestErr, saveErr, localErr); err != nil {
		return 0, err
	}
	return pass.unobtainableBytes.Load(), ctx.Err()
}

// requestBlocks returns the size of the next request. The source sorts each by the order of its
// disk, so larger ones save seeks.
func (h *Healer) requestBlocks(pass *rebuildPass, plan *memory.Plan) uint64 {
	h.mu.Lock()
	urgent := h.now().Before(h.urgentUntil)
	h.mu.Unlock()
	if urgent {
		return maxRepairBlocks
	}

	rate := h.rebuildRate()
	tooBursty := rate > 0 && rate < filedata.MaxBulkBlocks*content.BlockBytes
	if tooBursty || !pass.quick.Load() || h.MayAskInBulk == nil || !h.MayAskInBulk() {
		return filedata.MaxSupplyBlocks
	}

	// The source probably has as much memory as this node. If it had to read the concurrent
	// requests in parts, those would alternate, and both disks would seek between them.
	window := uint64(filedata.BulkBytes(plan)) / content.BlockBytes
	return max(window, filedata.MaxSupplyBlocks)
}

// rebuildRanges fetches one batch of missing blocks, and records in pass why any are left.
func (h *Healer) rebuildRanges(ctx context.Context, pass *rebuildPass, ranges []content.Range) error {
	release, err := memory.From(ctx).Reserve(ctx, memory.BlockFetch, requestBytes)
	if err != nil {
		return err
	}
	defer release()

	began := h.now()
	written, rest, err := h.fetch(ctx, ranges, rebuildTimeout, h.PaceWrite)
	pass.quick.Store(h.since(began) < quickRequest)

	// Blocks may have been written even if there is an error.
	h.mu.Lock()
	h.meter.totalBytes += content.Bytes(written)
	if len(written) == 0 && h.since(began) >= rebuildTimeout {
		h.urgentUntil = h.now().Add(urgentPeriod)
	}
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
