package serving

import (
	"sync"
	"testing"
	"time"
)

// watched is a Watch that is sampled on schedule.
type watched struct {
	Watch
	now    time.Duration
	unable bool
	queued bool
}

// pass advances time and returns the last sample. each is called before every sample.
func (w *watched) pass(d time.Duration, each func()) (stall Stall) {
	for end := w.now + d; w.now < end; {
		if each != nil {
			each()
		}
		w.now += WatchInterval
		stall = w.Sample(int64(w.now), !w.unable, w.queued)
	}
	return stall
}

func TestWatch(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	answer := func(w *watched) func() { return func() { w.End(w.Begin()) } }
	for _, tc := range []struct {
		name string
		do   func(w *watched) Stall
		want Stall
		wait time.Duration
	}{
		{"nothing to do", func(w *watched) Stall { return w.pass(5*s, nil) }, Stall{}, 0},
		{"all are answered", func(w *watched) Stall { return w.pass(5*s, answer(w)) }, Stall{}, 0},
		{"none is answered", func(w *watched) Stall {
			w.Begin()
			w.Begin()
			return w.pass(1500*ms, nil)
		}, Stall{2, 1400 * ms, 1400 * ms, 1400 * ms}, 1400 * ms},
		{"not for long", func(w *watched) Stall {
			w.Begin()
			return w.pass(1200*ms, nil)
		}, Stall{1, 1100 * ms, 1100 * ms, 1100 * ms}, 0},
		{"a long silence before is no wait", func(w *watched) Stall {
			w.pass(time.Minute, nil)
			w.Begin()
			return w.pass(500*ms, nil)
		}, Stall{1, 400 * ms, 400 * ms, 400 * ms}, 0},
		{"one waits while others are answered", func(w *watched) Stall {
			w.Begin()
			return w.pass(2200*ms, answer(w))
		}, Stall{1, 2100 * ms, 0, 2100 * ms}, 2100 * ms},
		{"for so long that its slot would be used again", func(w *watched) Stall {
			w.Begin()
			return w.pass(time.Minute, answer(w))
		}, Stall{1, time.Minute - WatchInterval, 0, time.Minute - WatchInterval}, time.Minute - WatchInterval},
		{
			"more slots wait than there are",
			func(w *watched) Stall { return w.pass(10*s, func() { w.Begin() }) },
			Stall{100, 9900 * ms, 9900 * ms, 9900 * ms},
			9900 * ms,
		},
		{"the last one is answered late", func(w *watched) Stall {
			i := w.Begin()
			w.pass(10*s, nil)
			w.End(i)
			return w.pass(WatchInterval, nil)
		}, Stall{}, 0},
		{"the lease was away", func(w *watched) Stall {
			w.Begin()
			w.unable = true
			w.pass(10*s, nil)
			w.unable = false
			return w.pass(300*ms, nil)
		}, Stall{1, 300 * ms, 300 * ms, 10200 * ms}, 0},
		{"the process was paused", func(w *watched) Stall {
			w.Begin()
			w.pass(200*ms, nil)
			w.now += 3 * s
			w.SetPaused(3 * s)
			return w.pass(200*ms, nil)
		}, Stall{1, 300 * ms, 300 * ms, 3300 * ms}, 0},
		{"an earlier pause is no excuse", func(w *watched) Stall {
			w.now += 3 * s
			w.SetPaused(3 * s)
			w.Begin()
			return w.pass(1500*ms, nil)
		}, Stall{1, 1400 * ms, 1400 * ms, 1400 * ms}, 1400 * ms},
		{"a request is queued behind its client's own requests", func(w *watched) Stall {
			w.queued = true
			w.Begin()
			return w.pass(5*s, answer(w))
		}, Stall{1, 0, 0, 0}, 0},
		{"nobody's are any more", func(w *watched) Stall {
			w.queued = true
			w.Begin()
			w.pass(5*s, answer(w))
			w.queued = false
			return w.pass(2*s, answer(w))
		}, Stall{1, 2 * s, 0, 2 * s}, 2 * s},
		{"nothing moves", func(w *watched) Stall {
			w.queued = true
			w.Begin()
			return w.pass(4*s, nil)
		}, Stall{1, 3900 * ms, 3900 * ms, 3900 * ms}, 3900 * ms},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := tc.do(&watched{})
			if got != tc.want {
				t.Errorf("Sample: got %+v, want %+v", got, tc.want)
			}
			if got.StalledFor() != tc.wait {
				t.Errorf("clients wait for %v, want %v", got.StalledFor(), tc.wait)
			}
		})
	}
}

// TestWatchConcurrent starts and completes requests while the slots rotate. No request may be lost.
func TestWatchConcurrent(t *testing.T) {
	var watch Watch
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for range 4 {
		wg.Go(func() {
			for range 200_000 {
				watch.End(watch.Begin())
			}
		})
	}

	looked := make(chan struct{})
	go func() {
		defer close(looked)
		for now := int64(0); ; now += int64(WatchInterval) {
			select {
			case <-stop:
				return
			default:
				watch.Sample(now, true, false)
			}
		}
	}()

	wg.Wait()
	close(stop)
	<-looked

	if s := watch.Sample(1<<60, true, false); s != (Stall{}) || watch.completedAtLastSample != 800_000 {
		t.Errorf("after all were answered: got %+v and %d completed, want no stall and 800000",
			s, watch.completedAtLastSample)
	}
}

func BenchmarkWatch(b *testing.B) {
	var w Watch
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			w.End(w.Begin())
		}
	})
}
