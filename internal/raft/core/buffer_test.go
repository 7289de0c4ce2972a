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
	m, _ := n.meta.Load()
	m.Buffering = boot
	_ = n.meta.Save(m)
}

// flushLog performs Output.Flush.
func (n *simNode) flushLog() {
	s, last := n.s, n.log.LastIndex()
	s.power.flushes++
	n.onDisk(s.rng.Int64N(30*simMS), func() {
		if !s.power.flushNothing {
			n.log.SyncTo(last)
		}
		n.core.FlushDone(n.clock())
		n.flush()
	})
}

// losePower cuts the power of a node, which may be down already.
func (n *simNode) losePower() {
	s := n.s
	n.crash()
	if s.rng.IntN(2) == 0 {
		n.log.SyncTo(n.log.LastIndex() - min(n.log.LastIndex(), s.rng.Uint64N(10)))
	}
	n.log.LosePower()
	if n.sm.State.Applied > n.log.LastIndex() {
		n.sm.State = n.sm.Durable
	}
	if !s.power.sameBoot {
		n.boots++
	}
}

// suspect reports whether a node may have lost buffered entries and has not caught up since.
func (n *simNode) suspect() bool {
	m, _ := n.meta.Load()
	if m == nil || n.lost || !n.s.power.fails {
		return false
	}
	term, _ := n.log.Term(n.log.LastIndex())
	return (m.Buffering != "" && m.Buffering != n.boot()) || term < m.Recover
}

// forgetLost forgets the entries that the new leader n says may be lost.
func (s *sim) forgetLost(n *simNode) {
	p, first := &s.power, n.core.lease.firstOwn
	if !p.everywhere {
		s.t.Fatalf("%v: node %d reports a loss, although only a minority lost power", time.Duration(s.now), n.id)
	}
	if first <= p.safe {
		s.t.Fatalf("%v: node %d continues at %d, but %d was reported durable", time.Duration(s.now), n.id, first, p.safe)
	}
	for _, o := range s.nodes {
		if !o.lost && o.machine().Applied() >= first {
			s.t.Fatalf("%v: node %d continues at %d, but node %d has applied that entry", time.Duration(s.now), n.id, first, o.id)
		}
	}
	if s.acked >= first {
		p.losses++
		s.acked = first - 1
		p.lostFrom = first
	}
	for index := range s.truth {
		if index >= first {
			delete(s.truth, index)
		}
	}
}

// checkLosses checks a node that may serve.
func (s *sim) checkLosses(n *simNode) {
	if s.power.lostFrom != 0 {
		s.t.Fatalf("%v: node %d serves without a record that entry %d was lost", time.Duration(s.now), n.id, s.power.lostFrom)
	}
	if s.power.fails && !n.core.buffer.atRisk() {
		s.power.safe = s.acked
	}
}

func (s *sim) setBuffering(on bool) {
	s.power.buffering = on
	for _, n := range s.nodes {
		if n.core != nil {
			n.core.SetBuffering(n.clock(), on)
			n.flush()
		}
	}
}

// failPower repeatedly cuts the power of nodes, right after entries were acknowledged.
func (s *sim) failPower() {
	if !s.chaos {
		return
	}
	s.after(s.rng.Int64N(2000*simMS), s.failPower)
	l := s.leader()
	if l == nil {
		return
	}
	clear(s.cut)
	victims := slices.Clone(s.nodes)
	s.rng.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
	for _, o := range victims[len(victims)/2+1:] {
		s.cut[[2]uint64{l.id, o.id}] = s.rng.IntN(4) > 0 // only a bare majority gets the entries
	}
	for i := range int64(8) {
		s.after(i*2*simMS, s.propose)
	}
	s.after(8*simMS, func() { s.setBuffering(s.rng.IntN(5) > 0) })
	s.after(10*simMS+s.rng.Int64N(15*simMS), func() {
		if !s.chaos {
			return
		}
		switch {
		case slices.ContainsFunc(s.members, func(id uint64) bool { return s.byID[id].lost }):
			return // the group would rightly wait for that member
		case s.power.everywhere:
			victims = victims[s.rng.IntN(2)*s.rng.IntN(len(victims)):]
		case slices.ContainsFunc(s.nodes, (*simNode).suspect):
			return
		default:
			victims = victims[:max((len(s.first)-1)/2, 1)]
		}
		clear(s.cut)
		for _, n := range victims {
			n.losePower()
			s.after(s.rng.Int64N(300*simMS), n.start)
		}
		if s.rng.IntN(2) == 0 {
			l.crash()
			s.after(s.rng.Int64N(1500*simMS), l.start)
		}
	})
}

// runPowerFailures runs a group that the seed chooses.
func runPowerFailures(t testing.TB, seed uint64, p power) *sim {
	s := newSim(t, seed, []int{3, 3, 5, 2, 0, 3}[seed%6])
	if len(s.nodes) == 0 {
		for _, id := range []uint64{1, 2, theWitness} {
			s.add(id).fresh = true
			s.first = append(s.first, id)
		}
		s.begin()
	}
	s.power = p
	s.chaos = true
	s.power.buffering = true
	s.power.fails = true
	s.changing = seed%6 == 5
	if s.changing {
		s.after(simMS*300, s.newMembers)
	}
	s.after(0, s.load)
	s.after(simMS*500, s.failPower)
	if seed/6%2 == 0 {
		s.after(simMS*500, s.injectFaults)
	}
	s.run(10 * time.Second)
	s.settle()
	return s
}

func TestSimulationOfPowerFailures(t *testing.T) {
	for _, everywhere := range []bool{false, true} {
		var flushes, losses int
		for seed := *firstSeed; seed < *firstSeed+max(seeds(24), 12); seed++ {
			t.Run(fmt.Sprintf("everywhere=%v,seed=%d", everywhere, seed), func(t *testing.T) {
				s := runPowerFailures(t, seed, power{everywhere: everywhere, lossEntry: lossEntry})
				flushes = flushes + s.power.flushes
				losses = losses + s.power.losses
			})
		}
		t.Logf("%d flushes, %d losses", flushes, losses)
		if flushes == 0 || (everywhere && losses == 0) {
			t.Error("the simulation did not reach its subject")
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
	for name, p := range map[string]power{
		"a member that lost power votes as usual": {sameBoot: true, lossEntry: lossEntry},
		"a loss is not recorded":                  {everywhere: true},
		"every entry is buffered":                 {everywhere: true, neverFlush: true, lossEntry: lossEntry},
		"the witness gets buffered entries":       {everywhere: true, flushNothing: true, lossEntry: lossEntry},
	} {
		t.Run(name, func(t *testing.T) {
			try := func(seed uint64) (found any) {
				defer func() { found = recover() }()
				runPowerFailures(expectViolation{t}, seed, p)
				return nil
			}
			for seed := range uint64(60) {
				if found := try(seed); found != nil {
					t.Logf("found by seed %d: %v", seed, found)
					return
				}
			}
			t.Error("no seed found it")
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

func (s *sim) marked() bool {
	return slices.ContainsFunc(s.nodes, func(n *simNode) bool { return n.core != nil && n.meta.Saved.Buffering != "" })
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
		s := tt.start()
		if s.buffers() {
			t.Errorf("%s: entries are buffered by default", tt.name)
		}
		s.setBuffering(true)
		l := s.leader()
		if got := s.buffers(); got != tt.whole || l.core.Status(l.clock()).Buffering != got {
			t.Errorf("%s: buffers = %v, want %v, also in the status", tt.name, got, tt.whole)
		}
		for _, n := range s.nodes {
			if durable.IsWitness(n.id) && n.meta.Saved.Buffering != "" {
				t.Errorf("%s: the witness buffers", tt.name)
			}
			if n == l {
				continue
			}
			n.crash()
			if got := s.buffers(); got || s.marked() || l.core.Status(l.clock()).Buffering {
				t.Errorf("%s without %d: buffers = %v and marked = %v", tt.name, n.id, got, s.marked())
			}
			n.start()
			s.work(2 * time.Second)
		}
	}
}

// TestOutdatedLeaderIsOverruled has a leader buffer after the others have learned to stop.
func TestOutdatedLeaderIsOverruled(t *testing.T) {
	s := calm(t, 1, 3)
	l := s.leader()
	l.core.SetBuffering(l.clock(), true)
	s.work(time.Second)
	for _, n := range s.nodes {
		if n != l && n.meta.Saved.Buffering != "" {
			t.Errorf("node %d buffers", n.id)
		}
	}
}

// TestNothingIsAtRisk checks the cases in which even a failure of all nodes must go unremarked.
func TestNothingIsAtRisk(t *testing.T) {
	for name, fail := range map[string]func(s *sim){
		"all processes crash": func(s *sim) {
			for _, n := range s.nodes {
				n.crash()
			}
		},
		"an idle group loses power": func(s *sim) {
			s.run(time.Duration(settleAfter) + time.Second)
			for _, n := range s.nodes {
				n.losePower()
			}
		},
		"buffering was turned off": func(s *sim) {
			s.setBuffering(false)
			l := s.leader()
			s.until(time.Second, func() bool { return !l.core.Status(l.clock()).Buffering })
			for _, n := range s.nodes {
				n.losePower()
			}
		},
		"all followers lose power": func(s *sim) {
			l := s.leader()
			for _, n := range s.nodes {
				if n != l {
					n.losePower()
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := calm(t, 1, 3)
			s.setBuffering(true)
			if !s.buffers() {
				t.Fatal("nothing is buffered")
			}
			fail(s)
			s.settle() // a report of a loss is a violation
		})
	}
}

// TestHungFlushIsNoticed hangs the leader's disk when only a flush is pending.
func TestHungFlushIsNoticed(t *testing.T) {
	s := calm(t, 1, 3)
	s.setBuffering(true)
	s.buffers()
	l := s.leader()
	s.propose()
	if !s.until(time.Second, func() bool {
		d := &l.core.disk
		return d.flushes.pending > 0 && d.appends.pending+d.applies.pending == 0 && l.core.applied == l.core.last
	}) {
		t.Fatal("no flush is pending")
	}
	l.hangs = true
	if !s.until(3*time.Second, func() bool { return s.leader() != nil && s.leader() != l }) {
		t.Error("the leader stays")
	}
}
