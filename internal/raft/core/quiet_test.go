package core

import (
	"slices"
	"testing"
	"time"
)

// TestQuietGroup counts heartbeats and checks the minimum remaining lease.
func TestQuietGroup(t *testing.T) {
	follower := func(s *sim) *simNode { return s.nodes[int(s.leader().id)%len(s.nodes)] }
	for _, tt := range []struct {
		name    string
		members int
		then    func(*sim)
		beats   int   // per two ticks
		used    int64 // ticks of the lease, excluding the response time
	}{
		{"idle", 3, func(*sim) {}, 2, 2},
		{"a change", 3, (*sim).mustPropose, 4, 2},
		{"a follower falls silent", 3, func(s *sim) { s.cut[[2]uint64{follower(s).id, s.leader().id}] = true }, 4, 2},
		{"one member", 1, func(*sim) {}, 0, 2},
		{"two members", 2, func(*sim) {}, 1, 2},
		{"five members", 5, func(*sim) {}, 4, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(10) {
				s := calm(t, seed, tt.members)
				s.run(2 * time.Second)
				l := s.leader()
				tt.then(s)
				const ticks = 40
				before := s.stats.beats
				least := int64(time.Hour)
				s.until(ticks*s.timing.Tick, func() bool {
					least = min(least, l.core.ServingUntil()-l.clock())
					return false
				})
				if beats := s.stats.beats - before; (2*beats+ticks/2)/ticks != tt.beats {
					t.Errorf("seed %d: %d heartbeats in %d ticks, want %d in two", seed, beats, ticks, tt.beats)
				}
				if want := int64(s.timing.Lease-s.timing.Drift) - tt.used*l.core.tick - l.core.tick/2; least < want {
					t.Errorf("seed %d: %v were left of the lease, want %v", seed, time.Duration(least), time.Duration(want))
				}
			}
		})
	}
}

// TestQuietGroupFailsOver checks that a quiescent group replaces a lost leader as quickly as a busy
// group does.
func TestQuietGroupFailsOver(t *testing.T) {
	for name, lose := range map[string]func(*sim){
		"killed": func(s *sim) {
			l := s.leader()
			l.crash()
			for _, n := range s.nodes {
				if n != l {
					n.core.PeerGone(n.clock(), l.id)
				}
			}
		},
		"silent": func(s *sim) { s.leader().crash() },
	} {
		usual := func(idle time.Duration) (mean time.Duration) {
			const runs = 200
			for seed := range uint64(runs) {
				s := calm(t, seed, 3)
				s.run(idle + time.Duration(s.rng.Int64N(40*simMS)))
				old, start := s.leader(), s.now
				lose(s)
				if !s.until(5*time.Second, func() bool { return s.leader() != nil && s.leader() != old }) {
					t.Fatalf("%s, seed %d: no member leads", name, seed)
				}
				mean += time.Duration(s.now-start) / runs
			}
			return mean
		}
		busy := usual(0)
		quiet := usual(1500 * time.Millisecond)
		t.Logf("%s: %v, and %v in a quiet group", name, busy, quiet)
		if quiet > busy+5*time.Millisecond {
			t.Errorf("%s: a quiet group takes longer", name)
		}
	}
}

// TestQuietChaos injects faults into quiescent groups, which are rare in the other simulations.
func TestQuietChaos(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(100); seed++ {
		s := calm(t, seed, []int{3, 3, 5, 2, 1}[seed%5])
		for range 5 {
			loud := func(n *simNode) bool { return !n.core.quiet.on }
			if !s.until(10*time.Second, func() bool { return !slices.ContainsFunc(s.nodes, loud) }) {
				t.Fatalf("seed %d: the group does not become quiet", seed)
			}
			s.run(time.Duration(s.rng.Int64N(300 * simMS)))
			s.chaos = true
			s.after(0, s.injectFaults)
			s.after(s.rng.Int64N(600*simMS), s.load)
			s.run(time.Second)
			s.settle()
		}
	}
}
