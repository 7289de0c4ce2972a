package node

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/server/capacity"
)

const (
	// alertsInterval is how often the cluster leader checks for raised and cleared alerts.
	alertsInterval = 5 * time.Second
	// alertsTimeout limits the duration of one check.
	alertsTimeout = 5 * time.Second
)

// alerts acts on the cluster's alerts.
type alerts struct {
	id       *identity.Identity
	cluster  *clustergroup.Member
	peers    *peers.Peers
	status   func(ctx context.Context, local bool) api.Status
	notifier *notify.Notifier
	dir      string // see config.Local.NotifyDir
	log      *slog.Logger
	ctx      context.Context // canceled when the node stops
}

// watch sends notifications, records an event whenever an alert is raised or cleared, and
// rebuilds damaged replicas, until the node stops. It runs on every node but acts only on the
// cluster leader, so that each event is recorded once. Only notifications also work without one.
func (a *alerts) watch() {
	var last []cluster.AlertKey // alerts at the previous check
	for a.ctx.Err() == nil {
		wait.Pause(a.ctx, alertsInterval)
		state := a.cluster.State()
		leads := a.cluster.Leads()
		if !leads && (len(state.Channels) == 0 || a.id.Role != identity.RoleData || a.cluster.Leaderless() == 0) {
			a.notifier.Observe(a.ctx, nil, nil)
			last = nil
			continue
		}
		ctx, cancel := context.WithTimeout(a.ctx, alertsTimeout+state.Timing.Slack())
		s := a.status(ctx, false)
		if a.ctx.Err() == nil { // otherwise the status is incomplete
			a.notifier.Observe(a.ctx, &s, a.recentFailovers())
		}
		var now []cluster.AlertKey
		if leads {
			a.rebuildDamaged(ctx, state, &s)
			now = report.EventAlerts(&s)
			if err := a.record(ctx, report.Events(a.cluster.State(), last, now, &s)); err != nil && a.ctx.Err() == nil {
				a.log.Info("failed to record an alert; retrying", "err", err)
			}
		}
		cancel()
		last = now
	}
}

// rebuildDamaged starts the rebuilds that need no administrator.
func (a *alerts) rebuildDamaged(ctx context.Context, state *cluster.State, s *api.Status) {
	for _, r := range workflow.AutomaticRebuilds(state, s, capacity.KeptFree) {
		result, err := a.cluster.Do(ctx, a.id.Name, cluster.Command{RebuildCopy: &r})
		err = cmp.Or(err, result.Err())
		if err != nil && a.ctx.Err() == nil {
			a.log.Info("failed to start the rebuild of a damaged copy; retrying", "volume", r.Volume, "node", r.Node, "err", err)
		}
	}
}

func (a *alerts) record(ctx context.Context, events []event.Event) error {
	for i := range events {
		if _, err := a.cluster.Do(ctx, a.id.Name, cluster.Command{Note: &events[i]}); err != nil {
			return err
		}
	}
	return nil
}
