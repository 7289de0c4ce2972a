package api

import (
	"context"
	"net/http"

	"holdfast/internal/cluster"
	"holdfast/internal/failover/pair"
)

// Pair is a node's interface for two-node clusters.
type Pair interface {
	// Answer responds to the other node.
	Answer(pair.Question) pair.Response
	// Turn responds to the process that operates the fencing device on this machine.
	Turn(pair.Report) pair.Order
	// ConfirmOff makes this node continue alone, because an administrator has confirmed that the
	// other node is off.
	ConfirmOff(node string) (OffResult, error)
}

// OffRequest names a node whose machine is off.
type OffRequest struct {
	Node string `json:"node"`
}

// OffResult names the node that continues alone.
type OffResult struct {
	Node string `json:"node"`
	// Behind lists the volumes that the node does not serve because its replicas may be missing
	// data.
	Behind []string `json:"behind,omitempty"`
}

// AskPartner calls Pair.Answer on the node.
func (c *Client) AskPartner(ctx context.Context, q pair.Question) (pair.Response, error) {
	return post[pair.Response](ctx, c, "/v1/pair/word", q)
}

// PairTurn calls Pair.Turn on the node.
func (c *Client) PairTurn(ctx context.Context, r pair.Report) (pair.Order, error) {
	return post[pair.Order](ctx, c, "/v1/pair/fence", r)
}

// ConfirmOff calls Pair.ConfirmOff on the node.
func (c *Client) ConfirmOff(ctx context.Context, node string) (OffResult, error) {
	return post[OffResult](ctx, c, "/v1/pair/off", OffRequest{Node: node})
}

func pairRoutes(b Backend) []route {
	return []route{
		order("/v1/pair/word", cluster.RightVouch, "Used by the other node of a pair to ask what it must have to continue alone.", func(_ *http.Request, q pair.Question) (pair.Response, error) {
			return b.Pair().Answer(q), nil
		}),
		order("/v1/pair/fence", cluster.RightRun, "Used by `holdfast run-groups` on the node's own machine to ask whether to fence the other node of a pair.", func(r *http.Request, report pair.Report) (pair.Order, error) {
			if caller(r).Node != 0 {
				return pair.Order{}, Errorf(http.StatusConflict, "a node accepts this request only from its own machine")
			}
			return b.Pair().Turn(report), nil
		}),
		order("/v1/pair/off", cluster.RightChange, "Confirms that the other node of a pair is off, so that this node continues alone.", func(_ *http.Request, q OffRequest) (OffResult, error) {
			return b.Pair().ConfirmOff(q.Node)
		}),
	}
}
