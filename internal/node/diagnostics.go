package node

import (
	"context"
	"io"
	"net/http"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/admin/metrics"
)

// Diagnostic implements publicapi.Support.
func (n *Node) Diagnostic(ctx context.Context, q api.DiagnosticRequest) (api.Diagnostic, error) {
	if q.Node == "" || q.Node == n.id.Name {
		source := diagnostics.Source{
			Release: n.release, Local: n.local, Log: n.tail, State: n.state, Status: n.Status, Doctor: n.Doctor,
			Failovers: func(context.Context) ([]api.Failover, error) { return n.recentFailovers(), nil },
			Metrics:   func(w io.Writer) error { return metrics.Write(w, n.clients, &metrics.Status{Of: n.Status}) },
		}
		return source.File(ctx, q)
	}
	other := n.state().NodeNamed(q.Node)
	if other == nil {
		return api.Diagnostic{}, api.Errorf(http.StatusNotFound, "node %q not found", q.Node)
	}
	c, err := n.peers.StatusClient(other.Number, "")
	if err != nil {
		return api.Diagnostic{}, err
	}
	q.Node = ""
	return c.Diagnostic(ctx, q)
}
