package monitor

import (
	"net/netip"
	"testing"
)

func TestAsksOnlyPartner(t *testing.T) {
	peer := netip.MustParseAddr("192.0.2.2")
	gateway := netip.MustParseAddr("192.0.2.254")
	for _, tt := range []struct {
		pair    bool
		targets []netip.Addr
		want    bool
	}{
		{true, []netip.Addr{peer}, true},
		{true, []netip.Addr{peer, gateway}, false},
		{false, []netip.Addr{peer}, false},
	} {
		if got := asksOnlyPartner(tt.pair, tt.targets, []netip.Addr{peer}); got != tt.want {
			t.Errorf("pair %t, targets %v: got %t, want %t", tt.pair, tt.targets, got, tt.want)
		}
	}
}
