package diskstore

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const testSeek = 8 * time.Millisecond

// onHardDisk returns a writeback for which each range takes a seek, and each region 2 ms more.
func onHardDisk(t *testing.T, lazy bool) *writeback {
	w := new(writeback)
	write := func(ranges []fileRange) {
		for _, part := range ranges {
			regions := time.Duration((part.end - part.off) / dirtyRegionBytes)
			time.Sleep(testSeek + regions*2*time.Millisecond)
		}
	}
	w.init(write, lazy, DefaultDirtyBytes)
	t.Cleanup(w.close)
	return w
}

// TestWritersKeepPace drains beside a writer that is much faster than the disk.
func TestWritersKeepPace(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	within := func(bytes int64) func(int64) int64 {
		return func(int64) int64 { return random.Int64N(bytes/pageBytes) * pageBytes }
	}

	for _, tt := range []struct {
		name              string
		lazy              bool
		bytes             int
		offset            func(i int64) int64
		maxWait, maxDrain time.Duration
	}{
		{"scattered", false, pageBytes, within(1 << 40), 4 * stepTime, 90 * time.Second},
		{"scattered, lazy", true, pageBytes, within(1 << 40), 4 * stepTime, 90 * time.Second},
		{"a stream", true, 1 << 20, func(i int64) int64 { return i << 20 }, 2 * stepTime, 10 * time.Second},
		{"a small image", true, pageBytes, within(32 << 20), 0, 2 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := onHardDisk(t, tt.lazy)
				ctx, cancel := context.WithCancel(t.Context())
				var longest time.Duration
				var writer sync.WaitGroup
				writer.Go(func() {
					for i := int64(0); ctx.Err() == nil; i++ {
						w.add(fileKey{id: 1}, tt.offset(i), tt.bytes)
						began := time.Now()
						w.await(ctx)
						longest = max(longest, time.Since(began))
						time.Sleep(time.Millisecond)
					}
				})

				time.Sleep(20 * time.Second)
				began := time.Now()
				err := w.drain(ctx)
				took := time.Since(began)
				w.endSync()
				cancel()
				writer.Wait()

				if err != nil || took > tt.maxDrain {
					t.Errorf("drain: got %v after %v, want success within %v", err, took, tt.maxDrain)
				}
				if longest > tt.maxWait {
					t.Errorf("a write waited for %v, want at most %v", longest, tt.maxWait)
				}
			})
		})
	}
}

// TestDrainIsInterrupted checks that a stop need not wait for all dirty pages.
func TestDrainIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := onHardDisk(t, true /* lazy */)
		for id := range uint64(maxDirtyRuns) {
			w.add(fileKey{id: id}, 0, 1)
		}

		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := w.drain(ctx)
		w.endSync()
		w.close()
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took > 2*time.Second {
			t.Errorf("got %v after %v, want a timeout after about a second", err, took)
		}
	})
}

// TestWriteAtStartOfDrain makes a drain necessary just after it has begun.
func TestWriteAtStartOfDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := onHardDisk(t, true /* lazy */)
		w.add(fileKey{}, 0, 1)
		advance := w.beginDrain()
		defer w.endSync()
		for id := range uint64(fewRegions) {
			w.add(fileKey{id: id}, 0, 1)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := w.changes.Until(ctx, advance); err != nil {
			t.Errorf("drain: got %v, want success", err)
		}
	})
}
