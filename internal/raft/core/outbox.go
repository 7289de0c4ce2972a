package core

import (
	"go.etcd.io/raft/v3/raftpb"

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

	// report is the driver's report to the leader.
	report []byte
	// sums holds the checksums of the entries passed to the current call.
	sums checksums
}

// emit routes an outgoing Raft message.
func (o *outbox) emit(m raftpb.Message) {
	if m.Type == raftpb.MsgApp && durable.IsWitness(m.To) {
		o.insync.hold(m)
		return
	}
	o.send(m)
}

// send adds a message to the output.
func (o *outbox) send(m raftpb.Message) {
	o.annotate(&m)
	o.out.Messages = append(o.out.Messages, m)
}

// annotate adds this package's extensions to an outgoing Raft message.
func (o *outbox) annotate(m *raftpb.Message) {
	switch m.Type {
	case raftpb.MsgApp:
		o.sums.attach(m)
	case raftpb.MsgHeartbeat:
		m.Context = heartbeat{o.now, uint64(o.cfg.Timing.Lease), o.memory.broadcast}.encode()
		o.peer(m.To).heartbeatSentAt = o.now
	case raftpb.MsgHeartbeatResp:
		m.Context = o.echoContext(m.Context)
		if part := o.install.unfinished; part != nil {
			m.Commit, m.RejectHint = part.Index, part.Term // see Core.learnUnfinished
		}
	case raftpb.MsgVote, raftpb.MsgPreVote:
		o.election.trackRequest(m)
	case raftpb.MsgTimeoutNow:
		o.handover.attachResignation(m)
		o.lease.succession.attach(m)
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		if m.Reject {
			o.election.attachCommit(m)
		}
		o.memory.attachLogEnd(m)
		o.lease.succession.attach(m)
	}
}

// holdCommit holds back the MsgApp m if it carries only a newer commit index, and reports whether
// it did. Raft sends such a message to every follower on each commit and gets a response each time.
// When clients send one request at a time, these messages outnumber those that carry entries. The
// commit index goes out with the next entries instead, or at the next tick at the latest. Followers
// apply slightly later as a result, which delays no client.
func (o *outbox) holdCommit(m *raftpb.Message) bool {
	p := o.peer(m.To)
	if n := len(m.Entries); n > 0 {
		if m.Index < p.sent {
			o.reuse.skip() // entries are being resent, so a later acknowledgement could be for either message
		}
		p.sent = m.Entries[n-1].Index
		p.commit = nil
		return false
	}
	// An empty MsgApp that does not continue from the last sent entry is Raft probing the
	// follower's log.
	if m.Index != p.sent {
		p.commit = nil
		return false
	}
	held := *m
	p.commit = &held
	return true
}

// sendCommits sends the messages that holdCommit held back.
func (o *outbox) sendCommits() {
	for _, id := range o.members {
		if p := o.peers[id]; p != nil && p.commit != nil {
			o.emit(*p.commit)
			p.commit = nil
		}
	}
}

// echoContext builds the context of a MsgHeartbeatResp from the context that Raft copied from the
// heartbeat. The promise itself was already recorded when the heartbeat was processed.
func (o *outbox) echoContext(context []byte) []byte {
	e := echo{peerReport: peerReport{applied: o.applied, conf: o.confStable, strays: o.strays(), report: o.report}}
	if h, ok := o.lease.promised(context); ok {
		e.sent = h.sent
	}
	if o.install.needed {
		e.flags |= flagNeedsSnapshot
	}
	if o.recover != 0 {
		e.flags |= flagRecovering
	}
	if o.incomplete() {
		e.flags |= flagIncomplete
	}
	if o.lowPriority {
		e.flags |= flagLowPriority
	}
	if o.diskHangs() {
		e.flags |= flagDiskHangs
	}
	return e.encode()
}
