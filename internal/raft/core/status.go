package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// Role is a replica's role in its group.
type Role uint8

// The roles.
const (
	// RoleBlank means that the replica has lost its state and is waiting for replies from all other
	// members.
	RoleBlank Role = iota
	RoleFollower
	RoleCandidate
	RoleLeader
)

// String returns the name of the role.
func (r Role) String() string {
	names := [...]string{"blank", "follower", "candidate", "leader"}
	return names[int(r)%len(names)]
}

// Status describes a replica at one moment.
type Status struct {
	ID     transport.MemberID
	Role   Role
	Term   uint64
	Leader transport.MemberID // 0 if unknown
	// First and Last are the bounds of the log. Commit is the last index known to be on a majority,
	// and Applied is the state machine's applied index.
	First, Last, Commit, Applied uint64
	// Serving reports whether the replica may answer requests. LeaseNS is the remaining lease time.
	Serving bool
	LeaseNS int64
	// Timing is the timing in force, and Floor is the timing of a calm group.
	Timing, Floor Timing
	// Transferring means that a leadership transfer is in progress.
	Transferring bool
	// NeedsSnapshot means that the state machine has no valid state. Recovering means that the
	// replica lost its files or was rolled back, so that its part in elections is restricted until
	// its log has caught up.
	NeedsSnapshot, Recovering bool
	// RolledBack means that the replica is recovering because it was rolled back. Ahead means that
	// it has committed entries that the other members lost in a rollback.
	RolledBack, Ahead bool
	// PowerLost means that the rollback is at most the loss of buffered entries.
	PowerLost bool
	// Buffering means that this replica is the leader, and that acknowledged entries may not be
	// durable on a majority.
	Buffering bool
	// Voters and Learners are the configuration as of entry ConfIndex. If Joint is set, the group
	// is changing its voters, Outgoing lists the previous voters, and decisions require a majority
	// of both sets.
	Voters, Outgoing, Learners []transport.MemberID
	Joint                      bool
	ConfIndex                  uint64
	// SelfSufficient means that this replica is the leader, and that former members may be deleted.
	SelfSufficient bool
	// Complete means that this replica has all data. AwaitsReports means that it has only just
	// become the leader, and that PeerStatus.Complete may be unset for lack of an answer.
	Complete, AwaitsReports bool
	// LowPriority is set by SetLowPriority.
	LowPriority bool
	// Out lists the data members that may be missing committed entries, in a group with a witness.
	// It is based on the log and, on the leader, also on the leader's own tracking. OneCopy means
	// that the newest data is on only one replica, so losing that replica loses data. InSync means
	// that every data member has all committed entries.
	Out             []transport.MemberID
	OneCopy, InSync bool
	Peers           []PeerStatus
	// DiskHangsNS is how long the log's disk or the state machine has made no progress on pending
	// work.
	DiskHangsNS int64
	// DiskLatencyNS is the typical duration of a write to the log's disk.
	DiskLatencyNS int64
	// MissedTicks counts the ticks since startup that were at least one tick late. The driver fills
	// it in.
	MissedTicks uint64
	Installing  bool
	// InstalledBytes is the number of snapshot bytes received.
	InstalledBytes int64
	// Applying means that the state machine has been given entries that it has not finished.
	Applying bool
}

// PeerStatus is a replica's view of another member. Most fields are known only on the leader.
type PeerStatus struct {
	ID transport.MemberID
	// Active means that a message from the member arrived within the election timeout. SeenNS is
	// the time since its last message, or -1 if there was none.
	Active bool
	SeenNS int64
	Voter  bool
	// Learner means that the member receives all entries but has no vote, as a new member does
	// until it has caught up.
	Learner bool
	// Witness means that the member stores no data.
	Witness bool
	// Match is the last index known to be in the member's log, Lag is the number of entries that it
	// is missing, and Applied is its applied index.
	Match, Lag, Applied uint64
	// InSync means that the member receives entries as they are appended and has all committed
	// entries, except very recent entries that a majority committed without it.
	InSync bool
	// Upstream is the follower that passes a stream of entries on to the member, or 0.
	Upstream      transport.MemberID
	Snapshot      bool // a snapshot is being sent to the member
	SnapshotBytes int64
	// SnapshotLeftNS is the estimated time until the snapshot is sent, or 0 if unknown.
	SnapshotLeftNS int64
	NeedsSnapshot  bool
	Recovering     bool
	Blank          bool
	// Ready means that Raft could transfer leadership to the member. The caller decides whether
	// that is advisable.
	Ready bool
	// LowPriority means that the member has low election priority.
	LowPriority bool
	// DiskHangs means that the member's disk or state machine is making no progress on pending
	// work, so it can neither follow nor lead.
	DiskHangs bool
	// DiskDistrusted means that, within the last minute, the member's disk was hung or several
	// leaders in a row have resigned, the last one over its disk.
	DiskDistrusted bool
	// Complete means that the member responds and is known to have all data.
	Complete bool
	// Incomplete is the member's Config.Incomplete, which is only one reason not to be Complete.
	Incomplete bool
	// Report is the value that the member passed to SetReport.
	Report []byte
}

// Status describes the replica at now.
func (c *Core) Status(now int64) Status {
	status := Status{
		ID:            transport.MemberID(c.cfg.ID),
		Role:          c.Role(),
		Term:          c.state.term,
		Leader:        transport.MemberID(c.state.lead),
		First:         c.cfg.Log.FirstIndex(),
		Last:          c.lastIndex,
		Applied:       c.applied,
		Serving:       c.Serving(now),
		Timing:        c.pacing.timing,
		Floor:         c.pacing.floor,
		Transferring:  c.handover.active,
		NeedsSnapshot: c.install.needed,
		Recovering:    c.memory.isRecovering(),
		RolledBack:    c.memory.rolledBack,
		Ahead:         c.memory.diverged,
		Installing:    c.install.active,
		Applying:      c.install.pendingApplies > 0,
		Voters:        c.Voters(),
		Outgoing:      durable.MemberIDs(c.voters[1]),
		Learners:      durable.MemberIDs(c.conf.Learners),
		Joint:         c.conf.Joint(),
		ConfIndex:     c.confIndex,
		LowPriority:   c.lowPriority,
		DiskHangsNS:   c.disk.stalledFor(now),
		DiskLatencyNS: c.disk.avgLatency,
	}
	if end := c.ServingUntil(); end > now {
		status.LeaseNS = end - now
		if end == forever {
			status.LeaseNS = int64(c.pacing.timing.Lease)
		}
	}
	if c.isBlank() {
		return status
	}

	status.Commit = c.rawNode.BasicStatus().Commit
	status.SelfSufficient = c.Leads() && c.selfSufficient()
	status.Complete = c.install.ownCopyComplete()
	status.PowerLost = c.memory.powerLost
	status.Buffering = c.buffer.atRisk()
	status.OneCopy = c.conf.Alone
	if len(c.witnesses) > 0 {
		status.Out = durable.MemberIDs(c.insync.outOfSyncVoters())
		status.InSync = len(status.Out) == 0
		status.OneCopy = len(c.insync.dataVoters())-len(status.Out) <= 1
	}

	status.Peers = slices.Grow(status.Peers, max(len(c.members)-1, 0))
	for _, id := range c.members {
		if id != c.cfg.ID {
			status.Peers = append(status.Peers, c.peerStatus(now, id))
		}
	}

	if status.Role == RoleLeader {
		status.AwaitsReports = c.lease.awaitsReports(now)
		c.rawNode.WithProgress(func(id uint64, typ raft.ProgressType, progress tracker.Progress) {
			ready := c.handover.canTakeOver(now, id, typ, &progress, flagsMild)
			complete := c.install.hasAllData(now, id, &progress)
			keepsUp := c.insync.keepsUp(now, id) || c.cascade.keepsUp(id)
			status.addProgress(transport.MemberID(id), &progress, keepsUp, ready, complete)
		})
	}
	return status
}

// addProgress adds the leader's view of a member's log to s. keepsUp means that the member is
// missing at most very recent entries, ready that it could take over, and complete that it has all
// data.
func (s *Status) addProgress(id transport.MemberID, progress *tracker.Progress, keepsUp, ready, complete bool) {
	for i := range s.Peers {
		peer := &s.Peers[i]
		if peer.ID != id {
			continue
		}
		peer.Match = progress.Match
		peer.Ready = ready
		peer.Complete = complete

		// Indexes before the start of the log do not count as lag, because a restored volume
		// starts at a high index.
		reached := max(progress.Match, s.First-1)
		peer.Lag = s.Last - min(s.Last, reached)

		replicating := peer.Active && progress.State == tracker.StateReplicate
		current := progress.Match >= s.Commit || keepsUp
		peer.InSync = replicating && current && !peer.NeedsSnapshot
	}
}

// peerStatus describes another member, except for the fields that addProgress sets.
func (c *Core) peerStatus(now int64, id uint64) PeerStatus {
	status := PeerStatus{
		ID:      transport.MemberID(id),
		SeenNS:  -1, // unless it has been heard from
		Voter:   c.inVoters(id),
		Learner: slices.Contains(c.conf.Learners, id),
		Witness: durable.IsWitness(id),
	}

	if peer := c.peers[id]; peer != nil && peer.lastSeen != 0 {
		status.SeenNS = now - peer.lastSeen
		status.Active = status.SeenNS < c.pacing.electionTimeout()
		status.Blank = peer.blank
		status.Applied = peer.report.applied
		status.Report = peer.report.report
		status.NeedsSnapshot = peer.report.has(flagNeedsSnapshot)
		status.Recovering = peer.report.has(flagRecovering)
		status.LowPriority = peer.report.has(flagLowPriority)
		status.Incomplete = peer.report.has(flagIncomplete)
		status.DiskHangs = peer.report.has(flagDiskHangs)
		status.DiskDistrusted = c.handover.distrustsDisk(now, peer)
	}

	status.Snapshot = c.install.sendsTo(id)
	status.Upstream = transport.MemberID(c.cascade.upstream(id))
	return status
}

// HasAllAcknowledged reports whether a running member is known to have everything that its group
// ever acknowledged, even though it can no longer reach the others. That is the case in a group of
// two that has never had other members, because every majority included this member. In addition,
// the log must end in an entry of the current term, and that term must be later than openedTerm,
// the term in which the log was opened. This proves that the member has caught up even if its files
// were rolled back before it started (DESIGN.md, "The last copy").
func HasAllAcknowledged(status *Status, log durable.LogReader, openedTerm uint64) (bool, error) {
	last := log.LastIndex()
	inEveryMajority := len(status.Voters) <= 2 && status.ConfIndex == 0
	newTermSinceOpen := status.Term > openedTerm
	if !inEveryMajority || !newTermSinceOpen {
		return false, nil
	}
	if term, err := log.Term(last); err != nil || term != status.Term {
		return false, err
	}

	// ConfIndex covers only applied changes, so the rest of the log is searched for others.
	changes := false
	err := durable.ScanChanges(log, status.Applied+1, last, func(*raftpb.Entry) error {
		changes = true
		return nil
	})
	if err != nil {
		return false, err
	}
	return !changes, nil
}

// Role returns this replica's role.
func (c *Core) Role() Role {
	switch {
	case c.isBlank():
		return RoleBlank
	case c.isLeader():
		return RoleLeader
	case c.state.role == raft.StateFollower:
		return RoleFollower
	}
	return RoleCandidate
}

// Leader returns the member that this replica knows as the leader, or 0.
func (c *Core) Leader() uint64 { return c.state.lead }

// LastIndex returns the index of the last entry, stable or not.
func (c *Core) LastIndex() uint64 { return c.lastIndex }

// Applied returns the last index reported to ApplyDone or EndInstall.
func (c *Core) Applied() uint64 { return c.applied }

// Voters returns the sorted voters, or the initial members while this replica is blank.
func (c *Core) Voters() []transport.MemberID {
	if c.isBlank() {
		return durable.MemberIDs(c.cfg.Peers)
	}
	return durable.MemberIDs(c.voters[0])
}
