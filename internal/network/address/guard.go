package address

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A guard stops the kernel from sending packets from an IPv6 address that it no longer has, in
// particular the resets for a killed process's connections. The kernel suppresses such packets for
// IPv4, but not for IPv6.
//
// A routing rule looks up packets from the address in a dedicated table first. That table has two
// routes: a preferred route to the carrier, and a blackhole. While the preferred route exists, the
// rule ignores the match (it suppresses routes to the carriers' interface group), so the usual
// tables route the packet. Once the carrier disappears or the route's lifetime expires, only the
// blackhole remains, and the packet is dropped. The leftover rule and blackhole are harmless on a
// machine that does not have the address.
const (
	guardPriority   = 100        // rule priority; ahead of administrators' rules
	carrierGroup    = 0x4864     // interface group
	guardMetric     = 1          // metric of the route to the carrier
	blackholeMetric = 1 << 16    // metric of the blackhole route
	guardTableBase  = 0x48000000 // base table number, to which a hash of the address is added
)

// rtaExpires is RTA_EXPIRES of linux/rtnetlink.h: the lifetime of a route, in seconds.
const rtaExpires = 23

// guardTable returns the number of the routing table that holds the routes of an address's guard.
func guardTable(ip netip.Addr) int {
	h := fnv.New32a()
	_, _ = h.Write(ip.AsSlice()) // hashing cannot fail
	return guardTableBase | int(h.Sum32()&0xffffff)
}

// guard sets up or renews the guard of an address for the given lifetime. A guard is a routing rule
// with two routes, which drop the packets from the address once the carrier is gone or the lifetime
// has expired; see guardPriority.
func (*kernel) guard(carrier device, ip netip.Addr, lifetime time.Duration) error {
	// Add this route first. Without it, the blackhole and the rule would block all traffic.
	msg := nl.NewRtMsg()
	msg.Family = unix.AF_INET6
	msg.Table = unix.RT_TABLE_UNSPEC // this field has only 8 bits, so RTA_TABLE names the table
	err := netlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, msg,
		uint32Attr(unix.RTA_TABLE, guardTable(ip)),
		uint32Attr(unix.RTA_OIF, carrier.index),
		uint32Attr(unix.RTA_PRIORITY, guardMetric),
		uint32Attr(rtaExpires, int(lifetime/time.Second)))
	if err != nil {
		return fmt.Errorf("guard %s: add route to %s: %w", ip, carrier.name, err)
	}

	if err := netlink.RouteReplace(blackholeRoute(ip)); err != nil {
		return fmt.Errorf("guard %s: add route: %w", ip, err)
	}

	// At a renewal, the rule already exists.
	err = changeGuardRule(unix.RTM_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_EXCL, ip)
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("guard %s: add rule: %w", ip, err)
	}
	return nil
}

// closeGuard makes the kernel drop packets from the address, if it has a guard. It removes the
// guard's route to the carrier, which leaves only the blackhole route.
func (*kernel) closeGuard(carrier device, ip netip.Addr) error {
	route := netlink.Route{
		Table:     guardTable(ip),
		LinkIndex: carrier.index,
		Dst:       defaultDestination(),
		Priority:  guardMetric,
	}

	// ESRCH means that there is no such route.
	if err := netlink.RouteDel(&route); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("guard %s: remove route to %s: %w", ip, carrier.name, err)
	}
	return nil
}

// unguard removes the remains of a guard.
func (*kernel) unguard(ip netip.Addr) error {
	err := changeGuardRule(unix.RTM_DELRULE, 0 /* flags */, ip)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EAFNOSUPPORT) {
		return nil // no guard exists
	}

	// ESRCH means that there is no such route.
	if routeErr := netlink.RouteDel(blackholeRoute(ip)); !errors.Is(routeErr, unix.ESRCH) {
		err = errors.Join(err, routeErr)
	}
	if err != nil {
		return fmt.Errorf("remove the guard of %s: %w", ip, err)
	}
	return nil
}

// changeGuardRule adds (kind RTM_NEWRULE) or removes (RTM_DELRULE) the routing rule that looks up
// packets from ip in the table of its guard. flags are netlink request flags. The rule applies to
// locally generated packets but not to forwarded packets.
func changeGuardRule(kind, flags int, ip netip.Addr) error {
	rule := &nl.RtMsg{RtMsg: unix.RtMsg{Family: unix.AF_INET6, Src_len: 128, Type: nl.FR_ACT_TO_TBL}}
	return netlinkRequest(kind, flags, rule,
		nl.NewRtAttr(nl.FRA_SRC, ip.AsSlice()),
		nl.NewRtAttr(nl.FRA_IIFNAME, []byte("lo\x00")), // to a rule, local packets arrive on loopback
		uint32Attr(nl.FRA_PRIORITY, guardPriority),
		uint32Attr(nl.FRA_TABLE, guardTable(ip)),
		uint32Attr(nl.FRA_SUPPRESS_IFGROUP, carrierGroup))
}

// netlinkRequest sends a request that package netlink does not support.
func netlinkRequest(kind, flags int, msg *nl.RtMsg, attrs ...*nl.RtAttr) error {
	req := nl.NewNetlinkRequest(kind, flags|unix.NLM_F_ACK)
	req.AddData(msg)
	for _, attr := range attrs {
		req.AddData(attr)
	}
	_, err := req.Execute(unix.NETLINK_ROUTE, 0 /* any reply type */)
	return err
}

func uint32Attr(kind, value int) *nl.RtAttr { return nl.NewRtAttr(kind, nl.Uint32Attr(uint32(value))) }

// blackholeRoute returns the route of a guard that drops the packets sent from ip.
func blackholeRoute(ip netip.Addr) *netlink.Route {
	return &netlink.Route{
		Table:    guardTable(ip),
		Type:     unix.RTN_BLACKHOLE,
		Dst:      defaultDestination(),
		Priority: blackholeMetric,
		Family:   netlink.FAMILY_V6,
	}
}

// defaultDestination returns ::/0, which matches every IPv6 destination.
func defaultDestination() *net.IPNet { return &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)} }
