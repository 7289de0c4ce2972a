package monitor

import (
	"net"
	"net/netip"

	"holdfast/internal/base/clock"
	"holdfast/internal/network/address"
)

// attachment is how an interface is attached to a network.
type attachment struct {
	own, gateways []netip.Addr
	mtu           int
}

type attachmentKey struct {
	device  string
	network netip.Prefix
}

// attachment asks the kernel, once for all volumes that want to know at the same moment: it lists
// the addresses and routes of all of them each time. changed: an earlier answer will not do.
func (c *Neighbours) attachment(device string, network netip.Prefix, changed bool) attachment {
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

func (c *Neighbours) findAttachment(device string, network netip.Prefix) attachment {
	link, err := net.InterfaceByName(device)
	if err != nil {
		return attachment{mtu: usualMTU}
	}
	a := attachment{mtu: min(link.MTU, maxMTU)}
	addrs, _ := link.Addrs()
	for _, x := range addrs {
		if n, ok := x.(*net.IPNet); ok {
			if ip, ok := netip.AddrFromSlice(n.IP); ok && network.Contains(ip.Unmap()) {
				a.own = append(a.own, ip.Unmap())
			}
		}
	}
	if a.gateways, err = address.Gateways(device, network); err != nil {
		c.log.Debug("the gateway is not known", "err", err)
	}
	return a
}
