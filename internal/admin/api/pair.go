package api

import (
	"context"
	"net/http"

	"holdfast/internal/cluster"
	"holdfast/internal/failover/pair"
)

// Pair is a node's part in a cluster of two.
type Pair interface {
	// Answer answers the other node.
	Answer(pair.Question) pair.Word
	// Turn answers the process that works the fencing device on this machine.
	Turn(pair.Report) pair.Order
	// ConfirmOff has this node go on alone, as a person knows that the other one is off.
	ConfirmOff(node string) (WentOn, error)
}

// OffRequest names a node whose machine is off.
type OffRequest struct {
	Node string `json:"node"`
}

// WentOn says which node goes on alone.
type WentOn struct {
	Node string `json:"node"`
	// Behind are the volumes that it does not serve, as its copies may lack something.
	Behind []string `json:"behind,omitempty"`
}

// AskPartner is Pair.Answer.
func (c *Client) AskPartner(ctx context.Context, q pair.Question) (pair.Word, error) {
	return post[pair.Word](ctx, c, "/v1/pair/word", q)
}

// PairTurn is Pair.Turn.
func (c *Client) PairTurn(ctx context.Context, r pair.Report) (pair.Order, error) {
	return post[pair.Order](ctx, c, "/v1/pair/fence", r)
}

// ConfirmOff is Pair.ConfirmOff.
func (c *Client) ConfirmOff(ctx context.Context, node string) (WentOn, error) {
	return post[WentOn](ctx, c, "/v1/pair/off", OffRequest{Node: node})
}

func pairRoutes(b Backend) []route {
	return []route{
		order("/v1/pair/word", cluster.RightVouch, "For the other one of two nodes: what it must have to go on alone.", func(_ *http.Request, q pair.Question) (pair.Word, error) {
			return b.Pair().Answer(q), nil
		}),
		order("/v1/pair/fence", cluster.RightRun, "For `holdfast run-groups` on the node's own machine: asks whether to fence the other one of two nodes.", func(r *http.Request, report pair.Report) (pair.Order, error) {
			if caller(r).Node != 0 {
				return pair.Order{}, Errorf(http.StatusConflict, "a node takes this only from its own machine")
			}
			return b.Pair().Turn(report), nil
		}),
		order("/v1/pair/off", cluster.RightChange, "Confirms that the other one of two nodes is off, so that this one goes on alone.", func(_ *http.Request, q OffRequest) (WentOn, error) {
			return b.Pair().ConfirmOff(q.Node)
		}),
	}
}
