// Package readdress finds the other nodes at the new addresses from `holdfast node set --peer`.
//
// That restores the majority, to which each node then reports its own address (see package
// housekeeping). What was typed about another node never enters the cluster state, and is used only
// once that node has proved its identity there. A mistyped or outdated address therefore does no
// harm.
package readdress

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

// searchInterval is how often a node looks for nodes that are said to have new addresses.
const searchInterval = time.Second

// Config configures a Finder.
type Config struct {
	Identity *identity.Identity
	Data     string // the data directory
	Cluster  *clustergroup.Member
	Peers    *peers.Peers
	Log      *slog.Logger
}

// Finder searches for one node's peers. It is safe for concurrent use.
type Finder struct {
	cfg Config
	// suggested caches join.Moves.Others, because the status must not wait for a disk.
	suggested atomic.Pointer[map[uint64]string]
	// nextOwn caches the peer address that this node will have after its next start.
	nextOwn atomic.Pointer[string]
}

// New returns a Finder, which does nothing until Run is called.
func New(cfg Config) *Finder { return &Finder{cfg: cfg} }

// Run searches until ctx is done.
func (f *Finder) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := f.search(ctx); err != nil {
			f.cfg.Log.Info("failed to forget the addresses that are no longer needed; retrying", "err", err)
		}
		wait.Pause(ctx, wait.UntilBeat(searchInterval))
	}
}

// search tries each suggested address once, and forgets those that are no longer needed.
func (f *Finder) search(ctx context.Context) error {
	saved := join.LoadMoves(f.cfg.Data)
	suggested := saved.Others
	f.suggested.Store(&suggested)
	f.nextOwn.Store(new(saved.AddressOf(f.cfg.Identity)))

	numbers := slices.Collect(maps.Keys(suggested))
	settled := wait.Each(numbers, func(number uint64) bool { return f.lookFor(ctx, number, suggested[number]) })
	if !slices.Contains(settled, true) || f.cfg.Cluster.Leader() == 0 {
		return nil
	}

	// After a crash, the node must not start with neither the suggestion nor the record.
	if index, err := f.cfg.Cluster.Checkpoint(ctx); err != nil || index == 0 {
		return err
	}
	return join.EditMoves(f.cfg.Data, func(moves *join.Moves) {
		for i, number := range numbers {
			if settled[i] && moves.Others[number] == suggested[number] {
				delete(moves.Others, number)
			}
		}
	})
}

// lookFor tries one suggested address, and reports whether the cluster state makes it unnecessary.
func (f *Finder) lookFor(ctx context.Context, number uint64, address string) (settled bool) {
	state := f.cfg.Cluster.State()
	node := state.Node(number)
	if node == nil {
		return state.IsRevoked(number, "" /* serial */)
	}

	before := f.cfg.Peers.AddressOf(node)
	settled = f.cfg.Peers.LookFor(ctx, node, address)
	if after := f.cfg.Peers.AddressOf(node); after != before {
		f.cfg.Log.Info("found a node at another address", "node", node.Name, "address", after)
		f.cfg.Cluster.Changes.Signal() // makes the node tell the transport
	}
	return settled
}

// Faults reports an address of this node that awaits its restart.
func (f *Finder) Faults() []api.Fault {
	next := f.nextOwn.Load()
	if next == nil || *next == f.cfg.Identity.PeerAddress {
		return nil
	}

	return []api.Fault{{
		Kind:    api.FaultNotInEffect,
		Node:    f.cfg.Identity.Name,
		Setting: "the peer address " + *next,
		Detail:  "the node keeps " + f.cfg.Identity.PeerAddress + " until you run `systemctl restart holdfast` there",
	}}
}

// Describe adds the addresses that the cluster has yet to record to this node's own status.
func (f *Finder) Describe(status *api.Status) {
	addresses := map[uint64]string{f.cfg.Identity.Node: f.cfg.Identity.PeerAddress}
	if suggested := f.suggested.Load(); suggested != nil {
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
