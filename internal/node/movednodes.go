package node

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
)

// searchInterval is how often a node looks for nodes that are said to have moved.
const searchInterval = time.Second

// movedNodes finds the other nodes at the addresses from `holdfast node set --peer`. That restores
// the majority, to which each node then reports its own address (see housekeeper). What was typed
// about another node never enters the cluster state, and is used only once that node has proved its
// identity there. A mistyped or outdated address therefore does no harm.
type movedNodes struct {
	id      *identity.Identity
	data    string
	cluster *clustergroup.Member
	peers   *peers.Peers
	log     *slog.Logger

	// suggested caches join.Moves.Others, because the status must not wait for a disk.
	suggested atomic.Pointer[map[uint64]string]
	// nextOwn caches the peer address that this node will have after its next start.
	nextOwn atomic.Pointer[string]
}

// watch searches until ctx is done.
func (m *movedNodes) watch(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.search(ctx); err != nil {
			m.log.Info("failed to forget the addresses that are no longer needed; retrying", "err", err)
		}
		wait.Pause(ctx, wait.UntilBeat(searchInterval))
	}
}

// search tries each suggested address once, and forgets those that are no longer needed.
func (m *movedNodes) search(ctx context.Context) error {
	saved := join.LoadMoves(m.data)
	suggested := saved.Others
	m.suggested.Store(&suggested)
	m.nextOwn.Store(new(saved.AddressOf(m.id)))

	numbers := slices.Collect(maps.Keys(suggested))
	settled := wait.Each(numbers, func(number uint64) bool { return m.lookFor(ctx, number, suggested[number]) })
	if !slices.Contains(settled, true) || m.cluster.Leader() == 0 {
		return nil
	}

	// After a crash, the node must not start with neither the suggestion nor the record.
	if index, err := m.cluster.Checkpoint(ctx); err != nil || index == 0 {
		return err
	}
	return join.EditMoves(m.data, func(moves *join.Moves) {
		for i, number := range numbers {
			if settled[i] && moves.Others[number] == suggested[number] {
				delete(moves.Others, number)
			}
		}
	})
}

// lookFor tries one suggested address, and reports whether the cluster state makes it unnecessary.
func (m *movedNodes) lookFor(ctx context.Context, number uint64, address string) (settled bool) {
	state := m.cluster.State()
	node := state.Node(number)
	if node == nil {
		return state.IsRevoked(number, "" /* serial */)
	}

	before := m.peers.AddressOf(node)
	settled = m.peers.LookFor(ctx, node, address)
	if after := m.peers.AddressOf(node); after != before {
		m.log.Info("found a node at another address", "node", node.Name, "address", after)
		m.cluster.Changes.Signal() // makes Node.follow tell the transport
	}
	return settled
}

// faults reports an address of this node that awaits its restart.
func (m *movedNodes) faults() []api.Fault {
	next := m.nextOwn.Load()
	if next == nil || *next == m.id.PeerAddress {
		return nil
	}

	return []api.Fault{{
		Kind:    api.FaultNotInEffect,
		Node:    m.id.Name,
		Setting: "the peer address " + *next,
		Detail:  "the node keeps " + m.id.PeerAddress + " until you run `systemctl restart holdfast` there",
	}}
}

// describe adds the addresses that the cluster has yet to record to this node's own status.
func (m *movedNodes) describe(status *api.Status) {
	addresses := map[uint64]string{m.id.Node: m.id.PeerAddress}
	if suggested := m.suggested.Load(); suggested != nil {
		maps.Copy(addresses, *suggested)
	}
	for i := range status.Nodes {
		if node := &status.Nodes[i]; addresses[node.ID] != node.Peer {
			node.NewPeer = addresses[node.ID]
		}
	}

	// Silence at an address that may be wrong is no evidence that a node is lost.
	stranded := status.StrandedByMove()
	for i := range status.Nodes {
		if node := &status.Nodes[i]; stranded || node.NewPeer != "" {
			node.AbsentFor = 0
		}
	}
}
