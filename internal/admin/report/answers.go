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
)

// Answers holds the results of querying the other nodes, by node number. A node that appears in no
// field did not respond.
type Answers struct {
	Nodes  map[uint64]api.Status
	Clocks map[uint64]ClockReading // for the nodes that reported their time
	// Untrusted holds api.NodeRefuses or api.NodeExpired for nodes with a certificate problem.
	Untrusted map[uint64]api.NodeState
}

// mergeFaults adds to s the faults that other nodes have reported about themselves and about the
// nodes they monitor.
func (a *Answers) mergeFaults(s *api.Status) {
	for i := range s.Nodes {
		n := &s.Nodes[i]
		for _, o := range a.Nodes {
			if at := slices.IndexFunc(o.Nodes, func(o api.NodeStatus) bool { return o.ID == n.ID }); at >= 0 {
				n.Faults = MergeFaults(n.Faults, o.Nodes[at].Faults)
			}
		}
	}
}

// mergeContact adds the other nodes' contact with a node. The most recent contact counts.
func (a *Answers) mergeContact(node *api.NodeStatus) {
	for _, answer := range a.Nodes {
		for _, seen := range answer.Nodes {
			if seen.ID != node.ID {
				continue
			}
			node.Connected = node.Connected || seen.Connected
			if seen.Connected || seen.AbsentFor > 0 { // release 1.0 reports neither
				node.AbsentFor = min(node.AbsentFor, seen.AbsentFor)
			}
		}
	}
}

// Merge adds the other nodes' responses to s. For each volume, the leader's view takes precedence.
func (a *Answers) Merge(s *api.Status) {
	for i := range s.Nodes {
		ns := &s.Nodes[i]
		if ns.ID == s.ID {
			continue
		}
		ns.State = cmp.Or(a.Untrusted[ns.ID], api.NodeSilent)
		if o, answers := a.Nodes[ns.ID]; answers {
			ns.State = api.NodeAnswers
			ns.Release = o.Release
			ns.Started = o.Started
			ns.Unaware = (s.Quorum.Leaderless > 0 && o.Quorum.Leaderless == 0) || o.Revision < s.Revision
			if at := slices.IndexFunc(o.Nodes, func(o api.NodeStatus) bool { return o.ID == ns.ID }); at >= 0 {
				ns.Disks = o.Nodes[at].Disks
				ns.Page = o.Nodes[at].Page
			}
		}
		a.mergeContact(ns)
		if r, ok := a.Clocks[ns.ID]; ok {
			ns.ClockOffset = &r.Offset
			ns.ClockUncertainty = r.Uncertainty
		}
	}
	mergeVotes(s, a.Nodes)
	a.mergeFaults(s)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		faults := v.Faults
		answers := v.Probes
		unserved := v.UnservedFor
		scrubs, lost := v.Scrubs, v.LostFiles
		for _, other := range a.Nodes {
			at := slices.IndexFunc(other.Volumes, func(o api.VolumeStatus) bool { return o.ID == v.ID })
			if at < 0 {
				continue
			}
			o := other.Volumes[at]
			faults = MergeFaults(faults, o.Faults)
			answers = append(answers, o.Probes...)
			scrubs, lost = append(scrubs, o.Scrubs...), mergeLost(lost, o.LostFiles)
			if o.UnservedFor > 0 && (unserved == 0 || o.UnservedFor < unserved) {
				unserved = o.UnservedFor
			}
			better := o.Role == core.RoleLeader.String() && (v.Role != core.RoleLeader.String() || o.Term > v.Term)
			if better {
				*v = o
			} else if v.Leader == "" && o.Leader != "" && o.Term >= v.Term {
				v.Leader = o.Leader
				v.Safety = api.SafetyUnknown
			}
		}
		// Only its leader knows whether a volume is safe and served.
		if v.Role != core.RoleLeader.String() && (v.Leader != "" || (len(a.Nodes) == 0 && len(s.Nodes) > 1)) {
			v.Safety = api.SafetyUnknown
		}
		if !v.Serving && (v.Leader == "" || v.Role == core.RoleLeader.String()) {
			v.UnservedFor = unserved
		}
		v.Faults = faults
		v.Probes = answers
		v.Scrubs = scrubs
		v.LostFiles = lost
		slices.SortFunc(v.Scrubs, func(a, b api.ScrubStatus) int { return strings.Compare(a.Node, b.Node) })
		if g := s.GroupOf(v); g != nil {
			applyGroupStatus(v, g)
		}
	}
	downgradeWithoutSuccessor(s)
}

// mergeLost adds the lost files that another replica has found.
func mergeLost(list, more []api.LostFile) []api.LostFile {
	for _, f := range more {
		at := slices.IndexFunc(list, func(o api.LostFile) bool { return o.Inode == f.Inode })
		switch {
		case at < 0 && len(list) < api.MaxLostFiles:
			list = append(list, f)
		case at >= 0 && list[at].Path == "":
			list[at] = f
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
	half := received.Sub(sent) / 2 // both have monotonic readings, so a clock step has no effect
	offset := told.Sub(sent.Add(half))
	return ClockReading{max(min(offset, maxOffset), -maxOffset), half}
}

// refusers tracks the nodes that rejected this node's certificate at last contact. After repeated
// rejections they stop responding to this node altogether, and must not be mistaken for nodes that
// are down.
type refusers struct {
	mu     sync.Mutex
	by     map[uint64]bool
	clocks map[uint64]ClockReading // the last readings of their clocks
}

func (r *refusers) setClock(number uint64, clock ClockReading) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.clocks == nil {
		r.clocks = map[uint64]ClockReading{}
	}
	r.clocks[number] = clock
}

func (r *refusers) copyClocks(to map[uint64]ClockReading) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.Copy(to, r.clocks)
}

// remember records the results of a round of queries. It adds to a.Untrusted the nodes that refused
// earlier and did not respond this time.
func (r *refusers) remember(a *Answers) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil {
		r.by = map[uint64]bool{}
	}
	for number := range a.Nodes {
		delete(r.by, number)
		delete(r.clocks, number)
	}
	for number, state := range a.Untrusted {
		if state == api.NodeRefuses {
			r.by[number] = true
		}
	}
	for number := range r.by {
		a.Untrusted[number] = cmp.Or(a.Untrusted[number], api.NodeRefuses)
	}
}

// mergeVotes merges the other nodes' views of the cluster's Raft group. The leader's view takes
// precedence. If there is no leader, mergeVotes can only determine which voters are responding.
func mergeVotes(s *api.Status, answers map[uint64]api.Status) {
	leads := func(g *api.Quorum) bool { return g.Role == core.RoleLeader.String() && g.Serving }
	for _, a := range answers {
		if leads(&a.Quorum) && (!leads(&s.Quorum) || a.Quorum.Term > s.Quorum.Term) {
			s.Quorum = a.Quorum
			s.ClusterLeader = a.Node
			s.Groups = a.Groups
		}
	}
	if leads(&s.Quorum) {
		return
	}
	for _, a := range answers {
		if s.ClusterLeader == "" {
			s.ClusterLeader = a.ClusterLeader // a leader that is not responding to this node
		}
		if a.Quorum.Leaderless > 0 {
			s.Quorum.Leaderless = min(s.Quorum.Leaderless, a.Quorum.Leaderless)
		}
	}
	for i := range s.Quorum.Voters {
		v := &s.Quorum.Voters[i]
		if v.ID == s.ID {
			continue
		}
		v.State = api.NodeSilent
		if _, ok := answers[v.ID]; ok {
			v.State = api.NodeAnswers
		}
	}
}
