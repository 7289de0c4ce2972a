package workflow

import (
	"context"
	"errors"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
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
	Pair Pair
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
func (n Nodes) Set(ctx context.Context, name string, q api.NodeSettings) (api.Change, error) {
	return n.do(ctx, cluster.Command{SetNode: &cluster.SetNode{Name: name, Zone: q.Zone, SecondPeer: q.SecondPeer, Fence: q.Fence}})
}

// FinalizeUpgrade raises the cluster version. Every node must respond with the release that it last
// reported, because one that was downgraded meanwhile could not start again.
func (n Nodes) FinalizeUpgrade(ctx context.Context, _ api.None) (api.Finalized, error) {
	state, err := n.Cluster.State(ctx)
	if err != nil {
		return api.Finalized{}, err
	}
	for _, live := range n.status(ctx).Nodes {
		if live.State != api.NodeSelf && live.State != api.NodeAnswers {
			return api.Finalized{}, conflict("node %s is not responding, so its release is unknown: start it, or remove it from the cluster", live.Name)
		}
		if known := state.Node(live.ID); known == nil || known.Release != live.Release {
			return api.Finalized{}, conflict("the cluster has not recorded the release of node %s yet: try again", live.Name)
		}
	}
	to, _ := state.Upgrade()
	if to != 0 {
		_, err = n.do(ctx, cluster.Command{RaiseVersion: &cluster.RaiseVersion{To: to}})
	}
	return api.Finalized{PreviousVersion: state.Version, ClusterVersion: max(to, state.Version)}, err
}

// ConfirmOff records that a node's machine is off. The other node of a pair then continues alone.
// In other clusters, the node's failover groups may start elsewhere.
func (n Nodes) ConfirmOff(ctx context.Context, name string, _ api.None) (api.OffResult, error) {
	res, err := n.Pair.ConfirmOff(name)
	if !errors.Is(err, api.ErrNoPair) {
		return res, err
	}
	s, err := n.Cluster.State(ctx)
	if err != nil {
		return res, err
	}
	for _, g := range s.Failover {
		if s.HolderName(&g) != name {
			continue
		}
		if _, err := n.do(ctx, cluster.Command{GroupEnded: &cluster.GroupEnded{Name: g.Spec.Name, Epoch: g.Epoch, How: cluster.EndingConfirmed}}); err != nil {
			return res, err
		}
		res.Groups = append(res.Groups, g.Spec.Name)
	}
	if len(res.Groups) == 0 && s.NodeNamed(name) == nil {
		return res, api.ErrorFrom(cause.Missing("node", name, "node %q not found", name))
	}
	if len(res.Groups) == 0 {
		return res, conflict("there is nothing to confirm: node %s has no failover group, and the cluster is not a pair with fencing devices", name)
	}
	return res, nil
}

// Remove removes a node, and waits until its replicas have moved to other nodes.
func (n Nodes) Remove(ctx context.Context, name string, o api.RemoveNodeOptions) (api.Removal, error) {
	res, s := api.Removal{Node: name}, n.Cluster.Status(ctx, !o.Force) // a local status does not say which nodes respond
	node, err := nodeOf(&s, name)
	if err != nil {
		return res, err
	}
	if o.Force && node.Slow() {
		node, err = n.settledNode(ctx, name)
		if err != nil {
			return res, err
		}
	}

	// A node that is only slow still supplies the data that no other node has.
	silent := !node.Responds() && !node.Connected
	lost := o.Force && (silent || slices.ContainsFunc(node.Disks, func(d api.DiskStatus) bool { return d.Failed }))
	_, err = n.do(ctx, cluster.Command{RemoveNode: &cluster.RemoveNode{Name: name, Force: o.Force, Lost: lost}})
	// This node gets no more updates once the other nodes have removed it.
	if err != nil || o.NoWait || node.ID == s.ID {
		return res, err
	}
	res.Done = true
	return res, n.await(ctx, func(s *api.Status) (string, error) {
		state, err := n.Cluster.State(ctx)
		if err != nil || state.Node(node.ID) == nil {
			return "", err
		}
		return removalText(state, s, node.ID, name), nil
	})
}

// removalText describes what the removal of a node is waiting for.
func removalText(state *cluster.State, status *api.Status, number uint64, name string) string {
	var waits []string
	for i := range state.Volumes {
		v := &state.Volumes[i]
		if !slices.Contains(v.ReplicaNodes(), number) {
			continue
		}
		text := "volume " + v.Spec.Name
		if slices.Contains(v.Members, number) && len(v.Former) == 0 {
			// The cluster would have started moving the replica by now if it could.
			text += " (no other node may hold it: add a node, allow other nodes with `holdfast volume set " + v.Spec.Name + " --nodes`, or delete it)"
		}
		if s := status.Volume(v.Spec.Name); s != nil {
			if s.Check != "" {
				text += ": " + s.Check
			}
			for _, r := range s.Replicas {
				if r.Learner || r.FullCopy || (!r.InSync && !r.Witness) {
					text += ": " + copyProgress(&r)
					if n := status.NodeNamed(name); r.MissingBytes > 0 && r.Rate == 0 && n != nil && n.Gone() {
						text += " (it may be waiting for data that only node " + name + " has: start that node, or give the data up with --force)"
					}
					break
				}
			}
		}
		waits = append(waits, text)
	}
	if len(waits) == 0 {
		return "node " + name + " no longer holds any volumes; waiting for the other nodes to agree"
	}
	return "moving the copies off node " + name + ": " + strings.Join(waits, "; ")
}
