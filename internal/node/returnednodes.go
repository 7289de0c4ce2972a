package node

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
	"holdfast/internal/node/clustergroup"
)

// returnedInterval is how often a node checks whether abandoned nodes are up again. This cluster
// rejects them, but if they form a majority of the old cluster, that cluster resumes, and clients
// could reach both.
const returnedInterval = 5 * time.Second

// returnedNodes looks out for abandoned nodes: those that a recovery removed from the cluster
// without their knowledge.
type returnedNodes struct {
	id           *identity.Identity
	cluster      *clustergroup.Member
	dialer       *link.Dialer
	log          *slog.Logger
	latestFaults atomic.Pointer[[]api.Fault]
}

// watch checks for abandoned nodes that are up again, until the node stops.
func (rn *returnedNodes) watch(ctx context.Context) {
	for ctx.Err() == nil {
		before := rn.faults()
		found := rn.find(ctx)
		rn.latestFaults.Store(&found)
		if len(found) > len(before) {
			rn.log.Error("an abandoned node is up again: stop it, because clients could reach both clusters",
				"node", found[0].Peer, "address", found[0].Detail)
		}

		wait.Pause(ctx, returnedInterval)
	}
}

// find returns a fault for each abandoned node that is up and has not joined again.
func (rn *returnedNodes) find(ctx context.Context) []api.Fault {
	var found []api.Fault
	state := rn.cluster.State()
	for _, revoked := range state.Revoked {
		// Of all revocations, only those of abandoned nodes have an address.
		abandoned := revoked.Peer != ""
		rejoined := slices.ContainsFunc(state.Nodes, func(node cluster.Node) bool { return node.Peer == revoked.Peer })
		if !abandoned || rejoined {
			continue
		}

		if rn.isUp(ctx, revoked.Node, revoked.Peer) {
			fault := api.Fault{Kind: api.FaultReturned, Node: rn.id.Name, Peer: revoked.Name, Detail: revoked.Peer}
			found = append(found, fault)
		}
	}
	return found
}

// isUp reports whether a revoked node responds at an address.
func (rn *returnedNodes) isUp(ctx context.Context, number uint64, addr string) bool {
	ctx, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	conn, err := rn.dialer.Dial(ctx, addr, number, link.ProtoAPI)
	if err == nil {
		conn.Close()
	}

	// The handshake fails with these errors once the other side has presented its certificate.
	return errors.Is(err, identity.ErrRevoked) || errors.Is(err, identity.ErrOldKeys)
}

// faults returns the faults for the nodes that watch found.
func (rn *returnedNodes) faults() []api.Fault {
	if f := rn.latestFaults.Load(); f != nil {
		return *f
	}
	return nil
}
