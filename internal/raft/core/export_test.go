package core

import (
	"testing"
	"time"
)

// SimGroup simulates a group of two under load, for tests that involve higher-level packages.
type SimGroup struct{ s *sim }

// NewSimGroup returns a SimGroup whose members, 1 and 2, are about to start.
func NewSimGroup(t testing.TB, seed uint64) SimGroup {
	group := newSim(t, seed, 2)
	group.floor = group.timing
	group.floor.MaxLease = 3 * time.Second
	group.drop = 0.02
	group.dup = 0.02
	group.slow = 0.005
	return SimGroup{group}
}

// Run advances time by duration. Meanwhile the leader makes both members voters, as it does on a
// real node.
func (g SimGroup) Run(duration time.Duration) {
	group := g.s
	group.want = group.first

	leader := group.leader()
	switch {
	case group.rng.IntN(300) == 0:
		group.nodes[group.rng.IntN(2)].checkpoint()
	case group.rng.IntN(500) == 0 && leader != nil:
		_, _ = leader.core.TransferLeader(leader.clock(), 0, "")
		leader.flush()
	case group.rng.IntN(5) == 0:
		group.propose()
	}

	group.run(duration)
}

// Settle requires the members to agree on everything that was acknowledged.
func (g SimGroup) Settle() { g.s.settle() }

// Member returns one of the two members.
func (g SimGroup) Member(id uint64) SimMember { return SimMember{g.s.byID[id]} }

// SimMember is a simulated member. It remains valid across restarts.
type SimMember struct{ n *simNode }

func (m SimMember) Start()                 { m.n.start() }
func (m SimMember) Crash()                 { m.n.crash() }
func (m SimMember) Pause(d time.Duration)  { m.n.paused = m.n.s.now + int64(d) }
func (m SimMember) Mute(mute bool)         { m.n.s.cut[[2]uint64{m.n.id, 3 - m.n.id}] = mute }
func (m SimMember) PairStatus() PairStatus { return m.n.core.PairStatus(m.n.clock()) }
func (m SimMember) Redeem(v Voucher) bool  { return m.n.core.Redeem(m.n.clock(), v) }
func (m SimMember) Hang(hangs bool)        { m.n.hangs = hangs }
func (m SimMember) RevokeVouchers()        { m.n.core.RevokeVouchers() }
func (m SimMember) Resume()                { m.n.core.Resume() }

// Presume makes the member assume that it is complete without a voucher.
func (m SimMember) Presume() {
	p := &m.n.core.pair
	p.hasAllCommitted = true
	p.droppedVoter = 0
	p.resumed = false
	p.lastChangeIndex = 0
}

func (m SimMember) ContinueAlone() bool {
	defer m.n.flush()
	return m.n.core.ContinueAlone(m.n.clock())
}

func (m SimMember) ServingTerm() uint64 {
	if m.n.core == nil || !m.n.core.Serving(m.n.clock()) {
		return 0
	}
	return m.n.core.Term()
}

// ElectionTimeout returns the member's present election timeout.
func (m SimMember) ElectionTimeout() time.Duration { return m.n.core.Timing().ElectionTimeout() }
