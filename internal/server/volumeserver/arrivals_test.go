package volumeserver

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestArrivalsFollowTheLog(t *testing.T) {
	tests := []struct{ logLatency, wantPerBatch time.Duration }{
		{time.Millisecond, time.Millisecond},
		{time.Second, time.Second},
		{time.Hour, arrivalTimeout},
	}
	for _, test := range tests {
		synctest.Test(t, func(t *testing.T) {
			const batches = 3
			queue := make(arrivals, maxArrivals)
			began := time.Now()
			for range batches*maxArrivals + 1 {
				time.AfterFunc(test.logLatency, queue.enter())
			}

			if took, want := time.Since(began), batches*test.wantPerBatch; took != want {
				t.Errorf("with a latency of %v, the clients took %v, want %v", test.logLatency, took, want)
			}
			time.Sleep(2 * test.logLatency)
			if len(queue) != 0 {
				t.Errorf("%d tokens are left", len(queue))
			}
		})
	}
}
