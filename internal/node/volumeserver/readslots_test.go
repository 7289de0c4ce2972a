package volumeserver

import (
	"context"
	"net/netip"
	"testing"
)

// TestReadSlots has one address exceed its limit of concurrent requests. That address waits, and no
// other address does.
func TestReadSlots(t *testing.T) {
	p := newReadSlots()
	greedy, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	for range p.each {
		if !p.free(greedy) || !p.enter(t.Context(), greedy) {
			t.Fatal("there is no place")
		}
	}
	if p.free(greedy) {
		t.Error("there is a place for one too many")
	}
	if !p.free(other) || !p.enter(t.Context(), other) {
		t.Error("another address waits")
	}
	p.leave(other)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if p.enter(ended, greedy) {
		t.Error("it does not wait")
	}
	entered := make(chan bool)
	go func() { entered <- p.enter(t.Context(), greedy) }()
	p.leave(greedy)
	if !<-entered {
		t.Error("it does not get the place that is free again")
	}
	for range p.each {
		p.leave(greedy)
	}
	if len(p.hosts) != 0 {
		t.Errorf("it remembers %v", p.hosts)
	}
}
