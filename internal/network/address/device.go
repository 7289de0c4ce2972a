package address

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// device is a network interface.
type device struct {
	index int
	name  string
	mac   net.HardwareAddr // empty if the interface has none, as with loopback
	// reachesNetwork reports whether the interface can reach the floating address's network on its
	// own, through another address or a route.
	reachesNetwork bool
	// isCarrier reports whether the interface was created to carry floating addresses.
	isCarrier bool
	// lifetime is the nominal lifetime of all addresses on a carrier.
	lifetime time.Duration
	up       bool // administratively up, with a link
}

// iface is the monitor's view of a network interface. Addresses and routes are not recorded for
// carriers.
type iface struct {
	index      int
	name       string
	mac        net.HardwareAddr // nil if the interface has none
	isCarrier  bool             // created to carry floating addresses, by this or another process
	up         bool             // administratively up, with a link
	kind       string           // as for ip-link(8), such as "bridge"
	networks   []netip.Prefix   // its addresses
	deprecated []netip.Addr     // those of them that new connections should not have as their source
	routes     []route          // on-link routes
}

// route is a route without a gateway that is neither a host route nor a default route.
type route struct {
	destination netip.Prefix
	origin      int // creator of the route, an RTPROT_ value of rtnetlink(7)
}

// has reports whether the interface has the address p, with the same prefix length.
func (l *iface) has(p netip.Prefix) bool { return slices.Contains(l.networks, p) }

// reachesNetwork reports whether the interface can reach a floating address's network on its own,
// through another address or a route. The direct result is true if it has another address in that
// network. If the floating address is already on the interface, kernel-created routes do not count,
// since they may stem from that address.
func (l *iface) reachesNetwork(prefix netip.Prefix) (member, direct bool) {
	floating := prefix.Addr()
	hasFloating := false
	for _, own := range l.networks {
		if own.Addr() == floating {
			hasFloating = true
			continue
		}
		// A single-address prefix may be another floating address.
		if prefix.Contains(own.Addr()) && !own.IsSingleIP() {
			return true, true
		}
	}

	routed := slices.ContainsFunc(l.routes, func(r route) bool {
		mayStemFromFloating := hasFloating && r.origin == unix.RTPROT_KERNEL
		return r.destination.Contains(floating) && !mayStemFromFloating
	})
	return routed, false
}

// findInterface returns the interface that faces a floating address's neighbors. The member result
// reports whether that interface can reach the network without the floating address. An interface
// with an address in the same network takes precedence over an interface that only has a route to
// it. If name is not empty, only the interface with that name is considered.
func findInterface(links []iface, name string, prefix netip.Prefix) (found *iface, member, ok bool) {
	named := name != ""
	var firstRouted *iface
	for i := range links {
		link := &links[i]
		if link.isCarrier {
			continue
		}
		if named && name != link.name {
			continue
		}

		member, direct := link.reachesNetwork(prefix)
		if named || direct {
			return link, member, true
		}
		if member && firstRouted == nil {
			firstRouted = link
		}
	}

	if firstRouted == nil {
		return nil, false, false
	}
	return firstRouted, true, true
}

// newDeviceError returns the error for an address that none of links can have. name is the
// interface that was requested, or empty if any would do.
func newDeviceError(links []iface, name string, prefix netip.Prefix) *DeviceError {
	e := &DeviceError{Device: name, Prefix: prefix}
	for i := range links {
		if !links[i].isCarrier {
			e.Devices = append(e.Devices, describeLink(links[i].name, links[i].networks))
		}
	}
	return e
}

// DeviceError reports that this machine has no suitable interface for a floating address.
type DeviceError struct {
	Device  string // the requested interface; empty if any would do
	Prefix  netip.Prefix
	Devices []string // the existing interfaces, with their addresses
}

// Error describes the problem and suggests a remedy.
func (e *DeviceError) Error() string {
	existing := strings.Join(e.Devices, "; ")
	if e.Device != "" {
		return fmt.Sprintf("there is no interface %s; this machine has: %s. "+
			"Correct the name, or omit it to select the interface by its network",
			e.Device, existing)
	}
	return fmt.Sprintf("no interface has an address in %s or a direct route to that network; this machine has: %s. "+
		"Correct the address or its prefix length, "+
		"give an interface an address in %s, or specify the interface", e.Prefix.Masked(), existing, e.Prefix.Masked())
}

// describeLink formats an interface's name and addresses.
func describeLink(name string, networks []netip.Prefix) string {
	text := make([]string, 0, len(networks))
	for _, n := range networks {
		text = append(text, n.String())
	}
	if len(text) == 0 {
		return name + " (no address)"
	}
	return name + " (" + strings.Join(text, ", ") + ")"
}

// prefixOf converts n to a Prefix. It returns false if n is nil or has no valid address.
func prefixOf(n *net.IPNet) (netip.Prefix, bool) {
	if n == nil {
		return netip.Prefix{}, false
	}
	ip, ok := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(ip.Unmap(), bits), ok
}

// linkMAC returns the MAC address of an Ethernet interface, or nil for other interfaces.
func linkMAC(link netlink.Link) net.HardwareAddr {
	attrs := link.Attrs()
	if len(attrs.HardwareAddr) == len(macAddr{}) && attrs.Flags&net.FlagLoopback == 0 {
		return attrs.HardwareAddr
	}
	return nil
}
