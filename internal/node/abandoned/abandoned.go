// Package abandoned looks out for the nodes that a recovery has removed from the cluster without
// their knowledge. This cluster rejects them, but if they come back and form a majority of the old
// cluster, that cluster resumes, and clients could reach both.
package abandoned

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// checkInterval is how often a node checks whether abandoned nodes are up again.
const checkInterval = 5 * time.Second

// Config configures a Watcher.
type Config struct {
	Name   string // of this node
	State  func() *cluster.State
	Dialer *link.Dialer
	Log    *slog.Logger
}

// Watcher looks out for abandoned nodes. It is safe for concurrent use.
type Watcher struct {
	cfg          Config
	latestFaults atomic.Pointer[[]api.Fault]
}

// New returns a Watcher, which does nothing until Run is called.
func New(cfg Config) *Watcher { return &Watcher{cfg: cfg} }

// Run checks for abandoned nodes that are up again, until ctx is done.
func (w *Watcher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		before := w.Faults()
		found := w.find(ctx)
		w.latestFaults.Store(&found)
		if len(found) > len(before) {
			w.cfg.Log.Error("an abandoned node is up again: stop it, because clients could reach both clusters",
				"node", found[0].Peer, "address", found[0].Detail)
		}

		wait.Pause(ctx, checkInterval)
	}
}

// find returns a fault for each abandoned node that is up and has not joined again.
func (w *Watcher) find(ctx context.Context) []api.Fault {
	var found []api.Fault
	state := w.cfg.State()
	for _, revoked := range state.Revoked {
		// Of all revocations, only those of abandoned nodes have an address.
		abandoned := revoked.Peer != ""
		rejoined := slices.ContainsFunc(state.Nodes, func(node cluster.Node) bool { return node.Peer == revoked.Peer })
		if !abandoned || rejoined {
			continue
		}

		if w.isUp(ctx, revoked.Node, revoked.Peer) {
			fault := api.Fault{Kind: api.FaultReturned, Node: w.cfg.Name, Peer: revoked.Name, Detail: revoked.Peer}
			found = append(found, fault)
		}
	}
	return found
}

// isUp reports whether a revoked node responds at an address.
func (w *Watcher) isUp(ctx context.Context, number uint64, addr string) bool {
	ctx, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	conn, err := w.cfg.Dialer.Dial(ctx, addr, number, link.ProtoAPI)
	if err == nil {
		conn.Close()
	}

	// The handshake fails with these errors once the other side has presented its certificate.
	return errors.Is(err, identity.ErrRevoked) || errors.Is(err, identity.ErrOldKeys)
}

// Faults returns the faults for the nodes that Run has found.
func (w *Watcher) Faults() []api.Fault {
	if f := w.latestFaults.Load(); f != nil {
		return *f
	}
	return nil
}
