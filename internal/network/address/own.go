package address

import (
	"net/netip"
	"slices"
)

// Has reports whether ip belongs to the machine whose addresses are listed in own. Every address in
// the loopback network counts as the machine's.
func Has(own []netip.Prefix, ip netip.Addr) bool {
	ip = ip.Unmap().WithZone("")
	return slices.ContainsFunc(own, func(p netip.Prefix) bool {
		inLoopback := ip.IsLoopback() && p.Addr().IsLoopback() && p.Contains(ip)
		return p.Addr() == ip || inLoopback
	})
}
