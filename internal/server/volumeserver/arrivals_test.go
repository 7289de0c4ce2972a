package volumeserver

import (
	"net/netip"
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
			queue := newArrivals()
			began := time.Now()
			for i := range batches*maxArrivals + 1 {
				time.AfterFunc(test.logLatency, queue.enter(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})))
			}

			if took, want := time.Since(began), batches*test.wantPerBatch; took != want {
				t.Errorf("with a latency of %v, the clients took %v, want %v", test.logLatency, took, want)
			}
			time.Sleep(2 * test.logLatency)
			synctest.Wait()
			hostIsFree := queue.hosts.Available(netip.MustParseAddr("10.0.0.0"), maxHostArrivals)
			if len(queue.tokens) != 0 || !hostIsFree {
				t.Errorf("%d tokens are left, and a host has all of its slots: %t", len(queue.tokens), hostIsFree)
			}
		})
	}
}

func TestOneHostLeavesRoomForArrivals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := newArrivals()
		for range maxArrivals {
			go queue.enter(netip.MustParseAddr("10.0.0.1"))
		}
		synctest.Wait()

		began := time.Now()
		queue.enter(netip.MustParseAddr("10.0.0.2"))
		if took := time.Since(began); took != 0 {
			t.Errorf("another host waited for %v, want no wait", took)
		}
		time.Sleep(3 * arrivalTimeout)
	})
}
