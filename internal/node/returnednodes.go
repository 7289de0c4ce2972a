package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// returnedInterval is how often a node checks whether abandoned nodes are up again. This cluster
// rejects them, but if they form a majority of the old cluster, that cluster resumes, and clients
// could reach both.
const returnedInterval = 5 * time.Second

// watchReturned checks for abandoned nodes that are up again, until the node stops.
func (n *Node) watchReturned() {
	for n.ctx.Err() == nil {
		var found []api.Fault
		s := n.state()
		for _, r := range s.Revoked {
			joined := slices.ContainsFunc(s.Nodes, func(m cluster.Node) bool { return m.Peer == r.Peer }) // rejoined
			if r.Peer != "" && !joined && n.isUp(r.Node, r.Peer) {
				f := n.fault(api.FaultReturned, r.Peer)
				f.Peer = r.Name
				found = append(found, f)
			}
		}
		if before := n.returnedNodeFaults.Swap(&found); len(found) > 0 && (before == nil || len(*before) < len(found)) {
			n.log.Error("an abandoned node is up again: stop it, because clients could reach both clusters", "node", found[0].Peer, "address", found[0].Detail)
		}
		wait.Pause(n.ctx, returnedInterval)
	}
}

// isUp reports whether a revoked node responds at an address.
func (n *Node) isUp(number uint64, addr string) bool {
	ctx, cancel := context.WithTimeout(n.ctx, peers.AnswerTimeout)
	defer cancel()
	conn, err := n.dialer.Dial(ctx, addr, number, link.ProtoAPI)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, identity.ErrRevoked)
}

// returnedFaults returns the faults for the nodes that watchReturned found.
func (n *Node) returnedFaults() []api.Fault {
	if f := n.returnedNodeFaults.Load(); f != nil {
		return *f
	}
	return nil
}
