package replica

import (
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Of two voters, one may go on without the other if it has all that is committed, and if the other
// never does the same. This file is about the first; the second is for package pair (DESIGN.md,
// "One of two goes on").

// pairing is what a member knows of that. Nothing of it outlives the process, on purpose.
type pairing struct {
	// whole: this member has all that is committed, and nothing is committed without it.
	whole bool
	// without is the other voter, from when raft counts it no more until the log says so.
	without uint64
	// resumed: this member does not wait for a word before it leads alone.
	resumed bool
	// change is an index after which the log holds no change of the membership.
	change uint64
}

// contextAlone marks the change of membership by which one of two goes on.
const contextAlone = "holdfast: goes on alone"

// PairState says whether a member could go on without the other one of two.
type PairState uint8

// The values of PairState.
const (
	// PairBehind: it could not, as it may lack something.
	PairBehind PairState = iota
	// PairReady: it could.
	PairReady
	// PairSingle: it is the only voter, as was configured.
	PairSingle
	// PairAlone: it has gone on alone, and the other has not got its vote back.
	PairAlone
	// PairWaits: so it was when it started. It takes no part until Resume is called.
	PairWaits
)

// Voucher is a member's word that it has committed nothing alone after an entry.
type Voucher struct {
	Index     uint64 `json:"index"`
	Term      uint64 `json:"term"`
	ConfIndex uint64 `json:"conf_index"`
}

// PairStatus describes a member as one of two.
type PairStatus struct {
	State PairState
	// Voucher is for the other member; zero if there is none at the moment.
	Voucher Voucher
	// Silent is for how long no other member was heard of.
	Silent    time.Duration
	Reluctant bool
	// DiskHangs: its disk does nothing although there is work.
	DiskHangs bool
}

// PairStatus describes the replica at now.
func (c *Core) PairStatus(now int64) PairStatus {
	s := PairStatus{Voucher: c.voucher(), Silent: math.MaxInt64, Reluctant: c.reluctant, DiskHangs: c.diskHangs()}
	for _, p := range c.peers {
		if p.seen != 0 {
			s.Silent = min(s.Silent, time.Duration(now-p.seen))
		}
	}
	switch {
	case c.halfInstalled():
	case c.waits():
		s.State = PairWaits
	case c.pair.without != 0, c.onlyVoter() && c.conf.Alone:
		s.State = PairAlone
	case c.onlyVoter():
		s.State = PairSingle
	case c.mayGoOn():
		s.State = PairReady
	}
	return s
}

func (c *Core) onlyVoter() bool { return len(c.voters[0]) == 1 && c.inEveryMajority() }

func (c *Core) inEveryMajority() bool {
	return len(c.voters[0]) <= 2 && len(c.voters[1]) == 0 && c.inVoters(c.cfg.ID)
}

// partner returns the other one of two voters; 0 if the group is not so, or may not stay so.
func (c *Core) partner() uint64 {
	if len(c.voters[0]) != 2 || !c.inEveryMajority() || c.pair.change > c.applied || c.pair.without != 0 {
		return 0
	}
	return c.voters[0][1-slices.Index(c.voters[0], c.cfg.ID)]
}

func (c *Core) mayGoOn() bool {
	return c.pair.whole && c.partner() != 0 && c.mayLead() && !c.install.needed && !c.memory.ahead
}

func (c *Core) waits() bool { return c.conf.Alone && !c.pair.resumed && c.onlyVoter() }

// halfInstalled reports whether this member died while it got the other's state. So it is not
// alone, although it may seem so: it cannot apply the entries that gave the other its vote back.
func (c *Core) halfInstalled() bool { return c.cfg.Invalid && c.install.needed }

// voucher names an entry of the present term, as all that earlier terms have committed is before
// it. The membership must be durable, or this member could wake up as the only voter.
func (c *Core) voucher() Voucher {
	if c.partner() == 0 || c.confStable < c.confIndex || c.memory.ahead {
		return Voucher{}
	}
	commit := c.rn.BasicStatus().Commit
	if term, err := c.log.Term(commit); err != nil || term != c.state.term {
		return Voucher{}
	}
	return Voucher{Index: commit, Term: c.state.term, ConfIndex: c.confIndex}
}

// Redeem takes the other member's voucher, and reports whether this one has what it names.
func (c *Core) Redeem(v Voucher) bool {
	if v.Index == 0 || v.ConfIndex != c.confIndex || c.partner() == 0 || c.install.active {
		return false
	}
	if term, err := c.log.Term(v.Index); err != nil || term != v.Term {
		return false
	}
	c.pair.whole = true
	return true
}

// Doubt takes all vouchers back: the other member may have gone on alone.
func (c *Core) Doubt() { c.pair.whole = false }

// Resume ends PairWaits.
func (c *Core) Resume() { c.pair.resumed = true }

// GoOnAlone makes this member the only voter, and the other one a learner, if it is PairReady. The
// caller must know that the other has not done the same, and will not without a new voucher.
func (c *Core) GoOnAlone(now int64) bool {
	c.now = now
	if !c.mayGoOn() {
		return false
	}
	c.pair.without, c.pair.resumed = c.partner(), true
	// Only raft is told. The lease counts both voters until the entry is applied, and a promise
	// to the other is kept as ever.
	c.rn.ApplyConfChange(aloneChange(c.pair.without))
	c.election.deferred, c.election.campaignAt = nil, now
	c.after()
	return true
}

func aloneChange(without uint64) raftpb.ConfChangeV2 {
	return raftpb.ConfChangeV2{Context: []byte(contextAlone), Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode, NodeID: without}}}
}

// tickPair is a leader's part: it has the log say that it goes on alone.
func (c *Core) tickPair() {
	if c.onlyVoter() {
		c.pair.whole = true
	}
	if c.pair.without != 0 && c.applied >= max(c.lease.firstOwn, c.pair.change) {
		_ = c.rn.ProposeConfChange(aloneChange(c.pair.without)) // the next tick tries again
	}
}

// keepsApart reports whether this member takes nothing from the other for now.
func (c *Core) keepsApart() bool { return c.pair.without != 0 || c.waits() && !c.halfInstalled() }

// shuns reports whether a message must not be heard because this member is alone. A learner that
// leads has gone on alone, too, as somebody was wrong about a machine: the logs must not be mixed.
func (c *Core) shuns(m *Message) bool {
	leads := m.Type == raftpb.MsgApp || m.Type == raftpb.MsgHeartbeat
	return c.keepsApart() || leads && c.conf.Alone && c.state.role == raft.StateLeader
}

// noteChanges notes entries that go to the log, where they may replace others.
func (p *pairing) noteChanges(entries []raftpb.Entry) {
	p.change = min(p.change, entries[0].Index-1)
	for i := range entries {
		if entries[i].Type != raftpb.EntryNormal {
			p.change = entries[i].Index
		}
	}
}

// PairStatus is Core.PairStatus. A replica that has stopped is PairBehind.
func (r *Replica) PairStatus() PairStatus {
	return inTurn(r, PairStatus{Silent: math.MaxInt64}, r.core.PairStatus)
}

// Redeem is Core.Redeem.
func (r *Replica) Redeem(v Voucher) bool {
	return inTurn(r, false, func(int64) bool { return r.core.Redeem(v) })
}

// GoOnAlone is Core.GoOnAlone.
func (r *Replica) GoOnAlone() bool { return inTurn(r, false, r.core.GoOnAlone) }

// Doubt is Core.Doubt.
func (r *Replica) Doubt() { r.call(func(int64) { r.core.Doubt() }) }

// Resume is Core.Resume.
func (r *Replica) Resume() { r.call(func(int64) { r.core.Resume() }) }

// inTurn returns what f does in the run loop, or stopped.
func inTurn[T any](r *Replica, stopped T, f func(now int64) T) T {
	var result T
	if r.ctx.Err() != nil || r.do(func(now int64) { result = f(now) }) != nil {
		return stopped
	}
	return result
}
