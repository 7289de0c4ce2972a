package volumeserver

import (
	"net/netip"
	"testing"
	"time"
)

func TestHeard(t *testing.T) {
	var tracker activityTracker
	tracker.begin()
	began := tracker.since
	addr := netip.MustParseAddr("10.0.0.1")

	// Before the tracking began, the client may have talked to another leader.
	tracker.end(addr, began.Add(-time.Hour))
	if got := tracker.last(addr); got != began {
		t.Errorf("heard of at %v, want the start of the tracking, %v", got, began)
	}

	tracker.end(addr, began.Add(time.Hour))
	tracker.end(addr, began.Add(time.Minute))
	if got := tracker.last(addr); got != began.Add(time.Hour) {
		t.Errorf("heard of at %v, want the later time", got)
	}

	for i := range maxEnded + 10 {
		addr = addr.Next()
		tracker.end(addr, began.Add(2*time.Hour+time.Duration(i)))
	}
	if got := tracker.last(netip.MustParseAddr("10.0.0.1")); len(tracker.ended) > maxEnded || got != began {
		t.Errorf("%d addresses are remembered, the oldest at %v; want at most %d, and %v",
			len(tracker.ended), got, maxEnded, began)
	}
}
