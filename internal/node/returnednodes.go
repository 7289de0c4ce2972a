package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
)

// returnedInterval is how often a node looks whether others that were given up are up again. They
// are not let in, but if most of them are, they continue as the cluster that they remember, and
// clients could reach both.
const returnedInterval = 5 * time.Second

// watchReturned looks for nodes that were given up, until the node stops.
func (n *Node) watchReturned() {
	for n.ctx.Err() == nil {
		var found []api.Fault
		s := n.state()
		for _, r := range s.Revoked {
			joined := slices.ContainsFunc(s.Nodes, func(m cluster.Node) bool { return m.Peer == r.Peer }) // again
			if r.Peer != "" && !joined && n.isUp(r.Node, r.Peer) {
				f := n.fault(api.FaultReturned, r.Peer)
				f.Peer = r.Name
				found = append(found, f)
			}
		}
		if before := n.returned.Swap(&found); len(found) > 0 && (before == nil || len(*before) < len(found)) {
			n.log.Error("A NODE THAT WAS GIVEN UP IS UP AGAIN: stop it, as clients could reach both", "node", found[0].Peer, "address", found[0].Detail)
		}
		wait.Pause(n.ctx, returnedInterval)
	}
}

// isUp reports whether a node that is not let in any more answers at an address.
func (n *Node) isUp(number uint64, addr string) bool {
	ctx, cancel := context.WithTimeout(n.ctx, peers.AnswerTimeout)
	defer cancel()
	conn, err := n.dialer.Dial(ctx, addr, number, link.ProtoAPI)
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, identity.ErrRevoked)
}

// returnedFaults are the nodes that watchReturned has found.
func (n *Node) returnedFaults() []api.Fault {
	if f := n.returned.Load(); f != nil {
		return *f
	}
	return nil
}
