package core

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// election decides when this replica campaigns and which vote requests it processes.
type election struct {
	*member
	install *install
	lease   *lease
	memory  *memory

	// campaignAt is when this replica campaigns unless a leader contacts it first.
	campaignAt int64
	// tries counts the campaigns since the last contact with a leader.
	tries int
	// leaderGone means that the leader's process is known to be dead. This replica then campaigns
	// as soon as its promise expires, without waiting for campaignAt.
	leaderGone bool
	// formerLeader is the most recent former leader, other than this replica.
	formerLeader uint64
	// deferred holds the vote requests that arrived while a promise to another member was in force,
	// at most one per member.
	deferred []raftpb.Message
	// unanswered holds this candidate's vote requests that were sent but not answered. They are
	// resent at askAt.
	unanswered []raftpb.Message
	askAt      int64
}

// maxSpread is the maximum number of times that the random part of the election timeout is doubled.
const maxSpread = 4

// reset restarts the election timer. The timeout, especially its random part, grows after
// failed elections. A vote requires a disk write, and if that write takes longer than the timeout,
// each candidate would be superseded by the next before it collects its votes.
func (el *election) reset() {
	e := int64(el.cfg.Timing.ElectionTicks)
	failed := min(max(el.tries-1, 0), maxSpread)
	spread := e / 2 << failed
	if failed > 0 {
		e *= 2
	}
	el.campaignAt = el.now + (e+el.rng.Int64N(spread+1))*el.tick
}

// onTick processes deferred vote requests and campaigns when the election timer expires.
func (el *election) onTick(mayLead bool) {
	if el.now < el.lease.promisedUntil && el.lease.promisedTo != el.cfg.ID {
		return
	}
	deferred := el.deferred
	el.deferred = nil
	for _, m := range deferred {
		el.forgetLeader(&m)
		el.step(m)
	}
	due := el.campaignAt
	if el.leaderGone {
		due = min(due, el.lease.promisedUntil+el.stagger())
	}
	if el.disk.lastLatency >= el.tick {
		due += min(2*el.disk.lastLatency, 2*el.electionTimeout()) // members with faster disks go first
	}
	last := el.install.needed || el.lowPriority || el.incomplete() || el.memory.powerLost
	if last {
		due += 2 * el.electionTimeout() // members that can serve and have normal priority go first
	}
	switch {
	case !mayLead || !el.inVoters(el.cfg.ID) || el.diskHangs():
	case el.now >= due:
		el.campaign()
	case !last:
		el.resendRequests()
	}
}

// trackRequest remembers the outgoing message m if it requests a vote in the current campaign.
func (el *election) trackRequest(m *raftpb.Message) {
	if !el.campaignsWith(m) {
		return
	}
	el.unanswered = append(slices.DeleteFunc(el.unanswered, func(u raftpb.Message) bool { return u.To == m.To }), *m)
	el.askAt = el.now + el.electionTimeout()/2
}

// trackAnswer forgets the request that m answers.
func (el *election) trackAnswer(m *raftpb.Message) {
	el.unanswered = slices.DeleteFunc(el.unanswered, func(u raftpb.Message) bool {
		return u.To == m.From && (u.Type == raftpb.MsgVote) == (m.Type == raftpb.MsgVoteResp)
	})
}

// resendRequests resends unanswered vote requests. Raft would wait for the next campaign, which is
// seconds away after several failed elections.
func (el *election) resendRequests() {
	if el.now < el.askAt {
		return
	}
	el.unanswered = slices.DeleteFunc(el.unanswered, func(u raftpb.Message) bool { return !el.campaignsWith(&u) })
	for _, m := range slices.Clone(el.unanswered) {
		el.trackRequest(&m)
		el.out.Messages = append(el.out.Messages, m)
	}
}

// voteRequest identifies one of a candidate's requests.
type voteRequest struct {
	kind raftpb.MessageType
	term uint64
}

// answering reports whether m is a duplicate of a vote request that this replica may still be
// answering, because the response is waiting for a disk write. A second response would only queue
// behind the first.
func (el *election) answering(m *raftpb.Message) bool {
	if m.Type != raftpb.MsgVote && m.Type != raftpb.MsgPreVote {
		return false
	}
	p := el.peer(m.From)
	request := voteRequest{m.Type, m.Term}
	again := p.request == request
	p.request = request
	return again && el.disk.appends.pending > 0
}

// campaignsWith reports whether m is a vote request of this replica's current campaign.
func (el *election) campaignsWith(m *raftpb.Message) bool {
	return (m.Type == raftpb.MsgPreVote && el.state.role == raft.StatePreCandidate && m.Term == el.state.term+1) ||
		(m.Type == raftpb.MsgVote && el.state.role == raft.StateCandidate && m.Term == el.state.term)
}

func (el *election) campaign() {
	el.lease.succession.campaigning()
	el.leaderGone = false
	el.tries++
	el.memory.forgetBallots()
	el.reset()
	// Raft silently declines to campaign until it has applied all committed membership changes. In
	// that case this replica tries again later.
	if err := el.rn.Campaign(); err != nil {
		el.cfg.Logger.Warn("cannot campaign", "err", err)
	}
}

// SetLowPriority sets whether this replica has low election priority, as on a node in standby. It
// then campaigns later than the others, and is not chosen for a leadership transfer that names no
// target.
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
	return rank * 2 * el.tick
}

// PeerGone reports that a member's process is known to be dead: its connections closed and a new
// connection was refused. If that member was the leader, this replica campaigns as soon as its
// promise expires.
func (c *Core) PeerGone(now int64, id uint64) {
	c.now = now
	if c.rn == nil {
		return
	}
	if c.state.lead == id && c.state.role == raft.StateFollower {
		c.election.leaderGone = true
	}
	c.peer(id).gone = true
	c.succession.peerGone(id)
	c.rn.ReportUnreachable(id)
	c.insync.update()
	c.afterStep()
}

// admitVote reports whether a vote request may be processed now. The request is deferred if this
// replica has an unexpired promise to a member other than the candidate. A request that is part of
// a leadership transfer is processed immediately, because the old leader has released its lease
// (DESIGN.md, "Leadership transfer").
func (el *election) admitVote(m *raftpb.Message) bool {
	if m.Index < el.memory.acked[m.From] {
		el.memory.sendRolledBack(m.From)
	}
	if el.recover != 0 && !el.memory.rolledBack && !el.onlyOther(m.From) {
		return false // a vote or acknowledgement that this replica has forgotten may already have been counted
	}
	if string(m.Context) == campaignTransfer && m.Type == raftpb.MsgVote {
		return true
	}
	if el.now < el.lease.promisedUntil && el.lease.promisedTo != m.From {
		el.deferred = slices.DeleteFunc(el.deferred, func(d raftpb.Message) bool { return d.From == m.From })
		el.deferred = append(el.deferred, *m)
		return false
	}
	el.forgetLeader(m)
	return true
}

// attachCommit adds this replica's commit position to a vote request or vote rejection: the index
// in Commit and its term in RejectHint. Raft uses neither field in those messages.
func (el *election) attachCommit(m *raftpb.Message) {
	commit := el.rn.BasicStatus().Commit
	if term, err := el.log.Term(commit); err == nil {
		m.Commit = commit
		m.RejectHint = term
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
func (el *election) learnCommit(m *raftpb.Message) {
	index, term := m.Commit, m.RejectHint
	m.Commit = 0
	m.RejectHint = 0
	if el.state.role == raft.StateLeader || el.state.lead != 0 || !el.hasUncommitted(index, term) {
		return
	}
	// Raft accepts a commit index only from the leader of the term, so fake a message from a leader
	// and then make Raft forget that leader.
	el.pass(raftpb.Message{Type: raftpb.MsgApp, From: m.From, To: el.cfg.ID, Term: el.state.term, Index: index, LogTerm: term, Commit: index})
	_ = el.rn.ForgetLeader()
}

// hasUncommitted reports whether this replica has the entry with the given index and term, and does
// not know it to be committed.
func (el *election) hasUncommitted(index, term uint64) bool {
	if term == 0 || index <= el.rn.BasicStatus().Commit {
		return false
	}
	own, err := el.log.Term(index)
	return err == nil && own == term
}

// onlyOther reports whether the voters are exactly this replica and id. In that case id has all
// committed entries, because every commit required both, and may be elected with the vote of a
// replica that has lost its state.
func (mb *member) onlyOther(id uint64) bool {
	return len(mb.voters[0]) == 2 && len(mb.voters[1]) == 0 && mb.inVoters(id) && mb.inVoters(mb.cfg.ID)
}

// forgetLeader lets Raft process a vote request even though it still has a leader. Raft would
// ignore the request until its own tick-based lease runs out, but the promise replaces that lease
// and has already expired.
func (el *election) forgetLeader(m *raftpb.Message) {
	if el.state.role == raft.StateFollower && el.state.lead != 0 && m.Term > el.state.term {
		_ = el.rn.ForgetLeader() // fails only with lease-based ReadIndex, which is disabled
	}
}

// step passes a message to Raft and records what the message reveals about the leader.
func (el *election) step(m raftpb.Message) {
	if el.answering(&m) {
		return
	}
	vote := el.rn.BasicStatus().Vote
	if !el.pass(m) {
		return
	}
	st := el.rn.BasicStatus()
	switch m.Type {
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		if st.RaftState == raft.StateFollower && st.Term == m.Term && st.Lead == m.From {
			el.onLeaderMessage(&m)
		}
	case raftpb.MsgVote:
		if st.Vote == m.From && vote != m.From {
			el.reset() // give the candidate time
		}
		if st.RaftState == raft.StateCandidate && st.Term == m.Term && el.outranks(&m) {
			// The vote may be split. Random timeouts could split it again, so one of the rivals
			// campaigns again before any of them expires.
			el.campaignAt = min(el.campaignAt, el.now+el.electionTimeout()/2)
		}
	}
}

// outranks reports whether this replica is a better candidate than the sender of a vote request:
// its log is more up to date (Raft paper, section 5.4.1), or equal and its ID is lower.
func (el *election) outranks(m *raftpb.Message) bool {
	term, err := el.log.Term(el.last)
	return err == nil && cmp.Or(cmp.Compare(term, m.LogTerm), cmp.Compare(el.last, m.Index), cmp.Compare(m.From, el.cfg.ID)) > 0
}

// onLeaderMessage records a message from the leader that this replica follows.
func (el *election) onLeaderMessage(m *raftpb.Message) {
	el.lease.succession.heard(m)
	el.leaderGone = false
	el.tries = 0
	el.reset()
	if m.Type != raftpb.MsgHeartbeat {
		return
	}
	if h, ok := el.lease.promised(m.Context); ok {
		el.lease.promise(m.From)
		for _, a := range h.acks {
			el.memory.remember(a.member, a.index)
		}
		el.deferred = nil
	}
}
