// Package report puts together what administrators are told: the status of a cluster from what its
// nodes answer, and the events of alerts that begin and end.
package report

import (
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/raft/replica"
)

// Answers is what became of asking the other nodes, by their numbers. Those that are in none of it
// are silent.
type Answers struct {
	Nodes   map[uint64]api.Status
	Clocks  map[uint64]ClockReading // of those that told their time
	Refused []uint64                // they do not accept this node's certificate
	Expired []uint64                // their certificates have ended, as this node's clock says
}

// mergeFaults adds what the others said of machines, their own and those that they look at.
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

// Merge adds what the others said: of each volume the leader's view counts.
func (a *Answers) Merge(s *api.Status) {
	for i := range s.Nodes {
		ns := &s.Nodes[i]
		if ns.ID == s.ID {
			continue
		}
		o, answers := a.Nodes[ns.ID]
		switch {
		case answers:
			ns.State, ns.Release, ns.Started = api.NodeAnswers, o.Release, o.Started
		case slices.Contains(a.Refused, ns.ID):
			ns.State = api.NodeRefuses
		case slices.Contains(a.Expired, ns.ID):
			ns.State = api.NodeExpired
		default:
			ns.State = api.NodeSilent
		}
		if r, ok := a.Clocks[ns.ID]; ok {
			ns.ClockOffset, ns.ClockUncertainty = &r.Offset, r.Uncertainty
		}
	}
	mergeVotes(s, a.Nodes)
	a.mergeFaults(s)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		faults, answers, unserved := v.Faults, v.Answers, v.Unserved
		for _, other := range a.Nodes {
			at := slices.IndexFunc(other.Volumes, func(o api.VolumeStatus) bool { return o.ID == v.ID })
			if at < 0 {
				continue
			}
			o := other.Volumes[at]
			faults, answers = MergeFaults(faults, faultsOf(other.Node, &o)), append(answers, o.Answers...)
			if o.Unserved > 0 && (unserved == 0 || o.Unserved < unserved) {
				unserved = o.Unserved
			}
			better := o.Role == replica.RoleLeader.String() && (v.Role != replica.RoleLeader.String() || o.Term > v.Term)
			if better {
				*v = o
			} else if v.Leader == "" && o.Leader != "" && o.Term >= v.Term {
				v.Leader, v.Safety = o.Leader, api.SafetyUnknown
			}
		}
		// Only its leader knows whether a volume is safe and served.
		if v.Role != replica.RoleLeader.String() && (v.Leader != "" || len(a.Nodes) == 0 && len(s.Nodes) > 1) {
			v.Safety = api.SafetyUnknown
		}
		if !v.Serving && (v.Leader == "" || v.Role == replica.RoleLeader.String()) {
			v.Unserved = unserved
		}
		v.Faults, v.Answers = faults, answers
		if g := s.GroupOf(v); g != nil {
			followGroup(v, g)
		}
		FillOldLists(v)
	}
	followLinks(s)
}

// ClockReading is what is known of another node's clock.
type ClockReading struct {
	Offset      time.Duration // by how much it is ahead of this node's; negative: behind
	Uncertainty time.Duration // by which Offset is wrong at most
}

// maxOffset is more than clocks differ by, and so small that differences of offsets can be counted.
const maxOffset = time.Duration(1 << 61)

// ReadClock compares another node's time with this node's, when the question was sent and when the
// answer was there. The other may have looked at its clock at any moment between.
func ReadClock(sent, received, told time.Time) ClockReading {
	half := received.Sub(sent) / 2 // both have monotonic readings, so that a step of the clock does not count
	offset := told.Sub(sent.Add(half))
	return ClockReading{max(min(offset, maxOffset), -maxOffset), half}
}

// refusers are the nodes that did not accept this node's certificate when they were heard last.
// One that is refused again and again is soon not answered at all, which must not pass for silence.
type refusers struct {
	mu sync.Mutex
	by map[uint64]bool
}

// remember learns from what became of a round of questions, and adds to it who refused before and
// said nothing now.
func (r *refusers) remember(a *Answers) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil {
		r.by = map[uint64]bool{}
	}
	for number := range a.Nodes {
		delete(r.by, number)
	}
	for _, number := range a.Refused {
		r.by[number] = true
	}
	for number := range r.by {
		if !slices.Contains(a.Refused, number) && !slices.Contains(a.Expired, number) {
			a.Refused = append(a.Refused, number)
		}
	}
}

// mergeVotes adds what the others said: the leader's view counts. Without a leader it is who
// answers that can be known.
func mergeVotes(s *api.Status, answers map[uint64]api.Status) {
	leads := func(g *api.ClusterGroup) bool { return g.Role == replica.RoleLeader.String() && g.Serving }
	for _, a := range answers {
		if leads(&a.Group) && (!leads(&s.Group) || a.Group.Term > s.Group.Term) {
			s.Group, s.ClusterLeader, s.Groups = a.Group, a.Node, a.Groups
		}
	}
	if leads(&s.Group) {
		return
	}
	for _, a := range answers {
		if s.ClusterLeader == "" {
			s.ClusterLeader = a.ClusterLeader // which does not answer this node
		}
		if a.Group.Leaderless > 0 {
			s.Group.Leaderless = min(s.Group.Leaderless, a.Group.Leaderless)
		}
	}
	for i := range s.Group.Voters {
		v := &s.Group.Voters[i]
		if v.ID == s.ID {
			continue
		}
		v.State = api.NodeSilent
		if _, ok := answers[v.ID]; ok {
			v.State = api.NodeAnswers
		}
	}
}

// MarkAhead notes with the replicas that have more than the others that it is so: their leaders
// cannot know.
func MarkAhead(s *api.Status) {
	for i := range s.Volumes {
		v := &s.Volumes[i]
		for k := range v.Replicas {
			r := &v.Replicas[k]
			r.Ahead = slices.ContainsFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultAhead && f.Node == r.Node })
		}
	}
}
