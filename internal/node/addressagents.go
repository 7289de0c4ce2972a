package node

import (
	"context"
	"slices"

	"holdfast/internal/failover"
)

// publish implements failoverapi.OpPublish. It returns an order for each local volume whose address
// has an agent, and records the agents' progress. Reports on outdated orders are ignored.
func (n *Node) publish(_ context.Context, reports []failover.PublishReport) ([]failover.PublishOrder, error) {
	orders := []failover.PublishOrder{}
	state := n.state()
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		server := n.server(vol.ID)
		if server == nil {
			continue
		}
		address := &server.Spec().Address // the cluster state may be older
		if address.Agent == "" {
			continue
		}

		order := failover.PublishOrder{
			Volume: vol.Spec.Name,
			Agent:  address.Agent,
			With:   address.With,
			Claim:  server.LeadershipID(),
		}
		orders = append(orders, order)

		answersOrder := func(report failover.PublishReport) bool { return report.Order.Equal(&order) }
		if at := slices.IndexFunc(reports, answersOrder); at >= 0 {
			server.NotePublication(order.Claim, reports[at].Publication)
		}
	}
	return orders, nil
}
