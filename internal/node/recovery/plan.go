package recovery

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/backing"
)

// plan determines which parts of the cluster can continue after most nodes are lost.
type plan struct {
	api.Recovery
	state  *cluster.State
	status *api.Status // as seen by the node that creates the plan
	copies []api.LastCopy
}

// addObjection records an objection to the recovery.
func (p *plan) addObjection(format string, args ...any) {
	p.Objections = append(p.Objections, fmt.Sprintf(format, args...))
}

// best returns the most up-to-date replica of a volume and this node's replica. Either is nil if it
// does not exist.
func (p *plan) best(v *cluster.Volume) (best, own *api.LastCopy) {
	for i := range p.copies {
		c := &p.copies[i]
		if c.Group != v.ID {
			continue
		}
		if c.ID == p.status.ID {
			own = c
		}
		if best == nil || c.Newer(best) || (c.ID == p.status.ID && !best.Newer(c)) {
			best = c
		}
	}
	return best, own
}

// choose plans to continue a volume from c. It objects if c is preferred only because a more recent
// replica lacks file data.
func (p *plan) choose(c *api.LastCopy) {
	p.Volumes = append(p.Volumes, *c)
	for i := range p.copies {
		if o := &p.copies[i]; o.Group == c.Group && o.Problem == "" && o.Ahead(c) && c.Newer(o) {
			p.addObjection("the copy of volume %s on node %s has more recent changes than the one on node %s, but lacks %s of file data: to continue with it instead, stop node %[3]s", c.Volume, o.Node, c.Node, humanize.IBytes(o.MissingBytes))
		}
	}
}

// continueVolumes plans the recovery of leaderless volumes in a cluster that has a leader.
func (p *plan) continueVolumes(only string) {
	for i := range p.state.Volumes {
		v := &p.state.Volumes[i]
		name := v.Spec.Name
		if s := p.status.Volume(name); (only != "" && name != only) || !backing.Of(&v.Spec).Replicated() || s == nil || report.IsServed(s) {
			continue
		}
		best, _ := p.best(v)
		if best == nil || best.Problem != "" {
			p.Lost = append(p.Lost, name)
			continue
		}
		p.choose(best)
		for _, node := range p.status.Nodes {
			if slices.Contains(v.Members, node.ID) {
				p.checkStopped(&node)
				p.checkDisk(&node, v)
			}
		}
		if p.healthyMembers(v) == len(v.Members) {
			p.addObjection("all nodes of volume %s are up and have their copies, so it should continue automatically: check `holdfast status` to see what it is waiting for", name)
		}
	}
}

// rolledBack plans a new epoch for a volume whose only replica was rolled back. With several
// replicas, the others detect a rollback and repair it.
func (p *plan) rolledBack(name string, leaderless bool) error {
	v := p.state.Volume(name)
	switch {
	case v == nil:
		return api.Errorf(http.StatusBadRequest, "name the volume that was rolled back")
	case leaderless:
		return api.Errorf(http.StatusConflict, "the cluster has no leader: start its nodes, or run `holdfast recover` first")
	case !backing.Of(&v.Spec).Replicated():
		return api.Errorf(http.StatusConflict, "volume %s is on the storage of group %s: name the group instead", name, v.Spec.Group)
	case len(v.ReplicaNodes()) != 1:
		return api.Errorf(http.StatusConflict, "volume %s has several copies, which detect and repair a rollback themselves", name)
	}
	best, _ := p.best(v)
	if best == nil || best.Problem != "" {
		p.Lost = append(p.Lost, name)
		return nil
	}
	best.Complete = false
	p.choose(best)
	return nil
}

// healthyMembers counts the members of a volume that are up and either have a usable replica or are
// witnesses.
func (p *plan) healthyMembers(v *cluster.Volume) int {
	count := 0
	for i := range p.status.Nodes {
		m := &p.status.Nodes[i]
		up := slices.Contains(v.Members, m.ID) && (m.State == api.NodeAnswers || m.State == api.NodeSelf)
		has := slices.ContainsFunc(p.copies, func(c api.LastCopy) bool { return c.Group == v.ID && c.ID == m.ID && c.Problem == "" })
		if up && (has || durable.IsWitness(m.ID)) {
			count++
		}
	}
	return count
}

// continueAlone plans to abandon all other nodes.
func (p *plan) continueAlone() {
	self := p.status.ID
	p.Survivor = p.status.Node
	for i := range p.status.Nodes {
		m := &p.status.Nodes[i]
		if m.ID == self {
			p.checkPair(m.Faults)
			continue
		}
		p.checkStopped(m)
		p.Abandoned = append(p.Abandoned, m.Name)
		if m.State == api.NodeAnswers {
			p.Up = append(p.Up, m.Name)
		}
	}
	for i := range p.state.Volumes {
		v := &p.state.Volumes[i]
		name := v.Spec.Name
		if !backing.Of(&v.Spec).Replicated() || slices.Equal(v.ReplicaNodes(), []uint64{self}) {
			continue // it needs no other node
		}
		best, own := p.best(v)
		switch {
		case own == nil || own.Problem != "":
			p.Lost = append(p.Lost, name)
		default:
			p.choose(own)
		}
		if s := p.status.Volume(name); s != nil && report.IsServed(s) {
			p.addObjection("volume %s is served by node %s, which would be abandoned: instead, start enough nodes for the cluster to elect a leader", name, s.Leader)
		} else if best != nil && best != own && best.Problem == "" {
			p.addObjection("node %s has a newer or more complete copy of volume %s than this node: run this command there, or first back up that copy there with `holdfast backup run %s --repository DIR --as-is`", best.Node, name, name)
		}
	}
}

// checkStopped objects to continuing without a node that is running but could not be asked for its
// replicas, which may be the most recent ones.
func (p *plan) checkStopped(node *api.NodeStatus) {
	switch {
	case node.State == api.NodeRefuses, node.State == api.NodeExpired:
		p.addObjection("node %s is not lost, but unreachable because of a certificate: compare the clocks (`date`) of both nodes", node.Name)
	case node.Slow():
		p.addObjection("node %s is still connected, and only slow to respond: check its load and its network, or stop it", node.Name)
	}
}

// checkDisk objects to continuing without a replica whose disk may only be unmounted or
// missing from the configuration.
func (p *plan) checkDisk(node *api.NodeStatus, v *cluster.Volume) {
	remedy := node.DiskRemedy(v.Spec.Name, v.Spec.Disk)
	if remedy != "" {
		p.addObjection("%s", remedy)
	}
}

// checkPair objects to the recovery if this node belongs to a pair and is missing no data, because
// there is then a better way to continue.
func (p *plan) checkPair(own []api.Fault) {
	for _, f := range own {
		other := p.state.NodeNamed(f.Peer)
		switch {
		case f.Kind == api.FaultPairFencing:
			p.addObjection("this node is fencing node %s and will then continue automatically, with all open files and locks: see `holdfast status`", f.Peer)
		case f.Kind == api.FaultPairWaits, f.Kind == api.FaultPairStuck && other != nil && other.Fence.PowersOff():
			p.addObjection("this node is not missing any data: once node %s is definitely off, `holdfast node confirm-off %[1]s` continues with all open files and locks, and that node can rejoin", f.Peer)
		}
	}
}

// newPlan returns an empty plan. copies lists the remaining replicas.
func newPlan(state *cluster.State, status *api.Status, copies []api.LastCopy) *plan {
	p := &plan{state: state, status: status, copies: copies}
	p.Cluster = state.Name
	p.Abandoned = []string{}
	p.Volumes = []api.LastCopy{}
	return p
}
