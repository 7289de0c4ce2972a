package address

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// registration is the state that a sentry keeps for one address.
type registration struct {
	sentry *sentry
	ip     netip.Addr
	peers  func() []netip.Addr // addresses of the other nodes; if nil, foreign hosts cannot be distinguished from nodes
	silent bool                // the kernel does not answer neighbors' queries for the address
	group  io.Closer           // membership in the solicited-node multicast group; nil for IPv4

	probeStarted time.Time    // time of the last startProbe; accessed only by the owner
	answers      atomic.Bool  // the sentry should answer solicitations
	claims       chan macAddr // other machines that have claimed the address
}

func newRegistration(ip netip.Addr, peers func() []netip.Addr, silent bool) *registration {
	return &registration{ip: ip, peers: peers, silent: silent, claims: make(chan macAddr, 64)}
}

func (p *registration) currentPeers() []netip.Addr {
	if p.peers == nil {
		return nil
	}
	var peers []netip.Addr
	for _, ip := range p.peers() {
		ip = ip.Unmap().WithZone("")
		if ip.IsValid() && !ip.IsUnspecified() && ip != p.ip && !slices.Contains(peers, ip) {
			peers = append(peers, ip)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// askPeers probes the nodes' own addresses, unless they were already probed, for any volume, within
// the given duration.
func (p *registration) askPeers(within time.Duration) {
	if p.peers != nil {
		p.sentry.askPeers(p.currentPeers(), within)
	}
}

// startProbe probes for the address. awaitConflict collects the replies.
func (p *registration) startProbe() {
	for len(p.claims) > 0 {
		<-p.claims
	}
	p.askPeers(probeTTL / 2)
	p.probeStarted = time.Now()
	p.ask()
}

// ask sends a probe for the address.
func (p *registration) ask() {
	if p.peers != nil {
		p.sentry.send(p.sentry.probeFrame(p.ip))
	}
}

// watch probes for the address while this node holds it. Unlike ask, it requests a unicast reply,
// because an IPv6 host would otherwise advertise the address to all nodes.
func (p *registration) watch() {
	if p.peers == nil {
		return
	}
	mac := p.sentry.dev.mac
	if p.ip.Is6() {
		p.sentry.send(inquiryFrame(mac, p.ip))
	} else {
		p.sentry.send(arpProbe(mac, p.ip))
	}
}

// awaitConflict waits until d has elapsed since startProbe. If a foreign host has claimed the
// address by then, it returns that host's MAC address. If a cluster node claims the address, it
// immediately reports no conflict, because the cluster never yields an address to a foreign host.
func (p *registration) awaitConflict(ctx context.Context, d time.Duration) (_ macAddr, found bool, err error) {
	if p.peers == nil {
		return macAddr{}, false, nil
	}
	timer := time.NewTimer(time.Until(p.probeStarted.Add(d)))
	defer timer.Stop()
	known := p.sentry.nodeMACs
	var others []macAddr
	heard := func(mac macAddr) (node bool) {
		others = append(others, mac)
		return known.has(mac)
	}
	for {
		select {
		case mac := <-p.claims:
			if heard(mac) {
				return macAddr{}, false, nil
			}
		case <-ctx.Done():
			return macAddr{}, false, fmt.Errorf("probe neighbors for %s: %w", p.ip, context.Cause(ctx))
		case <-timer.C:
			for len(p.claims) > 0 {
				heard(<-p.claims)
			}
			// Check again, because a node may have answered for the floating address before the
			// reply that identifies it as a node arrived.
			if len(others) == 0 || slices.ContainsFunc(others, known.has) {
				return macAddr{}, false, nil
			}
			return others[0], true, nil
		}
	}
}
