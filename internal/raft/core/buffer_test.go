package core

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"holdfast/internal/raft/durable"
)

const lossEntry = "lost"

// power is the part of a simulation that concerns buffered entries. A crash keeps them, and a power
// failure loses some. The simulation checks that
//
//   - an acknowledged entry is lost only if a majority has lost power, and no member has applied
//     it,
//   - no node serves after such a loss before the loss entry is applied,
//   - nothing is lost that had been acknowledged when a leader reported that it does not buffer.
type power struct {
	buffering bool
	// fails enables power failures, and everywhere lets them hit a majority.
	fails, everywhere bool
	lossEntry         string
	// safe is the last acknowledged index that must not be lost. lostFrom is the first lost index
	// that no loss entry has followed yet, or 0.
	safe, lostFrom  uint64
	flushes, losses int

	// These fields inject bugs.
	sameBoot, neverFlush, flushNothing bool
}

func (n *simNode) boot() string { return strconv.Itoa(n.boots) }

func (n *simNode) markBuffering(boot string) {
	meta, _ := n.meta.Load()
	meta.Buffering = boot
	_ = n.meta.Save(meta)
}

// flushLog performs Output.Flush.
func (n *simNode) flushLog() {
	group := n.s
	last := n.log.LastIndex()
	group.power.flushes++
	n.onDisk(group.rng.Int64N(30*simMS), func() {
		if !group.power.flushNothing {
			n.log.SyncTo(last)
		}
		n.core.FlushDone(n.clock())
		n.flush()
	})
}

// losePower cuts the power of a node, which may be down already.
func (n *simNode) losePower() {
	group := n.s
	n.crash()

	if group.rng.IntN(2) == 0 {
		n.log.SyncTo(n.log.LastIndex() - min(n.log.LastIndex(), group.rng.Uint64N(10)))
	}
	n.log.LosePower()
	if n.sm.State.Applied > n.log.LastIndex() {
		n.sm.State = n.sm.Durable
	}

	if !group.power.sameBoot {
		n.boots++
	}
}

// suspect reports whether a node may have lost buffered entries and has not caught up since.
func (n *simNode) suspect() bool {
	meta, _ := n.meta.Load()
	if meta == nil || n.lost || !n.s.power.fails {
		return false
	}
	term, _ := n.log.Term(n.log.LastIndex())
	return (meta.Buffering != "" && meta.Buffering != n.boot()) || term < meta.Recover
}

// forgetLost forgets the entries that the new leader node says may be lost.
func (s *sim) forgetLost(node *simNode) {
	power := &s.power
	first := node.core.lease.firstOwnIndex
	if !power.everywhere {
		s.t.Fatalf("%v: node %d reports a loss, although only a minority lost power", time.Duration(s.now), node.id)
	}
	if first <= power.safe {
		s.t.Fatalf("%v: node %d continues at %d, but %d was reported durable",
			time.Duration(s.now), node.id, first, power.safe)
	}

	for _, other := range s.nodes {
		if !other.lost && other.machine().Applied() >= first {
			s.t.Fatalf("%v: node %d continues at %d, but node %d has applied that entry",
				time.Duration(s.now), node.id, first, other.id)
		}
	}

	if s.acked >= first {
		power.losses++
		s.acked = first - 1
		power.lostFrom = first
	}
	for index := range s.truth {
		if index >= first {
			delete(s.truth, index)
		}
	}
}

// checkLosses checks a node that may serve.
func (s *sim) checkLosses(node *simNode) {
	if s.power.lostFrom != 0 {
		s.t.Fatalf("%v: node %d serves without a record that entry %d was lost",
			time.Duration(s.now), node.id, s.power.lostFrom)
	}
	if s.power.fails && !node.core.buffer.atRisk() {
		s.power.safe = s.acked
	}
}

func (s *sim) setBuffering(on bool) {
	s.power.buffering = on
	for _, node := range s.nodes {
		if node.core != nil {
			node.core.SetBuffering(node.clock(), on)
			node.flush()
		}
	}
}

// failPower repeatedly cuts the power of nodes, right after entries were acknowledged.
func (s *sim) failPower() {
	if !s.chaos {
		return
	}
	s.after(s.rng.Int64N(2000*simMS), s.failPower)
	leader := s.leader()
	if leader == nil {
		return
	}

	// Cutting off the others leaves only a bare majority to get the entries.
	clear(s.cut)
	victims := slices.Clone(s.nodes)
	s.rng.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
	for _, other := range victims[len(victims)/2+1:] {
		s.cut[[2]uint64{leader.id, other.id}] = s.rng.IntN(4) > 0
	}

	for i := range int64(8) {
		s.after(i*2*simMS, s.propose)
	}
	s.after(8*simMS, func() { s.setBuffering(s.rng.IntN(5) > 0) })
	s.after(10*simMS+s.rng.Int64N(15*simMS), func() { s.cutPower(leader, victims) })
}

// cutPower cuts the power of as many of the victims as the simulation allows, and may crash the
// leader.
func (s *sim) cutPower(leader *simNode, victims []*simNode) {
	if !s.chaos {
		return
	}

	switch {
	case slices.ContainsFunc(s.members, func(id uint64) bool { return s.byID[id].lost }):
		return // the group would rightly wait for that member
	case s.power.everywhere:
		// At least half of the time, no node is spared.
		spared := s.rng.IntN(2) * s.rng.IntN(len(victims))
		victims = victims[spared:]
	case slices.ContainsFunc(s.nodes, (*simNode).suspect):
		return
	default:
		minority := max((len(s.first)-1)/2, 1)
		victims = victims[:minority]
	}

	clear(s.cut)
	for _, node := range victims {
		node.losePower()
		s.after(s.rng.Int64N(300*simMS), node.start)
	}
	if s.rng.IntN(2) == 0 {
		leader.crash()
		s.after(s.rng.Int64N(1500*simMS), leader.start)
	}
}

// runPowerFailures runs a group that the seed chooses.
func runPowerFailures(t testing.TB, seed uint64, power power) *sim {
	sizes := []int{3, 3, 5, 2, 0, 3} // 0 stands for two members and a witness
	group := newSim(t, seed, sizes[seed%6])
	if len(group.nodes) == 0 {
		for _, id := range []uint64{1, 2, theWitness} {
			group.add(id).fresh = true
			group.first = append(group.first, id)
		}
		group.begin()
	}

	group.power = power
	group.chaos = true
	group.power.buffering = true
	group.power.fails = true
	group.changing = seed%6 == 5
	if group.changing {
		group.after(simMS*300, group.newMembers)
	}

	group.after(0, group.load)
	group.after(simMS*500, group.failPower)
	if seed/6%2 == 0 {
		group.after(simMS*500, group.injectFaults)
	}
	group.run(10 * time.Second)
	group.settle()
	return group
}

func TestSimulationOfPowerFailures(t *testing.T) {
	for _, everywhere := range []bool{false, true} {
		var flushes, losses int
		for seed := *firstSeed; seed < *firstSeed+max(seeds(24), 12); seed++ {
			t.Run(fmt.Sprintf("everywhere=%v,seed=%d", everywhere, seed), func(t *testing.T) {
				group := runPowerFailures(t, seed, power{everywhere: everywhere, lossEntry: lossEntry})
				flushes += group.power.flushes
				losses += group.power.losses
			})
		}

		t.Logf("%d flushes, %d losses", flushes, losses)
		if flushes == 0 || (everywhere && losses == 0) {
			t.Errorf("got %d flushes and %d losses, want some flushes, and some losses if a majority loses power (%v)",
				flushes, losses, everywhere)
		}
	}
}

// violation ends a simulation that is expected to fail.
type violation string

type expectViolation struct{ testing.TB }

func (expectViolation) Logf(string, ...any) {}
func (expectViolation) Fatalf(format string, args ...any) {
	panic(violation(fmt.Sprintf(format, args...)))
}

func TestBufferingBugsAreFound(t *testing.T) {
	for name, power := range map[string]power{
		"a member that lost power votes as usual": {sameBoot: true, lossEntry: lossEntry},
		"a loss is not recorded":                  {everywhere: true},
		"every entry is buffered":                 {everywhere: true, neverFlush: true, lossEntry: lossEntry},
		"the witness gets buffered entries":       {everywhere: true, flushNothing: true, lossEntry: lossEntry},
	} {
		t.Run(name, func(t *testing.T) {
			try := func(seed uint64) (found any) {
				defer func() { found = recover() }()
				runPowerFailures(expectViolation{t}, seed, power)
				return nil
			}

			for seed := range uint64(60) {
				if found := try(seed); found != nil {
					t.Logf("found by seed %d: %v", seed, found)
					return
				}
			}
			t.Error("none of 60 seeds found the bug")
		})
	}
}

// buffers reports whether the leader's next entries are acknowledged before they are durable.
func (s *sim) buffers() bool {
	s.work(500 * time.Millisecond)
	before := s.power.flushes
	s.work(200 * time.Millisecond)
	return s.power.flushes > before
}

// marked reports whether the metadata of any running node says that it buffers.
func (s *sim) marked() bool {
	return slices.ContainsFunc(s.nodes, func(node *simNode) bool {
		return node.core != nil && node.meta.Saved.Buffering != ""
	})
}

func TestBufferingNeedsRedundancy(t *testing.T) {
	for _, tt := range []struct {
		name  string
		start func() *sim
		whole bool // entries are buffered while all members are up
	}{
		{"one", func() *sim { return calm(t, 1, 1) }, false},
		{"three", func() *sim { return calm(t, 1, 3) }, true},
		{"five", func() *sim { return calm(t, 1, 5) }, true},
		{"witness", func() *sim { return calmWitness(t, 1) }, true},
	} {
		group := tt.start()
		if group.buffers() {
			t.Errorf("%s: entries are buffered by default", tt.name)
		}

		group.setBuffering(true)
		leader := group.leader()
		if got := group.buffers(); got != tt.whole || leader.core.Status(leader.clock()).Buffering != got {
			t.Errorf("%s: buffers = %v, want %v, also in the status", tt.name, got, tt.whole)
		}

		for _, node := range group.nodes {
			if durable.IsWitness(node.id) && node.meta.Saved.Buffering != "" {
				t.Errorf("%s: the witness buffers", tt.name)
			}
			if node == leader {
				continue
			}

			node.crash()
			if got := group.buffers(); got || group.marked() || leader.core.Status(leader.clock()).Buffering {
				t.Errorf("%s without %d: buffers = %v and marked = %v, want neither, also in the status",
					tt.name, node.id, got, group.marked())
			}
			node.start()
			group.work(2 * time.Second)
		}
	}
}

// TestOutdatedLeaderIsOverruled has a leader buffer after the others have learned to stop.
func TestOutdatedLeaderIsOverruled(t *testing.T) {
	group := calm(t, 1, 3)
	leader := group.leader()
	leader.core.SetBuffering(leader.clock(), true)
	group.work(time.Second)

	for _, node := range group.nodes {
		if node != leader && node.meta.Saved.Buffering != "" {
			t.Errorf("node %d buffers, although only the leader was told to", node.id)
		}
	}
}

// TestNothingIsAtRisk checks the cases in which even a failure of all nodes must go unremarked.
func TestNothingIsAtRisk(t *testing.T) {
	for name, fail := range map[string]func(group *sim){
		"all processes crash": func(group *sim) {
			for _, node := range group.nodes {
				node.crash()
			}
		},
		"an idle group loses power": func(group *sim) {
			group.run(time.Duration(settleAfter) + time.Second)
			for _, node := range group.nodes {
				node.losePower()
			}
		},
		"buffering was turned off": func(group *sim) {
			group.setBuffering(false)
			leader := group.leader()
			group.until(time.Second, func() bool { return !leader.core.Status(leader.clock()).Buffering })
			for _, node := range group.nodes {
				node.losePower()
			}
		},
		"all followers lose power": func(group *sim) {
			leader := group.leader()
			for _, node := range group.nodes {
				if node != leader {
					node.losePower()
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			group := calm(t, 1, 3)
			group.setBuffering(true)
			if !group.buffers() {
				t.Fatal("nothing is buffered")
			}

			fail(group)
			group.settle() // a report of a loss is a violation
		})
	}
}

// TestHungFlushIsNoticed hangs the leader's disk when only a flush is pending.
func TestHungFlushIsNoticed(t *testing.T) {
	group := calm(t, 1, 3)
	group.setBuffering(true)
	group.buffers()

	leader := group.leader()
	onlyFlushPending := func() bool {
		disk := &leader.core.disk
		idle := disk.appends.pending+disk.applies.pending == 0 && leader.core.applied == leader.core.lastIndex
		return idle && disk.flushes.pending > 0
	}

	// Whether the flush outlasts the rest of a write is a matter of chance.
	for writes := 0; !group.until(20*time.Millisecond, onlyFlushPending); writes++ {
		if writes == 50 {
			t.Fatal("no flush is pending")
		}
		group.propose()
	}

	leader.hangs = true
	if !group.until(3*time.Second, func() bool { return group.leader() != nil && group.leader() != leader }) {
		t.Error("no other member took over within 3s of the leader's hung flush")
	}
}
