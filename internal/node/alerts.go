package node

import (
	"context"
	"log/slog"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
)

const (
	// alertsInterval is how often the cluster leader checks for raised and cleared alerts.
	alertsInterval = 5 * time.Second
	// alertsTimeout limits the duration of one check.
	alertsTimeout = 5 * time.Second
)

// alerts acts on the cluster's alerts.
type alerts struct {
	id        *identity.Identity
	cluster   *clustergroup.Member
	peers     *peers.Peers
	status    func(ctx context.Context, local bool) api.Status
	notifier  *notify.Notifier
	sender    notify.Sender
	notifyDir string // see config.Local.NotifyDir
	log       *slog.Logger
	ctx       context.Context // canceled when the node stops
}

// watch sends notifications, records an event whenever an alert is raised or cleared, and rebuilds
// damaged replicas, until the node stops. It runs on every node but acts only on the cluster
// leader, so that each event is recorded once. While the cluster has no leader, data nodes still
// send notifications.
func (a *alerts) watch() {
	var last []cluster.AlertKey // alerts at the previous check
	for a.ctx.Err() == nil {
		// A check costs every node some CPU, so it is rarer while they are slow.
		wait.Pause(a.ctx, alertsInterval+min(pace.From(a.ctx).Allowance(), alertsInterval))
		last = a.check(last)
	}
}

// check makes one of watch's checks. last is the result of the previous one. It returns the alerts
// that are raised, or nil if this node is not the cluster leader.
func (a *alerts) check(last []cluster.AlertKey) []cluster.AlertKey {
	state := a.cluster.State()
	leads := a.cluster.Leads()
	notifies := leads || a.notifiesWithoutLeader(state)
	if !notifies {
		// Without a status, the notifier leaves the notifications to another node.
		a.notifier.Observe(a.ctx, nil /* status */, nil /* failovers */)
		return nil
	}

	ctx, cancel := context.WithTimeout(a.ctx, alertsTimeout+pace.From(a.ctx).Slack())
	defer cancel()

	status := a.status(ctx, false /* local */)
	// The status is incomplete if the node has begun to stop.
	if a.ctx.Err() == nil {
		a.notifier.Observe(a.ctx, &status, a.recentFailovers())
	}
	if !leads {
		return nil
	}

	a.rebuildDamaged(ctx, state, &status)

	raised := report.AlertsToRecord(&status)
	events := report.Events(a.cluster.State(), last, raised, &status)
	if err := a.record(ctx, events); err != nil && a.ctx.Err() == nil {
		a.log.Info("failed to record an alert; retrying", "err", err)
	}
	return raised
}

// notifiesWithoutLeader reports whether the cluster has no leader, and this node could send
// notifications in its place.
func (a *alerts) notifiesWithoutLeader(state *cluster.State) bool {
	return len(state.Channels) > 0 && a.id.Role == identity.RoleData && a.cluster.Leaderless() != 0
}

// rebuildDamaged starts the rebuilds that need no administrator.
func (a *alerts) rebuildDamaged(ctx context.Context, state *cluster.State, status *api.Status) {
	for _, rebuild := range workflow.AutomaticRebuilds(state, status, alert.RebuildSpareBytes) {
		result, err := a.cluster.Do(ctx, a.id.Name, cluster.Command{RebuildCopy: &rebuild})
		if err == nil {
			err = result.Err()
		}
		if err != nil && a.ctx.Err() == nil {
			a.log.Info("failed to start the rebuild of a damaged copy; retrying",
				"volume", rebuild.Volume, "node", rebuild.Node, "err", err)
		}
	}
}

// record adds events to the cluster state. It stops at the first error.
func (a *alerts) record(ctx context.Context, events []event.Event) error {
	for i := range events {
		if _, err := a.cluster.Do(ctx, a.id.Name, cluster.Command{Note: &events[i]}); err != nil {
			return err
		}
	}
	return nil
}
