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
	own, gateways []netip.Addr
	mtu           int
}

type attachmentKey struct {
	device  string
	network netip.Prefix
}

// attachment queries the kernel. Concurrent requests from all volumes share one query, because the
// kernel lists the addresses and routes of all volumes each time. If changed is set, a cached
// result is not used.
func (c *Neighbors) attachment(device string, network netip.Prefix, changed bool) attachment {
	key := attachmentKey{device, network.Masked()}
	c.mu.Lock()
	recent := c.attachments[key]
	if recent == nil {
		recent = new(clock.Recent[attachment])
		c.attachments[key] = recent
	}
	c.mu.Unlock()
	if changed {
		recent.Forget()
	}
	return recent.Get(func() attachment { return c.findAttachment(device, network) })
}

func (c *Neighbors) findAttachment(device string, network netip.Prefix) attachment {
	links, err := c.platform.Interfaces()
	i := slices.IndexFunc(links, func(l net.Interface) bool { return l.Name == device })
	if err != nil || i < 0 {
		return attachment{mtu: usualMTU}
	}
	a := attachment{mtu: min(links[i].MTU, maxMTU)}
	addrs, _ := c.platform.Addrs(&links[i])
	for _, p := range addrs {
		if network.Contains(p.Addr()) {
			a.own = append(a.own, p.Addr())
		}
	}
	if !c.hasKernel() {
		return a
	}
	if a.gateways, err = address.Gateways(device, network); err != nil {
		c.log.Debug("failed to find the gateway", "err", err)
	}
	return a
}
