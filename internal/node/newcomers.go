package node

import (
	"context"
	"sync/atomic"

	"holdfast/internal/admin/peers"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// raftPeers tells the transport which nodes it may talk to.
type raftPeers struct {
	self      uint64
	transport *transport.Transport
	relayed   *transport.Transport
	cluster   *clustergroup.Member
	peers     *peers.Peers
	// reportedNodes holds nodes that may not be in the cluster state yet.
	reportedNodes atomic.Pointer[map[uint64]peers.Contact]
	// reportContradicted is set when a node's key does not match its report, which may be the wrong
	// one.
	reportContradicted atomic.Bool
}

// startFrom sets the nodes that were members when this one joined. It must be called first.
func (p *raftPeers) startFrom(hints join.Hints) {
	contacts := make(map[uint64]peers.Contact)
	for number, address := range hints.Peers {
		contacts[number] = peers.Contact{Address: address, Serial: hints.Serials[number]}
	}
	p.reportedNodes.Store(&contacts)
}

// standing judges a node that is too new for this node's cluster state by what other nodes have
// reported about it.
func (p *raftPeers) standing(peer identity.Peer) cluster.Standing {
	contact, named := (*p.reportedNodes.Load())[peer.Node]
	switch {
	case !named:
		return cluster.StandingUnknown
	case peer.Key.FitsSerial(contact.Serial):
		return cluster.StandingRecorded
	default:
		// The report may be what is wrong, so the other nodes are asked again.
		p.reportContradicted.Store(true)
		return cluster.StandingRefused
	}
}

// updateTransport updates the transport's list of peers. The list includes nodes that joined too
// recently to appear in state, because one of them may be the leader, and only the leader can bring
// this node's state up to date.
func (p *raftPeers) updateTransport(ctx context.Context, state *cluster.State) {
	// The list may be out of date if an unknown node has tried to connect, or a node's key did not
	// match its report. Each check also resets its flag.
	inDoubt := p.transport.RejectedUnknown()
	if !inDoubt {
		inDoubt = p.reportContradicted.Swap(false)
	}
	if inDoubt && p.cluster.Leader() == 0 {
		if told := p.peers.AskForNodes(ctx, p.known(state)); len(told) > 0 {
			p.reportedNodes.Store(&told)
		}
	}

	known := p.known(state)
	p.transport.SetPeers(known)
	p.relayed.SetPeers(known)
	if state.Version >= clusterversion.SplitFrames {
		p.transport.AllowSplitting()
	}
}

// known returns the addresses of the other nodes by their numbers.
func (p *raftPeers) known(state *cluster.State) map[uint64]string {
	addresses := make(map[uint64]string)
	for number, contact := range *p.reportedNodes.Load() {
		// Numbers are assigned in order, so a lower one that is not in the state was removed.
		tooNewForState := number&^durable.WitnessBit >= state.NextNode
		if tooNewForState {
			addresses[number] = contact.Address
		}
	}

	for i := range state.Nodes {
		addresses[state.Nodes[i].Number] = p.peers.AddressOf(&state.Nodes[i])
	}
	delete(addresses, p.self)
	return addresses
}
