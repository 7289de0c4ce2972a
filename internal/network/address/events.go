package address

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// eventBufferBytes is the size of the buffer for one batch of kernel messages.
const eventBufferBytes = 32 << 10

// subscribe opens a single socket for interface, address and route changes (rtnetlink(7)).
func (*kernel) subscribe() (events, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}

	// Group n is bit n-1 of the mask.
	const groups = 1<<(unix.RTNLGRP_LINK-1) |
		1<<(unix.RTNLGRP_IPV4_IFADDR-1) |
		1<<(unix.RTNLGRP_IPV6_IFADDR-1) |
		1<<(unix.RTNLGRP_IPV4_ROUTE-1) |
		1<<(unix.RTNLGRP_IPV6_ROUTE-1)
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to network changes: %w", err)
	}
	return &netlinkEvents{file: os.NewFile(uintptr(fd), "netlink socket"), buf: make([]byte, eventBufferBytes)}, nil
}

// parseEvents parses the kernel's messages, skipping routes that are not on-link.
func parseEvents(b []byte) ([]event, error) {
	messages, err := syscall.ParseNetlinkMessage(b)
	if err != nil {
		// The batch was truncated, so changes were lost.
		return nil, errOverrun
	}

	changes := make([]event, 0, len(messages))
	for i := range messages {
		msg := &messages[i]
		switch msg.Header.Type {
		case unix.RTM_NEWLINK, unix.RTM_DELLINK:
			if len(msg.Data) >= unix.SizeofIfInfomsg {
				index := int32(binary.NativeEndian.Uint32(msg.Data[4:])) // ifi_index
				changes = append(changes, event{linkIndex: int(index)})
			}
		case unix.RTM_NEWADDR, unix.RTM_DELADDR:
			if e, ok := parseAddressEvent(msg); ok {
				changes = append(changes, e)
			}
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			if leadsToNeighbors(msg) {
				changes = append(changes, event{}) // anything may have changed
			}
		}
	}
	return changes, nil
}

// parseAddressEvent parses a message about an added or removed address (struct ifaddrmsg). It
// returns false if the message is malformed or contains no address.
func parseAddressEvent(msg *syscall.NetlinkMessage) (event, bool) {
	if len(msg.Data) < unix.SizeofIfAddrmsg {
		return event{}, false
	}
	attrs, err := syscall.ParseNetlinkRouteAttr(msg)
	if err != nil {
		return event{}, false
	}

	var ip netip.Addr
	for _, attr := range attrs {
		// If IFA_LOCAL is present, IFA_ADDRESS is the address of the remote end.
		isFallback := attr.Attr.Type == unix.IFA_ADDRESS && !ip.IsValid()
		if attr.Attr.Type == unix.IFA_LOCAL || isFallback {
			if parsed, ok := netip.AddrFromSlice(attr.Value); ok {
				ip = parsed
			}
		}
	}
	if !ip.IsValid() {
		return event{}, false
	}

	index := int(binary.NativeEndian.Uint32(msg.Data[4:])) // ifa_index
	prefix := netip.PrefixFrom(ip, int(msg.Data[1]))       // ifa_prefixlen
	if msg.Header.Type == unix.RTM_NEWADDR {
		return event{linkIndex: index, added: prefix}, true
	}
	return event{linkIndex: index, removed: prefix}, true
}

// leadsToNeighbors reports whether a route message may affect iface.routes. Other routes must be
// ignored, because a router can have a million of them.
func leadsToNeighbors(msg *syscall.NetlinkMessage) bool {
	if len(msg.Data) < unix.SizeofRtMsg {
		return false
	}

	// These are fields of struct rtmsg.
	family := msg.Data[0]
	prefixBits := int(msg.Data[1])
	table := msg.Data[4]
	kind := msg.Data[7]
	if table != unix.RT_TABLE_MAIN || kind != unix.RTN_UNICAST {
		return false
	}

	addressBits := 32
	if family == unix.AF_INET6 {
		addressBits = 128
	}
	if prefixBits == 0 || prefixBits == addressBits {
		return false // a default route or a host route
	}

	attrs, err := syscall.ParseNetlinkRouteAttr(msg)
	if err != nil {
		return false
	}
	for _, attr := range attrs {
		switch attr.Attr.Type {
		case unix.RTA_GATEWAY, unix.RTA_VIA, unix.RTA_MULTIPATH:
			return false
		}
	}
	return true
}

// listAttempts is the number of times to try listing the interfaces. The kernel interrupts a
// listing if the configuration changes while it runs.
const listAttempts = 3

// interfaces implements tables.
func (k *kernel) interfaces() (all []iface, err error) {
	for range listAttempts {
		all, err = listInterfaces()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

// listInterfaces makes one attempt to list the interfaces with their addresses and on-link routes.
func listInterfaces() ([]iface, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}

	all := make([]iface, 0, len(links))
	positions := make(map[int]int, len(links)) // in all, by interface index
	for _, link := range links {
		const usable = unix.IFF_UP | unix.IFF_RUNNING
		attrs := link.Attrs()
		positions[attrs.Index] = len(all)
		all = append(all, iface{
			index:     attrs.Index,
			name:      attrs.Name,
			mac:       linkMAC(link),
			isCarrier: attrs.Group == carrierGroup,
			up:        attrs.RawFlags&usable == usable,
			kind:      link.Type(),
		})
	}

	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, addr := range addrs {
		i, listed := positions[addr.LinkIndex]
		if !listed || all[i].isCarrier {
			continue
		}
		if prefix, ok := prefixOf(addr.IPNet); ok {
			all[i].networks = append(all[i].networks, prefix)
			if addr.Flags&unix.IFA_F_DEPRECATED != 0 {
				all[i].deprecated = append(all[i].deprecated, prefix.Addr())
			}
		}
	}

	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		// The callback returns true to continue with the next route.
		err := netlink.RouteListFilteredIter(family, &netlink.Route{}, 0 /* filterMask */, func(r netlink.Route) bool {
			i, listed := positions[r.LinkIndex]
			if !listed || all[i].isCarrier {
				return true
			}
			if onLink, ok := onLinkRoute(&r); ok {
				all[i].routes = append(all[i].routes, onLink)
			}
			return true
		})
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
	}
	return all, nil
}

// onLinkRoute converts a route, if it leads directly to a network and this package did not add it.
func onLinkRoute(entry *netlink.Route) (route, bool) {
	hasGateway := entry.Gw != nil || entry.Via != nil || len(entry.MultiPath) > 0
	if hasGateway || entry.Protocol == routeOrigin {
		return route{}, false
	}

	// Skip host routes, which may belong to the floating address itself, and default routes, which
	// do not identify a network.
	dst, ok := prefixOf(entry.Dst)
	if !ok || dst.IsSingleIP() || dst.Bits() <= 0 {
		return route{}, false
	}
	return route{destination: dst, origin: int(entry.Protocol)}, true
}
