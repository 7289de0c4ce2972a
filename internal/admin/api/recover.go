package api

import (
	"context"
	"net/http"
	"time"

	"holdfast/internal/cluster"
)

// LastCopy is a node's copy of a volume, as the volume could continue with it if the others are
// lost.
type LastCopy struct {
	Volume string `json:"volume"`
	Group  uint32 `json:"group"`
	Node   string `json:"node"`
	ID     uint64 `json:"id"` // the node's number
	// Term and Index are those of the last entry of its log. Of two copies of one group, that with
	// the higher term has all that the other has of what was acknowledged; of one term, that with
	// the higher index.
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
	// Until: what was acknowledged before is in this copy. Zero: nothing is known.
	Until time.Time `json:"until,omitzero"`
	// Whole: the copy is known to have all that was ever acknowledged, so that clients can continue
	// with the files that they have open.
	Whole bool `json:"whole,omitempty"`
	// Problem is why the volume cannot continue with this copy; empty if it can.
	Problem string `json:"problem,omitempty"`
}

// Newer reports whether c may have something that o lacks.
func (c *LastCopy) Newer(o *LastCopy) bool {
	if (c.Problem == "") != (o.Problem == "") {
		return c.Problem == ""
	}
	return c.Term > o.Term || c.Term == o.Term && c.Index > o.Index
}

// Recovery is what `holdfast recover` does, or would do.
type Recovery struct {
	Cluster string `json:"cluster"`
	// Alone is the node that goes on without all others, as the cluster's own group has lost its
	// majority; empty where it has not.
	Alone string `json:"alone,omitempty"`
	// GivenUp are the nodes that can never come back as what they are, Up those of them that
	// answer.
	GivenUp []string `json:"given_up"`
	Up      []string `json:"up,omitempty"`
	// Volumes are those that go on, each with the copy that it continues with.
	Volumes []LastCopy `json:"volumes"`
	// Lost are the volumes of which there is no copy that could continue.
	Lost []string `json:"lost,omitempty"`
	// Doubts are reasons not to do it, which only a person can weigh.
	Doubts []string `json:"doubts,omitempty"`
}

// Nothing reports whether there is nothing to recover.
func (r *Recovery) Nothing() bool { return r.Alone == "" && len(r.Volumes) == 0 && len(r.Lost) == 0 }

// RecoverRequest asks for a recovery.
type RecoverRequest struct {
	// Volume names the only one that is meant; empty: all.
	Volume string `json:"volume,omitempty"`
	// Do it; otherwise only say what would be done.
	Do bool `json:"do,omitempty"`
	// Force: in spite of Recovery.Doubts.
	Force bool `json:"force,omitempty"`
}

// Recover lets volumes continue whose majority is lost for good, or says how.
func (c *Client) Recover(ctx context.Context, r RecoverRequest) (Recovery, error) {
	return post[Recovery](ctx, c, "/v1/recover", r)
}

// Copies asks for the node's own copies of volumes.
func (c *Client) Copies(ctx context.Context) ([]LastCopy, error) {
	return get[[]LastCopy](ctx, c, "/v1/copies")
}

// recoverRoute is the one that Recover asks. The node may be about to start again, which ends its
// connections, so the answer leaves at once.
func recoverRoute(b Backend) route {
	rt := order("/v1/recover", cluster.RightChange, "Lets volumes go on whose majority is lost for good, or says how.", func(r *http.Request, req RecoverRequest) (res Recovery, err error) {
		if caller(r).Node != 0 {
			return res, Errorf(http.StatusForbidden, "only people decide that nodes are lost for good")
		}
		return b.Recover(r.Context(), caller(r).Name, req)
	})
	serve := rt.serve
	rt.serve = func(w http.ResponseWriter, r *http.Request) {
		serve(w, r)
		_ = http.NewResponseController(w).Flush()
	}
	return rt
}
