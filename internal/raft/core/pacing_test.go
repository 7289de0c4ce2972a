package core

import (
	"testing"
	"time"
)

// adaptiveTiming returns the default timing with another tick, and lets it adapt.
func adaptiveTiming(tick time.Duration) Timing {
	return Timing{Tick: tick, MaxLease: 3 * time.Second}.WithDefaults()
}

// newAdaptiveSim returns a calm group of n members whose timing may adapt, with a leader.
func newAdaptiveSim(t testing.TB, seed uint64, n int) *sim {
	group := newSim(t, seed, n)
	group.steady = true
	group.floor = adaptiveTiming(group.timing.Tick)
	group.run(3 * time.Second)
	if !group.hasLeader() {
		t.Fatal("a new group has no leader after 3 s")
	}
	return group
}

func (n *simNode) pause(d time.Duration) { n.paused = n.s.now + int64(d) }

// setFloor changes the floor of a running node to that of the group.
func (n *simNode) setFloor() {
	if n.core == nil || n.s.floor == (Timing{}) {
		return
	}
	if err := n.core.SetTiming(n.clock(), n.s.floor); err != nil {
		n.s.t.Fatal(err)
	}
}

// failOver crashes the leader, and returns how long the group is without one.
func (s *sim) failOver() time.Duration {
	start := s.now
	s.leader().crash()
	if !s.until(time.Minute, s.hasLeader) {
		s.t.Fatal("no leader a minute after a crash")
	}
	return time.Duration(s.now - start)
}

func TestPacing(t *testing.T) {
	const ms = time.Millisecond
	type delay struct{ at, length time.Duration }
	twice := func(length time.Duration) []delay { return []delay{{-length, length}, {0, length}} }
	recurring := []delay{{0, 500 * ms}, {30 * time.Second, 500 * ms}, {time.Minute, 500 * ms}}

	for _, tt := range []struct {
		name     string
		delays   []delay
		at, want time.Duration
	}{
		{"jitter is ignored", twice(80 * ms), 0, 160 * ms},
		{"one pause is ignored", []delay{{0, 2000 * ms}}, 0, 160 * ms},
		{"even if it is seen twice", []delay{{0, 2000 * ms}, {10 * ms, 2000 * ms}}, 10 * ms, 160 * ms},
		{"and so are rare ones", []delay{{-time.Minute - ms, 500 * ms}, {0, 500 * ms}}, 0, 160 * ms},
		{"a second pause lengthens", twice(500 * ms), 0, 1280 * ms},
		{"the smaller one counts", []delay{{-3 * time.Second, 100 * ms}, {0, 2000 * ms}}, 0, 320 * ms},
		{"trouble may grow", append(twice(100*ms), delay{3 * time.Second, 2000 * ms}), 3 * time.Second, 640 * ms},
		{"the lease has a limit", twice(2500 * ms), 0, 3000 * ms},
		{"an outage is ignored", twice(10 * time.Second), 0, 160 * ms},
		{"the lease shrinks in steps", twice(500 * ms), 11 * time.Second, 640 * ms},
		{"two pauses are soon forgotten", twice(500 * ms), 20 * time.Second, 160 * ms},
		{"recurring pauses are remembered", recurring, 110 * time.Second, 1280 * ms},
		{"recurring pauses are forgotten too", recurring, 130 * time.Second, 160 * ms},
		{
			"a small delay does not prolong a large one",
			append(twice(500*ms), delay{2 * time.Second, 100 * ms}), 16 * time.Second, 320 * ms,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			const start = int64(time.Hour)
			var p pacing
			p.setFloor(start, adaptiveTiming(20*ms))
			for _, d := range tt.delays {
				p.observe(start+int64(d.at), d.length)
			}

			p.update(start + int64(tt.at))
			if p.timing.Lease != tt.want {
				t.Errorf("the lease is %v, want %v", p.timing.Lease, tt.want)
			}
			if err := p.timing.Validate(); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestProbation has a member miss its own ticks once.
func TestProbation(t *testing.T) {
	const ms = time.Millisecond
	now := int64(time.Hour)
	var p pacing
	p.setFloor(now, adaptiveTiming(20*ms))
	p.onTick(now)

	now += int64(2000 * ms)
	p.onTick(now)
	if p.timing.Lease != 320*ms {
		t.Errorf("right after the stall, the lease is %v, want 320ms", p.timing.Lease)
	}

	p.update(now + probation)
	if p.timing.Lease != 160*ms {
		t.Errorf("after the probation, the lease is %v, want 160ms", p.timing.Lease)
	}
}

// TestRecurringPauses pauses members for a second every three seconds. The group must settle on a
// leader, and return to its floor afterward.
func TestRecurringPauses(t *testing.T) {
	everyMember := func(s *sim) {
		for _, node := range s.nodes {
			s.after(s.rng.Int64N(2000*simMS), func() { node.pause(time.Second) })
		}
	}
	byRole := func(leader bool) func(*sim) {
		return func(s *sim) {
			for _, node := range s.nodes {
				if node.core.isLeader() == leader {
					node.pause(time.Second)
				}
			}
		}
	}

	for _, tt := range []struct {
		name    string
		members int
		pause   func(*sim)
	}{
		{"every member", 3, everyMember},
		{"each leader", 3, byRole(true)},
		{"all followers", 3, byRole(false)},
		{"a pair", 2, everyMember},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range seeds(30) {
				group := newAdaptiveSim(t, seed, tt.members)
				before := group.stats.readies
				for range 15 {
					tt.pause(group)
					group.run(3 * time.Second)
				}
				if changes := group.stats.readies - before; changes > tooManyDepositions {
					t.Errorf("seed %d: %d changes of leader, want at most %d", seed, changes, tooManyDepositions)
				}

				group.run(90 * time.Second)
				for _, node := range group.nodes {
					got := node.core.Timing()
					if got != group.floor || node.core.lease.bound > calmBoundLeases*got.Lease {
						t.Errorf("seed %d: calm node %d has the timing %+v and the bound %v, want %+v",
							seed, node.id, got, node.core.lease.bound, group.floor)
					}
				}
			}
		})
	}
}

func TestDeathIsNoEvidence(t *testing.T) {
	group := newAdaptiveSim(t, 1, 3)
	for range 10 {
		former := group.leader()
		if took := group.failOver(); took > 500*time.Millisecond {
			t.Errorf("a failover took %v, want at most 500ms", took)
		}
		former.start()
		group.run(time.Second)

		if got := group.leader().core.Timing(); got != group.floor {
			t.Fatalf("the timing after a crash is %+v, want %+v", got, group.floor)
		}
	}
}

// TestOutageIsNoEvidence takes leader after leader away for longer than any lease, as a person does
// who tries out failover. Each of them comes back alive, but no failover may get slower.
func TestOutageIsNoEvidence(t *testing.T) {
	const outage = 4 * time.Second
	freeze := func(_ *sim, leader *simNode) { leader.pause(outage) }
	cutOff := func(s *sim, leader *simNode) {
		for _, other := range s.nodes {
			s.cutLink(leader.id, other.id)
		}
		s.after(int64(outage), func() { clear(s.cut) })
	}

	for _, tt := range []struct {
		name string
		lose func(*sim, *simNode)
	}{
		{"frozen", freeze},
		{"cut off", cutOff},
	} {
		t.Run(tt.name, func(t *testing.T) {
			group := newAdaptiveSim(t, 1, 3)
			for round := range 10 {
				former := group.leader()
				tt.lose(group, former)
				group.run(outage + time.Second)

				if !group.hasLeader() || group.leader() == former {
					t.Fatalf("round %d: node %d has no successor", round, former.id)
				}
				for _, node := range group.nodes {
					if got := node.core.Timing(); got != group.floor {
						t.Fatalf("round %d: node %d has the timing %+v, want %+v", round, node.id, got, group.floor)
					}
				}
			}
		})
	}
}

// TestHiccupIsNoEvidence pauses members or cuts them off once, for less than the longest lease.
func TestHiccupIsNoEvidence(t *testing.T) {
	pause := func(_ *sim, node *simNode, length time.Duration) { node.pause(length) }
	cutOff := func(s *sim, node *simNode, length time.Duration) {
		for _, other := range s.nodes {
			s.cutLink(node.id, other.id)
		}
		s.after(int64(length), func() { clear(s.cut) })
	}
	victims := map[string]func(*simNode) bool{
		"the leader":    func(n *simNode) bool { return n.core.isLeader() },
		"the followers": func(n *simNode) bool { return !n.core.isLeader() },
		"all":           func(*simNode) bool { return true },
	}

	for name, isVictim := range victims {
		for kind, disturb := range []func(*sim, *simNode, time.Duration){pause, cutOff} {
			for _, milliseconds := range []time.Duration{100, 180, 300, 700, 2000, 2900} {
				length := milliseconds * time.Millisecond
				group := newAdaptiveSim(t, uint64(milliseconds), 3)
				for _, node := range group.nodes {
					if isVictim(node) {
						disturb(group, node, length)
					}
				}
				group.run(length + 2*time.Second)

				for _, node := range group.nodes {
					if got := node.core.Timing(); got != group.floor {
						t.Errorf("after fault %d of %s for %v, node %d has the lease %v, want %v",
							kind, name, length, node.id, got.Lease, group.floor.Lease)
					}
				}
			}
		}
	}
}

// A member that rejoins without its files deposes the leader, however fast the machines are.
func TestNewDiskIsNoEvidence(t *testing.T) {
	for seed := range uint64(10) {
		group := newAdaptiveSim(t, seed, 3)
		floor := group.leader().core.Timing()
		emptied := group.nodes[group.leader().id%3]
		emptied.wipe()
		group.run(floor.ElectionTimeout())
		emptied.start()
		group.run(4 * floor.ElectionTimeout())

		if got := group.leader().core.Timing(); got != floor {
			t.Errorf("seed %d: got the timing %+v, want %+v", seed, got, floor)
		}
	}
}

func TestOneSlowFollowerDoesNotSlowTheGroup(t *testing.T) {
	group := newAdaptiveSim(t, 1, 3)
	leader := group.leader()
	for range 5 {
		group.nodes[leader.id%3].pause(time.Second)
		group.run(2 * time.Second)
	}

	if got := leader.core.Timing(); group.leader() != leader || got != group.floor {
		t.Errorf("node %d has the timing %+v, want it to lead with %+v", leader.id, got, group.floor)
	}
}

func TestSoleVoterKeepsItsLease(t *testing.T) {
	group := newAdaptiveSim(t, 1, 1)
	group.leader().pause(time.Minute)
	group.run(59 * time.Second)
	if !group.hasLeader() {
		t.Error("the only member has lost its lease during a pause")
	}
}

// TestFloorChanges changes the tick of a running group, on one member after the other.
func TestFloorChanges(t *testing.T) {
	for seed := range uint64(3) {
		group := newAdaptiveSim(t, seed, 3)
		leader := group.leader()
		interrupted := func() bool { return group.leader() != leader }

		for _, tick := range []time.Duration{time.Second, 10 * time.Millisecond, 100 * time.Millisecond} {
			group.floor = adaptiveTiming(tick)
			for i := range uint64(3) {
				group.nodes[(leader.id+seed+i)%3].setFloor()
				if group.until(4*time.Second, interrupted) {
					t.Fatalf("seed %d: the change to a tick of %v interrupted the service", seed, tick)
				}
			}

			if got := leader.core.Timing(); got != group.floor {
				t.Errorf("seed %d: the timing is %+v, want %+v", seed, got, group.floor)
			}
		}
	}
}

func TestOwnStallIsNotDiskLatency(t *testing.T) {
	for seed := range uint64(10) {
		group := newAdaptiveSim(t, seed, 1)
		leader := group.leader()
		group.propose()
		leader.pause(time.Second)
		group.run(2 * time.Second)

		if got := time.Duration(leader.core.DiskLatency()); got > 10*time.Millisecond {
			t.Errorf("seed %d: the disk's latency is %v after a pause, want at most 10ms", seed, got)
		}
	}
}

// A leader that has been paused repeatedly allows for the same of its followers, before they have
// granted a longer lease.
func TestLeaderWaitsForFollowersThatWakeLater(t *testing.T) {
	group := newAdaptiveSim(t, 1, 3)
	leader := group.leader()
	leader.core.pacing.observe(leader.clock(), time.Second)
	term := leader.core.Term()
	for _, node := range group.nodes {
		node.pause(1700 * time.Millisecond)
	}
	leader.pause(time.Second)

	group.run(2 * time.Second)
	if group.leader() != leader || leader.core.Term() != term {
		t.Errorf("node %d no longer serves in term %d", leader.id, term)
	}
}

// Only the former leader can be elected while the promises to it last.
func TestDeposedLeaderDoesNotWaitOutALongLease(t *testing.T) {
	group := newAdaptiveSim(t, 1, 3)
	leader := group.leader()
	leader.core.pacing.allowFor(leader.clock(), 2*time.Second)
	group.run(time.Second)

	leader.core.stepDown()
	leader.flush()
	if !group.until(500*time.Millisecond, group.hasLeader) {
		t.Error("the group has no leader 500ms after its leader has seen a higher term")
	}
}

// Under a CPU quota, a process is stalled for most of every 100 ms.
func TestThrottledMembersElectALeader(t *testing.T) {
	group := newAdaptiveSim(t, 1, 3)
	former := group.leader()
	former.pause(time.Hour)

	for range 50 {
		for _, node := range group.nodes {
			if node != former {
				node.pause(90 * time.Millisecond)
			}
		}
		group.run(100 * time.Millisecond)
	}
	if !group.hasLeader() {
		t.Error("the throttled members have no leader after 5 s")
	}
}
