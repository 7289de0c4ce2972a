package peers

import (
	"context"

	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
)

// sighting is an address at which a node has proved its identity, although the cluster state has
// another. It counts only while the state still has that one, so it cannot hide a later change.
type sighting struct{ recorded, actual string }

// AddressOf returns the address at which to connect to a node.
func (p *Peers) AddressOf(node *cluster.Node) string {
	p.sightingsMu.Lock()
	defer p.sightingsMu.Unlock()

	if seen, ok := p.sightings[node.Number]; ok && seen.recorded == node.Peer {
		return seen.actual
	}
	delete(p.sightings, node.Number)
	return node.Peer
}

// LookFor checks whether a node has moved to the suggested address, and if so, makes AddressOf
// return that. It reports whether the cluster state is right: it has the suggested address, or the
// node responds only at the recorded one.
func (p *Peers) LookFor(ctx context.Context, node *cluster.Node, suggested string) (recordIsRight bool) {
	// A wrong address must not count against the path to the node, so this dialer has no Paths.
	dialer := &link.Dialer{Creds: p.cfg.Dialer.Creds}
	respondsAt := func(addr string) bool {
		ctx, cancel := pace.WithTimeout(ctx, 2*AnswerTimeout)
		defer cancel()
		return dialer.Reaches(ctx, addr, node.Number)
	}

	actual := suggested
	if suggested != node.Peer && !respondsAt(suggested) {
		if !respondsAt(node.Peer) {
			return false // it may be restarting, so an earlier sighting stands
		}
		actual = node.Peer
	}

	p.sightingsMu.Lock()
	defer p.sightingsMu.Unlock()
	p.sightings[node.Number] = sighting{recorded: node.Peer, actual: actual}
	return actual == node.Peer
}
