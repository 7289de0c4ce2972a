package core

import (
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// outbox prepares the messages of Raft for sending. It adds the fields of the mechanisms, and holds
// back the messages that must or may wait.
type outbox struct {
	*member
	install  *install
	lease    *lease
	memory   *memory
	election *election
	handover *handover
	insync   *insync
	reuse    *reuse
	cascade  *cascade

	// report is the driver's report to the leader.
	report []byte
	// sums holds the checksums of the entries passed to the current call.
	sums checksums
}

// emit sends a Raft message. Entries for a witness are held back instead, until the data members
// have them (see gate).
func (o *outbox) emit(msg raftpb.Message) {
	if msg.Type == raftpb.MsgApp && durable.IsWitness(msg.To) {
		o.insync.hold(msg)
		return
	}
	o.send(msg)
}

// send adds this package's extensions to a message, and adds the message to the output or sends it
// through the cascade. Unlike emit, it never holds the message back.
func (o *outbox) send(msg raftpb.Message) {
	o.annotate(&msg)
	if msg.Type == raftpb.MsgApp && o.cascade.divert(&msg) {
		return
	}
	o.out.Messages = append(o.out.Messages, msg)
}

// sendHeartbeats sends a round of heartbeats without involving Raft. All members must have the
// entries up to commit.
func (o *outbox) sendHeartbeats(commit uint64) {
	for _, id := range o.members {
		if id != o.cfg.ID {
			o.send(raftpb.Message{
				Type:   raftpb.MsgHeartbeat,
				From:   o.cfg.ID,
				To:     id,
				Term:   o.state.term,
				Commit: commit,
			})
		}
	}
	o.lease.heartbeatSent()
}

// annotate adds this package's extensions to an outgoing Raft message.
func (o *outbox) annotate(msg *raftpb.Message) {
	switch msg.Type {
	case raftpb.MsgApp:
		o.sums.attach(msg)
	case raftpb.MsgHeartbeat:
		beat := heartbeat{sentAt: o.now, lease: o.pacing.timing.Lease, acks: o.memory.broadcastAcks}
		msg.Context = beat.encode()
		o.peer(msg.To).heartbeatSentAt = o.now
	case raftpb.MsgHeartbeatResp:
		// Raft has copied the context of the heartbeat. If that is malformed, nothing is promised.
		beat, _ := decodeHeartbeat(msg.Context)
		msg.Context = o.echoContext(beat)
		msg.Index = uint64(o.lease.grantFor(beat))
		msg.LogTerm = o.lease.deposition.report(o.now)
		msg.Vote = o.receivedIndex()
		if snapshot := o.install.unfinished; snapshot != nil {
			// The leader may not know that this entry is committed; see Core.learnUnfinished.
			msg.Commit = snapshot.Index
			msg.RejectHint = snapshot.Term
		}
	case raftpb.MsgVote, raftpb.MsgPreVote:
		o.election.trackRequest(msg)
	case raftpb.MsgTimeoutNow:
		o.handover.attachResignation(msg)
		o.lease.succession.attach(msg)
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		if msg.Reject {
			o.election.attachCommit(msg)
		}
		o.memory.attachLogEnd(msg)
		o.lease.succession.attach(msg)
	}
}

// holdCommit holds back the MsgApp msg if it carries only a newer commit index, and reports whether
// it did. Raft sends such a message to every follower on each commit and gets a response each time.
// When clients send one request at a time, these messages outnumber those that carry entries. The
// commit index goes out with the next entries instead, or at the next tick at the latest. Followers
// apply slightly later as a result, which delays no client.
func (o *outbox) holdCommit(msg *raftpb.Message) bool {
	peer := o.peer(msg.To)
	if n := len(msg.Entries); n > 0 {
		if msg.Index < peer.sentIndex {
			// Entries are being resent, so a later acknowledgement could be for either message.
			o.reuse.excludeExisting()
		}
		peer.sentIndex = msg.Entries[n-1].Index
		peer.heldCommit = nil // this message carries the commit index too
		return false
	}

	// An empty MsgApp that does not continue from the last sent entry is Raft probing the
	// follower's log.
	if msg.Index != peer.sentIndex {
		peer.heldCommit = nil
		return false
	}

	held := *msg
	peer.heldCommit = &held
	return true
}

// thinProbe removes the entries from a large MsgApp that repeats the last probe. Raft repeats a
// probe at each heartbeat until it is answered. Behind a backlog, or on a slow link, those copies
// would take many times longer to send than the answer does to come.
func (o *outbox) thinProbe(msg *raftpb.Message) {
	peer := o.peer(msg.To)

	// An empty probe at index 0 would get no answer that counts; see admitAppendResponse.
	resent := msg.Index > 0 && msg.Index < peer.sentIndex
	isLarge := resent && payloadBytes(msg.Entries) > o.cfg.MessageBytes/2
	switch {
	case !isLarge || o.rawNode.Status().Progress[msg.To].State != tracker.StateProbe:
		peer.probeIndex = 0
	case msg.Index == peer.probeIndex:
		msg.Entries = nil
	default:
		peer.probeIndex = msg.Index
	}
}

// sendCommits sends the messages that holdCommit held back.
func (o *outbox) sendCommits() {
	for _, id := range o.members {
		if peer := o.peers[id]; peer != nil && peer.heldCommit != nil {
			o.emit(*peer.heldCommit)
			peer.heldCommit = nil
		}
	}
}

// echoContext builds the context of the response to a heartbeat. The promise itself was already
// recorded when the heartbeat was processed.
func (o *outbox) echoContext(beat heartbeat) []byte {
	reply := echo{
		beatSentAt: beat.sentAt,
		peerReport: peerReport{
			applied:     o.applied,
			confIndex:   o.stableConfIndex,
			strayVoters: o.strays(),
			report:      o.report,
		},
	}

	if o.install.needed {
		reply.flags |= flagNeedsSnapshot
	}
	if o.memory.isRecovering() {
		reply.flags |= flagRecovering
	}
	// The leader may not know of a snapshot: its predecessor has sent it, or it has given up on it.
	willFetch := o.install.active && o.cfg.Incomplete != nil
	if o.cfg.incomplete() || willFetch {
		reply.flags |= flagIncomplete
	}
	if o.lowPriority {
		reply.flags |= flagLowPriority
	}
	if o.diskHangs() {
		reply.flags |= flagDiskHangs
	}
	return reply.encode()
}

// strays counts the voters, other than the leader, that recently sent this replica a message.
// Followers message each other only in a cascade, which does not count here. So these voters are
// not following the leader, for example because their link to it is down. A leader that wants to
// step down needs to know that they are up.
func (o *outbox) strays() int {
	count := 0
	for id, peer := range o.peers {
		if id == o.state.lead || !o.inVoters(id) {
			continue
		}

		heard := peer.lastSeen != 0 && o.now-peer.lastSeen < 2*o.pacing.electionTimeout()
		if heard && !peer.gone && !peer.blank {
			count++
		}
	}
	return count
}
