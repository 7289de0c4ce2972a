package monitor

import (
	"net"
	"net/netip"
	"slices"

	"holdfast/internal/base/clock"
	"holdfast/internal/network/address"
)

// attachment describes how an interface is attached to a network.
type attachment struct {
	ownAddrs, gateways []netip.Addr
	mtu                int
}

type attachmentKey struct {
	device  string
	network netip.Prefix
}

// attachment returns an interface's MTU, and its addresses and gateways in a network. All volumes
// share a recent result, because the kernel lists the addresses and routes of all volumes each
// time. If changed is set, a cached result is not used.
func (n *Neighbors) attachment(device string, network netip.Prefix, changed bool) attachment {
	key := attachmentKey{device: device, network: network.Masked()}

	n.mu.Lock()
	recent := n.attachments[key]
	if recent == nil {
		recent = new(clock.Recent[attachment])
		n.attachments[key] = recent
	}
	n.mu.Unlock()

	if changed {
		recent.Forget()
	}
	return recent.Get(func() attachment { return n.findAttachment(device, network) })
}

// findAttachment is attachment without the cache. It leaves out what it cannot determine.
func (n *Neighbors) findAttachment(device string, network netip.Prefix) attachment {
	links, err := n.platform.Interfaces()
	i := slices.IndexFunc(links, func(l net.Interface) bool { return l.Name == device })
	if err != nil || i < 0 {
		return attachment{mtu: usualMTU}
	}

	found := attachment{mtu: min(links[i].MTU, maxMTU)}
	addrs, _ := n.platform.Addrs(&links[i])
	for _, prefix := range addrs {
		if network.Contains(prefix.Addr()) {
			found.ownAddrs = append(found.ownAddrs, prefix.Addr())
		}
	}

	if !n.hasKernel() {
		return found
	}
	found.gateways, err = address.Gateways(device, network)
	if err != nil {
		n.log.Debug("failed to find the gateway", "err", err)
	}
	return found
}
