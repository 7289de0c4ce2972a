package node

import (
	"context"
	"slices"

	"holdfast/internal/failover"
)

// publish implements failoverapi.OpPublish.
func (n *Node) publish(_ context.Context, reports []failover.PublishReport) ([]failover.PublishOrder, error) {
	orders := []failover.PublishOrder{}
	s := n.state()
	for i := range s.Volumes {
		v := &s.Volumes[i]
		a, server := &v.Spec.Address, n.server(v.ID)
		if a.Agent == "" || server == nil {
			continue
		}
		o := failover.PublishOrder{Volume: v.Spec.Name, Agent: a.Agent, With: a.With, Claim: server.Claim()}
		if at := slices.IndexFunc(reports, func(r failover.PublishReport) bool { return r.Order.Equal(&o) }); at >= 0 {
			server.NotePublication(o.Claim, reports[at].Publication)
		}
		orders = append(orders, o)
	}
	return orders, nil
}
