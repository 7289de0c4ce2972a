package sim

import (
	"testing"
	"time"
)

// TestCutOffFromClients cuts the leader, and then each successor, off from the client network while
// the nodes stay connected. Clients continue promptly until they can reach no node. Leadership then
// stops moving.
func TestCutOffFromClients(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		cable cable
		limit time.Duration
	}{
		{"unplugged", unplugged, 1500 * time.Millisecond},
		{"cut", cut, 3 * time.Second},
		{"mute", mute, 3 * time.Second},
		{"deaf", deaf, 3 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			world := New(Config{
				Seed:     1,
				Nodes:    3,
				Kind:     Fixed,
				Faults:   &Faults{Interval: time.Hour, RetainBytes: 64 << 10},
				Duration: 20 * time.Second,
				Off:      FaultNames(),
			})
			var (
				cuts              []*simNode
				cutAt             int64 // the time of the latest cut
				callsAtCut        int
				leadersAtFinalCut int
				longest           int64
			)

			clientsWait := func() bool { return world.stats.Calls < callsAtCut+20 }
			cutIsDue := func() bool {
				if !world.chaos || world.now < world.began+3*sec || len(cuts) == 3 {
					return false
				}
				if cutAt > 0 && clientsWait() && world.now < cutAt+10*sec {
					return false
				}
				return len(cuts) < 2 || world.now > cutAt+3*sec
			}

			var look func()
			look = func() {
				world.after(10*msec, look)
				if leader := world.leader(); leader != nil && cutIsDue() {
					leader.node.cable = tt.cable
					cuts = append(cuts, leader.node)
					callsAtCut = world.stats.Calls
					cutAt = world.now
				}

				if len(cuts) == 3 && leadersAtFinalCut == 0 {
					leadersAtFinalCut = world.stats.Leaders
				}
				if len(cuts) > 0 && len(cuts) < 3 && clientsWait() {
					longest = max(longest, world.now-cutAt)
				}
			}
			world.after(0, look)
			if err := world.Run(); err != nil {
				t.Fatal(err)
			}

			if len(cuts) != 3 || cuts[0] == cuts[1] || cuts[1] == cuts[2] {
				t.Fatalf("got %d cuts, want 3, each of another node than the one before", len(cuts))
			}
			t.Logf("clients waited for %v at most, %d moves", time.Duration(longest), world.stats.Moved)
			if longest > int64(tt.limit) {
				t.Errorf("clients waited for %v although another node could serve, want at most %v",
					time.Duration(longest), tt.limit)
			}
			if more := world.stats.Leaders - leadersAtFinalCut; more > 1 {
				t.Errorf("leadership moved %d times although clients cannot reach any node, want at most once", more)
			}
		})
	}
}
