package core

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// handover moves leadership to another member: on request, or because this leader cannot serve.
type handover struct {
	*member
	install *install
	lease   *lease
	cascade *cascade

	transfer
	streak  resignation
	detours detours
}

// transfer is the state of a leadership transfer. The leader first stops accepting proposals and
// waits until all accepted proposals are applied (draining). It then releases its lease and lets
// the successor campaign.
type transfer struct {
	active   bool
	resigned bool // skips draining
	cascaded bool // the successor has got its entries through another follower
	to       uint64
	deadline int64
	note     string // for the successor
	// err explains why the last transfer failed.
	err error
}

// drainTimeout is how long a leader waits for its proposals to be applied before a transfer. A
// timeout loses nothing: the replica remains the leader.
const drainTimeout = 2 * time.Second

var (
	errDrain = errors.New("replica: pending proposals were not applied in time; keeping leadership")
	// ErrNotTakenOver is returned when a transfer fails after the lease was released. An election
	// follows, which any member may win.
	ErrNotTakenOver = fmt.Errorf("replica: the successor did not take over in time; stepped down")
)

func (t *transfer) end() { t.active = false }

// TransferLeader starts a leadership transfer to a member, or to the most up-to-date member if to
// is 0, and returns the transferee. LeaderLost is emitted when the lease is released. The successor
// receives note in its Succession.
func (c *Core) TransferLeader(now int64, to uint64, note string) (uint64, error) {
	c.now = now
	to, err := c.handover.start(to, note)
	if err != nil {
		return to, err
	}

	c.afterStep()
	return to, nil
}

// start starts a leadership transfer to the member to, or to the best successor if to is 0, and
// returns the chosen member. note is passed on to that member. If this leader's disk is hung, it
// resigns instead of waiting for its proposals to be applied.
func (h *handover) start(to uint64, note string) (uint64, error) {
	if h.isBlank() || !h.isLeader() {
		return 0, ErrNotLeader
	}
	// A leader whose disk is hung may never become ready, and must be able to leave anyway.
	mayLeave := h.lease.appliedOwnEntry() || h.diskHangs()
	if !mayLeave {
		return 0, ErrNotLeader
	}
	if h.active {
		return 0, ErrTransferring
	}
	if h.diskHangs() {
		return h.resignFor(to, note)
	}

	to, err := h.successor(to, 0 /* tolerated */)
	if err != nil {
		return 0, err
	}
	h.transfer = transfer{active: true, to: to, note: note, deadline: h.now + h.pacing.stretched(drainTimeout)}
	h.advance()
	return to, nil
}

// Transferring reports whether a transfer is in progress and, if not, the error of the last
// transfer.
func (c *Core) Transferring() (bool, error) { return c.handover.active, c.handover.err }

// successor picks a member that can take over: want, or the one with the longest log if want is 0.
// It must be an active voter, have valid state, and be replicating without a gap. It may have
// reported the flags in tolerated and, if it is named in want, those in flagsMild.
func (h *handover) successor(want uint64, tolerated byte) (uint64, error) {
	if want != 0 {
		tolerated |= flagsMild
	}

	best := h.bestSuccessor(tolerated, func(id uint64) bool { return want == 0 || id == want })
	switch {
	case best != 0:
		return best, nil
	case want != 0:
		return 0, fmt.Errorf("%w: the requested member is not in sync", ErrNoSuccessor)
	}
	return 0, ErrNoSuccessor
}

// bestSuccessor returns the allowed member with the longest log among those that can take over, or
// 0 if none can. tolerated holds the flags that the member may have reported.
func (h *handover) bestSuccessor(tolerated byte, allowed func(id uint64) bool) uint64 {
	var best, bestMatch uint64
	h.rawNode.WithProgress(func(id uint64, typ raft.ProgressType, progress tracker.Progress) {
		if !h.canTakeOver(h.now, id, typ, &progress, tolerated) || !allowed(id) {
			return
		}
		if best == 0 || progress.Match > bestMatch {
			best = id
			bestMatch = progress.Match
		}
	})
	return best
}

// canTakeOver reports whether Raft could transfer leadership to a member. tolerated holds the flags
// that the member may have reported.
func (h *handover) canTakeOver(
	now int64, id uint64, typ raft.ProgressType, progress *tracker.Progress, tolerated byte,
) bool {
	peer := h.peers[id]
	dataVoter := typ != raft.ProgressTypeLearner && !durable.IsWitness(id)
	if id == h.cfg.ID || peer == nil || !dataVoter {
		return false
	}

	// A member that is receiving a snapshot would not campaign.
	if h.install.sendsTo(id) {
		return false
	}
	mustBeComplete := tolerated&flagIncomplete == 0
	if mustBeComplete && !h.install.hasAllData(now, id, progress) {
		return false
	}

	// Raft does not campaign until it has applied all committed membership changes, so the member
	// must at least be close to the last one.
	knowsMembers := peer.report.applied+maxCatchUpLag >= h.confIndex
	if peer.report.has(flagNeedsSnapshot) {
		// The member has no applied index to judge by.
		knowsMembers = peer.report.confIndex >= h.confIndex
	}

	replicating := now-peer.lastSeen < h.pacing.electionTimeout() && progress.State == tracker.StateReplicate
	return replicating && knowsMembers && peer.report.hasAtMost(tolerated)
}

// tickTransfer advances a transfer, and steps down if the successor has not taken over in time.
func (c *Core) tickTransfer() {
	if failed := c.handover.advance(); !failed {
		return
	}

	c.stepDown()
	// This replica is probably still the best leader, and the promises made to it do not block its
	// own campaign.
	c.election.campaignSoon()
	if c.handover.resigned {
		c.election.campaignAt = c.now + 3*c.pacing.electionTimeout() // prefer any other member
	}
}

// advance takes the next step of the leadership transfer, if there is one. It reports whether the
// transfer has failed after the lease was released, in which case the caller must step down. The
// lease is released once this leader has applied its whole log, and the successor has applied the
// last membership change, without which Raft would not let it campaign.
func (h *handover) advance() (failed bool) {
	transfer := &h.transfer
	if !transfer.active || !h.isLeader() {
		return false
	}

	expired := h.now >= transfer.deadline
	if h.lease.released {
		// The successor has been told to campaign, so all that is left is to wait for it.
		if expired {
			transfer.err = ErrNotTakenOver
		}
		return expired
	}

	if h.cascade.upstream(transfer.to) != 0 {
		transfer.cascaded = true
	}

	drained := h.applied == h.lastIndex && !h.awaitsDelivery()
	switch {
	case drained && h.hasAppliedConf(transfer.to):
		transfer.deadline = h.now + h.pacing.electionTimeout()
		h.releaseLease()
		h.rawNode.TransferLeader(transfer.to)
	case h.diskHangs() && h.mayResignTo(transfer.to):
		h.resignTo(transfer.to, transfer.note) // the disk has started to hang
	case expired:
		transfer.err = errDrain
		transfer.end()
	}
	return false
}

// awaitsDelivery reports whether the successor has yet to receive entries that were sent through a
// cascade. That may take longer than it gets for taking over, above all if they must be sent again.
func (h *handover) awaitsDelivery() bool {
	peer := h.peer(h.transfer.to)
	return h.transfer.cascaded && h.isActive(peer) && max(peer.received, peer.acks.index) < h.lastIndex
}

// hasAppliedConf reports whether a member is known to have applied the last membership change.
func (h *handover) hasAppliedConf(id uint64) bool { return h.peer(id).report.applied >= h.confIndex }

// releaseLease releases the lease. From here on nothing is served in this term, whatever the
// outcome of the transfer.
func (h *handover) releaseLease() {
	h.lease.released = true
	h.lease.emitEvents()
	h.lease.succession.released(&h.transfer)
}

// tickStandIn hands leadership from a leader that cannot serve to a member that can and that has
// all of the leader's entries. It applies in two cases: the leader's state machine is invalid, or
// the leader has low priority and has not committed an entry of its own term. In the second case
// the leader may never be able to commit, because the others are waiting for a snapshot that its
// damaged replica cannot produce.
func (h *handover) tickStandIn() {
	if h.active || !h.isLeader() {
		return
	}
	mayBeStuck := h.lowPriority && !h.lease.appliedOwnEntry()
	standingIn := h.install.needed || mayBeStuck
	if !standingIn {
		return
	}

	// While this leader's log is supplying a member, only a successor that is fit to serve will do.
	var tolerated byte
	if h.install.needed && !h.isSupplying() {
		tolerated = flagsMild
	}

	progress := h.rawNode.Status().Progress
	hasAll := func(id uint64) bool { return progress[id].Match >= h.lastIndex }
	// A member that has reported no problem is preferred to one with a tolerated problem.
	to := h.bestSuccessor(0 /* tolerated */, hasAll)
	if to == 0 {
		to = h.bestSuccessor(tolerated, hasAll)
	}
	if to == 0 {
		return // retry later
	}

	// This leader has not served, so there are no proposals to wait for.
	h.lease.released = true
	h.transfer = transfer{active: true, to: to, deadline: h.now + h.pacing.electionTimeout()}
	h.rawNode.TransferLeader(to)
}

// tickRemoved transfers leadership from a leader that has been removed from the group. The
// successor must know about the removal, or it might need the votes of removed members. Until then
// this replica remains the leader, so that a successor can learn about the change.
func (h *handover) tickRemoved() {
	removed := h.isLeader() && !h.inVoters(h.cfg.ID)
	if !removed || h.active || !h.lease.appliedOwnEntry() {
		return
	}

	to := h.bestSuccessor(flagsMild, h.hasAppliedConf)
	if to == 0 {
		return // retry later
	}

	h.transfer = transfer{active: true, to: to, deadline: h.now + h.pacing.stretched(drainTimeout)}
	h.advance()
}

// stepDown moves to the next term as a follower, so that the current term no longer has a leader.
func (c *Core) stepDown() {
	// Force the new term with a fake vote request from a candidate with an empty log, which is
	// never granted. A response with a higher term would also work, but Raft accepts responses only
	// from members, and this replica may no longer be a member.
	request := raftpb.Message{
		Type:    raftpb.MsgVote,
		From:    c.handover.anyOther(),
		To:      c.cfg.ID,
		Term:    c.state.term + 1,
		Context: []byte(campaignTransfer), // a leader would ignore an ordinary request
	}
	if err := c.rawNode.Step(request); err != nil {
		panic(fmt.Sprintf("replica: cannot step down: %v", err))
	}
	c.afterStep()
}

// anyOther returns an ID that stepDown can use as the sender of its fake message: that of another
// member or, if none is left, that of the last transferee.
func (h *handover) anyOther() uint64 {
	for _, id := range h.members {
		if id != h.cfg.ID {
			return id
		}
	}
	return h.to
}
