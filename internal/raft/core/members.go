package core

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// ErrBadMembers is returned for an invalid set of members.
var ErrBadMembers = errors.New("replica: invalid membership")

// maxCatchUpLag is the number of entries that a learner may be missing when it becomes a voter. It
// allows for entries in flight, which arrive shortly.
const maxCatchUpLag = 1024

// MemberChange drives a leader from the current membership to the desired one. New members join as
// learners. Once they have caught up, one change swaps the voters, through a joint configuration if
// more than one voter changes. After leaving the joint configuration, the leader waits until the
// remaining members know the result. A MemberChange holds no essential state: any leader can start
// a new one at any point, and it continues from the group's current configuration.
type MemberChange struct {
	core         *Core
	wantedVoters []uint64 // sorted
	term         uint64
	// awaitedIndex is an index that must be applied before the next step.
	awaitedIndex uint64
}

// ChangeState is the progress of a MemberChange.
type ChangeState struct {
	// Done means that the voters are the desired set, there are no other members, all active
	// members know this, and the former members are no longer needed.
	Done bool
	// HandTo, if not 0, is the member to which leadership must be transferred before the change can
	// continue, because this member is being removed.
	HandTo uint64
}

// NewMemberChange returns a change that makes want the set of voters. Advance drives it.
func (c *Core) NewMemberChange(want []uint64) (*MemberChange, error) {
	want = slices.Clone(want)
	slices.Sort(want)
	distinct := slices.Compact(slices.Clone(want))
	switch {
	case len(want) == 0:
		return nil, fmt.Errorf("%w: it would have no members", ErrBadMembers)
	case want[0] == 0 || len(distinct) != len(want):
		// 0 is not a valid ID, and would have been sorted to the front.
		return nil, fmt.Errorf("%w: %v", ErrBadMembers, want)
	}

	witnesses := 0
	for _, id := range want {
		if durable.IsWitness(id) {
			witnesses++
		}
	}
	if witnesses == len(want) || witnesses > 1 {
		return nil, fmt.Errorf(
			"%w: %v: %d of %d members are witnesses; at most one witness is allowed, in addition to data members",
			ErrBadMembers, want, witnesses, len(want))
	}

	if !c.Leads() {
		return nil, ErrNotLeader
	}
	return &MemberChange{core: c, wantedVoters: want, term: c.state.term}, nil
}

// Leads reports whether this replica may take proposals.
func (c *Core) Leads() bool { return !c.isBlank() && c.isLeader() && c.lease.ready }

// Advance performs the steps that are possible now. It must be called again after every event until
// it is done or fails.
func (m *MemberChange) Advance(now int64) (ChangeState, error) {
	core := m.core
	core.now = now
	if !core.Leads() || core.state.term != m.term {
		return ChangeState{}, ErrNotLeader
	}
	if core.applied < m.awaitedIndex {
		return ChangeState{}, nil
	}

	if core.conf.Joint() {
		// Raft normally leaves a joint configuration automatically. If a transfer was in progress
		// at that moment, it waits for the next entry, so propose leaving explicitly. This is safe
		// because Raft never leaves twice.
		return ChangeState{}, m.propose(raftpb.ConfChangeV2{})
	}

	if changes := m.learnerChanges(); len(changes) > 0 {
		return ChangeState{}, m.propose(raftpb.ConfChangeV2{Changes: changes})
	}
	if !m.learnersCaughtUp() || m.needsLeavers() {
		return ChangeState{}, nil
	}

	goal := m.wantedVoters
	if !slices.Contains(goal, core.cfg.ID) {
		// This leader is being removed, so a member that stays must take over and finish the
		// change.
		stays := func(id uint64) bool { return slices.Contains(m.wantedVoters, id) && !durable.IsWitness(id) }
		out := core.insync.outOfSyncVoters()
		staysInSync := func(id uint64) bool { return stays(id) && !slices.Contains(out, id) }
		if to := core.handover.bestSuccessor(flagLowPriority, staysInSync); to != 0 {
			return ChangeState{HandTo: to}, nil
		}
		if slices.ContainsFunc(core.conf.Voters, stays) {
			return ChangeState{}, nil // wait for a remaining voter to get in sync
		}

		// None of the desired data members is a voter yet. Keep this replica as a voter and as the
		// leader until they are.
		goal = append(slices.Clone(goal), core.cfg.ID)
	}

	if changes := m.voterChanges(goal); len(changes) > 0 {
		return ChangeState{}, m.propose(raftpb.ConfChangeV2{Changes: changes})
	}
	return ChangeState{Done: m.confKnown() && core.selfSufficient()}, nil
}

// selfSufficient reports whether this leader's group can do without its former members. An election
// may need them until a majority of the voters has stored the configuration. They may also have the
// only copies of some data, because a snapshot can make the remaining members incomplete after
// needsLeavers has let the change begin.
func (c *Core) selfSufficient() bool {
	stored := 0
	for _, id := range c.conf.Voters {
		peer := c.peers[id]
		storedHere := id == c.cfg.ID && c.stableConfIndex >= c.confIndex
		storedByPeer := peer != nil && peer.report.confIndex >= c.confIndex
		if storedHere || storedByPeer {
			stored++
		}
	}
	return 2*stored > len(c.conf.Voters) && c.install.ownCopyComplete()
}

// propose proposes one step, and makes Advance wait until it is applied.
func (m *MemberChange) propose(change raftpb.ConfChangeV2) error {
	if err := m.core.ProposeConfChange(m.core.now, change); err != nil {
		return err
	}

	// If Raft rejected the change, this is the empty entry appended in its place, and Advance tries
	// again once it is applied.
	m.awaitedIndex = m.core.lastIndex
	return nil
}

// MembersOn returns the members hosted on a node, including the leader if it is there. There is
// usually one.
func (c *Core) MembersOn(node uint64) []uint64 {
	// The leader may have been added by a change that this replica has not applied yet.
	ids := append(slices.Clone(c.members), c.state.lead)
	ids = slices.DeleteFunc(ids, func(id uint64) bool { return transport.MemberID(id).Node() != node })
	slices.Sort(ids)
	return slices.Compact(ids)
}

// learnerChanges returns the changes that add future voters as learners and remove learners that
// are no longer wanted.
func (m *MemberChange) learnerChanges() []raftpb.ConfChangeSingle {
	var changes []raftpb.ConfChangeSingle
	conf := &m.core.conf
	for _, id := range m.wantedVoters {
		isMember := slices.Contains(conf.Voters, id) || slices.Contains(conf.Learners, id)
		if !isMember {
			changes = append(changes, raftpb.ConfChangeSingle{Type: raftpb.ConfChangeAddLearnerNode, NodeID: id})
		}
	}

	for _, id := range conf.Learners {
		if !slices.Contains(m.wantedVoters, id) {
			changes = append(changes, raftpb.ConfChangeSingle{Type: raftpb.ConfChangeRemoveNode, NodeID: id})
		}
	}
	return changes
}

// learnersCaughtUp reports whether all learners have caught up. Each learner must also know that it
// is a member; otherwise it would never campaign.
func (m *MemberChange) learnersCaughtUp() bool {
	if len(m.core.conf.Learners) == 0 {
		return true
	}

	all := true
	m.core.rawNode.WithProgress(func(id uint64, typ raft.ProgressType, progress tracker.Progress) {
		if typ == raft.ProgressTypeLearner && !m.mayPromote(id, &progress) {
			all = false
		}
	})
	return all
}

// mayPromote reports whether a learner is ready to become a voter.
func (m *MemberChange) mayPromote(id uint64, progress *tracker.Progress) bool {
	core := m.core
	peer := core.peers[id]
	if !core.seenRecently(peer) || !peer.report.hasAtMost(flagLowPriority) {
		return false
	}

	knowsMembers := peer.report.confIndex >= core.confIndex
	filled := core.install.hasAllData(core.now, id, progress)
	if durable.IsWitness(id) {
		filled = !core.install.sendsTo(id)
	}
	return knowsMembers && filled && core.insync.nearlyCaughtUp(progress)
}

// needsLeavers reports whether the data voters that this change would remove are still needed.
func (m *MemberChange) needsLeavers() bool {
	core := m.core
	leaves := func(id uint64) bool { return !slices.Contains(m.wantedVoters, id) && !durable.IsWitness(id) }
	if !slices.ContainsFunc(core.conf.Voters, leaves) {
		return false
	}

	// A leaving voter may hold the last copy of data that is being fetched. It counts even if it is
	// silent, because it may only be restarting.
	if core.lease.awaitsReports(core.now) || slices.ContainsFunc(m.wantedVoters, m.fetchesData) {
		return true
	}

	// A member may wait for a snapshot forever, as on a full disk. So it holds up only a change
	// that costs a complete copy, which the replacement of a dead voter does not.
	lacksData := func(id uint64) bool {
		return !durable.IsWitness(id) && core.seenRecently(core.peers[id]) && core.install.countComplete(id) == 0
	}
	costsCopy := core.install.countComplete(m.wantedVoters...) < core.install.countComplete(core.conf.Voters...)
	return costsCopy && slices.ContainsFunc(m.wantedVoters, lacksData)
}

// fetchesData reports whether a member is past its snapshot, and is fetching the data that the
// snapshot has left out.
func (m *MemberChange) fetchesData(id uint64) bool {
	core := m.core
	if id == core.cfg.ID {
		return core.cfg.incomplete()
	}
	peer := core.peers[id]
	if !core.seenRecently(peer) || core.install.sendsTo(id) {
		return false
	}
	return peer.report.has(flagIncomplete) && !peer.report.has(flagNeedsSnapshot|flagDiskHangs)
}

// voterChanges returns the changes that make goal the voters.
func (m *MemberChange) voterChanges(goal []uint64) []raftpb.ConfChangeSingle {
	var changes []raftpb.ConfChangeSingle
	for _, id := range goal {
		if !slices.Contains(m.core.conf.Voters, id) {
			changes = append(changes, raftpb.ConfChangeSingle{Type: raftpb.ConfChangeAddNode, NodeID: id})
		}
	}

	for _, id := range m.core.conf.Voters {
		if !slices.Contains(goal, id) {
			changes = append(changes, raftpb.ConfChangeSingle{Type: raftpb.ConfChangeRemoveNode, NodeID: id})
		}
	}
	return changes
}

// confKnown reports whether all active members have durably stored the configuration and are in
// sync. A member without the configuration would still request votes from removed members, and a
// member that is out of sync could not take over as leader.
func (m *MemberChange) confKnown() bool {
	core := m.core
	if core.stableConfIndex < core.confIndex {
		return false
	}

	for _, id := range core.members {
		peer := core.peers[id]
		if id == core.cfg.ID || !core.seenRecently(peer) {
			continue
		}
		if peer.report.confIndex < core.confIndex || slices.Contains(core.conf.Out, id) {
			return false
		}
	}
	return true
}
