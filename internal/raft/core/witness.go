package core

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// maxWitnessTermStep bounds how far one message from a witness can raise the term. Otherwise a
// witness could send a term near the maximum uint64, which would be persisted and would make Raft
// panic at every later election.
const maxWitnessTermStep = 1 << 20

// admitWitness reports whether a message from a witness may be processed, and strips the fields
// that a witness may not set. A witness is the least trusted machine of a cluster: it may vote,
// promise, and acknowledge the entries that it was sent, and nothing else.
func (s *insync) admitWitness(msg *raftpb.Message) bool {
	if msg.Term > s.state.term+maxWitnessTermStep {
		return false
	}

	switch msg.Type {
	case raftpb.MsgAppResp:
		mayCommit := s.isLeader() && !msg.Reject && msg.Term <= s.state.term
		if !mayCommit {
			return true
		}

		// Acknowledging an entry that the gate still holds would commit it while it is only on the
		// leader's disk.
		released := msg.Index <= s.peer(msg.From).releasedIndex
		return released || msg.Index <= s.rawNode.BasicStatus().Commit
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		// A witness may not declare entries committed (learnCommit).
		msg.Commit = 0
		msg.RejectHint = 0

		// It never buffers, and must not feign a loss of buffered entries.
		msg.Vote = min(msg.Vote, voterRolledBack)
		return true
	case raftpb.MsgHeartbeatResp:
		// Strip the report. A witness has no data and no clients to report on, and a false report
		// could make the leader refuse writes.
		msg.Context = msg.Context[:min(len(msg.Context), echoBytes)]

		// A witness may not declare entries committed (learnUnfinished).
		msg.Commit = 0
		msg.RejectHint = 0
		return true
	case MsgProbe, MsgProbeReply:
		return true
	}

	// A witness may not campaign, lead or send anything else.
	return false
}

// withoutPayloads returns entries without the payloads, which a witness does not need. Membership
// changes are kept, because the witness must know the voters.
func withoutPayloads(entries []raftpb.Entry) []raftpb.Entry {
	out := slices.Clone(entries)
	for i := range out {
		if out[i].Type == raftpb.EntryNormal {
			out[i].Data = nil
		}
	}
	return out
}
