package idmap

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// TestFlood has one client send new users faster than they can be looked up. Another client's users
// must still get and keep their groups.
func TestFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		greedy := netip.MustParseAddr("10.0.0.1")
		other := netip.MustParseAddr("10.0.0.2")
		table := New(slog.New(slog.DiscardHandler))
		table.lookup = func(_ context.Context, q query) ([]uint32, error) {
			<-time.After(10 * time.Millisecond)
			if q.uid < 100 {
				return []uint32{1, 2, 3}, nil
			}
			return nil, nil
		}
		_, stop := start(t, table)
		defer stop()

		floodUID := uint32(1000)
		for round := range uint32(200) {
			for range 500 {
				table.Groups(greedy, floodUID)
				floodUID++
			}

			uid := round % 20
			groups, settled := table.Groups(other, uid)
			if settled != nil {
				Wait(t.Context(), settled)
				groups, _ = table.Groups(other, uid)
			}
			if len(groups) != 3 {
				t.Fatalf("round %d: user %d has the groups %d, want 3 groups", round, uid, groups)
			}
			<-time.After(10 * time.Millisecond)
		}

		if n := len(table.users); n > maxUsers {
			t.Errorf("%d users are remembered, want at most %d", n, maxUsers)
		}
	})
}
