package core

import (
	"slices"
	"testing"
	"time"
)

// TestQuietGroup counts heartbeats and checks the minimum remaining lease.
func TestQuietGroup(t *testing.T) {
	follower := func(group *sim) *simNode { return group.nodes[int(group.leader().id)%len(group.nodes)] }
	for _, tt := range []struct {
		name    string
		members int
		then    func(*sim)
		beats   int   // per two ticks
		used    int64 // ticks of the lease, excluding the response time
	}{
		{"idle", 3, func(*sim) {}, 2, 2},
		{"a change", 3, (*sim).mustPropose, 4, 2},
		{
			"a follower falls silent",
			3,
			func(group *sim) { group.cut[[2]uint64{follower(group).id, group.leader().id}] = true },
			4,
			2,
		},
		{"one member", 1, func(*sim) {}, 0, 2},
		{"two members", 2, func(*sim) {}, 1, 2},
		{"five members", 5, func(*sim) {}, 4, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(10) {
				group := calm(t, seed, tt.members)
				group.run(2 * time.Second)
				leader := group.leader()
				tt.then(group)

				const ticks = 40
				before := group.stats.beats
				least := int64(time.Hour)
				group.until(ticks*group.timing.Tick, func() bool {
					least = min(least, leader.core.ServingUntil()-leader.clock())
					return false
				})

				if beats := group.stats.beats - before; (2*beats+ticks/2)/ticks != tt.beats {
					t.Errorf("seed %d: %d heartbeats in %d ticks, want %d in two", seed, beats, ticks, tt.beats)
				}
				want := int64(group.timing.Lease-group.timing.Drift) - tt.used*leader.core.pacing.tickNS() -
					leader.core.pacing.tickNS()/2
				if least < want {
					t.Errorf("seed %d: %v were left of the lease, want %v",
						seed, time.Duration(least), time.Duration(want))
				}
			}
		})
	}
}

// TestQuietGroupFailsOver checks that a quiescent group replaces a lost leader as quickly as a busy
// group does.
func TestQuietGroupFailsOver(t *testing.T) {
	for name, lose := range map[string]func(*sim){
		"killed": func(group *sim) {
			leader := group.leader()
			leader.crash()
			for _, node := range group.nodes {
				if node != leader {
					node.core.PeerGone(node.clock(), leader.id)
				}
			}
		},
		"silent": func(group *sim) { group.leader().crash() },
	} {
		usual := func(idle time.Duration) (mean time.Duration) {
			const runs = 200
			for seed := range uint64(runs) {
				group := calm(t, seed, 3)
				group.run(idle + time.Duration(group.rng.Int64N(40*simMS)))

				old := group.leader()
				start := group.now
				lose(group)
				if !group.until(5*time.Second, func() bool { return group.leader() != nil && group.leader() != old }) {
					t.Fatalf("%s, seed %d: no member leads", name, seed)
				}
				mean += time.Duration(group.now-start) / runs
			}
			return mean
		}

		busy := usual(0)
		quiet := usual(1500 * time.Millisecond)
		t.Logf("%s: %v, and %v in a quiet group", name, busy, quiet)
		if quiet > busy+5*time.Millisecond {
			t.Errorf("%s: a quiet group takes %v, want at most 5ms more than the %v of a busy one", name, quiet, busy)
		}
	}
}

// TestQuietChaos injects faults into quiescent groups, which are rare in the other simulations.
func TestQuietChaos(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(100); seed++ {
		group := calm(t, seed, []int{3, 3, 5, 2, 1}[seed%5])
		for range 5 {
			loud := func(node *simNode) bool { return !node.core.quiet.quiescent }
			if !group.until(10*time.Second, func() bool { return !slices.ContainsFunc(group.nodes, loud) }) {
				t.Fatalf("seed %d: the group does not become quiet", seed)
			}

			group.run(time.Duration(group.rng.Int64N(300 * simMS)))
			group.chaos = true
			group.after(0, group.injectFaults)
			group.after(group.rng.Int64N(600*simMS), group.load)
			group.run(time.Second)
			group.settle()
		}
	}
}
