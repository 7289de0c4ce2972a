package core

import (
	"maps"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// A member can be rolled back, by restoring a snapshot of its machine or an old backup of its
// directory. It then forgets its later acknowledgements, and could help elect a leader that is
// missing those entries. The other members therefore remember its acknowledgements for it
// (DESIGN.md, "A member that was rolled back").

// ackBroadcastInterval is how often a leader broadcasts each member's acknowledged index.
const ackBroadcastInterval = int64(100 * time.Millisecond)

// memory records the entries that this replica knows each other member to have acknowledged, and
// whether it has lost some that it acknowledged itself.
type memory struct {
	*member
	install *install

	// acked holds, for each other member, a committed index that is known to have been on that
	// member's disk. The index never exceeds the end of this replica's own log, so a member whose
	// log ends before it is also behind this replica.
	acked map[uint64]uint64
	// broadcastAt is when this leader last broadcast the acknowledged indexes. broadcastAcks holds
	// them for the heartbeats of the current tick.
	broadcastAt   int64
	broadcastAcks []ack
	// rolledBack means that this replica has fewer entries than it acknowledged. It is cleared when
	// recoverTerm returns to 0.
	rolledBack bool
	// powerLost means that the rollback is at most the loss of buffered entries.
	powerLost bool
	// ledTerm is the last term in which this process was the leader.
	ledTerm uint64
	// lossEntry is the first entry of the last term that this process started with
	// Config.LossEntry.
	lossEntry raftpb.Entry
	// forgetful disables the recording of acknowledgements, for tests; see Core.ForgetAcks.
	forgetful bool
	// diverged means that the other members have agreed on entries that conflict with entries
	// committed here.
	diverged bool
	// ballots holds the vote responses received in the current campaign. suspectVotes holds the
	// votes from rolled-back members, which do not count yet.
	ballots      map[uint64]ballot
	suspectVotes []raftpb.Message

	lag lag
}

// isRecovering reports whether this replica has yet to regain entries that it may have
// acknowledged.
func (mem *memory) isRecovering() bool { return mem.recoverTerm != 0 }

// ballot is the end of a voter's log, as sent with a vote or a vote rejection.
type ballot struct {
	kind            raftpb.MessageType
	term, lastIndex uint64
	// suspect means that the voter may have forgotten acknowledgements, and powerLost that only
	// buffered entries are concerned.
	suspect, powerLost bool
}

// Values of Vote in a vote response.
const (
	voterRolledBack = 1
	voterLostPower  = 2
)

// onTick periodically adds each member's acknowledged index to the heartbeats of the current
// tick, once the leader is ready.
func (mem *memory) onTick(ready bool) {
	mem.broadcastAcks = nil
	if mem.now-mem.broadcastAt < ackBroadcastInterval || !ready {
		return
	}

	mem.broadcastAt = mem.now
	commit := mem.rawNode.BasicStatus().Commit
	mem.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		// Only committed entries count, because a member may rightly lose others to a new leader.
		index := min(progress.Match, commit)
		mem.broadcastAcks = append(mem.broadcastAcks, ack{member: id, index: index})
		mem.remember(id, index)
	})
}

// remember records that another member has acknowledged the committed entries up to index.
func (mem *memory) remember(id, index uint64) {
	// With this cap, a member whose log ends before the index is also behind this replica. The rule
	// against rolled-back voters thus never keeps the best log from leading.
	index = min(index, mem.lastIndex)
	if mem.forgetful || id == mem.cfg.ID || index <= mem.acked[id] {
		return
	}

	if mem.acked == nil {
		mem.acked = make(map[uint64]uint64)
	}
	mem.acked[id] = index
}

// lostFiles reports whether this replica is recovering from the loss of its files, rather than from
// a rollback.
func (mem *memory) lostFiles() bool { return mem.isRecovering() && !mem.rolledBack }

// markRolledBack records that this replica is missing entries that it has acknowledged. From now on
// its vote counts only if no member can have a longer log than the candidate. The restriction lasts
// until its log has an entry from a later term, which proves that it has regained everything. The
// replica also moves to a term above any that it has seen, so that a leader with a stale record of
// its progress steps down and probes it again.
//
// A replica that is already recovering starts over, because it was rolled back into that recovery.
func (mem *memory) markRolledBack(term uint64) {
	if mem.isLeader() || mem.forgetful {
		return
	}

	// A replica that is recovering from the loss of its files keeps the stricter rules for that.
	lostFiles := mem.lostFiles()
	term = max(term, mem.state.term, mem.recoverTerm) + 1
	mem.recoverTerm = term
	mem.rolledBack = !lostFiles
	mem.powerLost = false

	mem.cfg.Logger.Error("this copy was rolled back to an earlier state, for example by a snapshot of its machine; "+
		"it is missing data that it acknowledged, and does not count until it has caught up", "last", mem.lastIndex)
	mem.event(WasRolledBack, term)
	mem.out.Appends = append(mem.out.Appends, AppendWork{Recover: term, RolledBack: mem.rolledBack})

	// Raft adopts the term of any message, but accepts responses only from members, and this
	// replica may have forgotten that it is one.
	mem.stepRaft(raftpb.Message{Type: raftpb.MsgForgetLeader, From: mem.cfg.ID, To: mem.cfg.ID, Term: term})
}

// limitCommit keeps a heartbeat from committing entries unless the log ends in an entry of the
// heartbeat's term. Raft assumes that the log still matches as far as it was acknowledged, but a
// rollback may have brought back entries that were since overwritten. A MsgApp checks that, and
// commits them instead.
func (mem *memory) limitCommit(msg *raftpb.Message) {
	if mem.lastTerm < msg.Term {
		msg.Commit = 0
	}
}

// denialTimeout is how long a member must keep rejecting an entry that it has acknowledged before
// the leader believes it. A single rejection may have been overtaken by the acknowledgement.
const denialTimeout = int64(time.Second)

// denial records since when a member has been rejecting an entry that it has acknowledged.
type denial struct {
	term, index uint64
	since       int64
}

// deniesAck reports whether the MsgAppResp msg shows this leader that its sender has lost an
// acknowledged entry. Raft never probes below such an entry, so only a new term helps.
func (mem *memory) deniesAck(msg *raftpb.Message) bool {
	rejectsThisLeader := msg.Reject && mem.isLeader() && msg.Term == mem.state.term
	if !rejectsThisLeader {
		return false
	}
	acknowledged := msg.Index != 0 && msg.Index == mem.rawNode.Status().Progress[msg.From].Match
	if !acknowledged {
		return false
	}

	denied := &mem.peer(msg.From).denial
	repeated := denied.term == msg.Term && denied.index == msg.Index
	if !repeated {
		*denied = denial{term: msg.Term, index: msg.Index, since: mem.now}
	}
	return mem.now-denied.since >= denialTimeout+mem.pacing.allowance()
}

// attachLogEnd adds the end of this replica's log, and whether it was rolled back, to a vote
// response, in fields that Raft does not use there. Index is one more than the last index, or 0 if
// that is unknown.
func (mem *memory) attachLogEnd(msg *raftpb.Message) {
	if term, err := mem.log.Term(mem.cfg.Log.LastIndex()); err == nil {
		msg.Index = mem.cfg.Log.LastIndex() + 1
		msg.LogTerm = term
	}

	switch {
	case mem.powerLost:
		msg.Vote = voterLostPower
	case mem.rolledBack:
		msg.Vote = voterRolledBack
	}
}

// admitBallot reports whether a vote response may be passed to Raft now, and records the end of the
// voter's log (its ballot). A rejection always passes. A vote from a member that may have lost
// acknowledged entries is suspect, and is held for releaseSuspectVotes. If the candidate itself has
// lost power, its own vote is suspect, so all votes are held.
func (mem *memory) admitBallot(msg *raftpb.Message) bool {
	// attachLogEnd has put the ballot into fields that Raft does not use, and must not see.
	answer := ballot{
		kind:      msg.Type,
		term:      msg.LogTerm,
		lastIndex: msg.Index,
		suspect:   msg.Vote != 0,
		powerLost: msg.Vote == voterLostPower,
	}
	msg.Index = 0
	msg.LogTerm = 0
	msg.Vote = 0

	campaigning := mem.state.role == raft.StateCandidate || mem.state.role == raft.StatePreCandidate
	if !campaigning {
		return true
	}

	// The response carries one more than the last index, or 0 if that is unknown (attachLogEnd).
	if answer.lastIndex == 0 {
		return msg.Reject || mem.trusts(answer)
	}
	answer.lastIndex--
	if answer.lastIndex < mem.acked[msg.From] {
		answer.suspect = true
		mem.sendRolledBack(msg.From)
	}

	countsNow := msg.Reject || mem.trusts(answer)

	// A late response must not stand for the voter's present log.
	if mem.isLate(msg) {
		return countsNow
	}

	if mem.ballots == nil {
		mem.ballots = make(map[uint64]ballot)
	}
	mem.ballots[msg.From] = answer

	if !countsNow {
		mem.suspectVotes = append(mem.suspectVotes, *msg)
	}
	return countsNow
}

// trusts reports whether a vote counts without waiting for the responses of all other voters.
func (mem *memory) trusts(vote ballot) bool { return !vote.suspect && !mem.powerLost }

// isLate reports whether a vote response belongs to another phase or term than that of this
// candidate or pre-candidate.
func (mem *memory) isLate(msg *raftpb.Message) bool {
	if mem.state.role == raft.StateCandidate {
		return msg.Type != raftpb.MsgVoteResp || msg.Term != mem.state.term
	}
	return msg.Type == raftpb.MsgVoteResp
}

// releaseSuspectVotes returns the votes that admitBallot has held, for the caller to pass to Raft.
// It does so only once all other voters have responded and none has a more up-to-date log than this
// candidate. No better candidate exists then, whatever the rolled-back members have lost.
func (mem *memory) releaseSuspectVotes() []raftpb.Message {
	votes := mem.suspectVotes
	if len(votes) == 0 {
		return nil
	}

	kind := votes[len(votes)-1].Type
	role := mem.rawNode.BasicStatus().RaftState
	preVoteOver := kind == raftpb.MsgPreVoteResp && role != raft.StatePreCandidate
	voteOver := kind == raftpb.MsgVoteResp && role != raft.StateCandidate
	if preVoteOver || voteOver {
		mem.suspectVotes = nil // the other votes were enough, or the election is lost
		return nil
	}
	if !mem.hasBestLog(kind) {
		return nil
	}

	anyRolledBack := slices.ContainsFunc(votes, func(vote raftpb.Message) bool {
		answer := mem.ballots[vote.From]
		return answer.suspect && !answer.powerLost
	})
	if anyRolledBack {
		mem.cfg.Logger.Warn("members were rolled back to an earlier state, and no other member has more data than "+
			"this one; data acknowledged since then may be missing", "members", len(votes))
		mem.event(NoNewerReplica, mem.state.term)
	}

	mem.suspectVotes = nil

	// Votes that are left from the other phase of the election do not count.
	return slices.DeleteFunc(votes, func(msg raftpb.Message) bool { return msg.Type != kind })
}

// hasBestLog reports whether all other voters have sent a response of the given kind, and none has
// a more up-to-date log than this candidate.
func (mem *memory) hasBestLog(kind raftpb.MessageType) bool {
	term, err := mem.log.Term(mem.lastIndex)
	if err != nil {
		return false
	}

	for _, voters := range mem.voters {
		for _, id := range voters {
			if id == mem.cfg.ID {
				continue
			}

			answer, ok := mem.ballots[id]
			answered := ok && answer.kind == kind
			longer := answer.term == term && answer.lastIndex > mem.lastIndex
			if !answered || answer.term > term || longer {
				return false
			}
		}
	}
	return true
}

// startTerm checks whether this new leader may be missing buffered entries, because a majority has
// lost power. If so, it prepares Config.LossEntry as the term's first entry, whose index is first
// (see stampLoss). Storing that entry is what ends a member's recovery, so no later leader can be
// elected without either having the entry or repeating this check.
func (mem *memory) startTerm(first uint64) {
	lastTerm, err := mem.log.Term(first - 1)
	hasAll := err == nil && lastTerm == mem.ledTerm // a leader has all entries of its own term
	mem.ledTerm = mem.state.term

	lost := !hasAll && slices.ContainsFunc(mem.voters[:], mem.mostLostPower)
	mem.forgetBallots()
	if !lost {
		return
	}

	mem.cfg.Logger.Error("most copies lost power at once; continuing with the longest log, "+
		"which may be missing the last acknowledged changes", "last", first-1)
	mem.event(MayHaveLost, mem.state.term)
	if mem.cfg.LossEntry != nil {
		mem.lossEntry = raftpb.Entry{Term: mem.state.term, Index: first, Data: mem.cfg.LossEntry()}
	}
}

// mostLostPower reports whether a majority of voters, according to this election, lost power.
func (mem *memory) mostLostPower(voters []uint64) bool {
	count := 0
	for _, id := range voters {
		lostHere := id == mem.cfg.ID && mem.powerLost
		if lostHere || mem.ballots[id].powerLost {
			count++
		}
	}
	return 2*count > len(voters)
}

// stampLoss puts the data of Config.LossEntry into the empty entry with which Raft has started this
// leader's term, if startTerm has found a possible loss and that entry is among entries.
func (mem *memory) stampLoss(entries []raftpb.Entry) {
	if len(entries) == 0 || mem.lossEntry.Index < entries[0].Index {
		return
	}
	offset := mem.lossEntry.Index - entries[0].Index
	if offset >= uint64(len(entries)) {
		return
	}

	entry := &entries[offset]
	if entry.Term == mem.lossEntry.Term && len(entry.Data) == 0 {
		entry.Data = mem.lossEntry.Data
	}
}

// forgetBallots resets the ballots for a new campaign.
func (mem *memory) forgetBallots() {
	mem.ballots = nil
	mem.suspectVotes = nil
}

// sendRolledBack notifies a member that it has fewer entries than it acknowledged.
func (mem *memory) sendRolledBack(to uint64) {
	mem.out.Messages = append(mem.out.Messages, raftpb.Message{
		Type:  MsgRolledBack,
		From:  mem.cfg.ID,
		To:    to,
		Term:  mem.state.term,
		Index: mem.acked[to],
	})
}

// stepRolledBack handles a MsgRolledBack, in which another voter says that this replica has
// acknowledged the entries up to msg.Index. A replica that is already recovering ignores the
// message. It gets one in every election, and would disrupt each election by raising the term.
func (c *Core) stepRolledBack(msg *raftpb.Message) {
	if c.isBlank() || c.memory.isRecovering() {
		return
	}

	if c.inVoters(msg.From) && msg.Index > c.lastIndex {
		c.memory.markRolledBack(msg.Term)
		c.afterStep()
	}
}

// contradicts reports whether a leader's message conflicts with entries applied here. That is
// possible only if enough members were rolled back to form a majority without the entries that they
// lost. This replica then stops participating.
func (mem *memory) contradicts(msg *raftpb.Message) bool {
	// A former leader's entries may rightly differ. During an installation, the log may not match
	// the applied state.
	if msg.Term < mem.state.term || mem.install.active || mem.install.resettingLog {
		return false
	}

	// Compare only applied entries. They are in the stable log, whereas committed entries may not
	// be there yet.
	differs := func(index, term uint64) bool {
		if index > mem.applied {
			return false
		}
		own, err := mem.log.Term(index)
		return err == nil && own != term
	}

	// Index and LogTerm describe the entry before those in the message.
	found := differs(msg.Index, msg.LogTerm)
	for i := range msg.Entries {
		if found || msg.Entries[i].Index > mem.applied {
			break
		}
		found = differs(msg.Entries[i].Index, msg.Entries[i].Term)
	}

	if found {
		mem.markDiverged(msg.From, msg.Term)
	}
	return found
}

// markDiverged stops this replica from participating, because the other members have agreed on
// entries that conflict with entries it has applied.
func (mem *memory) markDiverged(leader, term uint64) {
	mem.diverged = true
	mem.event(Diverged, term)
	mem.cfg.Logger.Error("this copy has data that the others are missing: "+
		"they were rolled back and continued without it; leaving the copy unchanged until an administrator decides",
		"applied", mem.applied, "leader", leader)
}

// Acked returns the acknowledged indexes that this replica remembers for the other members.
func (c *Core) Acked() map[uint64]uint64 { return maps.Clone(c.memory.acked) }

// ContradictsOffer reports whether an offered snapshot conflicts with the entries applied here. If
// it does, this replica is marked as diverged and stops participating. from is the sender, which is
// the leader of term, and past holds the terms of its entries up to index.
func (c *Core) ContradictsOffer(from, term, index uint64, past durable.TermHistory) bool {
	if c.isBlank() || c.install.incoming() {
		return false
	}

	// Neither a former leader nor a witness is trusted to stop this replica.
	if term < c.state.term || durable.IsWitness(from) {
		return false
	}

	// Two logs that agree on the term of an entry agree on all earlier ones, so one comparison is
	// enough.
	index = min(c.applied, index)
	theirs, known := past.At(index)
	own, err := c.log.Term(index)
	bothKnown := known && err == nil && index != 0
	if !bothKnown || own == theirs {
		return false
	}

	c.memory.markDiverged(from, term)
	c.afterStep()
	return true
}

// ForgetAcks injects a bug, to prove that the simulator's checks detect it: this member no longer
// remembers the other members' acknowledgements.
func (c *Core) ForgetAcks() { c.memory.forgetful = true }

// admitHeartbeat reports whether a MsgHeartbeat may be passed to Raft. If the heartbeat shows that
// this replica has lost acknowledged entries, the replica is marked as rolled back instead.
func (mem *memory) admitHeartbeat(msg *raftpb.Message) bool {
	// If the leader of this term sends a commit index beyond the end of this log, its record of
	// this replica predates a disk loss or rollback. A heartbeat from an earlier term is still
	// passed on, so that its sender learns the current term, steps down and discards its stale
	// progress (DESIGN.md, "A blank replica").
	if msg.Commit > mem.lastIndex && msg.Term >= mem.state.term {
		mem.markRolledBack(msg.Term)
		return false
	}

	mem.limitCommit(msg)
	return true
}

// markStable records that the stable log ends in an entry of term, which may end a recovery.
func (mem *memory) markStable(term uint64) {
	if mem.isRecovering() && term >= mem.recoverTerm {
		mem.recoverTerm = 0
		mem.rolledBack = false
		mem.powerLost = false
	}
}

// forgetPeers drops the records of former members. The initial members keep their entries in peers.
func (mem *memory) forgetPeers() {
	for id := range mem.peers {
		keep := slices.Contains(mem.members, id) || slices.Contains(mem.cfg.Peers, id)
		if !keep {
			delete(mem.peers, id)
		}
	}
	maps.DeleteFunc(mem.acked, func(id, _ uint64) bool { return !slices.Contains(mem.members, id) })
}
