package core

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// transfer is the state of a leadership transfer. The leader first stops accepting proposals and
// waits until all accepted proposals are applied (draining). It then releases its lease and lets
// the successor campaign.
type transfer struct {
	active   bool
	resigned bool // skips draining
	to       uint64
	deadline int64
	// err is the reason why the last transfer failed.
	err error
}

// drainTimeout is how long a leader waits for its proposals to be applied before a transfer. A
// timeout loses nothing: the replica remains the leader.
const drainTimeout = 2 * time.Second

var (
	errDrain = fmt.Errorf("replica: pending proposals were not applied within %v; keeping leadership", drainTimeout)
	// ErrNotTakenOver is returned when a transfer fails after the lease was released. An election
	// follows, which any member may win.
	ErrNotTakenOver = fmt.Errorf("replica: the successor did not take over in time; stepped down")
)

func (t *transfer) end() { t.active = false }

// TransferLeader starts a leadership transfer to a member, or to the most up-to-date member if to
// is 0, and returns the transferee. LeaderLost is emitted when the lease is released.
func (c *Core) TransferLeader(now int64, to uint64) (uint64, error) {
	c.now = now
	if c.rn == nil || c.state.role != raft.StateLeader || c.applied < c.lease.firstOwn && !c.diskHangs() {
		return 0, ErrNotLeader
	}
	if c.transfer.active {
		return 0, ErrTransferring
	}
	if c.diskHangs() {
		return c.transferHung(to)
	}
	to, err := c.successor(to, 0)
	if err != nil {
		return 0, err
	}
	c.transfer = transfer{active: true, to: to, deadline: now + int64(drainTimeout)}
	c.tickTransfer()
	c.after()
	return to, nil
}

// transferHung transfers leadership from a leader whose disk is hung, without waiting for its
// proposals.
func (c *Core) transferHung(want uint64) (uint64, error) {
	to, err := c.transferee(want)
	if err != nil {
		return 0, err
	}
	c.resignTo(to)
	c.after()
	return to, nil
}

// Transferring reports whether a transfer is in progress and, if not, the error of the last
// transfer.
func (c *Core) Transferring() (bool, error) { return c.transfer.active, c.transfer.err }

// successor picks a member that can take over. The member must be an active voter, have valid
// state, and be replicating without a gap; a longer log is preferred. A low-priority member is
// picked only if it is named in want or tolerated includes flagLowPriority.
func (c *Core) successor(want uint64, tolerated byte) (uint64, error) {
	if want != 0 {
		tolerated |= flagLowPriority
	}
	best := c.bestSuccessor(tolerated, func(id uint64) bool { return want == 0 || id == want })
	switch {
	case best != 0:
		return best, nil
	case want != 0:
		return 0, fmt.Errorf("%w: the requested member is not in sync", ErrNoSuccessor)
	}
	return 0, ErrNoSuccessor
}

// bestSuccessor returns the best of the allowed members, or 0 if none can take over.
func (c *Core) bestSuccessor(tolerated byte, allowed func(id uint64) bool) uint64 {
	best, bestMatch := uint64(0), uint64(0)
	c.rn.WithProgress(func(id uint64, typ raft.ProgressType, pr tracker.Progress) {
		if c.maySucceed(c.now, id, typ, &pr, tolerated) && allowed(id) && (best == 0 || pr.Match > bestMatch) {
			best, bestMatch = id, pr.Match
		}
	})
	return best
}

// maySucceed reports whether Raft could transfer leadership to a member.
func (c *Core) maySucceed(now int64, id uint64, typ raft.ProgressType, pr *tracker.Progress, tolerated byte) bool {
	p := c.peers[id]
	if id == c.cfg.ID || typ == raft.ProgressTypeLearner || p == nil || durable.IsWitness(id) {
		return false
	}
	fresh := now-p.seen < c.electionTimeout() && p.report.applied+caughtUp >= c.confIndex
	return fresh && p.report.flags&^tolerated == 0 && pr.State == tracker.StateReplicate
}

func (c *Core) electionTimeout() int64 { return int64(c.cfg.Timing.ElectionTicks) * c.tick }

// tickTransfer advances a transfer. Raft does not campaign until it has applied all committed
// membership changes, so the leader waits for the successor to report that it has applied them.
func (c *Core) tickTransfer() {
	t := &c.transfer
	if !t.active || c.state.role != raft.StateLeader {
		return
	}
	switch {
	case !c.lease.released && c.applied == c.last && c.peer(t.to).report.applied >= c.confIndex:
		// From here on nothing is served in this term, whatever the outcome of the transfer.
		c.lease.released = true
		t.deadline = c.now + c.electionTimeout()
		c.emitServingEvents()
		c.rn.TransferLeader(t.to)
	case !c.lease.released && c.diskHangs() && c.resignInstead():
	case !c.lease.released && c.now >= t.deadline:
		t.err = errDrain
		t.end()
	case c.lease.released && c.now >= t.deadline:
		t.err = ErrNotTakenOver
		resigned := t.resigned
		c.stepDown()
		// This replica is probably still the best leader, and the promises made to it do not block
		// its own campaign.
		c.election.campaignAt = c.now + 2*c.tick
		if resigned {
			c.election.campaignAt = c.now + 3*c.electionTimeout() // prefer any other member
		}
	}
}

// resignInstead continues a transfer without waiting for the disk, which has started to hang.
func (c *Core) resignInstead() bool {
	to, err := c.transferee(c.transfer.to)
	if err == nil {
		c.resignTo(to)
	}
	return err == nil
}

// tickStandIn transfers leadership from a leader that is not serving to a member that has all its
// entries and can serve. This applies to a leader with an invalid state machine, and to a
// low-priority leader that has not committed an entry of its own term. The latter may be unable to
// commit, because the others are waiting for a snapshot that its damaged replica cannot produce.
func (c *Core) tickStandIn() {
	var tolerated byte
	switch {
	case c.transfer.active || c.state.role != raft.StateLeader:
		return
	case c.install.needed:
		tolerated = flagLowPriority
	case c.lowPriority && c.applied < c.lease.firstOwn:
	default:
		return
	}
	to, err := c.successor(0, tolerated)
	if err != nil || c.rn.Status().Progress[to].Match < c.last {
		return // retry later
	}
	c.lease.released = true
	c.transfer = transfer{active: true, to: to, deadline: c.now + c.electionTimeout()}
	c.rn.TransferLeader(to)
}

// tickRemoved transfers leadership from a leader that has been removed from the group. The
// successor must know about the removal, or it might need the votes of removed members. Until then
// this replica remains the leader, so that a successor can learn about the change.
func (c *Core) tickRemoved() {
	if c.transfer.active || c.state.role != raft.StateLeader || c.inVoters(c.cfg.ID) || c.applied < c.lease.firstOwn {
		return
	}
	to := c.bestSuccessor(flagLowPriority, func(id uint64) bool { return c.peer(id).report.applied >= c.confIndex })
	if to == 0 {
		return // retry later
	}
	c.transfer = transfer{active: true, to: to, deadline: c.now + int64(drainTimeout)}
	c.tickTransfer()
}

// stepDown moves to the next term as a follower, so that the current term no longer has a leader.
func (c *Core) stepDown() {
	// Use a vote request from a candidate with an empty log, which is never granted. A response
	// with a higher term would also work, but Raft accepts responses only from members, and this
	// replica may no longer be one.
	m := Message{Type: raftpb.MsgVote, From: c.anyOther(), To: c.cfg.ID, Term: c.state.term + 1, Context: []byte(campaignTransfer)}
	if err := c.rn.Step(m); err != nil {
		panic(fmt.Sprintf("replica: cannot step down: %v", err))
	}
	c.after()
}

// anyOther returns the ID of another member. If a transfer took place, one exists.
func (c *Core) anyOther() uint64 {
	for _, id := range c.members {
		if id != c.cfg.ID {
			return id
		}
	}
	return c.transfer.to
}

// inVoters reports whether a member has a vote.
func (c *Core) inVoters(id uint64) bool {
	return slices.Contains(c.voters[0], id) || slices.Contains(c.voters[1], id)
}
