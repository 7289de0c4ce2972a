package recovery

import (
	"fmt"
	"slices"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// plan finds out what can continue where most nodes are lost.
type plan struct {
	api.Recovery
	state  *cluster.State
	status *api.Status // as the node sees it at which the plan is made
	copies []api.LastCopy
}

// doubt adds a reason not to do it.
func (p *plan) doubt(format string, args ...any) {
	p.Doubts = append(p.Doubts, fmt.Sprintf(format, args...))
}

// best returns the copy of a volume that has most, and this node's own; nil if there is none.
func (p *plan) best(v *cluster.Volume) (best, own *api.LastCopy) {
	for i := range p.copies {
		c := &p.copies[i]
		if c.Group != v.ID {
			continue
		}
		if c.ID == p.status.ID {
			own = c
		}
		if best == nil || c.Newer(best) || c.ID == p.status.ID && !best.Newer(c) {
			best = c
		}
	}
	return best, own
}

// goOn lets volumes continue that have no leader, in a cluster that has one.
func (p *plan) goOn(only string) {
	for i := range p.state.Volumes {
		v := &p.state.Volumes[i]
		name := v.Spec.Name
		if s := report.VolumeOf(p.status, name); only != "" && name != only || v.OnGroup() || s == nil || report.IsServed(s) {
			continue
		}
		best, _ := p.best(v)
		if best == nil || best.Problem != "" {
			p.Lost = append(p.Lost, name)
			continue
		}
		p.Volumes = append(p.Volumes, *best)
		if p.able(v) == len(v.Members) {
			p.doubt("all nodes that keep volume %s are up and have their copies, so that it should go on by itself: look at `holdfast status` for what it waits for", name)
		}
	}
}

// able counts the members of a volume that are up and have what they should.
func (p *plan) able(v *cluster.Volume) int {
	count := 0
	for i := range p.status.Nodes {
		m := &p.status.Nodes[i]
		up := slices.Contains(v.Members, m.ID) && (m.State == api.NodeAnswers || m.State == api.NodeSelf)
		has := slices.ContainsFunc(p.copies, func(c api.LastCopy) bool { return c.Group == v.ID && c.ID == m.ID && c.Problem == "" })
		if up && (has || replica.IsWitness(m.ID)) {
			count++
		}
	}
	return count
}

// goAlone gives all other nodes up.
func (p *plan) goAlone() {
	self := p.status.ID
	p.Alone = p.status.Node
	for i := range p.status.Nodes {
		m := &p.status.Nodes[i]
		if m.ID == self {
			p.doubtPair(m.Faults)
			continue
		}
		p.GivenUp = append(p.GivenUp, m.Name)
		if m.State == api.NodeAnswers {
			p.Up = append(p.Up, m.Name)
		}
	}
	for i := range p.state.Volumes {
		v := &p.state.Volumes[i]
		name := v.Spec.Name
		if v.OnGroup() || slices.Equal(v.Keepers(), []uint64{self}) {
			continue // it needs nobody else
		}
		best, own := p.best(v)
		switch {
		case own == nil || own.Problem != "":
			p.Lost = append(p.Lost, name)
		default:
			p.Volumes = append(p.Volumes, *own)
		}
		if s := report.VolumeOf(p.status, name); s != nil && report.IsServed(s) {
			p.doubt("volume %s is served by node %s, which would be given up: start so many nodes that the cluster has a leader, instead", name, s.Leader)
		} else if best != nil && best != own && best.Problem == "" {
			p.doubt("node %s has a newer copy of volume %s than this one: run this there; or save that copy first, there, with `holdfast backup %s FILE --as-is`", best.Node, name, name)
		}
	}
}

// doubtPair names the better way for a node of a pair that lacks nothing.
func (p *plan) doubtPair(own []api.Fault) {
	for _, f := range own {
		other := p.state.NodeNamed(f.Peer)
		switch {
		case f.Kind == api.FaultPairFencing:
			p.doubt("this node is fencing node %s, and goes on by itself then, with all open files and locks: see `holdfast status`", f.Peer)
		case f.Kind == api.FaultPairWaits, f.Kind == api.FaultPairStuck && other != nil && other.Fence.TurnsOff():
			p.doubt("this node lacks nothing: when node %s is certainly off, `holdfast node confirm-off %[1]s` goes on with all open files and locks, and that node can come back", f.Peer)
		}
	}
}

// newPlan returns a plan in which nothing goes on yet. copies are those that are left.
func newPlan(state *cluster.State, status *api.Status, copies []api.LastCopy) *plan {
	p := &plan{state: state, status: status, copies: copies}
	p.Cluster, p.GivenUp, p.Volumes = state.Name, []string{}, []api.LastCopy{}
	return p
}
