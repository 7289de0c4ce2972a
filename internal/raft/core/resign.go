package core

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// resignation describes the previous leader's resignation, if it resigned because it could not
// serve. The successor receives this information in the MsgTimeoutNow. It keeps leadership from
// being passed around forever when the cause affects all members, as with slow shared storage.
type resignation struct {
	// count is the number of consecutive leaders that resigned before this replica took over, and
	// tookOverAt is when it took over.
	count      byte
	tookOverAt int64
	// predecessor is the leader that resigned, and diskHung is whether its disk was hung.
	predecessor uint64
	diskHung    bool
	// term is the term in which predecessor was the leader.
	term uint64
}

// These constants limit repeated resignations. The first freeResignations in a streak
// are unrestricted. After that a leader must stay for resignPause, and each further leader for
// twice as long as its predecessor. A leader that stays for streakTimeout ends the streak.
const (
	streakTimeout     = 30 * time.Second
	freeResignations  = 4
	resignPause       = time.Second
	maxPauseDoublings = 4
)

// maxStreakCount keeps the count of resignations from overflowing its byte.
const maxStreakCount = 100

// Resign makes a leader that cannot serve step down immediately, and returns the successor's ID.
// The successor is want, or the most up-to-date member if want is 0. Resign waits neither for
// proposals nor for this replica's disk. If there is no successor, it returns ErrNoSuccessor and
// this replica remains the leader. The successor receives note in its Succession.
func (c *Core) Resign(now int64, want uint64, note string) (uint64, error) {
	c.now = now
	switch {
	case c.isBlank() || !c.isLeader():
		return 0, ErrNotLeader
	case c.lease.released:
		return 0, ErrTransferring
	}
	if left := c.handover.mayResignAt() - now; left > 0 {
		return 0, fmt.Errorf("%w: %d leaders in a row have resigned, so this member keeps leadership for another %v",
			ErrNoSuccessor, c.handover.streak.count, time.Duration(left).Round(time.Millisecond))
	}

	to, err := c.handover.resignFor(want, note)
	if err != nil {
		return to, err
	}
	c.afterStep()
	return to, nil
}

// resignFor resigns in favor of want, or of the best successor if want is 0, and returns the
// successor's ID.
func (h *handover) resignFor(want uint64, note string) (uint64, error) {
	to, err := h.transferee(want)
	if err != nil {
		return to, err
	}
	h.resignTo(to, note)
	return to, nil
}

// mayResignTo reports whether a member can take over from a leader that is not serving.
func (h *handover) mayResignTo(member uint64) bool {
	_, err := h.transferee(member)
	return err == nil
}

// mayResignAt returns the earliest time at which this leader may resign, or 0 if it need not wait.
// The wait grows with the number of leaders in a row that have resigned, so that a cause which
// affects all members does not pass leadership around forever.
func (h *handover) mayResignAt() int64 {
	if h.streak.count < freeResignations {
		return 0
	}
	doublings := min(h.streak.count-freeResignations, maxPauseDoublings)
	pause := int64(resignPause) << doublings
	return h.streak.tookOverAt + pause
}

// transferee returns the member that can take over from a leader that is not serving: want, or the
// best candidate if want is 0.
func (h *handover) transferee(want uint64) (uint64, error) {
	to, err := h.successor(want, 0 /* tolerated */)
	if err != nil && want == 0 {
		// A low-priority leader is better than a leader that cannot serve.
		to, err = h.successor(want, flagsMild)
	}
	if err != nil {
		return 0, err
	}

	if h.diskHangs() && !h.quorumWithoutSelf(to) {
		return 0, fmt.Errorf("%w: this member's disk is hung, and the other active members are not a majority",
			ErrNoSuccessor)
	}
	return to, nil
}

// quorumWithoutSelf reports whether the other active members with working disks can elect a leader
// and commit. A member counts as active if this replica or the successor receives its messages.
// This replica cannot vote while its disk is hung.
func (h *handover) quorumWithoutSelf(successor uint64) bool {
	for _, voters := range h.voters {
		if len(voters) == 0 {
			continue
		}

		var able, silent int
		for _, id := range voters {
			if id == h.cfg.ID {
				continue
			}
			peer := h.peers[id]
			if !h.isActive(peer) || peer.blank {
				silent++
			} else if !peer.report.has(flagDiskHangs|flagRecovering) && !h.sharesFullDisk(peer) {
				able++
			}
		}

		// A voter that is silent here may only have lost its link to this leader. The successor
		// reports how many voters reach it without following this leader, and those can vote too.
		heardBySuccessor := min(silent, h.peer(successor).report.strayVoters)
		if able+heardBySuccessor <= len(voters)/2 {
			return false
		}
	}
	return true
}

// resignTo releases the lease, regardless of unapplied proposals, and asks a member to campaign.
func (h *handover) resignTo(to uint64, note string) {
	h.transfer = transfer{
		active:   true,
		resigned: true,
		to:       to,
		note:     note,
		deadline: h.now + h.pacing.electionTimeout(),
	}
	h.releaseLease()
	h.rawNode.TransferLeader(to)
}

// lastResortTimeouts is the number of disk timeouts after which a stall is unlikely to pass, so the
// leader gives way even to a member that may be no better off.
const lastResortTimeouts = 5

// tickDisk makes a leader resign if its own disk or state machine has been stalled for too long.
func (h *handover) tickDisk() {
	if !h.isLeader() || h.lease.released {
		return
	}
	stalled := time.Duration(h.disk.stalledFor(h.now))
	if int64(stalled) < h.pacing.stretched(h.cfg.DiskTimeout) || h.now < h.mayResignAt() {
		return
	}

	h.disk.hungAlone += h.pacing.floor.Tick

	lastResort := int64(stalled) >= h.pacing.stretched(lastResortTimeouts*h.cfg.DiskTimeout)
	mayHelp := func(member uint64) bool { return h.keepsWriting(member) && (lastResort || !h.sharesStall(member)) }

	// A member with low priority would soon hand over again, so it is chosen only if none is well.
	var tolerated byte
	if _, err := h.successor(0 /* any member */, tolerated); err != nil {
		tolerated = flagsMild
	}
	to := h.bestSuccessor(tolerated, mayHelp)
	if to == 0 || !h.mayResignTo(to) {
		return // remain the leader, and check again at the next tick
	}

	h.cfg.Logger.Warn("this member's disk is hung; resigning leadership",
		"for", stalled.Round(time.Millisecond), "successor", to)
	h.resignTo(to, "" /* note */)
}

// keepsWriting reports whether a member has shown that its disk is better off than this leader's,
// by storing what the leader has sent. One that is still working through a backlog could not
// campaign before the transfer times out, and the clients would have been dropped for nothing.
func (h *handover) keepsWriting(member uint64) bool {
	acks := &h.peer(member).acks
	return acks.index >= h.lastIndex || acks.recent(h.now)
}

// sharesStall reports whether a member is likely to stall as this leader has. Disks of one kind
// under the same load stall in turn, and an entry that is slow to apply is slow on every member.
func (h *handover) sharesStall(member uint64) bool {
	stuckApplying := h.disk.applies.stalledFor(h.now) >= int64(h.cfg.DiskTimeout)
	peer := h.peer(member)
	return h.distrustsDisk(h.now, peer) || (stuckApplying && peer.report.applied <= h.applied)
}

// hangMemory is how long a disk that was hung is expected to hang again.
const hangMemory = time.Minute

// distrustsDisk reports whether a peer's disk may have been hung within hangMemory. A follower does
// not hear of the other followers' disks, so a streak of resignations counts against all of them.
func (h *handover) distrustsDisk(now int64, peer *peer) bool {
	if h.disk.hungAlone >= lastResortTimeouts*h.cfg.DiskTimeout {
		return false // this leader's disk is clearly worse
	}

	isRecent := func(at int64) bool { return at != 0 && now-at < int64(hangMemory) }
	inStreak := h.streak.diskHung && h.streak.count > 1 && isRecent(h.streak.tookOverAt)
	return inStreak || isRecent(peer.diskHungAt)
}

// attachResignation records in a MsgTimeoutNow whether it comes from a leader that resigned.
func (h *handover) attachResignation(msg *raftpb.Message) {
	if !h.resigned {
		msg.Context = encodeResignation(0 /* count */, false /* diskHung */)
		return
	}

	// The count of resignations in a row starts over if this leader has stayed long enough.
	count := byte(1)
	if h.streak.count > 0 && h.now-h.streak.tookOverAt < int64(streakTimeout) {
		count = min(h.streak.count, maxStreakCount) + 1
	}
	msg.Context = encodeResignation(count, h.diskHangs())
}

// learnResigned records whether the sender of a MsgTimeoutNow has resigned, and removes that part,
// which attachResignation has added, from the message's context.
func (h *handover) learnResigned(msg *raftpb.Message) {
	h.streak = resignation{}
	count, diskHung, rest := cutResignation(msg.Context)
	if count > 0 {
		h.streak = resignation{
			count:       count,
			diskHung:    diskHung,
			predecessor: msg.From,
			term:        msg.Term,
			tookOverAt:  h.now,
		}
	}
	if diskHung {
		h.peer(msg.From).diskHungAt = h.now
		h.disk.hungAlone = 0
	}
	msg.Context = rest
}
