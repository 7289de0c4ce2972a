package inbound

import (
	"net/netip"
	"testing"
	"time"
)

// TestLimiter checks that each network independently gets its burst and then its rate, up to the
// total limit.
func TestLimiter(t *testing.T) {
	l := newLimiter()
	now := time.Unix(1000, 0)
	burst := func(from string) int {
		n := 0
		for range 10 * networkBurst {
			if l.allow(netip.MustParseAddr(from), now) {
				n++
			}
		}
		return n
	}

	if n := burst("10.94.0.51"); n != networkBurst {
		t.Errorf("%d answers at once, want %d", n, networkBurst)
	}
	if n := burst("10.94.0.77"); n != 0 {
		t.Errorf("%d more answers to the same network, want 0", n)
	}
	if n := burst("fd00:0:0:100::1"); n != networkBurst {
		t.Errorf("%d answers to another network, want %d", n, networkBurst)
	}

	now = now.Add(time.Second / 2)
	if n := burst("10.94.0.51"); n != networkRate/2 {
		t.Errorf("%d answers after half a second, want %d", n, networkRate/2)
	}

	now = now.Add(time.Hour)
	total := 0
	for i := range 200 {
		total += burst(netip.AddrFrom4([4]byte{10, byte(i), 0, 1}).String())
	}
	if total != totalBurst {
		t.Errorf("%d responses in one burst across all hosts, want %d", total, totalBurst)
	}
}
