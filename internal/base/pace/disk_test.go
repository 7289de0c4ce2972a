package pace

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
)

const seekTime = 8 * time.Millisecond

// TestDiskIsShared runs two jobs and a client on a disk that serves one request at a time.
func TestDiskIsShared(t *testing.T) {
	for _, tt := range []struct {
		name               string
		cached             bool
		pause              time.Duration // between the client's requests
		minShare, maxShare float64       // of the jobs
	}{
		{name: "cached reads", cached: true, minShare: 0.99, maxShare: 1},
		{name: "light client", pause: 100 * time.Millisecond, minShare: 0.8, maxShare: 0.9},
		{name: "tireless client", pause: time.Millisecond, minShare: 0.2, maxShare: 0.4},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const duration = 5 * time.Second
				ctx, cancel := context.WithTimeout(t.Context(), duration)
				defer cancel()

				var disk Disk
				head := make(chan struct{}, 1)
				access := func(d time.Duration) {
					head <- struct{}{}
					wait.Pause(t.Context(), d)
					<-head
				}

				var jobs sync.WaitGroup
				var jobTime time.Duration
				step := func(turn *Turn) {
					took := seekTime + time.Duration(turn.Bytes)*time.Second/150e6
					access(took)
					if ctx.Err() == nil {
						jobTime += took
					}
				}
				for range 2 {
					jobs.Go(func() {
						for ctx.Err() == nil {
							_ = disk.Do(ctx, step)
						}
					})
				}

				var longest time.Duration
				for i := 0; ctx.Err() == nil; i++ {
					began := time.Now()
					use := disk.Begin()
					if tt.cached {
						wait.Pause(ctx, slowUse/4)
					} else {
						access(seekTime)
						access(seekTime)
					}
					use.End()

					// The first requests meet long turns.
					if i > 1 {
						longest = max(longest, time.Since(began))
					}
					wait.Pause(ctx, tt.pause)
				}
				jobs.Wait()

				share := jobTime.Seconds() / duration.Seconds()
				if share < tt.minShare || share > tt.maxShare || longest > 4*seekTime {
					t.Errorf("the jobs got %.2f of the time and a request took %v, want %.2f to %.2f and at most %v",
						share, longest, tt.minShare, tt.maxShare, 4*seekTime)
				}
			})
		})
	}
}

func TestSeeksFollowSpindles(t *testing.T) {
	for _, spindles := range []int{1, 8, 64} {
		synctest.Test(t, func(t *testing.T) {
			var disk Disk
			use := disk.Begin()
			wait.Pause(t.Context(), seekTime)
			use.End()

			seeks := 0
			for range 50 {
				_ = disk.Do(t.Context(), func(turn *Turn) {
					seeks = 0
					for turn.TrySeek() {
						seeks++
					}
					wait.Pause(t.Context(), seekTime*time.Duration((seeks+spindles-1)/spindles))
				})
			}
			if seeks < spindles*3/4 || seeks > 2*spindles {
				t.Errorf("got %d seeks in a turn, want about %d", seeks, spindles)
			}
		})
	}
}

func TestHungJobStopsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var disk Disk
		var hung sync.WaitGroup
		released := make(chan struct{})
		hung.Go(func() { _ = disk.Do(t.Context(), func(*Turn) { <-released }) })
		synctest.Wait()

		if err := disk.Do(t.Context(), func(*Turn) { close(released) }); err != nil {
			t.Error(err)
		}
		hung.Wait()
	})
}

// A job that is stopped while it leaves the disk to a client must not take one more turn.
func TestStoppedJobTakesNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var disk Disk
		slowRequest := disk.Begin()
		if err := disk.Do(t.Context(), func(*Turn) { wait.Pause(t.Context(), seekTime) }); err != nil {
			t.Fatal(err)
		}
		slowRequest.End()
		nextRequest := disk.Begin()
		defer nextRequest.End()

		ctx, cancel := context.WithTimeout(t.Context(), seekTime)
		defer cancel()
		err := disk.Do(ctx, func(*Turn) { t.Error("the job took a turn during the client's request") })
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got error %v, want %v", err, context.DeadlineExceeded)
		}
	})
}
