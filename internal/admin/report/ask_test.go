package report

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// TestInquiry checks which messages count as received since a query, and that stale information is
// removed from the status.
func TestInquiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inquiry := Inquiry{began: time.Now(), tick: 20 * time.Millisecond}
		status := func(seen ...time.Duration) core.Status {
			leader := core.Status{Role: core.RoleLeader}
			for i, ago := range seen {
				leader.Peers = append(leader.Peers, core.PeerStatus{
					ID:     transport.MemberID(i + 2),
					SeenNS: int64(ago),
					Active: ago >= 0 && ago < 200*time.Millisecond,
					InSync: ago >= 0,
				})
			}
			return leader
		}

		const ms = time.Millisecond
		for _, tt := range []struct {
			name     string
			since    time.Duration // time since the query
			seen     []time.Duration
			answered bool
			active   []bool
		}{
			{"at once", 0, []time.Duration{ms, 2 * ms}, false, []bool{false, false}},
			{"within the first tick", 19 * ms, []time.Duration{0, 0}, false, []bool{false, false}},
			{"one has answered", 40 * ms, []time.Duration{5 * ms, 45 * ms}, false, []bool{true, false}},
			{
				"one has answered within the first tick",
				40 * ms,
				[]time.Duration{5 * ms, 30 * ms},
				false,
				[]bool{true, false},
			},
			{"both have", 40 * ms, []time.Duration{5 * ms, 20 * ms}, true, []bool{true, true}},
			{"one is known to be gone", 40 * ms, []time.Duration{5 * ms, 250 * ms}, true, []bool{true, false}},
			{"one was never heard of", 40 * ms, []time.Duration{5 * ms, -1}, true, []bool{true, false}},
		} {
			leader := status(tt.seen...)
			if got := inquiry.answered(&leader, tt.since); got != tt.answered {
				t.Errorf("%s: answered is %t, want %t", tt.name, got, tt.answered)
			}

			known := inquiry.withoutUnheard(leader, tt.since)
			for i, p := range known.Peers {
				if p.Active != tt.active[i] || p.InSync != tt.active[i] {
					t.Errorf("%s: member %d is active %t, in sync %t; want both %t",
						tt.name, p.ID, p.Active, p.InSync, tt.active[i])
				}
			}
		}

		follower := status(300 * ms)
		follower.Role = core.RoleFollower
		if !inquiry.answered(&follower, 0) {
			t.Error("a follower waits for other members, want its inquiry answered at once")
		}
	})
}
