package peers

import (
	"context"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/link"
)

const (
	// maxRelays limits the nodes that are asked to relay one connection.
	maxRelays = 2
	// linkCheckInterval is how often WatchLinks probes.
	linkCheckInterval = 3 * time.Second
)

// Detours returns the ways to reach a node whose peer address does not respond: its second address,
// and third nodes that can relay. It implements link.Dialer.Detours.
func (p *Peers) Detours(number uint64) link.Detours {
	state := p.cfg.State()
	target := state.Node(number)
	self := state.Node(p.cfg.Self)
	if target == nil || self == nil {
		return link.Detours{}
	}

	detours := link.Detours{Second: target.SecondAddress()}
	betweenDataNodes := self.Role == cluster.RoleData && target.Role == cluster.RoleData
	if !betweenDataNodes && state.Version < clusterversion.RelayedClusterLog {
		return detours
	}

	// The witness comes first, because it is usually in a zone of its own.
	for _, role := range []cluster.Role{cluster.RoleWitness, cluster.RoleData} {
		for i := range state.Nodes {
			node := &state.Nodes[i]
			isThird := node != self && node != target
			if node.Role == role && isThird && len(detours.Relays) < maxRelays {
				detours.Relays = append(detours.Relays, link.Relay{Node: node.Number, Addr: p.AddressOf(node)})
			}
		}
	}
	return detours
}

// Address returns a node's peer address, or "" if there is no such node.
func (p *Peers) Address(number uint64) string {
	if node := p.cfg.State().Node(number); node != nil {
		return p.AddressOf(node)
	}
	return ""
}

// WatchLinks probes both links to the nodes that have two, so that the loss of one is noticed while
// the other still works. It also ends detours that are no longer needed. It returns when ctx is
// canceled.
func (p *Peers) WatchLinks(ctx context.Context) {
	type endpoint struct{ node, addr string }
	downSince := map[endpoint]time.Time{}

	for ctx.Err() == nil {
		state := p.cfg.State()
		stillDown := map[endpoint]time.Time{}
		var faults []api.Fault
		for i := range state.Nodes {
			node := &state.Nodes[i]
			if node.Number == p.cfg.Self {
				continue
			}
			downAddr := p.checkLinks(ctx, state, node)
			if downAddr == "" {
				continue
			}

			down := endpoint{node: node.Name, addr: downAddr}
			since := downSince[down]
			if since.IsZero() {
				since = time.Now()
			}
			stillDown[down] = since
			faults = append(faults, api.Fault{
				Kind:   api.FaultOneLink,
				Node:   state.NodeName(p.cfg.Self),
				Peer:   node.Name,
				Detail: downAddr,
				For:    time.Since(since),
			})
		}

		downSince = stillDown
		p.linkFaults.Store(&faults)
		wait.Pause(ctx, linkCheckInterval)
	}
}

// checkLinks probes a node's addresses. If exactly one of two is down, it returns that address, and
// otherwise "". It also ends the detours to a node whose first address responds again.
func (p *Peers) checkLinks(ctx context.Context, state *cluster.State, node *cluster.Node) (down string) {
	reaches := func(addr string) bool {
		ctx, cancel := pace.WithTimeout(ctx, AnswerTimeout)
		defer cancel()
		return p.cfg.Dialer.Reaches(ctx, addr, node.Number)
	}

	// The second link is probed only if both ends have one, because it is often a cable between the
	// data nodes.
	self := state.Node(p.cfg.Self)
	twoLinks := node.SecondPeer != "" && self != nil && self.SecondPeer != ""
	detoured := p.cfg.Dialer.DetouredConns(node.Number)
	needsProbe := twoLinks || len(detoured) > 0
	if !needsProbe {
		return ""
	}

	firstUp := reaches(p.AddressOf(node))
	if firstUp {
		p.endDetours(node.Number, detoured)
	}
	if !twoLinks {
		return ""
	}

	secondUp := reaches(node.SecondAddress())
	switch {
	case firstUp && !secondUp:
		return node.SecondAddress()
	case secondUp && !firstUp:
		return p.AddressOf(node)
	}
	return ""
}

// endDetours closes connections to a node that use its second address or a relay, so that new ones
// take the direct way. detoured lists them. Those of Raft are closed at once, because it reconnects
// without harm. Those of the API are closed only if idle, and all others are left open.
func (p *Peers) endDetours(node uint64, detoured []*link.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, conn := range detoured {
		switch conn.Proto() {
		case link.ProtoRaft, link.ProtoRelayedRaft:
			_ = conn.Close()
		case link.ProtoAPI:
			for key, client := range p.clients {
				if key.node == node {
					client.Close() // only its idle connections
				}
			}
		}
	}
}

// LinkFaults returns what WatchLinks has found.
func (p *Peers) LinkFaults() []api.Fault {
	if faults := p.linkFaults.Load(); faults != nil {
		return slices.Clone(*faults)
	}
	return nil
}
