package volumeserver

import (
	"net/netip"
	"testing"
	"time"
)

func TestHeard(t *testing.T) {
	var h activityTracker
	h.begin()
	began := h.since
	addr := netip.MustParseAddr("10.0.0.1")
	h.end(addr, began.Add(-time.Hour))
	if got := h.last(addr); got != began {
		t.Errorf("heard of at %v: all clients come here since %v, and it may have gone to another leader before", got, began)
	}
	h.end(addr, began.Add(time.Hour))
	h.end(addr, began.Add(time.Minute))
	if got := h.last(addr); got != began.Add(time.Hour) {
		t.Errorf("heard of at %v, want the later time", got)
	}
	for i := range maxEnded + 10 {
		addr = addr.Next()
		h.end(addr, began.Add(2*time.Hour+time.Duration(i)))
	}
	if got := h.last(netip.MustParseAddr("10.0.0.1")); len(h.ended) > maxEnded || got != began {
		t.Errorf("%d addresses are remembered; the oldest at %v", len(h.ended), got)
	}
}
