package core

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
)

// resignation tracks leaders that resigned because they could not serve. The successor receives it
// in the MsgTimeoutNow, so that leadership is not passed around forever when the cause affects all
// members, as with slow shared storage.
type resignation struct {
	// count is the number of consecutive leaders that resigned before this replica took over, and
	// at is when it took over.
	count byte
	at    int64
	// from is the leader that resigned, and disk is whether its disk was hung.
	from uint64
	disk bool
	// term is the term in which from was the leader.
	term uint64
}

// A resignation after at least resignStreak of leadership starts a new streak. Within a streak, the
// first few resignations are unrestricted, and after that each leader must stay twice as long as
// its predecessor.
const (
	resignStreak = 30 * time.Second
	resignFree   = 4
	resignPause  = time.Second
	resignPauses = 4 // doublings
)

// Resign makes a leader that cannot serve step down immediately in favor of the member want, or of
// the most up-to-date member if want is 0, and returns the successor's ID. It waits neither for
// proposals nor for this replica's disk. If there is no successor, it returns ErrNoSuccessor and
// remains the leader.
func (c *Core) Resign(now int64, want uint64) (uint64, error) {
	c.now = now
	switch {
	case c.rn == nil || c.state.role != raft.StateLeader:
		return 0, ErrNotLeader
	case c.lease.released:
		return 0, ErrTransferring
	}
	if left := c.mayResignAt() - now; left > 0 {
		return 0, fmt.Errorf("%w: %d leaders in a row have resigned, so this member keeps leadership for another %v", ErrNoSuccessor, c.resigned.count, time.Duration(left).Round(time.Millisecond))
	}
	to, err := c.transferee(want)
	if err != nil {
		return 0, err
	}
	c.resignTo(to)
	c.after()
	return to, nil
}

// mayResignAt returns the earliest time at which this leader may resign.
func (c *Core) mayResignAt() int64 {
	if c.resigned.count < resignFree {
		return 0
	}
	return c.resigned.at + int64(resignPause)<<min(c.resigned.count-resignFree, resignPauses)
}

// transferee returns the member that can take over from a leader that is not serving: want, or the
// best candidate if want is 0.
func (c *Core) transferee(want uint64) (uint64, error) {
	to, err := c.successor(want, 0)
	if err != nil && want == 0 {
		to, err = c.successor(0, flagLowPriority) // a low-priority leader is better than a leader that cannot serve
	}
	if err == nil && c.diskHangs() && !c.quorumWithoutSelf(to) {
		return 0, fmt.Errorf("%w: this member's disk is hung, and the other active members are not a majority", ErrNoSuccessor)
	}
	return to, err
}

// quorumWithoutSelf reports whether the other active members with working disks can elect a leader
// and commit. A member counts as active if this replica or the successor receives its messages.
// This replica cannot vote while its disk is hung.
func (c *Core) quorumWithoutSelf(successor uint64) bool {
	for _, voters := range c.voters {
		able, silent := 0, 0
		for _, id := range voters {
			p := c.peers[id]
			switch {
			case id == c.cfg.ID:
			case p == nil || p.gone || p.blank || c.now-p.seen >= c.electionTimeout():
				silent++
			case p.report.flags&(flagDiskHangs|flagRecovering) == 0:
				able++
			}
		}
		if len(voters) > 0 && able+min(silent, c.peer(successor).report.strays) <= len(voters)/2 {
			return false
		}
	}
	return true
}

// resignTo releases the lease, regardless of unapplied proposals, and asks a member to campaign.
func (c *Core) resignTo(to uint64) {
	c.transfer = transfer{active: true, resigned: true, to: to, deadline: c.now + c.electionTimeout()}
	c.lease.released = true
	c.emitServingEvents()
	c.rn.TransferLeader(to)
}

// tickDisk makes a leader resign if its own disk or state machine has been stalled for too long.
func (c *Core) tickDisk() {
	if c.state.role != raft.StateLeader || c.lease.released || c.disk.stalledFor(c.now) < int64(c.cfg.DiskTimeout) || c.now < c.mayResignAt() {
		return
	}
	to, err := c.transferee(0)
	if err != nil {
		return // remain the leader, and check again at the next tick
	}
	c.cfg.Logger.Warn("this member's disk is hung; resigning leadership", "for", time.Duration(c.disk.stalledFor(c.now)).Round(time.Millisecond), "successor", to)
	c.resignTo(to)
}

// attachResignation marks a MsgTimeoutNow as coming from a leader that resigned.
func (c *Core) attachResignation(m *Message) {
	if !c.transfer.resigned {
		return
	}
	count := byte(1)
	if c.resigned.count > 0 && c.now-c.resigned.at < int64(resignStreak) {
		count = min(c.resigned.count, 100) + 1
	}
	m.Context = encodeResignation(count, c.diskHangs())
}

// learnResigned consumes the information added by attachResignation.
func (c *Core) learnResigned(m *Message) {
	c.resigned = resignation{}
	if count, disk, ok := decodeResignation(m.Context); ok {
		c.resigned = resignation{count: count, disk: disk, from: m.From, term: m.Term, at: c.now}
	}
	m.Context = nil
}
