package peers

import (
	"context"
	"slices"
	"time"

	"holdfast/client/api"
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

// Detours implements link.Dialer.Detours.
func (p *Peers) Detours(number uint64) link.Detours {
	s := p.cfg.State()
	target := s.Node(number)
	self := s.Node(p.cfg.Self)
	if target == nil || self == nil {
		return link.Detours{}
	}
	d := link.Detours{Second: target.SecondAddress()}
	if self.Role != cluster.RoleData || target.Role != cluster.RoleData {
		return d
	}
	// The witness comes first, because it is usually in a zone of its own.
	for _, role := range []cluster.Role{cluster.RoleWitness, cluster.RoleData} {
		for i := range s.Nodes {
			if n := &s.Nodes[i]; n.Role == role && n != self && n != target && len(d.Relays) < maxRelays {
				d.Relays = append(d.Relays, link.Relay{Node: n.Number, Addr: n.Peer})
			}
		}
	}
	return d
}

// Address returns a node's peer address, or "" if there is no such node.
func (p *Peers) Address(number uint64) string {
	if n := p.cfg.State().Node(number); n != nil {
		return n.Peer
	}
	return ""
}

// WatchLinks probes both links to the nodes that have two, so that the loss of one is noticed while
// the other still works. It also ends detours that are no longer needed. It returns when ctx is
// canceled.
func (p *Peers) WatchLinks(ctx context.Context) {
	type end struct{ node, addr string }
	downSince := map[end]time.Time{}
	for ; ctx.Err() == nil; wait.Pause(ctx, linkCheckInterval) {
		s := p.cfg.State()
		since := map[end]time.Time{}
		var faults []api.Fault
		for i := range s.Nodes {
			n := &s.Nodes[i]
			if n.Number == p.cfg.Self {
				continue
			}
			if l := (end{n.Name, p.checkLinks(ctx, s, n)}); l.addr != "" {
				since[l] = downSince[l]
				if since[l].IsZero() {
					since[l] = time.Now()
				}
				faults = append(faults, api.Fault{Kind: api.FaultOneLink, Node: s.NodeName(p.cfg.Self), Peer: n.Name, Detail: l.addr, For: time.Since(since[l])})
			}
		}
		downSince = since
		p.linkFaults.Store(&faults)
	}
}

// checkLinks returns the address at which a node does not respond although it does at its other
// address, or "".
func (p *Peers) checkLinks(ctx context.Context, s *cluster.State, n *cluster.Node) (down string) {
	reaches := func(addr string) bool {
		ctx, cancel := context.WithTimeout(ctx, AnswerTimeout)
		defer cancel()
		return p.cfg.Dialer.Reaches(ctx, addr, n.Number)
	}
	// The second network is often a cable between the data nodes.
	self := s.Node(p.cfg.Self)
	twoLinks := n.SecondPeer != "" && self != nil && self.SecondPeer != ""
	detoured := p.cfg.Dialer.Detoured(n.Number)
	if !twoLinks && len(detoured) == 0 {
		return ""
	}
	first := reaches(n.Peer)
	if first {
		p.endDetours(n.Number, detoured)
	}
	switch {
	case !twoLinks || first == reaches(n.SecondAddress()):
		return ""
	case first:
		return n.SecondAddress()
	}
	return n.Peer
}

// endDetours closes the connections to a node that took a detour, unless that would interrupt a
// request or a client. Raft reconnects without harm.
func (p *Peers) endDetours(node uint64, detoured []*link.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range detoured {
		switch c.Proto() {
		case link.ProtoRaft:
			_ = c.Close()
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
	if f := p.linkFaults.Load(); f != nil {
		return slices.Clone(*f)
	}
	return nil
}
