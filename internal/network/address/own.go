package address

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// Own returns the addresses of this machine, each with its network.
func Own() ([]netip.Prefix, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list this machine's addresses: %w", err)
	}
	var own []netip.Prefix
	for _, a := range list {
		n, ok := a.(*net.IPNet)
		if !ok {
			continue
		}
		if ip, ok := netip.AddrFromSlice(n.IP); ok {
			bits, _ := n.Mask.Size()
			own = append(own, netip.PrefixFrom(ip.Unmap(), bits))
		}
	}
	return own, nil
}

// Has reports whether ip belongs to the machine whose addresses are listed in own. Every address in
// the loopback network counts as the machine's.
func Has(own []netip.Prefix, ip netip.Addr) bool {
	ip = ip.Unmap().WithZone("")
	return slices.ContainsFunc(own, func(p netip.Prefix) bool {
		return p.Addr() == ip || ip.IsLoopback() && p.Addr().IsLoopback() && p.Contains(ip)
	})
}
