package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// hasAllData reports whether this leader knows that a member has a complete copy, which lacks at
// most entries that are still in the log. Every decision that relies on a copy must ask here, or
// read PeerStatus.Complete. Without evidence, the answer is no.
func (in *install) hasAllData(now int64, id uint64, progress *tracker.Progress) bool {
	if id == in.cfg.ID {
		return in.ownCopyComplete()
	}
	peer := in.peers[id]
	if peer == nil || peer.blank || durable.IsWitness(id) {
		return false
	}

	responds := peer.reportTerm == in.state.term && now-peer.lastSeen < in.pacing.electionTimeout()
	reportsGaps := peer.report.has(flagIncomplete | flagNeedsSnapshot | flagRecovering)
	logSuffices := progress.Match+1 >= in.cfg.Log.FirstIndex()
	return responds && !reportsGaps && logSuffices && !in.sendsTo(id)
}

// ownCopyComplete is hasAllData for this replica, which need not be the leader.
func (in *install) ownCopyComplete() bool { return !in.incoming() && !in.cfg.incomplete() }

// sendsTo reports whether a snapshot is being sent to a member.
func (in *install) sendsTo(id uint64) bool {
	_, sending := in.sends[id]
	return sending
}

// countComplete returns how many of the given members have all data.
func (in *install) countComplete(members ...uint64) int {
	count := 0
	in.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if slices.Contains(members, id) && in.hasAllData(in.now, id, &progress) {
			count++
		}
	})
	return count
}

// awaitsReports reports whether this leader is too new to tell a member that is down or lacks data
// from one that has yet to answer.
func (l *lease) awaitsReports(now int64) bool {
	justElected := now-l.succession.facts.Elected < l.pacing.electionTimeout()
	return justElected && l.install.countComplete(l.members...) < len(l.members)-len(l.witnesses)
}
