package sim

import (
	"testing"
	"time"
)

// TestCutOffFromClients cuts the leader, and then each successor, off from the client network while
// the nodes stay connected. Clients continue promptly until they can reach no node. Leadership then
// stops moving.
func TestCutOffFromClients(t *testing.T) {
	for c, limit := range map[cable]time.Duration{unplugged: 1500 * time.Millisecond, cut: 3 * time.Second, mute: 3 * time.Second, deaf: 3 * time.Second} {
		t.Run([...]string{"plugged", "unplugged", "cut", "mute", "deaf"}[c], func(t *testing.T) {
			w := New(Config{Seed: 1, Nodes: 3, Kind: Fixed, Faults: &Faults{Interval: time.Hour, RetainBytes: 64 << 10}, Duration: 20 * time.Second, Off: FaultNames()})
			var cuts []*simNode
			calls, at, longest := 0, int64(0), int64(0)
			leaders := 0
			var look func()
			look = func() {
				w.after(10*msec, look)
				l := w.leader()
				switch {
				case !w.chaos || l == nil || w.now < w.began+3*sec:
				case len(cuts) == 3 || (at > 0 && w.stats.Calls < calls+20 && w.now < at+10*sec):
				case len(cuts) < 2 || (len(cuts) == 2 && w.now > at+3*sec):
					l.node.cable = c
					cuts = append(cuts, l.node)
					calls, at = w.stats.Calls, w.now
				}
				if len(cuts) == 3 && leaders == 0 {
					leaders = w.stats.Leaders
				}
				if len(cuts) > 0 && len(cuts) < 3 && w.stats.Calls < calls+20 {
					longest = max(longest, w.now-at)
				}
			}
			w.after(0, look)
			if err := w.Run(); err != nil {
				t.Fatal(err)
			}
			if len(cuts) != 3 || cuts[0] == cuts[1] || cuts[1] == cuts[2] {
				t.Fatalf("%d nodes were cut off, one after the other", len(cuts))
			}
			t.Logf("clients waited for %v at most, %d moves", time.Duration(longest), w.stats.Moved)
			if longest > int64(limit) {
				t.Errorf("clients waited for %v, although another node could serve", time.Duration(longest))
			}
			if more := w.stats.Leaders - leaders; more > 1 {
				t.Errorf("leadership moved %d times although clients cannot reach any node", more)
			}
		})
	}
}
