package core

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// install tracks the snapshots being sent, the snapshot being received, and the entries that are
// held back until it is installed.
type install struct {
	*member

	// active means that a snapshot is being received. In the meantime this replica neither applies
	// entries nor campaigns, but it appends and votes as usual.
	active bool
	// sender is the member that sends it, and progressAt is when data last arrived. aborted means
	// that the installation was aborted but has not ended yet.
	sender     uint64
	progressAt int64
	aborted    bool
	// needed means that the state machine has no valid state, so nothing can be applied until a
	// snapshot arrives.
	needed bool
	// unfinished, if not nil, is the snapshot whose installation left the state machine invalid.
	unfinished *durable.SnapshotMeta
	// heldWork is the apply work that waits until both active and needed are false.
	heldWork []ApplyWork
	// resettingLog means that the log has not yet been reset to the most recently installed
	// snapshot.
	resettingLog bool
	// pendingApplies counts the apply work items that are handed out and not yet done.
	pendingApplies int
	// sends has an entry for each member that is being sent a snapshot. The value is the index
	// after which the log must be retained for that member.
	sends map[uint64]uint64
}

const (
	// maxSnapshotSends is the maximum number of snapshots that a leader sends concurrently.
	maxSnapshotSends = 2
	// snapshotRetry is how long a leader waits after a failed snapshot.
	snapshotRetry = time.Second
	// installStall is how long a snapshot may make no progress once its sender is no longer the
	// leader.
	installStall = time.Second
	// silentAfter is how long a member must be silent before the log is cut back to the smaller of
	// its limits. It is much longer than an election timeout, because a mistake costs a snapshot.
	silentAfter = 10 * time.Second
)

// source tells Raft the index at which a snapshot is available, which is always the state
// machine's applied index. The actual snapshot is taken once the receiver is connected, so it has
// this index or a higher one.
func (in *install) source() (raftpb.Snapshot, error) {
	if len(in.sends) >= maxSnapshotSends || in.applied == 0 || in.needed {
		return raftpb.Snapshot{}, raft.ErrSnapshotTemporarilyUnavailable
	}
	term, err := in.log.Term(in.applied)
	if err != nil {
		return raftpb.Snapshot{}, raft.ErrSnapshotTemporarilyUnavailable
	}

	meta := raftpb.SnapshotMetadata{Index: in.applied, Term: term, ConfState: in.conf.Raft()}
	return raftpb.Snapshot{Metadata: meta}, nil
}

// offer sends a snapshot to a member whose log is intact but whose state machine is invalid. Raft
// sees only the log, and would never send one.
func (in *install) offer(to uint64) {
	if !slices.Contains(in.members, to) {
		return
	}
	if _, busy := in.sends[to]; busy {
		return
	}

	canSend := !in.needed && len(in.sends) < maxSnapshotSends
	if !canSend || in.now < in.peer(to).snapshotRetryAt {
		return
	}
	in.send(to)
}

// send asks the driver to send a snapshot to a member.
func (in *install) send(to uint64) {
	if _, busy := in.sends[to]; busy {
		// Raft has given up on a snapshot that is still being sent. It checks again when that send
		// completes.
		return
	}

	in.sends[to] = in.applied // KeepFrom retains the log after this index
	in.out.Snapshots = append(in.out.Snapshots, SnapshotWork{To: to, Term: in.state.term, Index: in.applied})
}

// SnapshotMeta returns the metadata of a snapshot that the state machine took at index. It fails if
// ApplyDone has not yet reported index (the caller should retry), or if index is no longer in the
// log.
func (c *Core) SnapshotMeta(index uint64) (durable.SnapshotMeta, error) {
	if index > c.applied {
		return durable.SnapshotMeta{}, fmt.Errorf("replica: entry %d is being applied", index)
	}
	term, err := c.log.Term(index)
	if err != nil {
		return durable.SnapshotMeta{}, fmt.Errorf("term of entry %d: %w", index, err)
	}
	return durable.SnapshotMeta{Index: index, Term: term, Conf: c.conf, ConfIndex: c.confIndex}, nil
}

// SnapshotDone reports the end of the SnapshotWork for the member to. ok says whether that member
// has installed the snapshot.
func (c *Core) SnapshotDone(now int64, to uint64, ok bool) {
	c.now = now
	delete(c.install.sends, to)

	status := raft.SnapshotFinish
	if !ok {
		status = raft.SnapshotFailure
		c.peer(to).snapshotRetryAt = now + int64(snapshotRetry)
	}

	// Even after a failure the member may have the snapshot, if only its confirmation was lost.
	if c.cfg.Incomplete != nil && !durable.IsWitness(to) {
		c.peer(to).noteInstalled(now)
	}
	c.rawNode.ReportSnapshot(to, status)
	c.afterStep()
}

// BeginInstall asks whether a snapshot may be received from the member from, which is the leader of
// term. index is the lowest index that the snapshot may have. If the result is nil, no entries are
// handed out for applying until EndInstall. The caller waits until Installable returns true, and
// then installs the snapshot.
func (c *Core) BeginInstall(now int64, from, term, index uint64) error {
	c.now = now
	switch {
	case c.isBlank() || !c.cfg.validSender(from) || c.pair.isolated():
		return fmt.Errorf("%w: not participating yet", ErrSnapshotRefused)
	case durable.IsWitness(from):
		return fmt.Errorf("%w: a witness may not send full copies", ErrSnapshotRefused)
	case len(c.install.sends) > 0:
		return fmt.Errorf("%w: still sending a full copy", ErrSnapshotRefused)
	case c.install.active:
		return fmt.Errorf("%w: another full copy is being installed", ErrSnapshotRefused)
	case c.install.resettingLog:
		// Meta.Installing must be kept until the log is reset, or a restart cannot tell what the
		// state machine holds.
		return fmt.Errorf("%w: the log has not been reset to the previous full copy yet", ErrSnapshotRefused)
	case term < c.state.term:
		return fmt.Errorf("%w: it is from term %d, but the current term is %d", ErrSnapshotRefused, term, c.state.term)
	case c.isLeader():
		return fmt.Errorf("%w: this is the leader", ErrSnapshotRefused)
	case index <= c.applied && !c.install.needed:
		// The leader would keep offering snapshots unless it learns how far this replica is.
		c.install.sendMatch(from, term)
		return fmt.Errorf("%w: entry %d is already applied", ErrSnapshotRefused, c.applied)
	}

	// Raft does not hand out entries twice, so the snapshot must cover those that skipHeldWork has
	// discarded.
	if done := c.rawNode.BasicStatus().Applied; index < done {
		return fmt.Errorf("%w: the log only continues after entry %d", ErrSnapshotRefused, done)
	}

	c.install.active = true
	c.install.sender = from
	c.install.progressAt = now
	c.install.aborted = false
	c.RevokeVouchers() // the snapshot may skip a period in which the group had different voters
	return nil
}

// skipHeldWork discards the committed entries that an invalid state machine cannot apply, except
// for their membership changes. This replica may be the only one that can be elected, and needs
// those changes to campaign and to find a successor. The next snapshot must cover the skipped
// entries, so this is done only while no other leader is adding more.
func (c *Core) skipHeldWork() {
	install := &c.install
	for install.needed && !install.active && len(install.heldWork) > 0 {
		if c.now < c.election.campaignAt {
			return // the election timer has not expired, so there may be a leader
		}

		work := install.heldWork[0]
		install.heldWork = slices.Delete(install.heldWork, 0, 1)

		for i := range work.Entries {
			if entry := &work.Entries[i]; entry.Type != raftpb.EntryNormal {
				c.applyConf(entry)
			}
		}

		// The responses tell Raft that the entries are applied, without which it would not
		// campaign.
		for _, msg := range work.responses {
			c.stepOwn(msg)
		}
		c.afterStep()
	}
}

// learnUnfinished makes a leader adopt the commit position in the heartbeat response msg, which is
// that of a snapshot that the sender has installed in part. The sender cannot continue with an
// older snapshot, and the leader may be unable to commit without the sender. Raft lets only a
// follower adopt a commit index, so the leader steps down and campaigns again. The result reports
// whether the leader has stepped down.
func (c *Core) learnUnfinished(msg *raftpb.Message) bool {
	leadsTerm := c.isLeader() && msg.Term == c.state.term
	// In a heartbeat response, RejectHint carries the term of the entry at Commit.
	if !leadsTerm || !c.election.hasUncommitted(msg.Commit, msg.RejectHint) {
		return false
	}

	c.stepDown()
	c.election.learnCommit(msg)
	c.election.campaignSoon()
	return true
}

// InstallProgressed records that more snapshot data has arrived.
func (c *Core) InstallProgressed(now int64) { c.install.progressAt = now }

// onTick aborts a stalled snapshot, for example from a sender whose disk is hung, once there
// is a different leader. The new leader sends its own snapshot as soon as the stalled installation
// has ended.
func (in *install) onTick() {
	if !in.active || in.aborted {
		return
	}

	otherLeader := in.state.lead != 0 && in.state.lead != in.sender
	stalled := in.now-in.progressAt >= in.pacing.stretched(installStall)
	if otherLeader && stalled {
		in.aborted = true
		in.out.StopInstall = true
	}
}

// sendMatch reports this replica's log position to the leader, as Raft does when it receives a
// snapshot that it does not need. Otherwise a leader that wrongly believes this log to be empty
// would offer snapshots forever. That can happen because Raft makes an old leader step down with an
// empty MsgAppResp: if the old leader is then elected in that message's term, it treats the message
// as an acknowledgement of index 0. Core.admit drops such a message; this is a second
// line of defense.
func (in *install) sendMatch(leader, term uint64) {
	if term != in.state.term || leader != in.state.lead {
		return
	}
	in.out.Messages = append(in.out.Messages, raftpb.Message{
		Type:  raftpb.MsgAppResp,
		From:  in.cfg.ID,
		To:    leader,
		Term:  term,
		Index: in.applied,
	})
}

// Installable reports whether the snapshot can be installed now, which requires all outstanding
// apply work to be done.
func (c *Core) Installable() bool { return c.install.active && c.install.pendingApplies == 0 }

// EndInstall completes an installation started by BeginInstall. If meta is not nil, the state
// machine is now at meta.Index. If meta is nil, the installation failed. In that case applied is
// the state machine's applied index (0 if it has no state left), and begun is Meta.Installing: once
// a snapshot has started to overwrite the state, not even an empty state is valid. from is the
// snapshot's sender.
func (c *Core) EndInstall(
	now int64, from uint64, meta *durable.SnapshotMeta, applied uint64, begun *durable.SnapshotMeta,
) {
	c.now = now
	c.install.active = false

	failed := meta == nil
	if failed {
		overwritten := applied == 0 && begun != nil
		if applied < c.applied || overwritten {
			c.install.needed = true
			c.install.unfinished = begun
			c.applied = 0
		}
		c.afterStep()
		return
	}

	c.install.needed = false
	c.install.unfinished = nil
	c.applied = max(c.applied, meta.Index)

	// The membership is set first, because appendWork records it when Raft resets the log.
	formerConf := c.conf
	formerConfIndex := c.confIndex
	c.conf = meta.Conf
	c.confIndex = meta.ConfIndex
	if resetsLog := c.stepSnapshot(from, meta); !resetsLog {
		// The log already contains the snapshot's index. Raft commits up to that index, and the
		// membership changes arrive as entries.
		c.conf = formerConf
		c.confIndex = formerConfIndex
	}
	c.membersChanged()
}

// stepSnapshot tells Raft about an installed snapshot, and reports whether Raft resets the log to
// it.
func (c *Core) stepSnapshot(from uint64, meta *durable.SnapshotMeta) bool {
	snapshot := &raftpb.Snapshot{
		Metadata: raftpb.SnapshotMetadata{Index: meta.Index, Term: meta.Term, ConfState: meta.Conf.Raft()},
	}
	msg := raftpb.Message{Type: raftpb.MsgSnap, From: from, To: c.cfg.ID, Term: c.state.term, Snapshot: snapshot}

	// Raft treats the sender as the leader of the term. That is safe because a snapshot is
	// committed state, regardless of the current leader. If the leader is a different member, Raft
	// is then told to forget the sender.
	leader := c.state.lead
	if err := c.rawNode.Step(msg); err != nil {
		panic(fmt.Sprintf("replica: Raft refused a full copy: %v", err))
	}
	if leader != from {
		_ = c.rawNode.ForgetLeader() // the next heartbeat identifies the leader
	}

	before := len(c.out.Appends)
	c.afterStep()
	return slices.ContainsFunc(c.out.Appends[before:], func(work AppendWork) bool { return work.Snapshot != nil })
}

// KeepFrom returns the lowest index that the log must retain. This replica itself no longer needs
// the entries up to index, but other members may. limit and hardLimit are indexes that bound how
// far back entries are kept for those members, and hardLimit is at most limit.
//
// Any member may hold the log back as far as limit. The receivers of snapshots and the members that
// respond may hold it back as far as hardLimit, so that they do not need one snapshot after
// another. A leader with low priority applies hardLimit to all members, because it may be too
// damaged to send a snapshot.
func (c *Core) KeepFrom(index, limit, hardLimit uint64) uint64 {
	keep := index + 1
	for _, after := range c.install.sends {
		// The snapshot may have a higher index than the offer, so a part of the log can still help.
		needed := max(after+1, hardLimit)
		keep = min(keep, needed)
	}
	if c.isBlank() {
		return keep
	}

	// Right after a snapshot is installed, Raft has not yet seen all applied entries and still
	// reads them.
	keep = min(keep, c.rawNode.BasicStatus().Applied+1)
	if !c.isLeader() {
		return keep
	}

	status := c.rawNode.Status()
	first := c.cfg.Log.FirstIndex()
	for _, id := range c.members {
		progress, ok := status.Progress[id]
		if !ok || id == c.cfg.ID {
			continue
		}

		firstUnacked := progress.Match + 1
		if firstUnacked >= limit {
			keep = min(keep, firstUnacked)
		}

		next := firstUnacked
		if firstUnacked < first {
			next = progress.Next // Match lags until the member has acknowledged a snapshot or a probe
		}
		getsHardLimit := c.install.responds(id) || c.lowPriority
		if getsHardLimit && next >= max(first, hardLimit) {
			keep = min(keep, next)
		}
	}
	return keep
}

// responds reports whether a member has sent anything within silentAfter.
func (in *install) responds(id uint64) bool {
	peer := in.peers[id]
	if peer == nil || peer.gone {
		return false
	}
	return peer.lastSeen != 0 && in.now-peer.lastSeen < in.pacing.stretched(silentAfter)
}

// incoming reports whether a snapshot is about to replace this replica's state or log: one is
// needed, is being received, or has been installed and the log is not reset yet.
func (in *install) incoming() bool { return in.needed || in.active || in.resettingLog }
