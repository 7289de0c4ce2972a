// Package raftpeers tells a node's Raft transports which nodes they may talk to. Those include
// nodes that have joined too recently to be in this node's cluster state, which it knows only from
// the reports of others.
package raftpeers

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

// Config configures a List.
type Config struct {
	Self    uint64
	Cluster *clustergroup.Member
	Peers   *peers.Peers
}

// List is the list of the other nodes. It is safe for concurrent use.
type List struct {
	cfg Config
	// reportedNodes holds nodes that may not be in the cluster state yet.
	reportedNodes atomic.Pointer[map[uint64]peers.Contact]
	// reportContradicted is set when a node's key does not match its report, which may be the wrong
	// one.
	reportContradicted atomic.Bool
}

// New returns a List that starts with the nodes that were members when this one joined.
func New(cfg Config, hints join.Hints) *List {
	contacts := make(map[uint64]peers.Contact)
	for number, address := range hints.Peers {
		contacts[number] = peers.Contact{Address: address, Serial: hints.Serials[number]}
	}

	list := &List{cfg: cfg}
	list.reportedNodes.Store(&contacts)
	return list
}

// Standing judges a node that is too new for this node's cluster state by what other nodes have
// reported about it.
func (l *List) Standing(peer identity.Peer) cluster.Standing {
	contact, named := (*l.reportedNodes.Load())[peer.Node]
	switch {
	case !named:
		return cluster.StandingUnknown
	case peer.Key.FitsSerial(contact.Serial):
		return cluster.StandingRecorded
	default:
		// The report may be what is wrong, so the other nodes are asked again.
		l.reportContradicted.Store(true)
		return cluster.StandingRefused
	}
}

// Update gives the list to the transports. It includes nodes that joined too recently to appear in
// state, because one of them may be the leader, and only the leader can bring this node's state up
// to date.
func (l *List) Update(ctx context.Context, state *cluster.State, direct, relayed *transport.Transport) {
	// The list may be out of date if an unknown node has tried to connect, or a node's key did not
	// match its report. Each check also resets its flag.
	inDoubt := direct.RejectedUnknown()
	if !inDoubt {
		inDoubt = l.reportContradicted.Swap(false)
	}
	if inDoubt && l.cfg.Cluster.Leader() == 0 {
		if told := l.cfg.Peers.AskForNodes(ctx, l.known(state)); len(told) > 0 {
			l.reportedNodes.Store(&told)
		}
	}

	known := l.known(state)
	direct.SetPeers(known)
	relayed.SetPeers(known)
	if state.Version >= clusterversion.SplitFrames {
		direct.AllowSplitting()
	}
}

// known returns the addresses of the other nodes by their numbers.
func (l *List) known(state *cluster.State) map[uint64]string {
	addresses := make(map[uint64]string)
	for number, contact := range *l.reportedNodes.Load() {
		// Numbers are assigned in order, so a lower one that is not in the state was removed.
		tooNewForState := number&^durable.WitnessBit >= state.NextNode
		if tooNewForState {
			addresses[number] = contact.Address
		}
	}

	for i := range state.Nodes {
		addresses[state.Nodes[i].Number] = l.cfg.Peers.AddressOf(&state.Nodes[i])
	}
	delete(addresses, l.cfg.Self)
	return addresses
}
