package core

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// member is the state that all mechanisms of a Core share: Raft, the time, the membership, and the
// output.
type member struct {
	cfg     Config
	log     *logView
	rawNode *raft.RawNode // nil while blank
	rng     *rand.Rand
	now     int64
	pacing  pacing

	// state is Raft's state as of the last call, used to detect changes.
	state state
	// lastIndex is the index of the last entry, stable or not. It is always current, because Raft's
	// Ready is consumed at the end of every call.
	lastIndex uint64
	// lastTerm is the term of that entry.
	lastTerm uint64
	// applied is the last index that the state machine has applied and reported to the Core.
	applied uint64
	// recoverTerm is nonzero while this replica may be missing entries that it has acknowledged,
	// which restricts its vote (election.admitVote, memory.admitBallot). That ends once its stable
	// log contains an entry of this term or later.
	recoverTerm uint64
	// lowPriority is set by SetLowPriority.
	lowPriority bool
	disk        ownDisk

	membership
	// peers has an entry for each other member that this replica has dealt with, until
	// memory.forgetPeers drops it.
	peers map[uint64]*peer

	out Output
}

// membership is a group's configuration and the lists derived from it.
type membership struct {
	// conf contains the membership changes up to confIndex. stableConfIndex is a confIndex that
	// this replica will still know to be committed after a restart.
	conf                       durable.ConfState
	confIndex, stableConfIndex uint64
	// voters holds the voter sets whose majorities a decision requires (two in a joint
	// configuration). members lists all members, sorted, and witnesses is a subset of them.
	voters             [2][]uint64
	members, witnesses []uint64
}

// derive updates the lists after conf has changed.
func (ms *membership) derive() {
	ms.voters = [2][]uint64{slices.Clone(ms.conf.Voters), slices.Clone(ms.conf.VotersOutgoing)}

	all := slices.Concat(ms.conf.Voters, ms.conf.VotersOutgoing, ms.conf.Learners, ms.conf.LearnersNext)
	slices.Sort(all)
	ms.members = slices.Compact(all)

	ms.witnesses = slices.Clone(ms.members)
	ms.witnesses = slices.DeleteFunc(ms.witnesses, func(id uint64) bool { return !durable.IsWitness(id) })
}

// inVoters reports whether a member has a vote, in either half of a joint configuration.
func (ms *membership) inVoters(id uint64) bool {
	return slices.Contains(ms.voters[0], id) || slices.Contains(ms.voters[1], id)
}

// state holds the Raft fields that the Core watches for changes.
type state struct {
	role raft.StateType
	term uint64
	lead uint64
}

// peer holds the information learned from another member's messages.
type peer struct {
	// releasedIndex is the highest index that the gate has let through to a witness in this term.
	releasedIndex   uint64
	lastVoteRequest voteRequest
	lastSeen        int64 // time of its last message
	heartbeatSentAt int64 // local time of the last heartbeat sent to the peer
	// local send time of the newest heartbeat in this term that the peer answered with a promise
	echoedBeatAt int64
	// granted is the length of that promise. boundUntil is the local time until which the peer's
	// promises of this term are certain to hold.
	granted    time.Duration
	boundUntil int64
	gone       bool // the peer's process is known to be dead, and nothing has been received from it since
	blank      bool // it is probing, so it has no state
	report     peerReport
	sync       peerSync
	// reportTerm is the term in which report arrived.
	reportTerm uint64
	// diskHungAt is when the peer last said that its disk was hung, or 0.
	diskHungAt int64
	// installedAt is when the last snapshot for the peer ended, or 0.
	installedAt int64
	// snapshotRetryAt is the earliest time to send another snapshot after a failure.
	snapshotRetryAt int64
	// strandedTerm is the last term in which a snapshot for the peer was unreadable, and detourTerm
	// the last in which the peer was asked to lead for such a reason.
	strandedTerm, detourTerm uint64
	// sentIndex is the index of the last entry sent to the peer in this term, or 0 if none was
	// sent. heldCommit is a held-back message of this term; see holdCommit.
	sentIndex  uint64
	heldCommit *raftpb.Message
	acks       acks
	denial     denial
	// probeIndex is the Index of the last MsgApp for the peer if that was a large probe, or else 0.
	probeIndex uint64

	// received is the last entry of this term that had reached the peer, written or not, when it
	// last answered a heartbeat. It is 0 if unknown.
	received uint64
	pursuit  pursuit
	// missingEntries is the sum of cascade.compareFollowers in the present period.
	missingEntries uint64
	catchUp        catchUpSample
}

// setReport records what the peer has said in response to the heartbeat sent at beatSentAt, which
// is 0 if it is not known.
func (p *peer) setReport(report peerReport, beatSentAt int64) {
	p.report = report
	if beatSentAt != 0 && beatSentAt <= p.installedAt {
		p.report.flags |= flagIncomplete // see noteInstalled
	}
}

// noteInstalled records that the peer may have installed a snapshot that has left it with data to
// fetch. It acknowledges entries at once, so it counts as incomplete until its response to a later
// heartbeat says otherwise.
func (p *peer) noteInstalled(now int64) {
	p.installedAt = now
	p.report.flags |= flagIncomplete
}

// peer returns the record for a member, creating it if necessary.
func (mb *member) peer(id uint64) *peer {
	p := mb.peers[id]
	if p == nil {
		p = &peer{}
		mb.peers[id] = p
	}
	return p
}

// isBlank reports whether this replica has no state, and so has not started Raft yet.
func (mb *member) isBlank() bool { return mb.rawNode == nil }

// isLeader reports whether Raft made this replica the leader. It may not be ready to serve.
func (mb *member) isLeader() bool { return mb.state.role == raft.StateLeader }

// seenRecently reports whether a peer, which may be nil, has sent anything within an election
// timeout.
func (mb *member) seenRecently(peer *peer) bool {
	return peer != nil && mb.now-peer.lastSeen < mb.pacing.electionTimeout()
}

// isActive reports whether a peer, which may be nil, was seen recently and is not known to be dead.
func (mb *member) isActive(peer *peer) bool { return mb.seenRecently(peer) && !peer.gone }

// stepRaft gives a message to Raft, and reports whether Raft accepted it.
func (mb *member) stepRaft(msg raftpb.Message) bool {
	err := mb.rawNode.Step(msg)
	if err != nil {
		mb.cfg.Logger.Debug("Raft ignored a message", "type", msg.Type.String(), "from", msg.From, "err", err)
	}
	return err == nil
}

// event adds an event to the output.
func (mb *member) event(kind EventKind, term uint64) {
	mb.out.Events = append(mb.out.Events, Event{Kind: kind, Term: term})
}

// isSoleVoter reports whether no other member has a vote.
func (mb *member) isSoleVoter() bool {
	return len(mb.voters[0]) == 1 && len(mb.voters[1]) == 0 && mb.voters[0][0] == mb.cfg.ID
}

// diskHangs reports whether the disk has been stalled for half of DiskTimeout. In that state this
// replica does not campaign, and tells the leader not to choose it as a successor. The threshold is
// lower than the leader's so that, if all disks are slow at the same time, the followers report it
// before the leader looks for a successor.
func (mb *member) diskHangs() bool {
	return mb.disk.stalledFor(mb.now) >= mb.pacing.stretched(mb.cfg.DiskTimeout)/2
}

// sharesFullDisk applies Config.SharesFullDisk to a peer. Only a leader has current reports.
func (mb *member) sharesFullDisk(peer *peer) bool {
	return mb.cfg.SharesFullDisk != nil && mb.isLeader() && mb.cfg.SharesFullDisk(peer.report.report)
}

// stepOwn passes Raft a response that it addressed to itself, once the corresponding work is done.
// Raft rejects the response if this replica has been removed from the group in the meantime.
func (mb *member) stepOwn(msg raftpb.Message) {
	if err := mb.rawNode.Step(msg); err != nil && !errors.Is(err, raft.ErrStepPeerNotFound) {
		panic(fmt.Sprintf("replica: Raft refused its own %v: %v", msg.Type, err))
	}
}
