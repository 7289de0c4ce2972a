package address

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// device is a network interface.
type device struct {
	index int
	name  string
	mac   net.HardwareAddr // empty where there are none, as on loopback
	// member tells that the interface is in the network of the address that moves without it: by
	// another address or by a route.
	member bool
	// carrier tells that the interface was made to carry moving addresses.
	carrier bool
	up      bool // set up, with somebody at the other end
}

// iface is a network interface as the monitor knows it. Those of carriers have neither addresses
// nor routes here.
type iface struct {
	index    int
	name     string
	mac      net.HardwareAddr // nil where there are none
	carrier  bool             // made to carry moving addresses, by this process or another
	up       bool             // set up and with a carrier
	networks []netip.Prefix   // its addresses
	routes   []route          // to neighbours
}

// route is a route without a gateway, to more than one address and not to everywhere.
type route struct {
	to     netip.Prefix
	origin int // who made it, RTPROT_ of rtnetlink(7)
}

func (l *iface) has(p netip.Prefix) bool { return slices.Contains(l.networks, p) }

// member tells whether the interface is in the network of a moving address without it: by another
// address (direct) or by a route. Where the moving address is on the interface already, the routes
// that the kernel made for addresses may be its own.
func (l *iface) member(prefix netip.Prefix) (member, direct bool) {
	there := false
	for _, n := range l.networks {
		there = there || n.Addr() == prefix.Addr()
		// One without a network may be another moving address.
		direct = direct || n.Addr() != prefix.Addr() && prefix.Contains(n.Addr()) && !n.IsSingleIP()
	}
	return direct || slices.ContainsFunc(l.routes, func(r route) bool {
		return r.to.Contains(prefix.Addr()) && !(there && r.origin == unix.RTPROT_KERNEL)
	}), direct
}

// find finds where the neighbours of an address are, and whether that interface is in its network
// without it. An interface with an address in the same network goes before one that a route leads
// to.
func find(links []iface, name string, prefix netip.Prefix) (found *iface, member, ok bool) {
	for i := range links {
		l := &links[i]
		if l.carrier || name != "" && name != l.name {
			continue
		}
		member, direct := l.member(prefix)
		switch {
		case name != "" || direct:
			return l, member, true
		case member && found == nil:
			found = l
		}
	}
	return found, found != nil, found != nil
}

func newDeviceError(links []iface, name string, prefix netip.Prefix) *DeviceError {
	e := &DeviceError{Device: name, Prefix: prefix}
	for i := range links {
		if !links[i].carrier {
			e.Devices = append(e.Devices, describeLink(links[i].name, links[i].networks))
		}
	}
	return e
}

// DeviceError says that no interface of this machine can have an address.
type DeviceError struct {
	Device  string // the interface asked for; empty if any would do
	Prefix  netip.Prefix
	Devices []string // the interfaces that there are, with their addresses
}

// Error says what is wrong with the device, and what to do.
func (e *DeviceError) Error() string {
	there := strings.Join(e.Devices, "; ")
	if e.Device != "" {
		return fmt.Sprintf("there is no interface %s; this machine has: %s. Correct the name, or leave it out to have the interface found by its network",
			e.Device, there)
	}
	return fmt.Sprintf("no interface has an address in %s, nor a route to it that needs no gateway; this machine has: %s. Correct the address or the length of its prefix, "+
		"give an interface an address in %s, or name the interface", e.Prefix.Masked(), there, e.Prefix.Masked())
}

// describeLink names an interface and its addresses.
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

func prefixOf(n *net.IPNet) (netip.Prefix, bool) {
	if n == nil {
		return netip.Prefix{}, false
	}
	ip, ok := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(ip.Unmap(), bits), ok
}

// linkMAC returns the link address of an Ethernet interface, nil for others.
func linkMAC(l netlink.Link) net.HardwareAddr {
	if a := l.Attrs(); len(a.HardwareAddr) == 6 && a.Flags&net.FlagLoopback == 0 {
		return a.HardwareAddr
	}
	return nil
}
