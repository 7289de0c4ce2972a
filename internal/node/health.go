package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/network/health"
	"holdfast/internal/server/backing"
)

// serveHealth serves health checks for load balancers, if the node's configuration file enables
// them.
func (n *Node) serveHealth() error {
	if n.local.Health == "" {
		return nil
	}
	ln, err := platform.Listen(n.ctx, "tcp", n.local.Health)
	if err != nil {
		return fmt.Errorf("listen for health checks (`health` in the node's configuration file): %w", err)
	}
	probes := health.Probes{
		"/live":  health.Cached(func(context.Context) error { return n.checkAlive() }),
		"/ready": health.Cached(func(ctx context.Context) error { return checkReady(ctx, n.Status(ctx, true), n.statusOf) }),
	}
	n.work.Go(func() { n.fail(health.Serve(n.ctx, ln, n.volumeHealth, probes, n.log)) })
	return nil
}

// checkReady returns an error unless the node with the local status s counts toward every majority
// that it belongs to. An orchestrator may then stop another node. The errors have no details,
// because the caller is not authenticated.
func checkReady(ctx context.Context, s api.Status, statusOf func(ctx context.Context, node string) api.Status) error {
	switch {
	case s.ClusterLeader == "":
		return errors.New("the cluster has no leader")
	case !slices.ContainsFunc(s.Quorum.Voters, func(v api.VoterStatus) bool { return v.ID == s.ID }):
		return errors.New("this node is not voting yet")
	case len(s.Volumes) == 0:
		return errors.New("the cluster has no volume")
	}
	views := map[string]*api.Status{s.Node: &s}
	for _, v := range s.Volumes {
		if v.Group != "" || !slices.Contains(v.Members, s.Node) {
			continue
		}
		if views[v.Leader] == nil {
			views[v.Leader] = new(statusOf(ctx, v.Leader))
		}
		switch led := views[v.Leader].Volume(v.Name); {
		case led == nil || !led.Serving:
			return fmt.Errorf("volume %s is not being served", v.Name)
		case !slices.ContainsFunc(led.Replicas, func(r api.ReplicaStatus) bool { return r.ID == s.ID && r.Counts() }):
			return fmt.Errorf("this node is not in sync with volume %s", v.Name)
		}
	}
	return nil
}

// statusOf returns another node's local status, or an empty one if it does not respond.
func (n *Node) statusOf(ctx context.Context, name string) (s api.Status) {
	if member := n.state().NodeNamed(name); member != nil {
		if c, err := n.peers.StatusClient(member.Number, ""); err == nil {
			s, _ = c.Status(ctx, true)
		}
	}
	return s
}

// volumeHealth returns the health of every volume on this node.
func (n *Node) volumeHealth() []health.Volume {
	s := n.state()
	var all []health.Volume
	for i := range s.Volumes {
		v := &s.Volumes[i]
		h := health.Volume{ID: uint64(v.ID), Name: v.Spec.Name, Why: backing.Of(&v.Spec).WhyAbsent()}
		if svc := n.server(v.ID); svc != nil {
			h.Serving = svc.IsServing()
			leader, _ := svc.Leader()
			switch {
			case h.Serving && v.Spec.NodePort != 0 && !n.nodePorts.IsOpen(v.ID):
				h.Serving = false
				h.Why = "the node port is not open"
			case h.Serving:
				h.Why = ""
			case leader == 0:
				h.Why = "no leader"
			case leader == n.id.Node:
				h.Why = "the lease is interrupted"
			default:
				h.Why = "led by node " + n.nodeName(leader)
			}
		}
		all = append(all, h)
	}
	return all
}
