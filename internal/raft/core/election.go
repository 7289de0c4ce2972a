package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// election decides when this replica campaigns and which vote requests it processes.
type election struct {
	// campaignAt is when this replica campaigns unless a leader contacts it first.
	campaignAt int64
	// tries counts the campaigns since the last contact with a leader.
	tries int
	// gone means that the leader's process is known to be dead, so this replica waits only for its
	// promise to expire and not for campaignAt.
	gone bool
	// lost is the most recent former leader, other than this replica.
	lost uint64
	// deferred holds the vote requests that arrived while a promise to another member was in force,
	// at most one per member.
	deferred []Message
	// unanswered holds this candidate's vote requests that were sent but not answered. They are
	// resent at askAt.
	unanswered []Message
	askAt      int64
}

// maxSpread is the maximum number of times that the random part of the election timeout is doubled.
const maxSpread = 4

// resetElection restarts the election timer. The timeout, especially its random part, grows after
// failed elections. A vote requires a disk write, and if that write takes longer than the timeout,
// each candidate would be superseded by the next before it collects its votes.
func (c *Core) resetElection(now int64) {
	e := int64(c.cfg.Timing.ElectionTicks)
	failed := min(max(c.election.tries-1, 0), maxSpread)
	spread := e / 2 << failed
	if failed > 0 {
		e *= 2
	}
	c.election.campaignAt = now + (e+c.rng.Int64N(spread+1))*c.tick
}

// tickElection processes deferred vote requests and campaigns when the election timer expires.
func (c *Core) tickElection() {
	if c.now < c.lease.promisedUntil && c.lease.promisedTo != c.cfg.ID {
		return
	}
	for _, m := range c.takeDeferred() {
		c.stepDeferredVote(m)
	}
	due := c.election.campaignAt
	if c.election.gone {
		due = min(due, c.lease.promisedUntil+c.stagger())
	}
	if c.disk.took >= c.tick {
		due += min(2*c.disk.took, 2*c.electionTimeout()) // members with faster disks go first
	}
	last := c.install.needed || c.lowPriority
	if last {
		due += 2 * c.electionTimeout() // members that can serve and have normal priority go first
	}
	switch {
	case !c.mayLead() || !c.inVoters(c.cfg.ID) || c.diskHangs():
	case c.now >= due:
		c.campaign()
	case !last:
		c.resendRequests()
	}
}

// trackRequest remembers the outgoing message m if it requests a vote in the current campaign.
func (c *Core) trackRequest(m *Message) {
	if !c.campaignsWith(m) {
		return
	}
	e := &c.election
	e.unanswered = append(slices.DeleteFunc(e.unanswered, func(u Message) bool { return u.To == m.To }), *m)
	e.askAt = c.now + c.electionTimeout()/2
}

// trackAnswer forgets the request that m answers.
func (c *Core) trackAnswer(m *Message) {
	c.election.unanswered = slices.DeleteFunc(c.election.unanswered, func(u Message) bool {
		return u.To == m.From && (u.Type == raftpb.MsgVote) == (m.Type == raftpb.MsgVoteResp)
	})
}

// resendRequests resends unanswered vote requests. Raft would wait for the next campaign, which is
// seconds away after several failed elections.
func (c *Core) resendRequests() {
	e := &c.election
	if c.now < e.askAt {
		return
	}
	e.unanswered = slices.DeleteFunc(e.unanswered, func(u Message) bool { return !c.campaignsWith(&u) })
	for _, m := range slices.Clone(e.unanswered) {
		c.emit(m)
	}
}

// voteRequest identifies one of a candidate's requests.
type voteRequest struct {
	kind raftpb.MessageType
	term uint64
}

// answering reports whether m repeats a vote request whose response may be waiting for the disk. A
// second response would only queue behind the first.
func (c *Core) answering(m *Message) bool {
	if m.Type != raftpb.MsgVote && m.Type != raftpb.MsgPreVote {
		return false
	}
	p, request := c.peer(m.From), voteRequest{m.Type, m.Term}
	again := p.request == request
	p.request = request
	return again && c.disk.appends.works > 0
}

// campaignsWith reports whether m is a vote request of this replica's current campaign.
func (c *Core) campaignsWith(m *Message) bool {
	return m.Type == raftpb.MsgPreVote && c.state.role == raft.StatePreCandidate && m.Term == c.state.term+1 ||
		m.Type == raftpb.MsgVote && c.state.role == raft.StateCandidate && m.Term == c.state.term
}

func (c *Core) campaign() {
	c.election.gone = false
	c.election.tries++
	c.forgetBallots()
	c.resetElection(c.now)
	// Raft silently declines to campaign until it has applied all committed membership changes. In
	// that case this replica tries again later.
	if err := c.rn.Campaign(); err != nil {
		c.cfg.Logger.Warn("cannot campaign", "err", err)
	}
}

// SetLowPriority sets whether this replica has low election priority, as on a node in standby. It
// then campaigns later than the others, and is not chosen for a leadership transfer that names no
// target.
func (c *Core) SetLowPriority(lowPriority bool) { c.lowPriority = lowPriority }

// stagger returns a delay that keeps the followers of a dead leader from campaigning
// simultaneously. They campaign in order of ID, two ticks apart.
func (c *Core) stagger() int64 {
	rank := int64(0)
	for _, id := range c.members {
		if id < c.cfg.ID && id != c.state.lead {
			rank++
		}
	}
	return rank * 2 * c.tick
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
		c.election.gone = true
	}
	c.peer(id).gone = true
	c.rn.ReportUnreachable(id)
	c.tickSync()
	c.after()
}

// admitVote reports whether a vote request may be processed now. A promise to a member other than
// the candidate defers the request. A candidate chosen by the leader is processed immediately,
// because that leader has released its lease (DESIGN.md, "Leadership transfer").
func (c *Core) admitVote(m *Message) bool {
	if m.Index < c.memory.acked[m.From] {
		c.sendRolledBack(m.From)
	}
	if c.recover != 0 && !c.memory.rolledBack && !c.onlyOther(m.From) {
		return false // a vote or acknowledgement that this replica has forgotten may already have been counted
	}
	if string(m.Context) == campaignTransfer && m.Type == raftpb.MsgVote {
		return true
	}
	if c.now < c.lease.promisedUntil && c.lease.promisedTo != m.From {
		c.election.deferred = slices.DeleteFunc(c.election.deferred, func(d Message) bool { return d.From == m.From })
		c.election.deferred = append(c.election.deferred, *m)
		return false
	}
	c.forgetLeader(m)
	return true
}

// attachCommit adds this replica's commit position to a vote request or vote rejection: the index
// in Commit and its term in RejectHint. Raft uses neither field in those messages.
func (c *Core) attachCommit(m *Message) {
	commit := c.rn.BasicStatus().Commit
	if term, err := c.log.Term(commit); err == nil {
		m.Commit, m.RejectHint = commit, term
	}
}

// learnCommit consumes the commit position added by attachCommit. This resolves two deadlocks:
//
//   - This replica became a voter through an entry that it has but does not know to be committed.
//     The leader, previously the only voter, died with fewer entries in its log than it had sent.
//     This replica rightly denies it a vote, but does not campaign until it knows that it is a
//     voter.
//   - A candidate became the only voter through such an entry, and requests a vote from a former
//     voter with a longer log. The rejection informs it of the commit.
func (c *Core) learnCommit(m *Message) {
	index, term := m.Commit, m.RejectHint
	m.Commit, m.RejectHint = 0, 0
	if term == 0 || c.state.role == raft.StateLeader || c.state.lead != 0 || index <= c.rn.BasicStatus().Commit {
		return
	}
	if own, err := c.log.Term(index); err != nil || own != term {
		return
	}
	// Raft accepts a commit index only from the leader of the term, so pose as one and then make
	// Raft forget it.
	told := Message{Type: raftpb.MsgApp, From: m.From, To: c.cfg.ID, Term: c.state.term, Index: index, LogTerm: term, Commit: index}
	if err := c.rn.Step(told); err != nil {
		c.cfg.Logger.Debug("Raft ignored a commit index", "from", m.From, "err", err)
	}
	_ = c.rn.ForgetLeader()
}

// onlyOther reports whether the voters are exactly this replica and id. In that case id has all
// committed entries, because every commit required both, and may be elected with the vote of a
// replica that has lost its state.
func (c *Core) onlyOther(id uint64) bool {
	return len(c.voters[0]) == 2 && len(c.voters[1]) == 0 && c.inVoters(id) && c.inVoters(c.cfg.ID)
}

// forgetLeader lets Raft process a vote request even though it still believes in a leader. Raft's
// own lease counts ticks, and the promise that replaces it has expired.
func (c *Core) forgetLeader(m *Message) {
	if c.state.role == raft.StateFollower && c.state.lead != 0 && m.Term > c.state.term {
		_ = c.rn.ForgetLeader() // fails only with lease-based ReadIndex, which is disabled
	}
}

func (c *Core) takeDeferred() []Message {
	d := c.election.deferred
	c.election.deferred = nil
	return d
}

// stepDeferredVote processes a deferred vote request.
func (c *Core) stepDeferredVote(m Message) {
	c.forgetLeader(&m)
	c.step(m)
}
