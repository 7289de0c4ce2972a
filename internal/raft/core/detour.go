package core

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// A leader whose state is damaged cannot send a snapshot, so a member that is behind its log never
// catches up from it. Another member may be able to help although it is unfit to serve, so the
// leader lets such members lead in turn (DESIGN.md, "A leader that cannot send a snapshot").

const (
	// firstDetourPause leaves the driver time to move leadership to a member that can serve. The
	// pause doubles after each detour, because clients wait during one even if it is futile.
	firstDetourPause = 2 * time.Second
	maxDetourPause   = 10 * time.Minute
	// maxStandIn bounds the time for which clients wait during one detour. The next one continues
	// where it has ended.
	maxStandIn = 30 * time.Second
)

// detours paces the attempts of a damaged leader to have another member supply the lagging ones.
type detours struct {
	pause  time.Duration // 0 if no snapshot was unreadable
	nextAt int64
}

// SnapshotUnreadable reports that the SnapshotWork for the member to is failing because this
// replica cannot produce the snapshot. That member counts as stranded in this term (see
// strandedMembers). SnapshotDone must follow.
func (c *Core) SnapshotUnreadable(now int64, to uint64) {
	c.peer(to).strandedTerm = c.state.term

	// The first failure schedules the attempt to let another member lead; see tickDetour.
	if c.handover.detours.pause == 0 {
		c.handover.detours = detours{pause: firstDetourPause, nextAt: now + int64(firstDetourPause)}
	}
}

// tickDetour resigns if a member needs a snapshot that this damaged leader cannot send, and another
// member may be able to bring it up to date. The attempts become rarer each time.
func (h *handover) tickDetour() {
	// Without low priority, the state is not known to be damaged.
	if !h.lowPriority {
		h.detours = detours{}
		return
	}

	due := h.detours.pause != 0 && h.now >= h.detours.nextAt
	if !due || h.active || !h.isLeader() {
		return
	}
	to := h.supplier()
	if to == 0 {
		return
	}

	h.detours.pause = min(2*h.detours.pause, maxDetourPause)
	h.detours.nextAt = h.now + int64(h.detours.pause)
	h.peer(to).detourTerm = h.state.term

	h.cfg.Logger.Warn(
		"this copy cannot be sent to a member that needs it; resigning leadership so that another member can try",
		"successor", to)
	h.resignTo(to, "" /* note */)
}

// supplier returns a member that can take over as leader, and may then be able to bring the members
// up to date for which this leader cannot produce a snapshot. It prefers the member that was tried
// longest ago. It returns 0 if no member needs such help, or none can take over.
func (h *handover) supplier() uint64 {
	stranded, logSuffices := h.strandedMembers()
	if !stranded {
		return 0
	}

	tolerated := byte(flagsMild)
	if logSuffices {
		// A member without a valid state can still send its log.
		tolerated |= flagNeedsSnapshot
	}

	var best uint64
	h.rawNode.WithProgress(func(id uint64, typ raft.ProgressType, progress tracker.Progress) {
		if !h.canTakeOver(h.now, id, typ, &progress, tolerated) {
			return
		}
		if best == 0 || h.peer(id).detourTerm < h.peer(best).detourTerm {
			best = id
		}
	})
	return best
}

// strandedMembers reports whether any active member is stranded, which means that it waits for a
// snapshot that this leader could not read. logSuffices means that a stranded member has a valid
// state, so that a leader whose log reaches further back could help it without a snapshot.
func (h *handover) strandedMembers() (stranded, logSuffices bool) {
	h.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		peer := h.peers[id]
		if !h.isActive(peer) || peer.strandedTerm != h.state.term {
			return
		}

		switch {
		case peer.report.has(flagNeedsSnapshot):
			stranded = true
		case progress.State != tracker.StateReplicate:
			stranded = true
			logSuffices = true
		}
	})
	return stranded, logSuffices
}

// isSupplying reports whether this leader, which cannot serve, has taken over from one that
// resigned, and its log is still bringing a member up to date.
func (h *handover) isSupplying() bool {
	elapsed := h.now - h.streak.tookOverAt
	if h.streak.count == 0 || elapsed >= int64(maxStandIn) {
		return false
	}
	if elapsed < h.pacing.electionTimeout() {
		return true // the members have yet to say where their logs end
	}

	supplying := false
	h.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		peer := h.peers[id]
		if !h.isActive(peer) || durable.IsWitness(id) {
			return
		}

		canApply := !peer.report.has(flagNeedsSnapshot | flagDiskHangs)
		withinLog := progress.Next >= h.cfg.Log.FirstIndex()
		if canApply && withinLog && progress.Match < h.lastIndex {
			supplying = true
		}
	})
	return supplying
}
