// Package report assembles information for administrators: the cluster status, merged from the
// nodes' responses, and the events for alerts that are raised and cleared.
package report

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// Answers holds the results of querying the other nodes, by node number. A node that appears in no
// field did not respond.
type Answers struct {
	Nodes  map[uint64]api.Status
	Clocks map[uint64]ClockReading // for the nodes that reported their time
	// Untrusted holds the states of the nodes with a certificate problem.
	Untrusted map[uint64]api.NodeState
}

// mergeFaults adds to status the faults that other nodes have reported about themselves and about
// the nodes they monitor.
func (a *Answers) mergeFaults(status *api.Status) {
	for i := range status.Nodes {
		node := &status.Nodes[i]
		for _, answer := range a.Nodes {
			if seen := nodeByID(&answer, node.ID); seen != nil {
				node.Faults = MergeFaults(node.Faults, seen.Faults)
			}
		}
	}
}

// nodeByID returns what a status says about a node, or nil.
func nodeByID(status *api.Status, id uint64) *api.NodeStatus {
	for i := range status.Nodes {
		if status.Nodes[i].ID == id {
			return &status.Nodes[i]
		}
	}
	return nil
}

// mergeContact updates node.Connected and node.AbsentFor with what the other nodes report. The node
// is connected if any of them has a connection to it, and has been absent for the shortest time
// that any of them reports.
func (a *Answers) mergeContact(node *api.NodeStatus) {
	for _, answer := range a.Nodes {
		for _, seen := range answer.Nodes {
			if seen.ID != node.ID {
				continue
			}
			node.Connected = node.Connected || seen.Connected

			// Release 1.0 reports neither field, and its zero must not pass for a recent contact.
			if seen.Connected || seen.AbsentFor > 0 {
				node.AbsentFor = min(node.AbsentFor, seen.AbsentFor)
			}
		}
	}
}

// Merge adds the other nodes' responses to status. For each volume, the leader's view takes
// precedence.
func (a *Answers) Merge(status *api.Status) {
	for i := range status.Nodes {
		if node := &status.Nodes[i]; node.ID != status.ID {
			a.mergeNode(status, node)
		}
	}
	mergeQuorum(status, a.Nodes)
	a.mergeFaults(status)

	// Volumes come after the votes, which bring the cluster leader's view of the failover groups.
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		a.mergeVolume(status, volume)
		markFailedDisks(status, volume)
		if group := status.GroupOf(volume); group != nil {
			applyGroupStatus(volume, group)
		}
	}
	downgradeWithoutSuccessor(status)
}

// mergeNode completes the status of another node with its response, its contacts and its clock.
func (a *Answers) mergeNode(status *api.Status, node *api.NodeStatus) {
	// The node counts as silent unless it has responded or has a certificate problem.
	node.State = cmp.Or(a.Untrusted[node.ID], api.NodeSilent)
	if answer, ok := a.Nodes[node.ID]; ok {
		node.State = api.NodeAnswers
		node.Release = answer.Release
		node.Started = answer.Started
		status.ElectionSlack = max(status.ElectionSlack, answer.ElectionSlack)

		missedLossOfLeader := status.Quorum.Leaderless > 0 && answer.Quorum.Leaderless == 0
		node.Unaware = missedLossOfLeader || answer.Revision < status.Revision

		if own := nodeByID(&answer, node.ID); own != nil {
			node.Disks = own.Disks
			node.Page = own.Page
			node.Resources = own.Resources
		}
	}

	a.mergeContact(node)
	if clock, ok := a.Clocks[node.ID]; ok {
		node.ClockOffset = &clock.Offset
		node.ClockUncertainty = clock.Uncertainty
	}
}

// mergeVolume replaces this node's view of a volume with the leader's, and adds what each node has
// observed.
func (a *Answers) mergeVolume(status *api.Status, volume *api.VolumeStatus) {
	// The observations are collected apart, because adoptLeadersView may overwrite all of volume.
	faults := volume.Faults
	probes := volume.Probes
	scrubs := volume.Scrubs
	lost := volume.LostFiles
	waits := volume.LongWaits
	unservedFor := volume.UnservedFor
	voting := volume.Voting
	sightings := []leaderSighting{{by: status.ID, leader: volume.Leader, term: volume.Term}}

	for number, answer := range a.Nodes {
		i := slices.IndexFunc(answer.Volumes, func(v api.VolumeStatus) bool { return v.ID == volume.ID })
		if i < 0 {
			continue
		}
		other := &answer.Volumes[i]

		faults = MergeFaults(faults, other.Faults)
		probes = append(probes, other.Probes...)
		scrubs = append(scrubs, other.Scrubs...)
		lost = mergeLostFiles(lost, other.LostFiles)
		waits = mergeWaits(waits, other.LongWaits)
		if len(voting.Voters) == 0 || other.Voting.Index > voting.Index {
			voting = other.Voting
		}

		// The node that saw the volume served last knows best how long the outage is. 0 means that
		// a node knows of none.
		shortest := unservedFor == 0 || other.UnservedFor < unservedFor
		if other.UnservedFor > 0 && shortest {
			unservedFor = other.UnservedFor
		}

		sightings = append(sightings, leaderSighting{by: number, leader: other.Leader, term: other.Term})
		adoptLeadersView(volume, other)
	}

	volume.Voting = currentVoting(volume, voting)
	if !isLeadersView(volume) {
		adoptLeadersName(status, volume, sightings)
	}

	// Only its leader knows whether a volume is safe and served.
	isolated := len(a.Nodes) == 0 && len(status.Nodes) > 1
	mayHaveLeader := volume.Leader != "" || isolated
	fromLeader := isLeadersView(volume)
	if mayHaveLeader && !fromLeader {
		volume.Safety = api.SafetyUnknown
	}

	servingKnown := fromLeader || volume.Leader == ""
	if servingKnown && !volume.Serving {
		volume.UnservedFor = unservedFor
	}

	volume.Faults = faults
	volume.Probes = probes
	volume.Scrubs = scrubs
	volume.LostFiles = lost
	volume.LongWaits = waits
	slices.SortFunc(volume.Scrubs, func(a, b api.ScrubStatus) int { return strings.Compare(a.Node, b.Node) })
}

// currentVoting returns voting, or nothing if it names a node that has since left the volume. It
// then comes from a replica that has missed a move.
func currentVoting(volume *api.VolumeStatus, voting api.Voting) api.Voting {
	nodes := volume.ReplicaNodes()
	for _, voter := range slices.Concat(voting.Voters, voting.Outgoing) {
		if !slices.Contains(nodes, voter) {
			return api.Voting{}
		}
	}
	return voting
}

// adoptLeadersView overwrites volume with other, another node's view of the same volume, if that
// node is a leader. Between the views of two leaders, the higher term wins.
func adoptLeadersView(volume, other *api.VolumeStatus) {
	replaceable := !isLeadersView(volume) || other.Term > volume.Term
	if isLeadersView(other) && replaceable {
		*volume = *other
	}
}

// leaderSighting is the leader that a node's member of a volume follows, or "" for none.
type leaderSighting struct {
	by     uint64 // the node's number
	leader string
	term   uint64
}

// adoptLeadersName sets the leader of a volume for which no leader has responded. It takes the
// credible name with the highest term, unless that term is older than this node's.
func adoptLeadersName(status *api.Status, volume *api.VolumeStatus, sightings []leaderSighting) {
	if volume.Leader != "" {
		volume.Leader = ""
		volume.Safety = api.SafetyDown
	}

	latest := volume.Term
	for _, seen := range sightings {
		isBetter := seen.term > latest || (seen.term == latest && volume.Leader == "")
		if seen.leader != "" && isBetter && seen.isCredible(status, volume) {
			volume.Leader = seen.leader
			latest = seen.term
		}
	}
}

// isCredible reports whether the sighting may be current. A voting replica forgets a silent leader
// when it campaigns. Other members never campaign, and so can remember one indefinitely.
func (s leaderSighting) isCredible(status *api.Status, volume *api.VolumeStatus) bool {
	member := nodeByID(status, s.by)
	leader := status.NodeNamed(s.leader)
	switch {
	case member == nil || leader == nil:
		return true // this node's cluster state is behind
	case durable.IsWitness(s.by):
		// A witness may be the only one to reach the leader, and its contacts are not merged.
		return !leader.Responds()
	case !volume.MayVote(member.Name):
		return leader.Slow()
	}
	return true
}

// isLeadersView reports whether a volume's status comes from its leader.
func isLeadersView(volume *api.VolumeStatus) bool {
	return volume.Role == core.RoleLeader.String()
}

// mergeLostFiles adds the lost files that another replica has found.
func mergeLostFiles(list, more []api.LostFile) []api.LostFile {
	for _, file := range more {
		i := slices.IndexFunc(list, func(known api.LostFile) bool { return known.Inode == file.Inode })
		switch {
		case i < 0 && len(list) < api.MaxLostFiles:
			list = append(list, file)
		case i >= 0 && list[i].Path == "":
			// The other replica may have found the file's path.
			list[i] = file
		}
	}

	slices.SortFunc(list, func(a, b api.LostFile) int { return cmp.Compare(a.Inode, b.Inode) })
	return list
}

// ClockReading is a measurement of another node's clock.
type ClockReading struct {
	Offset      time.Duration // how far it is ahead of this node's clock; negative if behind
	Uncertainty time.Duration // maximum error of Offset
}

// maxOffset exceeds any real clock offset, but is small enough that subtracting two offsets cannot
// overflow.
const maxOffset = time.Duration(1 << 61)

// ReadClock estimates the offset of another node's clock. told is the time that the node reported;
// sent and received are the local times of the request and the response. The other node may have
// read its clock at any point in between.
func ReadClock(sent, received, told time.Time) ClockReading {
	// Both local times have monotonic readings, so a clock step has no effect.
	halfTrip := received.Sub(sent) / 2
	offset := told.Sub(sent.Add(halfTrip))

	// The other node may report any time, and differences between offsets must not overflow.
	offset = min(offset, maxOffset)
	offset = max(offset, -maxOffset)
	return ClockReading{Offset: offset, Uncertainty: halfTrip}
}

// refusers tracks the nodes that rejected this node's certificate at last contact. After repeated
// rejections they stop responding to this node altogether, and must not be mistaken for nodes that
// are down.
type refusers struct {
	mu     sync.Mutex
	nodes  map[uint64]bool
	clocks map[uint64]ClockReading // the last readings of their clocks
}

// setClock records a reading of a refusing node's clock.
func (r *refusers) setClock(number uint64, clock ClockReading) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.clocks == nil {
		r.clocks = map[uint64]ClockReading{}
	}
	r.clocks[number] = clock
}

// copyClocks adds the last readings of the refusing nodes' clocks to the given map.
func (r *refusers) copyClocks(to map[uint64]ClockReading) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.Copy(to, r.clocks)
}

// remember records the results of a round of queries. It adds to answers.Untrusted the nodes that
// refused earlier and did not respond this time.
func (r *refusers) remember(answers *Answers) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.nodes == nil {
		r.nodes = map[uint64]bool{}
	}

	// A node that has responded no longer refuses.
	for number := range answers.Nodes {
		delete(r.nodes, number)
		delete(r.clocks, number)
	}
	for number, state := range answers.Untrusted {
		if state == api.NodeRefuses {
			r.nodes[number] = true
		}
	}

	for number := range r.nodes {
		answers.Untrusted[number] = cmp.Or(answers.Untrusted[number], api.NodeRefuses)
	}
}

// mergeQuorum merges the other nodes' views of the cluster's Raft group. The leader's view takes
// precedence. If there is no leader, mergeQuorum can only determine which voters are responding.
func mergeQuorum(status *api.Status, answers map[uint64]api.Status) {
	leads := func(quorum *api.Quorum) bool { return quorum.Role == core.RoleLeader.String() && quorum.Serving }
	for _, answer := range answers {
		replaceable := !leads(&status.Quorum) || answer.Quorum.Term > status.Quorum.Term
		if leads(&answer.Quorum) && replaceable {
			status.Quorum = answer.Quorum
			status.ClusterLeader = answer.Node
			status.Groups = answer.Groups
		}
	}
	if leads(&status.Quorum) {
		return
	}

	for _, answer := range answers {
		if status.ClusterLeader == "" {
			// Another node may know a leader that is not responding to this node.
			status.ClusterLeader = answer.ClusterLeader
		}
		if answer.Quorum.Leaderless > 0 {
			// The node that saw a leader last knows best how long there has been none.
			status.Quorum.Leaderless = min(status.Quorum.Leaderless, answer.Quorum.Leaderless)
		}
	}

	for i := range status.Quorum.Voters {
		voter := &status.Quorum.Voters[i]
		if voter.ID == status.ID {
			continue
		}
		voter.State = api.NodeSilent
		if _, ok := answers[voter.ID]; ok {
			voter.State = api.NodeAnswers
		}
	}
}
