package address

import (
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestOrphans(t *testing.T) {
	server := netip.MustParseAddrPort("10.94.0.100:2049")
	for _, tc := range []struct {
		name       string
		closeAfter time.Duration
	}{
		{"the node goes on", time.Minute},
		{"the node stops at once", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeNetwork{}
				h := newHost(f, slog.New(slog.DiscardHandler))
				for port := range uint16(3) {
					h.TickleOrphan(server, netip.AddrPortFrom(netip.MustParseAddr("10.94.0.51"), 800+port))
				}

				time.Sleep(tc.closeAfter)
				if err := h.Close(); err != nil {
					t.Fatal(err)
				}
				if _, rounds := f.counts(); rounds != len(announceAfter) {
					t.Errorf("%d rounds of tickles, want %d", rounds, len(announceAfter))
				}
			})
		})
	}
}
