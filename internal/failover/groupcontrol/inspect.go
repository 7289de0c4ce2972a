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
	byNode := wait.Each(c.cfg.Cluster.State().Nodes, func(node cluster.Node) []api.Finding {
		if node.Role != cluster.RoleData || node.Leaving {
			return nil
		}

		found := c.inspectNode(ctx, &node, spec)
		for i := range found {
			found[i].Node = node.Name
		}
		return found
	})
	return slices.Concat(byNode...)
}

func (c *Controller) inspectNode(ctx context.Context, node *cluster.Node, spec *config.Spec) []api.Finding {
	if node.Number == c.cfg.Self {
		return c.InspectHere(ctx, spec)
	}

	ctx, cancel := context.WithTimeout(ctx, pickUpTimeout+inspectTimeout)
	defer cancel()

	peer, err := c.cfg.Peers.Client(node.Number, "" /* by */)
	if err != nil {
		return notInspected(err.Error(), "" /* advice */)
	}
	found, err := failoverapi.OpInspect.Call(ctx, peer.Conn, *spec)
	if err != nil {
		return notInspected(err.Error(), "Start the node.")
	}
	return found
}

// notInspected returns the finding for a machine that could not be checked. advice may be empty.
func notInspected(why, advice string) []api.Finding {
	return []api.Finding{
		{
			ID:     "inspection",
			Name:   "machine",
			Status: api.FindingSkipped,
			Found:  fmt.Sprintf("It was not checked: %s.", why),
			Advice: advice,
		},
	}
}

// InspectHere implements failoverapi.OpInspect. It hands the job to the machine's runner, which
// collects it and returns the result through NextInspection.
func (c *Controller) InspectHere(ctx context.Context, spec *config.Spec) []api.Finding {
	mayRunHere := func(group config.GroupSpec) bool { return group.Allows(c.cfg.Name) }
	if len(spec.Nodes) == 0 && !slices.ContainsFunc(spec.Groups, mayRunHere) {
		return nil // the machine need not have a runner
	}

	// The lowest bit is set because the ID 0 stands for no inspection.
	job := failover.Inspection{ID: c.cfg.Clock.Random() | 1, Node: c.cfg.Name, Spec: *spec}
	result := make(chan []api.Finding, 1)
	c.mu.Lock()
	c.inspectionResults[job.ID] = result
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.inspectionResults, job.ID)
	}()

	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	for handed := false; !handed; {
		wasBusy := c.inspecting.Load()
		select {
		case c.inspections <- job:
			handed = true
		case <-time.After(pickUpTimeout):
			// A runner that is idle would have accepted the job by now.
			noRunner := !wasBusy && !c.inspecting.Load()
			if noRunner || ctx.Err() != nil {
				return notInspected("holdfast-groups.service is not running",
					"Run `systemctl enable --now holdfast-groups` there.")
			}
		}
	}

	select {
	case found := <-result:
		return found
	case <-ctx.Done():
		return notInspected("holdfast-groups.service did not finish in time",
			"See `journalctl -u holdfast-groups` there.")
	}
}

// NextInspection implements failoverapi.OpNextInspection. It delivers the runner's last result to
// InspectHere, and waits for the next job.
func (c *Controller) NextInspection(ctx context.Context, last failover.Inspected) failover.Inspection {
	c.mu.Lock()
	if result := c.inspectionResults[last.ID]; result != nil {
		delete(c.inspectionResults, last.ID)
		result <- last.Findings // never blocks: it is buffered, and used only once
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
