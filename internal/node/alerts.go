package node

import (
	"context"
	"time"

	"holdfast/internal/admin/report"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

const (
	// alertsEvery is how often the cluster's leader looks for alerts that begin or are over.
	alertsEvery = 5 * time.Second
	// alertsPatience bounds one look.
	alertsPatience = 5 * time.Second
)

// watchAlerts writes an event when an alert begins and when it is over, until the node stops. It
// runs on every node, and does nothing where the cluster's leader is elsewhere, so that each is
// written once.
func (n *Node) watchAlerts() {
	var last []cluster.OpenAlert // what there was at the last look
	for n.ctx.Err() == nil {
		wait.Pause(n.ctx, alertsEvery)
		if !n.cluster.Leads() {
			last = nil
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, alertsPatience)
		s := n.Status(ctx, false)
		now := report.Eventful(&s)
		if err := n.noteAlerts(ctx, report.Events(n.state(), last, now, s.Alerts)); err != nil && n.ctx.Err() == nil {
			n.log.Info("an alert could not be written down; trying on", "err", err)
		}
		cancel()
		last = now
	}
}

func (n *Node) noteAlerts(ctx context.Context, events []cluster.Event) error {
	for i := range events {
		if _, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{Note: &events[i]}); err != nil {
			return err
		}
	}
	return nil
}
