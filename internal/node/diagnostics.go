package node

import (
	"context"
	"errors"
	"io"
	"os"

	"holdfast/client/api"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/cause"
)

// diagnosticDials limits the attempts to connect to a node for a file of a bug report. Each gets
// peers.AnswerTimeout, which is too short for the overloaded nodes that such reports are about.
const diagnosticDials = 10

// diagnostic implements api.OpDiagnostic.
func (n *Node) diagnostic(ctx context.Context, request api.DiagnosticRequest) (api.Diagnostic, error) {
	if request.Node == "" || request.Node == n.id.Name {
		source := diagnostics.Source{
			Release:   n.release,
			Local:     n.settings.Load(),
			Log:       n.logTail,
			State:     n.state,
			Secrets:   n.secrets.Open,
			Status:    fullStatusOf(n),
			Doctor:    func(ctx context.Context) ([]api.Finding, error) { return n.doctor(ctx, api.None{}) },
			Failovers: func(context.Context) ([]api.Failover, error) { return n.alerts.RecentFailovers(), nil },
			Metrics: func(w io.Writer) error {
				return metrics.Write(w, collectorsOf(n)...)
			},
		}
		return source.File(ctx, request)
	}

	other := n.state().NodeNamed(request.Node)
	if other == nil {
		return api.Diagnostic{}, api.ErrorFrom(cause.Missing("node", request.Node, "node %q not found", request.Node))
	}
	client, err := n.peers.StatusClient(other.Number, "" /* by */)
	if err != nil {
		return api.Diagnostic{}, err
	}

	// Without a name, the other node answers for itself and cannot forward the request again.
	request.Node = ""
	for attempt := 1; ; attempt++ {
		file, err := client.Diagnostic(ctx, request)
		retry := dialTimedOut(err) && attempt < diagnosticDials && ctx.Err() == nil
		if !retry {
			return file, err
		}
	}
}

// dialTimedOut reports whether a request was not sent because connecting took too long.
func dialTimedOut(err error) bool {
	_, unsent := errors.AsType[*peers.UnreachableError](err)
	timedOut := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	return unsent && timedOut
}
