package monitor

import (
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/server/placement"
)

// suspicion remembers the clients whose silence was the only evidence against this node as a
// leader. A firewall on the node looks the same as one on their side, or as a NAT gateway that
// responds but has stopped forwarding. Only the next leader can tell them apart: if the clients do
// not connect to it either, this node was not at fault.
type suspicion struct {
	mu      sync.Mutex
	clients []netip.Addr
	refuted bool
}

// set records the silent clients, or nil if there are none or there is other evidence.
func (s *suspicion) set(clients []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clients = clients
	s.refuted = false
}

// silentClients returns the addresses of the silent clients.
func (s *suspicion) silentClients() []string {
	s.mu.Lock()
	defer s.mu.Unlock()

	var addresses []string
	for _, client := range s.clients {
		addresses = append(addresses, client.String())
	}
	return addresses
}

// review returns the past obstacles, without placement.Shunned if the silent clients have not
// connected to the next leader either, which clears this node. connections returns the replicated
// record of the clients' connections, from which a new leader removes the connections to earlier
// leaders after a minute.
func (s *suspicion) review(past placement.Reasons, connections func() []netip.AddrPort) placement.Reasons {
	s.mu.Lock()
	defer s.mu.Unlock()

	shunnedForSilence := past&placement.Shunned != 0 && len(s.clients) > 0
	if !shunnedForSilence {
		return past
	}

	// The result is final, because clients that return later prove nothing about this node.
	if !s.refuted {
		wasSilent := func(from netip.AddrPort) bool { return slices.Contains(s.clients, from.Addr().Unmap()) }
		reconnected := slices.ContainsFunc(connections(), wasSilent)
		s.refuted = !reconnected
	}
	if s.refuted {
		return past &^ placement.Shunned
	}
	return past
}
