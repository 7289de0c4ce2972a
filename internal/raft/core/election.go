package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/invariants"
)

// election decides when this replica campaigns and which vote requests it processes.
type election struct {
	*member
	install *install
	lease   *lease
	memory  *memory

	// campaignAt is when this replica campaigns unless a leader contacts it first.
	campaignAt int64
	// postponed means that a stall of this process has already delayed that campaign.
	postponed bool
	// tries counts the campaigns since the last contact with a leader.
	tries int
	// blocksCandidate means that this replica has refused a candidate with a shorter log. Low
	// priority then does not delay its next campaign, because no other member may be able to win.
	blocksCandidate bool
	// leaderGone means that the leader's process is known to be dead. This replica then campaigns
	// as soon as its promise expires, without waiting for campaignAt.
	leaderGone bool
	// formerLeader is the most recent former leader, other than this replica.
	formerLeader uint64
	// deferredRequests holds the vote requests that arrived while a promise to another member was
	// in force, at most one per member.
	deferredRequests []raftpb.Message
	// unansweredRequests holds this candidate's vote requests that were sent but not answered. They
	// are resent at resendAt.
	unansweredRequests []raftpb.Message
	resendAt           int64
}

// maxTimeoutDoublings is the maximum number of times that the random part of the election timeout
// is doubled.
const maxTimeoutDoublings = 4

// resetTimer restarts the election timer. The timeout, especially its random part, grows after
// failed elections. A vote requires a disk write, and if that write takes longer than the timeout,
// each candidate would be superseded by the next before it collects its votes.
func (el *election) resetTimer() {
	ticks := int64(el.pacing.floor.ElectionTicks)
	failures := max(el.tries-1, 0) // the latest campaign has not failed yet
	spread := (ticks / 2) << min(failures, maxTimeoutDoublings)
	if failures > 0 {
		ticks *= 2
	}

	// The back-off and a lengthened timing allow for the same slowness, so the longer one applies.
	// Their product would leave a group without a leader for half a minute.
	tick := int64(el.pacing.floor.Tick)
	lengthened := el.pacing.electionTimeout() / tick
	ticks = max(ticks, lengthened)
	spread = max(spread, lengthened/2)

	ticks += el.rng.Int64N(spread + 1)
	el.campaignAt = el.now + ticks*tick
	el.postponed = false
}

// postpone lets a replica that was stalled process the messages that have arrived meanwhile, before
// it suspects the leader. It does so once for each timeout, or a process that is throttled all the
// time would never campaign.
func (el *election) postpone() {
	earliest := el.now + 3*el.pacing.tickNS()
	if !el.postponed && el.campaignAt < earliest {
		el.campaignAt = earliest
		el.postponed = true
	}
}

// campaignSoon makes a replica that has just stepped down campaign before the others time out.
func (el *election) campaignSoon() { el.campaignAt = el.now + 2*int64(el.pacing.floor.Tick) }

// onTick processes deferred vote requests and campaigns when the election timer expires. If mayLead
// is false, the replica only votes and does not campaign.
func (el *election) onTick(mayLead bool) {
	// The replica may neither vote nor campaign until its promise to the last leader has expired.
	if el.lease.forbidsSupporting(el.cfg.ID) {
		return
	}

	deferred := el.deferredRequests
	el.deferredRequests = nil
	for _, msg := range deferred {
		el.forgetLeader(&msg)
		el.step(msg)
	}

	yields := el.lowPriority && !el.blocksCandidate
	unfit := el.install.needed || yields || el.cfg.incomplete()
	goesLast := unfit || el.memory.powerLost
	if !mayLead || !el.inVoters(el.cfg.ID) || el.diskHangs() {
		return
	}

	if el.now >= el.campaignDue(goesLast) {
		el.campaign()
	} else if !goesLast {
		el.resendRequests()
	}
}

// campaignDue returns the time at which this replica campaigns: campaignAt, adjusted so that the
// best leaders campaign first. goesLast means that this replica should lead only if no other member
// can.
func (el *election) campaignDue(goesLast bool) int64 {
	due := el.campaignAt
	if el.leaderGone {
		// There is no point in waiting for a dead leader any longer than the promise requires.
		due = min(due, el.lease.promisedUntil+el.stagger())
	}
	if el.disk.lastLatency >= el.pacing.tickNS() {
		due += min(2*el.disk.lastLatency, 2*el.pacing.electionTimeout()) // members with faster disks go first
	}
	if goesLast {
		due += 2 * el.pacing.electionTimeout() // members that can serve and have normal priority go first
	}
	return due
}

// trackRequest remembers the outgoing message msg if it requests a vote in the current campaign.
func (el *election) trackRequest(msg *raftpb.Message) {
	if !el.isCurrentRequest(msg) {
		return
	}

	el.unansweredRequests = slices.DeleteFunc(el.unansweredRequests, func(request raftpb.Message) bool {
		return request.To == msg.To
	})
	el.unansweredRequests = append(el.unansweredRequests, *msg)
	el.resendAt = el.now + el.pacing.electionTimeout()/2
}

// trackAnswer forgets the request that msg answers.
func (el *election) trackAnswer(msg *raftpb.Message) {
	el.unansweredRequests = slices.DeleteFunc(el.unansweredRequests, func(request raftpb.Message) bool {
		samePhase := (request.Type == raftpb.MsgVote) == (msg.Type == raftpb.MsgVoteResp)
		return request.To == msg.From && samePhase
	})
}

// resendRequests resends unanswered vote requests. Raft would wait for the next campaign, which is
// seconds away after several failed elections.
func (el *election) resendRequests() {
	if el.now < el.resendAt {
		return
	}

	el.unansweredRequests = slices.DeleteFunc(el.unansweredRequests, func(request raftpb.Message) bool {
		return !el.isCurrentRequest(&request)
	})

	// trackRequest restarts the timer. It also reorders the list, so the loop runs over a copy.
	for _, msg := range slices.Clone(el.unansweredRequests) {
		el.trackRequest(&msg)
		el.out.Messages = append(el.out.Messages, msg)
	}
}

// voteRequest identifies one of a candidate's requests.
type voteRequest struct {
	kind raftpb.MessageType
	term uint64
}

// isRepeatedRequest reports whether msg is a duplicate of a vote request that this replica may
// still be answering, because the response is waiting for a disk write. A second response would
// only queue behind the first. The request is also recorded as the sender's latest, for the next
// call.
func (el *election) isRepeatedRequest(msg *raftpb.Message) bool {
	if msg.Type != raftpb.MsgVote && msg.Type != raftpb.MsgPreVote {
		return false
	}

	peer := el.peer(msg.From)
	request := voteRequest{kind: msg.Type, term: msg.Term}
	duplicate := peer.lastVoteRequest == request
	peer.lastVoteRequest = request
	return duplicate && el.disk.appends.pending > 0
}

// isCurrentRequest reports whether msg is a vote request of this replica's current campaign.
func (el *election) isCurrentRequest(msg *raftpb.Message) bool {
	switch msg.Type {
	case raftpb.MsgPreVote:
		// A pre-vote asks about the next term without entering it.
		return el.state.role == raft.StatePreCandidate && msg.Term == el.state.term+1
	case raftpb.MsgVote:
		return el.state.role == raft.StateCandidate && msg.Term == el.state.term
	}
	return false
}

// campaign starts an election, and restarts the timer in case it fails.
func (el *election) campaign() {
	if invariants.Enabled {
		el.lease.assertMaySupport(el.cfg.ID)
	}

	el.lease.succession.campaigning()
	el.leaderGone = false
	el.blocksCandidate = false
	el.tries++
	el.memory.forgetBallots()
	el.resetTimer()

	// Raft silently declines to campaign until it has applied all committed membership changes. In
	// that case this replica tries again later.
	if err := el.rawNode.Campaign(); err != nil {
		el.cfg.Logger.Warn("cannot campaign", "err", err)
	}
}

// SetLowPriority sets whether this replica has low election priority, as on a node in standby or
// with damaged state. It then campaigns later than the others, and is not chosen for a leadership
// transfer that names no target, except as a last resort.
func (c *Core) SetLowPriority(lowPriority bool) { c.lowPriority = lowPriority }

// stagger returns a delay that keeps the followers of a dead leader from campaigning
// simultaneously. They campaign in order of ID, two ticks apart.
func (el *election) stagger() int64 {
	rank := int64(0)
	for _, id := range el.members {
		if id < el.cfg.ID && id != el.state.lead {
			rank++
		}
	}
	return rank * 2 * el.pacing.tickNS()
}

// PeerGone reports that a member's process is known to be dead: its connections closed and a new
// connection was refused. If that member was the leader, this replica campaigns as soon as its
// promise expires.
func (c *Core) PeerGone(now int64, id uint64) {
	c.now = now
	if c.isBlank() {
		return
	}

	if c.state.lead == id && c.state.role == raft.StateFollower {
		c.election.leaderGone = true
	}

	if peer := c.peer(id); !peer.gone {
		peer.gone = true
		c.lease.memberDiedAt = now
	}
	c.succession.peerGone(id)
	c.rawNode.ReportUnreachable(id)
	c.insync.update()
	c.afterStep()
}

// admitVote reports whether a vote request may be processed now. The request is deferred if this
// replica has an unexpired promise to a member other than the candidate. A request that is part of
// a leadership transfer is processed immediately, because the old leader has released its lease
// (DESIGN.md, "Leadership transfer").
func (el *election) admitVote(msg *raftpb.Message) bool {
	// A candidate whose log ends before an entry that it has acknowledged was rolled back.
	if msg.Index < el.memory.acked[msg.From] {
		el.memory.sendRolledBack(msg.From)
	}

	if el.memory.lostFiles() && !el.isOnlyOtherVoter(msg.From) {
		// A vote or acknowledgement that this replica has forgotten may already have been counted.
		return false
	}
	partOfTransfer := msg.Type == raftpb.MsgVote && string(msg.Context) == campaignTransfer
	if partOfTransfer {
		return true
	}

	if el.lease.forbidsSupporting(msg.From) {
		el.deferredRequests = slices.DeleteFunc(el.deferredRequests, func(request raftpb.Message) bool {
			return request.From == msg.From
		})
		el.deferredRequests = append(el.deferredRequests, *msg)
		return false
	}

	el.forgetLeader(msg)
	return true
}

// attachCommit adds this replica's commit position to a vote request or vote rejection: the index
// in Commit and its term in RejectHint. Raft uses neither field in those messages.
func (el *election) attachCommit(msg *raftpb.Message) {
	commit := el.rawNode.BasicStatus().Commit
	if term, err := el.log.Term(commit); err == nil {
		msg.Commit = commit
		msg.RejectHint = term
	}
}

// learnCommit consumes the commit position added by attachCommit. This resolves two deadlocks:
//
//   - This replica has the entry that made it a voter, but does not know that the entry is
//     committed. The leader, previously the only voter, crashed before storing all the entries it
//     had sent. This replica correctly refuses to vote for that shorter log, but would not campaign
//     itself until it learns that it is a voter.
//   - A candidate has the entry that made it the only voter, but does not know that the entry is
//     committed. It requests a vote from a former voter with a longer log, and learns of the commit
//     from the rejection.
func (el *election) learnCommit(msg *raftpb.Message) {
	index := msg.Commit
	term := msg.RejectHint
	msg.Commit = 0
	msg.RejectHint = 0

	// A replica that knows a leader learns of commits in the usual way.
	if el.isLeader() || el.state.lead != 0 || !el.hasUncommitted(index, term) {
		return
	}

	// Raft accepts a commit index only from the leader of the term, so fake a message from a leader
	// and then make Raft forget that leader.
	el.stepRaft(raftpb.Message{
		Type:    raftpb.MsgApp,
		From:    msg.From,
		To:      el.cfg.ID,
		Term:    el.state.term,
		Index:   index,
		LogTerm: term,
		Commit:  index,
	})
	_ = el.rawNode.ForgetLeader() // fails only with lease-based ReadIndex, which is disabled
}

// hasUncommitted reports whether this replica has the entry with the given index and term, and does
// not know it to be committed.
func (el *election) hasUncommitted(index, term uint64) bool {
	if term == 0 || index <= el.rawNode.BasicStatus().Commit {
		return false
	}
	own, err := el.log.Term(index)
	return err == nil && own == term
}

// isOnlyOtherVoter reports whether the voters are exactly this replica and id. In that case id has
// all committed entries, because every commit required both, and may be elected with the vote of a
// replica that has lost its state.
func (el *election) isOnlyOtherVoter(id uint64) bool {
	twoVoters := len(el.voters[0]) == 2 && len(el.voters[1]) == 0 // and no outgoing ones
	return twoVoters && el.inVoters(id) && el.inVoters(el.cfg.ID)
}

// forgetLeader lets Raft process a vote request even though it still has a leader. Raft would
// ignore the request until its own tick-based lease runs out, but the promise replaces that lease
// and has already expired.
func (el *election) forgetLeader(msg *raftpb.Message) {
	if el.state.role == raft.StateFollower && el.state.lead != 0 && msg.Term > el.state.term {
		_ = el.rawNode.ForgetLeader() // fails only with lease-based ReadIndex, which is disabled
	}
}

// step passes a message to Raft and records what the message reveals about the leader.
func (el *election) step(msg raftpb.Message) {
	if el.isRepeatedRequest(&msg) {
		return
	}

	formerVote := el.rawNode.BasicStatus().Vote
	if accepted := el.stepRaft(msg); !accepted {
		return
	}

	status := el.rawNode.BasicStatus()
	switch msg.Type {
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		followsSender := status.RaftState == raft.StateFollower && status.Term == msg.Term && status.Lead == msg.From
		if followsSender {
			el.onLeaderMessage(&msg)
		}
	case raftpb.MsgPreVote:
		if status.Lead == 0 && msg.LogTerm == el.lastTerm && msg.Index < el.lastIndex {
			el.blocksCandidate = true
		}
	case raftpb.MsgVote:
		justGranted := status.Vote == msg.From && formerVote != msg.From
		if justGranted {
			if invariants.Enabled && string(msg.Context) != campaignTransfer {
				el.lease.assertMaySupport(msg.From)
			}
			el.resetTimer() // give the candidate time
		}

		fromRival := status.RaftState == raft.StateCandidate && status.Term == msg.Term
		if fromRival && el.outranks(&msg) {
			// The vote may be split. Random timeouts could split it again, so one of the rivals
			// campaigns again before any of them expires.
			el.campaignAt = min(el.campaignAt, el.now+el.pacing.electionTimeout()/2)
		}
	}
}

// outranks reports whether this replica is a better candidate than the sender of a vote request:
// its log is more up to date (Raft paper, section 5.4.1), or equal and its ID is lower.
func (el *election) outranks(msg *raftpb.Message) bool {
	term, err := el.log.Term(el.lastIndex)
	switch {
	case err != nil:
		return false
	case term != msg.LogTerm:
		return term > msg.LogTerm
	case el.lastIndex != msg.Index:
		return el.lastIndex > msg.Index
	}
	return el.cfg.ID < msg.From
}

// onLeaderMessage handles a message from the leader that this replica follows. Any such message
// restarts the election timer. A heartbeat also renews the promise not to support another leader.
func (el *election) onLeaderMessage(msg *raftpb.Message) {
	el.lease.succession.heard(msg)
	el.leaderGone = false
	el.tries = 0
	el.blocksCandidate = false
	el.lease.backInContact()

	if msg.Type == raftpb.MsgHeartbeat {
		el.onHeartbeat(msg)
	}
	el.resetTimer() // the heartbeat may have changed the timing
}

// onHeartbeat makes the promise that the leader's heartbeat asks for.
func (el *election) onHeartbeat(msg *raftpb.Message) {
	beat, ok := decodeHeartbeat(msg.Context)
	if !ok {
		return
	}

	el.pacing.follow(el.now, beat.lease)
	el.lease.promise(msg.From, beat)
	for _, ack := range beat.acks {
		el.memory.remember(ack.member, ack.index)
	}

	// The leader is alive, so the vote requests that waited for the promise to expire are obsolete.
	el.deferredRequests = nil
}
