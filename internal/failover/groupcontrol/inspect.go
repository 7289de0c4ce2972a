package groupcontrol

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/failoverapi"
)

const (
	// pickUpTimeout is how long the runner may take to accept an inspection, unless it is busy with
	// another. It reconnects to a restarted node within a second.
	pickUpTimeout = 2 * time.Second
	// inspectTimeout limits an inspection, which runs a few programs for each resource.
	inspectTimeout = time.Minute
)

// Inspect implements workflow.Inspector.
func (c *Controller) Inspect(ctx context.Context, spec *config.Spec) []api.Finding {
	return slices.Concat(wait.Each(c.cfg.Cluster.State().Nodes, func(n cluster.Node) (found []api.Finding) {
		if n.Role == cluster.RoleData && !n.Leaving {
			found = c.inspectNode(ctx, &n, spec)
		}
		for i := range found {
			found[i].Node = n.Name
		}
		return found
	})...)
}

func (c *Controller) inspectNode(ctx context.Context, n *cluster.Node, spec *config.Spec) []api.Finding {
	if n.Number == c.cfg.Self {
		return c.InspectHere(ctx, spec)
	}
	ctx, cancel := context.WithTimeout(ctx, pickUpTimeout+inspectTimeout)
	defer cancel()
	peer, err := c.cfg.Peers.Client(n.Number, "")
	if err != nil {
		return notInspected(err.Error(), "")
	}
	found, err := failoverapi.OpInspect.Call(ctx, peer.Conn, *spec)
	if err != nil {
		return notInspected(err.Error(), "Start the node.")
	}
	return found
}

func notInspected(why, advice string) []api.Finding {
	return []api.Finding{{ID: "inspection", Name: "machine", Status: api.FindingSkipped, Found: fmt.Sprintf("It was not checked: %s.", why), Advice: advice}}
}

// InspectHere implements failoverapi.OpInspect.
func (c *Controller) InspectHere(ctx context.Context, spec *config.Spec) []api.Finding {
	needed := len(spec.Nodes) > 0 || slices.ContainsFunc(spec.Groups, func(g config.GroupSpec) bool { return g.Allows(c.cfg.Name) })
	if !needed {
		return nil // the machine need not have a runner
	}
	job := failover.Inspection{ID: c.cfg.Clock.Random() | 1, Node: c.cfg.Name, Spec: *spec}
	result := make(chan []api.Finding, 1)
	c.mu.Lock()
	c.inspected[job.ID] = result
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.inspected, job.ID)
	}()
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	for handed := false; !handed; {
		busy := c.inspecting.Load()
		select {
		case c.inspections <- job:
			handed = true
		case <-time.After(pickUpTimeout):
			if (!busy && !c.inspecting.Load()) || ctx.Err() != nil {
				return notInspected("holdfast-groups.service is not running", "Run `systemctl enable --now holdfast-groups` there.")
			}
		}
	}
	select {
	case found := <-result:
		return found
	case <-ctx.Done():
		return notInspected("holdfast-groups.service did not finish in time", "See `journalctl -u holdfast-groups` there.")
	}
}

// NextInspection implements failoverapi.OpNextInspection.
func (c *Controller) NextInspection(ctx context.Context, last failover.Inspected) failover.Inspection {
	c.mu.Lock()
	if result := c.inspected[last.ID]; result != nil {
		delete(c.inspected, last.ID)
		result <- last.Findings
	}
	c.mu.Unlock()
	c.inspecting.Store(false)
	select {
	case job := <-c.inspections:
		c.inspecting.Store(true)
		return job
	case <-ctx.Done():
		return failover.Inspection{}
	}
}
