package node

import (
	"context"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/capacity"
)

const (
	// alertsInterval is how often the cluster leader checks for raised and cleared alerts.
	alertsInterval = 5 * time.Second
	// alertsTimeout limits the duration of one check.
	alertsTimeout = 5 * time.Second
)

// watchAlerts sends notifications, records an event whenever an alert is raised or cleared, and
// rebuilds damaged replicas, until the node stops. It runs on every node but acts only on the
// cluster leader, so that each event is recorded once. Only notifications also work without one.
func (n *Node) watchAlerts() {
	var last []cluster.OpenAlert // alerts at the previous check
	for n.ctx.Err() == nil {
		wait.Pause(n.ctx, alertsInterval)
		state, leads := n.state(), n.cluster.Leads()
		if !leads && (len(state.Channels) == 0 || n.id.Role != identity.RoleData || n.cluster.Leaderless() == 0) {
			n.notifier.Observe(n.ctx, nil, nil)
			last = nil
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, alertsTimeout)
		s := n.Status(ctx, false)
		if n.ctx.Err() == nil { // otherwise the status is incomplete
			n.notifier.Observe(n.ctx, &s, n.recentFailovers())
		}
		var now []cluster.OpenAlert
		if leads {
			n.rebuildDamaged(ctx, state, &s)
			now = report.EventAlerts(&s)
			if err := n.recordAlerts(ctx, report.Events(n.state(), last, now, &s)); err != nil && n.ctx.Err() == nil {
				n.log.Info("failed to record an alert; retrying", "err", err)
			}
		}
		cancel()
		last = now
	}
}

// rebuildDamaged starts the rebuilds that need no administrator.
func (n *Node) rebuildDamaged(ctx context.Context, state *cluster.State, s *api.Status) {
	for _, r := range workflow.AutomaticRebuilds(state, s, capacity.KeptFree) {
		result, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{RebuildCopy: &r})
		if err == nil {
			err = result.Err()
		}
		if err != nil && n.ctx.Err() == nil {
			n.log.Info("failed to start the rebuild of a damaged copy; retrying", "volume", r.Volume, "node", r.Node, "err", err)
		}
	}
}

func (n *Node) recordAlerts(ctx context.Context, events []cluster.Event) error {
	for i := range events {
		if _, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{Note: &events[i]}); err != nil {
			return err
		}
	}
	return nil
}
