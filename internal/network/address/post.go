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

// post is what a sentry does for one address.
type post struct {
	sentry *sentry
	ip     netip.Addr
	peers  func() []netip.Addr // of the other nodes; nil: strangers cannot be told from nodes
	silent bool                // the kernel does not answer the neighbours who ask for the address
	group  io.Closer           // that its solicitations go to; nil for IPv4

	began   time.Time    // when begin asked who has the address; the owner's
	answers atomic.Bool  // solicitations are to be answered
	claims  chan macAddr // other machines that said that they have the address
}

func newPost(ip netip.Addr, peers func() []netip.Addr, silent bool) *post {
	return &post{ip: ip, peers: peers, silent: silent, claims: make(chan macAddr, 64)}
}

func (p *post) currentPeers() []netip.Addr {
	if p.peers == nil {
		return nil
	}
	var peers []netip.Addr
	for _, ip := range p.peers() {
		if ip = ip.Unmap().WithZone(""); ip.IsValid() && !ip.IsUnspecified() && ip != p.ip && !slices.Contains(peers, ip) {
			peers = append(peers, ip)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// askPeers asks for the nodes' own addresses unless all volumes together have done so within a
// time.
func (p *post) askPeers(within time.Duration) {
	if p.peers != nil {
		p.sentry.askPeers(p.currentPeers(), within)
	}
}

// begin asks who has the address, for stranger.
func (p *post) begin() {
	for len(p.claims) > 0 {
		<-p.claims
	}
	p.askPeers(probeFresh / 2)
	p.began = time.Now()
	p.ask()
}

// ask asks who has the address.
func (p *post) ask() {
	if p.peers != nil {
		p.sentry.send(p.sentry.question(p.ip))
	}
}

// watch asks who has the address while it is held here. Only the one that asked is answered: with
// IPv6, whoever is asked as by ask tells everybody that it has the address.
func (p *post) watch() {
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

// stranger waits until the neighbours have had the time d to answer, since begin, and returns the
// link address of one that has the address and is no node of the cluster. If a node has it, it
// returns at once: the cluster's possession is not given up for a stranger's sake.
func (p *post) stranger(ctx context.Context, d time.Duration) (_ macAddr, found bool, err error) {
	if p.peers == nil {
		return macAddr{}, false, nil
	}
	timer := time.NewTimer(time.Until(p.began.Add(d)))
	defer timer.Stop()
	known := p.sentry.known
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
			return macAddr{}, false, fmt.Errorf("ask the neighbours for %s: %w", p.ip, context.Cause(ctx))
		case <-timer.C:
			for len(p.claims) > 0 {
				heard(<-p.claims)
			}
			// A node's own address may have been answered for after the moving one.
			if len(others) == 0 || slices.ContainsFunc(others, known.has) {
				return macAddr{}, false, nil
			}
			return others[0], true, nil
		}
	}
}
