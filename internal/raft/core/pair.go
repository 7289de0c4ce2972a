package core

import (
	"math"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// One of two voters may continue alone under two conditions: it has all committed entries, and the
// other voter does not also continue alone. This file ensures the first condition, and package pair
// ensures the second (DESIGN.md, "One of two continues alone").

// pairTracker is a member's state for continuing alone. It is deliberately not persisted.
type pairTracker struct {
	*member
	install *install
	lease   *lease
	memory  *memory

	// hasAllCommitted means that this member has all committed entries and nothing can be committed
	// without it.
	hasAllCommitted bool
	// pairedAt is when the membership last changed, or hasAllCommitted was last gained by a
	// voucher. Until then, a leader may have served without this member's promise.
	pairedAt int64
	// droppedVoter is the ID of the other voter while this member is dropping it: Raft no longer
	// counts its vote, but the log has not recorded the change yet. Otherwise it is 0.
	droppedVoter uint64
	// resumed means that this member need not wait for Resume before it leads alone.
	resumed bool
	// lastChangeIndex is an upper bound on the index of the last membership change in the log.
	lastChangeIndex uint64
}

// isDroppingPartner reports whether this member continues alone, but the log does not say so yet.
func (p *pairTracker) isDroppingPartner() bool { return p.droppedVoter != 0 }

// PairState describes whether one of two members could continue without the other.
type PairState uint8

// The values of PairState.
const (
	// PairBehind means that the member cannot continue alone, because it may be missing entries.
	PairBehind PairState = iota
	// PairReady means that the member can continue alone.
	PairReady
	// PairSingle means that the member is configured as the only voter.
	PairSingle
	// PairAlone means that the member has continued alone and the other has not regained its vote.
	PairAlone
	// PairWaits means that the member was alone when it started. It does not participate until
	// Resume is called.
	PairWaits
)

// Voucher is one member's guarantee to the other that it has not committed anything on its own
// after the given entry.
type Voucher struct {
	Index     uint64 `json:"index"`
	Term      uint64 `json:"term"`
	ConfIndex uint64 `json:"conf_index"`
}

// PairStatus describes a member of a pair.
type PairStatus struct {
	State PairState
	// Voucher is the voucher for the other member, or zero if none is available now.
	Voucher Voucher
	// SilentFor is the time since the last message from any other member.
	SilentFor time.Duration
	// UnservedFor is how long no member can have served in a term in which it may serve again. It
	// is meaningful only in the state PairReady, in which every lease needs both members.
	UnservedFor time.Duration
	LowPriority bool
	// DiskHangs means that the member's disk is making no progress on pending work.
	DiskHangs bool
	// BothFull means that this member leads and waits for space, and the other has none either.
	BothFull bool
}

// PairStatus describes the replica at now.
func (c *Core) PairStatus(now int64) PairStatus {
	// The other member's lease rests on this one's promise, whatever length the two have agreed on.
	servedUntil := max(c.lease.servingUntil(), c.lease.promisedUntil, c.pair.pairedAt)

	status := PairStatus{
		UnservedFor: time.Duration(now - min(servedUntil, now)),
		Voucher:     c.pair.voucher(),
		SilentFor:   math.MaxInt64, // unless a member has been heard from
		LowPriority: c.lowPriority,
		DiskHangs:   c.diskHangs(),
	}
	for _, peer := range c.peers {
		if peer.lastSeen != 0 {
			status.SilentFor = min(status.SilentFor, time.Duration(now-peer.lastSeen))
		}
		if c.isActive(peer) && c.sharesFullDisk(peer) {
			status.BothFull = true
		}
	}

	// The first case that applies wins. A half-installed member may only appear to be alone, and a
	// member that waits is also recorded as alone. If no case applies, the state is PairBehind.
	recordedAlone := c.isSoleVoter() && c.conf.Alone
	switch {
	case c.pair.halfInstalled():
		status.State = PairBehind
	case c.pair.awaitsResume():
		status.State = PairWaits
	case c.pair.isDroppingPartner() || recordedAlone:
		status.State = PairAlone
	case c.isSoleVoter():
		status.State = PairSingle
	case c.canContinueAlone():
		status.State = PairReady
	}
	return status
}

// inEveryMajority reports whether this replica is one of at most two voters, outside a joint
// configuration. Nothing can then be committed without it.
func (p *pairTracker) inEveryMajority() bool {
	return len(p.voters[0]) <= 2 && len(p.voters[1]) == 0 && p.inVoters(p.cfg.ID)
}

// partner returns the other of two voters, or 0 if the group does not have exactly two voters or
// its membership may be about to change.
func (p *pairTracker) partner() uint64 {
	oneOfTwo := len(p.voters[0]) == 2 && p.inEveryMajority()
	mayChange := p.lastChangeIndex > p.applied || p.isDroppingPartner()
	if !oneOfTwo || mayChange {
		return 0
	}

	voters := p.voters[0]
	if voters[0] == p.cfg.ID {
		return voters[1]
	}
	return voters[0]
}

// canContinueAlone reports whether this member is one of two voters, is known to have all committed
// entries, and is fit to lead.
func (c *Core) canContinueAlone() bool {
	if !c.pair.hasAllCommitted || c.pair.partner() == 0 {
		return false
	}
	return c.mayLead() && !c.install.needed && !c.memory.diverged
}

// awaitsResume reports whether this member was alone when it started, and still waits for Resume.
func (p *pairTracker) awaitsResume() bool { return p.conf.Alone && !p.resumed && p.isSoleVoter() }

// halfInstalled reports whether this member crashed while receiving a snapshot from the other
// member. It may then wrongly appear to be alone, because it cannot apply the entries that restored
// the other member's vote.
func (p *pairTracker) halfInstalled() bool { return p.cfg.Invalid && p.install.needed }

// voucher returns a voucher for the last committed entry, or the zero Voucher if none can be
// issued. The entry must be from the current term, so that it follows everything committed in
// earlier terms. The membership must be durable; otherwise this member could restart as the only
// voter.
func (p *pairTracker) voucher() Voucher {
	membershipDurable := p.stableConfIndex >= p.confIndex
	if p.partner() == 0 || !membershipDurable || p.memory.diverged {
		return Voucher{}
	}

	commit := p.rawNode.BasicStatus().Commit
	if term, err := p.log.Term(commit); err != nil || term != p.state.term {
		return Voucher{}
	}
	return Voucher{Index: commit, Term: p.state.term, ConfIndex: p.confIndex}
}

// Redeem accepts the other member's voucher, and reports whether this member has the entry that it
// names. If so, it has all committed entries, and may later continue alone.
func (c *Core) Redeem(now int64, voucher Voucher) bool {
	current := voucher.Index != 0 && voucher.ConfIndex == c.confIndex
	if !current || c.pair.partner() == 0 || c.install.active {
		return false
	}
	if term, err := c.log.Term(voucher.Index); err != nil || term != voucher.Term {
		return false
	}

	if !c.pair.hasAllCommitted {
		c.pair.pairedAt = now
	}
	c.pair.hasAllCommitted = true
	return true
}

// RevokeVouchers invalidates all redeemed vouchers, because the other member may have continued
// alone.
func (c *Core) RevokeVouchers() { c.pair.hasAllCommitted = false }

// Resume lets a member that was alone when it started participate again (see PairWaits).
func (c *Core) Resume() { c.pair.resumed = true }

// ContinueAlone makes this member the only voter and the other member a learner, provided that the
// state is PairReady. The caller must know that the other member has not done the same, and will
// not do so without a new voucher.
func (c *Core) ContinueAlone(now int64) bool {
	c.now = now
	if !c.canContinueAlone() {
		return false
	}

	c.pair.droppedVoter = c.pair.partner()
	c.pair.resumed = true

	// Only Raft's configuration changes here. The lease counts both voters until the entry is
	// applied, and any promise to the other member still holds.
	c.rawNode.ApplyConfChange(durable.AloneChange(c.pair.droppedVoter))

	// The other member's vote requests no longer count, and this one need not wait for a leader.
	c.election.deferredRequests = nil
	c.election.campaignAt = now
	c.afterStep()
	return true
}

// onTick runs on the leader. After ContinueAlone, it proposes the entry that records the loss of
// the other member's vote. It also notes that a sole voter has all committed entries, and so needs
// no voucher.
func (p *pairTracker) onTick() {
	if p.isSoleVoter() {
		p.hasAllCommitted = true
	}

	// Raft accepts a membership change only once all earlier ones are known to be applied.
	if p.isDroppingPartner() && p.applied >= max(p.lease.firstOwnIndex, p.lastChangeIndex) {
		_ = p.rawNode.ProposeConfChange(durable.AloneChange(p.droppedVoter)) // the next tick tries again
	}
}

// isolated reports whether this member currently accepts nothing from the other member.
func (p *pairTracker) isolated() bool {
	if p.isDroppingPartner() {
		return true
	}

	// A half-installed member may only appear to be alone, and needs the other's snapshot.
	return p.awaitsResume() && !p.halfInstalled()
}

// ignores reports whether msg must be dropped because this member is continuing alone. That
// includes messages in which the other member, now a learner, acts as leader. They mean that both
// members continued alone because a machine was wrongly declared off, and the two logs must not be
// mixed.
func (p *pairTracker) ignores(msg *raftpb.Message) bool {
	if p.isolated() {
		return true
	}

	senderLeads := msg.Type == raftpb.MsgApp || msg.Type == raftpb.MsgHeartbeat
	return senderLeads && p.conf.Alone && p.isLeader()
}

// trackChanges updates lastChangeIndex for newly appended entries, which may overwrite earlier
// ones.
func (p *pairTracker) trackChanges(entries []raftpb.Entry) {
	p.lastChangeIndex = min(p.lastChangeIndex, entries[0].Index-1)
	for i := range entries {
		if entries[i].Type != raftpb.EntryNormal {
			p.lastChangeIndex = entries[i].Index
		}
	}
}
