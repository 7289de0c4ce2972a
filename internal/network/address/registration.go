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
	// addresses of the other nodes; if nil, foreign hosts cannot be distinguished from nodes
	peers        func() []netip.Addr
	kernelSilent bool        // the kernel does not answer neighbors' queries for the address
	group        io.Closer   // membership in the solicited-node multicast group; nil for IPv4
	mayHold      func() bool // Config.MayHold; nil if sentryAnswers is never set

	probeStarted  time.Time    // time of the last startProbe; accessed only by the owner
	sentryAnswers atomic.Bool  // the sentry should answer solicitations
	claims        chan macAddr // other machines that have claimed the address
}

// detectsConflicts reports whether foreign hosts can be told from nodes, which requires the peers.
func (r *registration) detectsConflicts() bool { return r.peers != nil }

// answers reports whether the sentry must answer a query for the address. A process that wakes up
// finds old queries, and its answers would take their senders away from its successor.
func (r *registration) answers() bool { return r.sentryAnswers.Load() && r.mayHold() }

// newRegistration returns a registration for ip that belongs to no sentry yet. peers is
// Config.Peers, and may be nil. silent means that the kernel will not answer neighbors' queries for
// the address.
func newRegistration(ip netip.Addr, peers func() []netip.Addr, silent bool) *registration {
	return &registration{ip: ip, peers: peers, kernelSilent: silent, claims: make(chan macAddr, 64)}
}

// fits reports whether the registration can be kept for a placement.
func (r *registration) fits(place placement) bool {
	dev := &r.sentry.dev
	sameDevice := dev.index == place.facing.index && string(dev.mac) == string(place.facing.mac)
	return sameDevice && r.kernelSilent == place.kernelSilent
}

// currentPeers returns the addresses at which to probe the other nodes, sorted and without
// duplicates.
func (r *registration) currentPeers() []netip.Addr {
	if !r.detectsConflicts() {
		return nil
	}

	var peers []netip.Addr
	for _, ip := range r.peers() {
		ip = ip.Unmap().WithZone("")
		usable := ip.IsValid() && !ip.IsUnspecified() && ip != r.ip
		if usable && !slices.Contains(peers, ip) {
			peers = append(peers, ip)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// askPeers probes the nodes' own addresses, unless they were already probed, for any volume, within
// the given duration.
func (r *registration) askPeers(within time.Duration) {
	if r.detectsConflicts() {
		r.sentry.askPeers(r.currentPeers(), within)
	}
}

// startProbe probes for the address. awaitConflict collects the replies.
func (r *registration) startProbe() {
	// Claims that arrived before this probe may be out of date.
	for len(r.claims) > 0 {
		<-r.claims
	}

	// The nodes' replies reveal their MAC addresses, which tells their claims from foreign ones.
	r.askPeers(probeTTL / 2)
	r.probeStarted = time.Now()
	r.sendProbe()
}

// sendProbe sends a probe for the address.
func (r *registration) sendProbe() {
	if r.detectsConflicts() {
		r.sentry.send(r.sentry.probeFrame(r.ip))
	}
}

// probeWhileHeld probes for the address while this node holds it. Unlike startProbe, it requests a
// unicast reply, because an IPv6 host would otherwise advertise the address to all nodes.
func (r *registration) probeWhileHeld() {
	if !r.detectsConflicts() {
		return
	}

	mac := r.sentry.dev.mac
	if r.ip.Is6() {
		r.sentry.send(inquiryFrame(mac, r.ip))
	} else {
		r.sentry.send(arpProbe(mac, r.ip))
	}
}

// awaitConflict waits until timeout has elapsed since startProbe. If a foreign host has claimed the
// address by then, it returns that host's MAC address. If a cluster node claims the address, it
// immediately reports no conflict, because the cluster never yields an address to a foreign host.
func (r *registration) awaitConflict(ctx context.Context, timeout time.Duration) (_ macAddr, found bool, err error) {
	if !r.detectsConflicts() {
		return macAddr{}, false, nil
	}

	timer := time.NewTimer(time.Until(r.probeStarted.Add(timeout)))
	defer timer.Stop()

	nodeMACs := r.sentry.nodeMACs
	var claimants []macAddr
	for {
		select {
		case mac := <-r.claims:
			claimants = append(claimants, mac)
			if nodeMACs.has(mac) {
				return macAddr{}, false, nil
			}
		case <-ctx.Done():
			return macAddr{}, false, fmt.Errorf("probe neighbors for %s: %w", r.ip, context.Cause(ctx))
		case <-timer.C:
			// If the time was already up, select may have chosen the timer although claims are
			// queued.
			for len(r.claims) > 0 {
				claimants = append(claimants, <-r.claims)
			}

			// Check again, because a node may have answered for the floating address before the
			// reply that identifies it as a node arrived.
			if len(claimants) == 0 || slices.ContainsFunc(claimants, nodeMACs.has) {
				return macAddr{}, false, nil
			}
			return claimants[0], true, nil
		}
	}
}
