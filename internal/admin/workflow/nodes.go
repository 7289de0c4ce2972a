package workflow

import (
	"context"
	"errors"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
)

// Pair is a node's side of a two-node cluster.
type Pair interface {
	// ConfirmOff makes this node continue alone. It returns api.ErrNoPair in other clusters.
	ConfirmOff(node string) (api.OffResult, error)
}

// Nodes implements the operations on nodes.
type Nodes struct {
	Env
	Pair         Pair
	Repositories Repositories
}

// Routes returns the routes of the operations.
func (n Nodes) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.HandleNamed(api.OpSetNode, n.Set),
		apiserver.HandleNamed(api.OpRemoveNode, n.Remove),
		apiserver.HandleNamed(api.OpStandby, n.Standby),
		apiserver.HandleNamed(api.OpResume, n.Resume),
		apiserver.HandleNamed(api.OpConfirmOff, n.ConfirmOff),
		apiserver.Handle(api.OpFinalizeUpgrade, n.FinalizeUpgrade),
	}
}

// Set changes a node's settings.
func (n Nodes) Set(ctx context.Context, name string, settings api.NodeSettings) (api.Change, error) {
	set := &cluster.SetNode{Name: name, Zone: settings.Zone, SecondPeer: settings.SecondPeer, Fence: settings.Fence}
	return n.do(ctx, cluster.Command{SetNode: set})
}

// FinalizeUpgrade raises the cluster version. Every node must respond with the release that it last
// reported, because one that was downgraded meanwhile could not start again.
func (n Nodes) FinalizeUpgrade(ctx context.Context, _ api.None) (api.Finalized, error) {
	state, err := n.Cluster.State(ctx)
	if err != nil {
		return api.Finalized{}, err
	}

	for _, live := range n.status(ctx).Nodes {
		if !live.Responds() {
			return api.Finalized{}, conflict(
				"node %s is not responding, so its release is unknown: start it, or remove it from the cluster",
				live.Name)
		}
		if known := state.Node(live.ID); known == nil || known.Release != live.Release {
			return api.Finalized{}, conflict("the cluster has not recorded the release of node %s yet: try again",
				live.Name)
		}
	}

	// The version is 0 if no node has been upgraded. There is nothing to finalize then.
	version, _ := state.PendingUpgrade()
	if version != 0 {
		_, err = n.do(ctx, cluster.Command{RaiseVersion: &cluster.RaiseVersion{To: version}})
	}
	return api.Finalized{PreviousVersion: state.Version, ClusterVersion: max(version, state.Version)}, err
}

// ConfirmOff records that a node's machine is off. The other node of a pair then continues alone.
// In other clusters, the node's failover groups may start elsewhere.
func (n Nodes) ConfirmOff(ctx context.Context, name string, _ api.None) (api.OffResult, error) {
	result, err := n.Pair.ConfirmOff(name)
	if !errors.Is(err, api.ErrNoPair) {
		return result, err
	}

	state, err := n.Cluster.State(ctx)
	if err != nil {
		return result, err
	}
	for _, group := range state.Failover {
		if state.HolderName(&group) != name {
			continue
		}

		ended := &cluster.GroupEnded{Name: group.Spec.Name, Epoch: group.Epoch, How: cluster.EndingConfirmed}
		if _, err := n.do(ctx, cluster.Command{GroupEnded: ended}); err != nil {
			return result, err
		}
		result.Groups = append(result.Groups, group.Spec.Name)
	}

	if len(result.Groups) > 0 {
		return result, nil
	}
	if state.NodeNamed(name) == nil {
		return result, api.ErrorFrom(cause.Missing("node", name, "node %q not found", name))
	}
	return result, conflict("there is nothing to confirm: node %s has no failover group, "+
		"and the cluster is not a pair with fencing devices", name)
}

// Remove removes a node, and waits until its replicas have moved to other nodes.
func (n Nodes) Remove(ctx context.Context, name string, options api.RemoveNodeOptions) (api.Removal, error) {
	result := api.Removal{Node: name}

	// Only a forced removal must know which nodes respond, which a local status does not say.
	local := !options.Force
	status := n.Cluster.Status(ctx, local)
	node, err := nodeOf(&status, name)
	if err != nil {
		return result, err
	}
	result.HasKeys = node.Role != api.RoleWitness
	if options.Force && node.Slow() {
		// A machine that has just failed looks slow too, until its connections time out.
		node, err = n.settledNode(ctx, name)
		if err != nil {
			return result, err
		}
	}

	if !options.Force {
		if err := n.checkSuccessors(ctx, name); err != nil {
			return result, err
		}
	}

	// If the node is marked as lost, the other replicas do not wait for data that only it has. A
	// node that is slow but still connected can supply that data, so it does not count as silent.
	silent := !node.Responds() && !node.Connected
	diskFailed := slices.ContainsFunc(node.Disks, func(d api.DiskStatus) bool {
		return d.Failed || (d.Fast != nil && d.Fast.Failed)
	})
	lost := silent || diskFailed
	remove := &cluster.RemoveNode{Name: name, Force: options.Force, Lost: options.Force && lost}
	if _, err := n.do(ctx, cluster.Command{RemoveNode: remove}); err != nil {
		return result, err
	}

	// A node cannot wait for its own removal, because it gets no more updates once the others have
	// removed it.
	if options.NoWait || node.ID == status.ID {
		return result, nil
	}

	result.Done = true
	err = n.await(ctx, func(current *api.Status) (string, error) {
		state, err := n.Cluster.State(ctx)
		if err != nil || state.Node(node.ID) == nil {
			return "", err
		}
		return removalText(state, current, node.ID, name), nil
	})
	if err != nil {
		return result, err
	}

	state, err := n.Cluster.State(ctx)
	if err == nil {
		n.warnUnconfirmed(ctx, state, "accept connections from node "+name)
	}
	return result, err
}

// removalText describes what the removal of a node is waiting for.
func removalText(state *cluster.State, status *api.Status, number uint64, name string) string {
	var waits []string
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		if !slices.Contains(volume.ReplicaNodes(), number) {
			continue
		}

		text := "volume " + volume.Spec.Name
		moveNotStarted := slices.Contains(volume.Members, number) && len(volume.Former) == 0
		if moveNotStarted {
			// The cluster would have started moving the replica by now if it could.
			text += " (no other node may hold it: add a node, allow other nodes with `holdfast volume set " +
				volume.Spec.Name + " --nodes`, or delete it)"
		}
		if live := status.Volume(volume.Spec.Name); live != nil {
			text += moveProgress(status, live, name)
		}
		waits = append(waits, text)
	}

	if len(waits) == 0 {
		return "node " + name + " no longer holds any volumes; waiting for the other nodes to agree"
	}
	return "moving the copies off node " + name + ": " + strings.Join(waits, "; ")
}

// moveProgress returns what removalText appends about a volume that is moving off the node named
// leaving: the text in volume.Check, if any, and the progress of the first replica that is not in
// sync.
func moveProgress(status *api.Status, volume *api.VolumeStatus, leaving string) string {
	text := ""
	if volume.Check != "" {
		text += ": " + volume.Check
	}
	for _, fault := range volume.Faults {
		if fault.Kind == api.FaultNoSpace {
			return text + ": node " + fault.Node + " has too little disk space for a copy"
		}
	}

	i := slices.IndexFunc(volume.Replicas, func(r api.ReplicaStatus) bool {
		// A witness receives no data, so it has no progress to show once it votes.
		votingWitness := r.Witness && !r.Learner
		return !votingWitness && !redundancy.Counts(&r, redundancy.ForData).Yes
	})
	if i < 0 {
		return text
	}
	replica := &volume.Replicas[i]
	text += ": " + copyProgress(replica)

	stalled := replica.MissingBytes > 0 && replica.Rate == 0
	if node := status.NodeNamed(leaving); stalled && node != nil && node.Gone() {
		text += " (it may be waiting for data that only node " + leaving +
			" has: start that node, or give the data up with --force)"
	}
	return text
}
