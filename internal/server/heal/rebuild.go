package heal

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/volume/content"
)

const (
	// rebuildRequests is the number of concurrent requests, so that the two disks and the network
	// work at the same time.
	rebuildRequests = 2
	// progressInterval bounds the progress that a crash can undo.
	progressInterval = 2 * time.Second
)

// rebuild makes one pass over the missing blocks.
func (h *Healer) rebuild(ctx context.Context) error {
	began, before := h.now(), h.Blocks.Missing()
	var (
		unobtainable atomic.Uint64
		silent       atomic.Bool
		pace         = pacer{clock: h.Scheduler}
	)
	requests, running := h.Scheduler.Group(ctx, rebuildRequests)
	var err error
	for at, settled := (content.Range{}), began; running.Err() == nil && !silent.Load() && h.Owner.HasSpace(); {
		var ranges []content.Range
		ranges, err = h.Blocks.NextMissing(at)
		if len(ranges) == 0 {
			break
		}
		at = ranges[len(ranges)-1]
		requests.Go(func() error {
			written, rest, err := h.fetch(running, ranges, rebuildTimeout)
			h.mu.Lock()
			h.meter.total += content.Bytes(written)
			h.mu.Unlock()
			if len(written) > 0 {
				h.unobtainable.Store(0) // the last pass has given up too early
			}
			switch {
			case err != nil || len(rest.ranges) == 0:
			case rest.silent && len(h.unknown(rest.ranges)) == 0:
				// The silent replica did not have these blocks when it last answered.
				unobtainable.Add(content.Bytes(rest.ranges))
			case rest.silent:
				// Go on while some replica supplies blocks, but do not ask in vain for all the
				// others.
				silent.Store(len(written) == 0 && h.allSilent())
			case !rest.behind:
				unobtainable.Add(content.Bytes(rest.ranges))
				h.noteLost(rest.ranges)
			}
			return err
		})
		_, rate := h.Owner.Rates()
		pace.wait(running, content.Bytes(ranges), rate)
		if h.since(settled) >= progressInterval {
			if err = h.failed(h.Blocks.SaveProgress(ctx)); err != nil {
				break
			}
			settled = h.now()
		}
	}
	if err := cmp.Or(requests.Wait(), err, ctx.Err()); err != nil {
		return err
	}
	if err := h.failed(h.Blocks.SaveProgress(ctx)); err != nil {
		return err
	}
	was := h.unobtainable.Swap(unobtainable.Load())
	if !h.Incomplete() && before > was {
		h.mu.Lock()
		h.Log.Info("this copy has received all file data that the others have", "bytes", h.meter.total, "lost_bytes", unobtainable.Load())
		h.meter = meter{}
		h.mu.Unlock()
		h.Owner.Changed()
	} else if h.Blocks.Missing() >= before {
		return errFruitless
	}
	return nil
}

// allSilent reports whether every other replica has failed to answer recently.
func (h *Healer) allSilent() bool {
	sources := h.Owner.Sources()
	h.mu.Lock()
	defer h.mu.Unlock()
	return !slices.ContainsFunc(sources, func(s Source) bool { return !h.avoided[s.Node].active(h.now()) })
}

// pacer limits a rate.
type pacer struct {
	clock Scheduler
	next  time.Time
}

// wait waits until bytes more may be transferred. A rate of 0 means no limit. Time that was not
// used is not saved up for a burst.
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
	total   uint64
	samples []sample // oldest first
}

type sample struct {
	at    time.Time
	total uint64
}

func (m *meter) sample(now time.Time) {
	if m.total == 0 {
		m.samples = m.samples[:0]
	}
	m.samples = append(slices.DeleteFunc(m.samples, func(s sample) bool { return now.Sub(s.at) > meterWindow }), sample{now, m.total})
}

// rate returns the recent rate in bytes per second.
func (m *meter) rate() uint64 {
	if len(m.samples) < 2 {
		return 0
	}
	first := m.samples[0]
	last := m.samples[len(m.samples)-1]
	return uint64(float64(last.total-first.total) / max(last.at.Sub(first.at).Seconds(), 1))
}
