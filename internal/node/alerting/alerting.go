// Package alerting acts on the cluster's alerts: it records them as events, has them sent to the
// channels, and starts the rebuilds that need no administrator.
package alerting

import (
	"context"
	"log/slog"
	"path/filepath"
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
	"holdfast/internal/storage/vfs"
)

const (
	// checkInterval is how often the cluster leader checks for raised and cleared alerts.
	checkInterval = 5 * time.Second
	// checkTimeout limits the duration of one check.
	checkTimeout = 5 * time.Second
)

// notifiedFile, in the data directory, is notify.Config.File.
const notifiedFile = "notified.json"

// Config configures a Service.
type Config struct {
	Identity *identity.Identity
	Data     string // the data directory
	// NotifyDir is config.Local.NotifyDir.
	NotifyDir string
	Cluster   *clustergroup.Member
	Peers     *peers.Peers
	Status    func(ctx context.Context, local bool) api.Status
	Sender    notify.Sender
	Log       *slog.Logger
}

// Service is one node's part in acting on alerts. It is safe for concurrent use.
type Service struct {
	cfg      Config
	notifier *notify.Notifier
}

// New returns a Service, which does nothing until Watch is called.
func New(cfg Config) *Service {
	service := &Service{cfg: cfg}
	service.notifier = notify.New(notify.Config{
		State: cfg.Cluster.State,
		Send:  service.deliverFrom,
		FS:    vfs.OS(),
		File:  filepath.Join(cfg.Data, notifiedFile),
		Log:   cfg.Log,
		Record: func(ctx context.Context, sent *cluster.Notified) error {
			_, err := cfg.Cluster.Do(ctx, cfg.Identity.Name, cluster.Command{Notified: sent})
			return err
		},
	})
	return service
}

// RecordDeliveries records the sent notifications in the cluster state, until ctx is done.
func (s *Service) RecordDeliveries(ctx context.Context) { s.notifier.Run(ctx) }

// Close waits for the deliveries in progress. Watch and RecordDeliveries must have returned.
func (s *Service) Close() { s.notifier.Close() }

// Faults reports the channels that keep failing.
func (s *Service) Faults() []api.Fault { return s.notifier.Faults(s.cfg.Identity.Name) }

// Watch sends notifications, records an event whenever an alert is raised or cleared, and rebuilds
// damaged replicas, until ctx is done. It runs on every node but acts only on the cluster
// leader, so that each event is recorded once. While the cluster has no leader, data nodes still
// send notifications.
func (s *Service) Watch(ctx context.Context) {
	var last []cluster.AlertKey // alerts at the previous check
	for ctx.Err() == nil {
		// A check costs every node some CPU, so it is rarer while they are slow.
		wait.Pause(ctx, checkInterval+min(pace.From(ctx).Allowance(), checkInterval))
		last = s.check(ctx, last)
	}
}

// check makes one of Watch's checks. last is the result of the previous one. It returns the alerts
// that are raised, or nil if this node is not the cluster leader.
func (s *Service) check(ctx context.Context, last []cluster.AlertKey) []cluster.AlertKey {
	state := s.cfg.Cluster.State()
	leads := s.cfg.Cluster.Leads()
	notifies := leads || s.notifiesWithoutLeader(state)
	if !notifies {
		// Without a status, the notifier leaves the notifications to another node.
		s.notifier.Observe(ctx, nil /* status */, nil /* failovers */)
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, checkTimeout+pace.From(ctx).Slack())
	defer cancel()

	status := s.cfg.Status(limited, false /* local */)
	// The status is incomplete if the node has begun to stop.
	if ctx.Err() == nil {
		s.notifier.Observe(ctx, &status, s.RecentFailovers())
	}
	if !leads {
		return nil
	}

	s.rebuildDamaged(ctx, limited, state, &status)

	raised := report.AlertsToRecord(&status)
	events := report.Events(s.cfg.Cluster.State(), last, raised, &status)
	if err := s.record(limited, events); err != nil && ctx.Err() == nil {
		s.cfg.Log.Info("failed to record an alert; retrying", "err", err)
	}
	return raised
}

// notifiesWithoutLeader reports whether the cluster has no leader, and this node could send
// notifications in its place.
func (s *Service) notifiesWithoutLeader(state *cluster.State) bool {
	return len(state.Channels) > 0 && s.cfg.Identity.Role == identity.RoleData && s.cfg.Cluster.Leaderless() != 0
}

// rebuildDamaged starts the rebuilds that need no administrator. ctx ends when the node stops, and
// limited also when the check has taken too long.
func (s *Service) rebuildDamaged(ctx, limited context.Context, state *cluster.State, status *api.Status) {
	for _, rebuild := range workflow.AutomaticRebuilds(state, status, alert.RebuildSpareBytes) {
		result, err := s.cfg.Cluster.Do(limited, s.cfg.Identity.Name, cluster.Command{RebuildCopy: &rebuild})
		if err == nil {
			err = result.Err()
		}
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Info("failed to start the rebuild of a damaged copy; retrying",
				"volume", rebuild.Volume, "node", rebuild.Node, "err", err)
		}
	}
}

// record adds events to the cluster state. It stops at the first error.
func (s *Service) record(ctx context.Context, events []event.Event) error {
	for i := range events {
		if _, err := s.cfg.Cluster.Do(ctx, s.cfg.Identity.Name, cluster.Command{Note: &events[i]}); err != nil {
			return err
		}
	}
	return nil
}
