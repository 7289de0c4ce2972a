package core

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// realTime converts a time on the node's clock.
func (n *simNode) realTime(local int64) float64 { return float64(local-n.offset) / n.rate }

// checkPromises verifies that no majority is free to elect another leader before the lease of the
// serving one ends. Two leaders that serve at once would show that too, but far more rarely.
func (s *sim) checkPromises(leader *simNode) {
	voters := leader.core.voters[0]
	leaseEnd := leader.realTime(leader.core.ServingUntil())

	var free []uint64
	for _, id := range voters {
		node := s.byID[id]
		mayVote := node != leader && node.participates() && !node.core.memory.lostFiles()
		if mayVote && node.realTime(node.core.lease.promisedUntil) < leaseEnd {
			free = append(free, id)
		}
	}

	if 2*len(free) > len(voters) {
		s.t.Fatalf("%v: node %d has a lease until %v, but the promises of %v end earlier",
			time.Duration(s.now), leader.id, time.Duration(leaseEnd), free)
	}
}

// shiftTiming keeps changing the length of the lease, and restarts members while they are bound.
func (s *sim) shiftTiming() {
	if !s.chaos {
		return
	}

	node := s.nodes[s.rng.IntN(len(s.nodes))]
	switch s.rng.IntN(4) {
	case 0:
		node.pause(time.Duration(s.rng.Int64N(1500 * simMS)))
	case 1:
		node.crawls = s.rng.Int64N(2) * 200 * simMS
	default:
		ticks := []time.Duration{10, 20, 20, 60, 200}
		s.floor = adaptiveTiming(ticks[s.rng.IntN(len(ticks))] * time.Millisecond)
		for _, each := range s.nodes {
			s.after(s.rng.Int64N(100*simMS), each.setFloor)
		}
	}

	if s.rng.IntN(2) == 0 {
		s.after(s.rng.Int64N(400*simMS), s.restartFollowers)
	}
	s.after(s.rng.Int64N(2000*simMS), s.shiftTiming)
}

// restartFollowers makes all followers forget their promises at once.
func (s *sim) restartFollowers() {
	for _, node := range s.nodes {
		if s.chaos && node.participates() && !node.core.isLeader() {
			node.crash()
			node.start()
		}
	}
}

// runShifting runs a history in which the timing keeps changing. Every second one has all the other
// faults too.
func runShifting(t testing.TB, seed uint64, mutate func(*simNode)) *sim {
	group := newSim(t, seed, []int{3, 3, 5, 3, 2}[seed%5])
	group.floor = adaptiveTiming(group.timing.Tick)
	group.mutate = mutate
	group.chaos = true
	group.after(0, group.load)
	group.after(500*simMS, group.shiftTiming)
	if seed%2 == 1 {
		group.changing = seed%4 == 3
		group.after(500*simMS, group.injectFaults)
	}

	group.run(30 * time.Second)
	return group
}

func TestSimulationWithShiftingTiming(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(80); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			group := runShifting(t, seed, nil /* mutate */)
			group.floor = adaptiveTiming(group.timing.Tick)
			for _, node := range group.nodes {
				node.crawls = 0
				node.setFloor()
			}
			group.settle()
		})
	}
}

// firstFailure records a simulation's failure instead of failing the test.
type firstFailure struct {
	testing.TB
	message string
}

func (f *firstFailure) Failed() bool { return f.message != "" }

func (f *firstFailure) Fatalf(format string, args ...any) {
	if f.message == "" {
		f.message = fmt.Sprintf(format, args...)
	}
}

// eachEcho returns a mutation that is applied for each heartbeat response of a node.
func eachEcho(mutate func(c *Core, echo *raftpb.Message)) func(*simNode) {
	return func(node *simNode) {
		for i := range node.core.out.Messages {
			if msg := &node.core.out.Messages[i]; msg.Type == raftpb.MsgHeartbeatResp {
				mutate(node.core, msg)
			}
		}
	}
}

// storeBound replaces the bound on the node's disk.
func (n *simNode) storeBound(bound time.Duration) {
	if stored, _ := n.meta.Load(); stored != nil && stored.PromiseBound != bound {
		stored.PromiseBound = bound
		_ = n.meta.Save(stored)
	}
}

// TestLeaseMutations breaks each rule that keeps a changing lease safe, and expects the simulation
// to notice.
func TestLeaseMutations(t *testing.T) {
	for name, mutate := range map[string]func(*simNode){
		"the lease rests on what was asked for": eachEcho(func(c *Core, echo *raftpb.Message) {
			echo.Index = uint64(c.pacing.asked)
		}),
		"a shorter promise cancels a longer one": eachEcho(func(c *Core, echo *raftpb.Message) {
			c.lease.promisedUntil = c.now + int64(echo.Index)
		}),
		"the drift does not grow with the lease": eachEcho(func(c *Core, echo *raftpb.Message) {
			// The leader subtracts a sixteenth of what it is told.
			echo.Index = (echo.Index - uint64(c.pacing.floor.Drift)) * 16 / 15
		}),
		"the bound is not recorded": func(node *simNode) { node.storeBound(0) },
		"a bound is used before it is durable": func(node *simNode) {
			for _, work := range node.core.out.Appends {
				node.core.lease.bound = max(node.core.lease.bound, work.PromiseBound)
			}
		},
		"the bound is lowered while a longer promise runs": func(node *simNode) {
			lease := &node.core.lease
			if needed := node.core.Timing().Lease; needed < lease.bound && !lease.recording {
				lease.bound = needed
				node.storeBound(needed)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			const histories = 200
			for seed := range uint64(histories) {
				failure := &firstFailure{TB: t}
				runShifting(failure, seed, mutate)
				if strings.Contains(failure.message, "but the promises of") {
					t.Logf("seed %d: %s", seed, failure.message)
					return
				}
			}
			t.Errorf("none of %d histories shows the mutation", histories)
		})
	}
}

// TestFollowerOfOlderRelease has followers that name no length, as in release 1.0.
func TestFollowerOfOlderRelease(t *testing.T) {
	group := newSim(t, 1, 3)
	group.mutate = eachEcho(func(_ *Core, echo *raftpb.Message) { echo.Index = 0 })
	if !group.until(3*time.Second, group.hasLeader) {
		t.Fatal("no member gets a lease")
	}

	group.leader().pause(time.Second)
	group.run(3 * time.Second)
	for _, node := range group.nodes {
		stored, _ := node.meta.Load()
		if got := node.core.Timing(); got != group.timing || stored.PromiseBound != 0 {
			t.Errorf("node %d has the timing %+v and has recorded the bound %v, want %+v and none",
				node.id, got, stored.PromiseBound, group.timing)
		}
	}
}
