package recovery

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/backing"
)

// plan determines which parts of the cluster can continue after most nodes are lost.
type plan struct {
	api.Recovery
	state  *cluster.State
	status *api.Status // as seen by the node that creates the plan
	inventory
}

// inventory is what the data nodes have reported about their replicas.
type inventory struct {
	copies []api.LastCopy
	// unlisted holds the nodes that were asked in vain, and so may have any replica.
	unlisted []uint64
}

// addObjection records an objection to the recovery, once even if several volumes give rise to it.
func (p *plan) addObjection(format string, args ...any) {
	objection := fmt.Sprintf(format, args...)
	if !slices.Contains(p.Objections, objection) {
		p.Objections = append(p.Objections, objection)
	}
}

// bestCopy returns the best replica to recover a volume from, and this node's replica. Either is
// nil if it does not exist. This node's replica wins a tie. api.LastCopy.Newer defines the ranking.
// If no replica is usable, even the best one has a Problem.
func (p *plan) bestCopy(volume *cluster.Volume) (best, own *api.LastCopy) {
	for i := range p.copies {
		replica := &p.copies[i]
		if replica.Group != volume.ID {
			continue
		}

		isOwn := replica.ID == p.status.ID
		if isOwn {
			own = replica
		}
		winsTie := isOwn && best != nil && !best.Newer(replica)
		if best == nil || replica.Newer(best) || winsTie {
			best = replica
		}
	}
	return best, own
}

// choose plans to continue a volume from chosen. It objects if chosen is damaged, or is preferred
// only because a more recent replica lacks file data.
func (p *plan) choose(chosen *api.LastCopy) {
	p.Volumes = append(p.Volumes, *chosen)
	if chosen.Damaged {
		p.addObjection("the copy of volume %s on node %s is damaged: if you continue with it, keep the files "+
			"of the other copies until `holdfast volume check %[1]s` has passed", chosen.Volume, chosen.Node)
	}

	for i := range p.copies {
		other := &p.copies[i]
		if other.Group != chosen.Group || other.Problem != "" {
			continue
		}
		// Ahead compares only the logs, whereas Newer first compares the missing file data.
		if other.Ahead(chosen) && chosen.Newer(other) {
			p.addObjection("the copy of volume %s on node %s has more recent changes than the one on node %s, "+
				"but lacks %s of file data: to continue with it instead, stop node %[3]s",
				chosen.Volume, other.Node, chosen.Node, humanize.IBytes(other.MissingBytes))
		}
	}
}

// continueVolumes plans the recovery of leaderless volumes in a cluster that has a leader. If only
// is not empty, it names the one volume to consider.
func (p *plan) continueVolumes(only string) {
	for i := range p.state.Volumes {
		volume := &p.state.Volumes[i]
		name := volume.Spec.Name
		selected := only == "" || name == only
		if !selected || !backing.Of(&volume.Spec).Replicated() {
			continue
		}
		live := p.status.Volume(name)
		if live == nil || report.IsServed(live) {
			continue
		}

		p.checkCopies(volume)

		best, _ := p.bestCopy(volume)
		if best == nil || best.Problem != "" {
			p.Lost = append(p.Lost, name)
			continue
		}

		p.choose(best)
		if p.allHealthy(volume, live) {
			p.addObjection("all nodes of volume %s are up and have their copies, "+
				"so it should continue automatically: check `holdfast status` to see what it is waiting for", name)
		}
	}
}

// continueAfterRollback plans a new epoch for a volume whose only replica was rolled back. With
// several replicas, the others detect a rollback and repair it. leaderless means that the cluster's
// Raft group has no leader, which rules out this kind of recovery.
func (p *plan) continueAfterRollback(name string, leaderless bool) error {
	volume := p.state.Volume(name)
	switch {
	case volume == nil:
		return api.Errorf(http.StatusBadRequest, "name the volume that was rolled back")
	case leaderless:
		return api.Errorf(http.StatusConflict,
			"the cluster has no leader: start its nodes, or run `holdfast recover` first")
	case !backing.Of(&volume.Spec).Replicated():
		return api.Errorf(http.StatusConflict, "volume %s is on the storage of group %s: name the group instead",
			name, volume.Spec.Group)
	case len(volume.ReplicaNodes()) != 1:
		return api.Errorf(http.StatusConflict,
			"volume %s has several copies, which detect and repair a rollback themselves", name)
	}

	p.checkCopies(volume)

	best, _ := p.bestCopy(volume)
	if best == nil || best.Problem != "" {
		p.Lost = append(p.Lost, name)
		return nil
	}

	// A recovery from an incomplete replica is what starts the new epoch.
	best.Complete = false
	p.choose(best)
	return nil
}

// allHealthy reports whether the members of a volume, and the former ones that still vote, are up
// and either have a usable replica or are witnesses. live is the volume's status.
func (p *plan) allHealthy(volume *cluster.Volume, live *api.VolumeStatus) bool {
	for _, number := range volume.ReplicaNodes() {
		name := p.state.NodeName(number)
		if slices.Contains(volume.Former, number) && !live.MayVote(name) {
			continue
		}

		node := p.status.NodeNamed(name)
		up := node != nil && (node.State == api.NodeAnswers || node.State == api.NodeSelf)
		if !up || !(p.hasUsableCopy(node, volume) || durable.IsWitness(number)) {
			return false
		}
	}
	return true
}

// continueAlone plans to abandon all other nodes. Each volume continues from this node's replica,
// or is lost if there is no usable one. It objects if a volume is still served, or has a better
// replica elsewhere.
func (p *plan) continueAlone() {
	self := p.status.ID
	p.Survivor = p.status.Node
	if p.status.StrandedByMove() {
		p.addObjection("the address of node %s has changed: if the other nodes have moved too, "+
			"`holdfast node set --peer NAME=ADDRESS,...` reconnects them without any loss", p.Survivor)
	}

	if own := p.status.NodeNamed(p.Survivor); own != nil {
		p.checkPair(own.Faults)
	}

	for i := range p.status.Nodes {
		node := &p.status.Nodes[i]
		if node.ID == self {
			continue
		}

		p.checkStopped(node)
		p.Abandoned = append(p.Abandoned, node.Name)
		if node.State == api.NodeAnswers {
			p.Up = append(p.Up, node.Name)
		}
	}

	for i := range p.state.Volumes {
		volume := &p.state.Volumes[i]
		name := volume.Spec.Name
		if !backing.Of(&volume.Spec).Replicated() || slices.Equal(volume.ReplicaNodes(), []uint64{self}) {
			continue // it needs no other node
		}

		best, own := p.bestCopy(volume)
		p.checkCopies(volume)

		betterElsewhere := best != nil && best != own && best.Problem == ""
		if status := p.status.Volume(name); status != nil && report.IsServed(status) {
			p.addObjection("volume %s is served by node %s, which would be abandoned: "+
				"instead, start enough nodes for the cluster to elect a leader", name, status.Leader)
		} else if betterElsewhere {
			p.addObjection("node %s has a newer or more complete copy of volume %s than this node: "+
				"run this command there, or first back up that copy there with "+
				"`holdfast backup run %s --repository DIR --as-is`", best.Node, name, name)
		}

		if own == nil || own.Problem != "" {
			p.Lost = append(p.Lost, name)
		} else {
			p.choose(own)
		}
	}
}

// checkStopped objects to continuing without a node that could not be asked for its replicas, which
// may be the most recent ones, unless there is evidence that it is lost. The alerts demand the same
// evidence before they suggest a recovery.
func (p *plan) checkStopped(node *api.NodeStatus) {
	switch {
	case node.Responds() && slices.Contains(p.unlisted, node.ID):
		p.addObjection("node %s is up, but has not listed its copies in time: check its load, and try again",
			node.Name)
	case node.Responds() || node.Gone():
	case node.State == api.NodeOldKeys || node.State == api.NodeNewKeys:
		p.addObjection("node %s is not lost, but has other keys: see `holdfast node readmit --help`", node.Name)
	case node.State.Untrusted():
		p.addObjection(
			"node %s is not lost, but unreachable because of a certificate: compare the clocks (`date`) of both nodes",
			node.Name)
	case node.Slow():
		p.addObjection(
			"node %s is still connected, and only slow to respond: check its load and its network, or stop it",
			node.Name)
	case node.NewPeer != "" || p.status.StrandedByMove():
		p.addObjection("node %s does not respond at %s, but addresses have changed: check that this one is right",
			node.Name, cmp.Or(node.NewPeer, node.Peer))
	default:
		p.addObjection("node %s may only be restarting: try again once it has been unreachable for a minute",
			node.Name)
	}
}

// checkCopies objects to doing without each replica of a volume that is not usable now, but is not
// proven to be lost either.
func (p *plan) checkCopies(volume *cluster.Volume) {
	for i := range p.status.Nodes {
		node := &p.status.Nodes[i]
		if slices.Contains(volume.ReplicaNodes(), node.ID) {
			p.checkStopped(node)
		}
	}

	for i := range p.status.Nodes {
		node := &p.status.Nodes[i]
		if !p.hasUsableCopy(node, volume) {
			p.checkUnusable(node, volume)
		}
	}
}

// checkUnusable objects if a node that has offered no usable replica of a volume may still have an
// intact one.
func (p *plan) checkUnusable(node *api.NodeStatus, volume *cluster.Volume) {
	name := volume.Spec.Name
	isAssigned := slices.Contains(volume.ReplicaNodes(), node.ID)
	replica := p.copyOn(node, volume)
	diskRemedy := node.DiskRemedy(name, volume.DiskOn(node.ID))

	switch {
	case isAssigned && diskRemedy != "":
		// The disk or its fast part may only be unmounted, or missing from the configuration.
		p.addObjection("%s", diskRemedy)
	case replica != nil && replica.Unopened:
		p.addObjection("node %s may have the latest data of volume %s, but cannot open its copy: %s",
			node.Name, name, replica.Problem)
	case isAssigned && replica == nil && p.mayOmitCopies(node):
		p.addObjection("node %s may have the latest data of volume %s, but its release does not say why that "+
			"copy is not open: see `holdfast status`, and restart that node unless the copy is lost",
			node.Name, name)
	}
}

// mayOmitCopies reports whether a data node has sent a list of replicas that may lack intact ones.
// Releases 1.0 and 1.1 leave out most of those that they fail to open.
func (p *plan) mayOmitCopies(node *api.NodeStatus) bool {
	hasListed := !slices.Contains(p.unlisted, node.ID)
	if node.ID == p.status.ID || durable.IsWitness(node.ID) || !hasListed {
		return false
	}

	// Without a leader, the cluster cannot record that a node has gone back to an older release.
	recorded := p.state.Node(node.ID)
	if recorded == nil || recorded.Release != node.Release {
		return true
	}
	return recorded.MaxVersion < clusterversion.ListsUnopened
}

// copyOn returns what a node has reported about its replica of a volume, or nil.
func (p *plan) copyOn(node *api.NodeStatus, volume *cluster.Volume) *api.LastCopy {
	return lists.Find(p.copies, func(replica *api.LastCopy) bool {
		return replica.Group == volume.ID && replica.ID == node.ID
	})
}

// hasUsableCopy reports whether a node has offered a replica from which the volume could continue.
func (p *plan) hasUsableCopy(node *api.NodeStatus, volume *cluster.Volume) bool {
	replica := p.copyOn(node, volume)
	return replica != nil && replica.Problem == ""
}

// checkPair objects to the recovery if this node belongs to a pair and is missing no data, because
// there is then a better way to continue.
func (p *plan) checkPair(ownFaults []api.Fault) {
	for _, fault := range ownFaults {
		other := p.state.NodeNamed(fault.Peer)
		stuckOnPowerOff := fault.Kind == api.FaultPairStuck && other != nil && other.Fence.PowersOff()
		switch {
		case fault.Kind == api.FaultPairFencing:
			p.addObjection("this node is fencing node %s and will then continue automatically, "+
				"with all open files and locks: see `holdfast status`", fault.Peer)
		case fault.Kind == api.FaultPairWaits || stuckOnPowerOff:
			p.addObjection("this node is not missing any data: once node %s is definitely off, "+
				"`holdfast node confirm-off %[1]s` continues with all open files and locks, and that node can rejoin",
				fault.Peer)
		}
	}
}

// newPlan returns an empty plan.
func newPlan(state *cluster.State, status *api.Status, remaining inventory) *plan {
	p := &plan{state: state, status: status, inventory: remaining}
	p.Cluster = state.Name
	// Empty lists are encoded as [] in JSON, whereas nil would be null.
	p.Abandoned = []string{}
	p.Volumes = []api.LastCopy{}
	return p
}
