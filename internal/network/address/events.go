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

// eventBuffer is the size of the buffer for one batch of kernel messages.
const eventBuffer = 32 << 10

// subscribe opens a single socket for interface, address and route changes (rtnetlink(7)).
func (*kernel) subscribe() (events, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	groups := uint32(0)
	for _, g := range []int{unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE} {
		groups |= 1 << (g - 1)
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("subscribe to network changes: %w", err)
	}
	return &netlinkEvents{file: os.NewFile(uintptr(fd), "netlink socket"), buf: make([]byte, eventBuffer)}, nil
}

// parseEvents parses the kernel's messages, skipping routes that are not on-link.
func parseEvents(b []byte) ([]event, error) {
	messages, err := syscall.ParseNetlinkMessage(b)
	if err != nil {
		return nil, errOverrun // truncated
	}
	all := make([]event, 0, len(messages))
	for i := range messages {
		m := &messages[i]
		switch m.Header.Type {
		case unix.RTM_NEWLINK, unix.RTM_DELLINK:
			if len(m.Data) >= unix.SizeofIfInfomsg {
				all = append(all, event{link: int(int32(binary.NativeEndian.Uint32(m.Data[4:])))})
			}
		case unix.RTM_NEWADDR, unix.RTM_DELADDR:
			if e, ok := parseAddressEvent(m); ok {
				all = append(all, e)
			}
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			if leadsToNeighbors(m) {
				all = append(all, event{})
			}
		}
	}
	return all, nil
}

// parseAddressEvent parses an ifaddrmsg.
func parseAddressEvent(m *syscall.NetlinkMessage) (event, bool) {
	if len(m.Data) < unix.SizeofIfAddrmsg {
		return event{}, false
	}
	attrs, err := syscall.ParseNetlinkRouteAttr(m)
	if err != nil {
		return event{}, false
	}
	var ip netip.Addr
	for _, a := range attrs {
		// If IFA_LOCAL is present, IFA_ADDRESS is the address of the remote end.
		if a.Attr.Type == unix.IFA_LOCAL || (a.Attr.Type == unix.IFA_ADDRESS && !ip.IsValid()) {
			if parsed, ok := netip.AddrFromSlice(a.Value); ok {
				ip = parsed
			}
		}
	}
	if !ip.IsValid() {
		return event{}, false
	}
	e, p := event{link: int(binary.NativeEndian.Uint32(m.Data[4:]))}, netip.PrefixFrom(ip, int(m.Data[1]))
	if m.Header.Type == unix.RTM_NEWADDR {
		e.added = p
	} else {
		e.removed = p
	}
	return e, true
}

// leadsToNeighbors reports whether a route message may affect iface.routes. Other routes must be
// ignored, because a router can have a million of them.
func leadsToNeighbors(m *syscall.NetlinkMessage) bool {
	if len(m.Data) < unix.SizeofRtMsg {
		return false
	}
	family := m.Data[0]
	bits := int(m.Data[1])
	table := m.Data[4]
	kind := m.Data[7]
	full := 32
	if family == unix.AF_INET6 {
		full = 128
	}
	if table != unix.RT_TABLE_MAIN || kind != unix.RTN_UNICAST || bits == 0 || bits == full {
		return false
	}
	attrs, err := syscall.ParseNetlinkRouteAttr(m)
	if err != nil {
		return false
	}
	for _, a := range attrs {
		switch a.Attr.Type {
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
		if all, err = listInterfaces(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func listInterfaces() ([]iface, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	all := make([]iface, 0, len(links))
	at := make(map[int]int, len(links))
	for _, l := range links {
		a := l.Attrs()
		at[a.Index] = len(all)
		const usable = unix.IFF_UP | unix.IFF_RUNNING
		all = append(all, iface{index: a.Index, name: a.Name, mac: linkMAC(l), isCarrier: a.Group == carrierGroup, up: a.RawFlags&usable == usable})
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		i, there := at[a.LinkIndex]
		if p, ok := prefixOf(a.IPNet); ok && there && !all[i].isCarrier {
			all[i].networks = append(all[i].networks, p)
		}
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		err := netlink.RouteListFilteredIter(family, &netlink.Route{}, 0, func(r netlink.Route) bool {
			i, there := at[r.LinkIndex]
			dst, ok := prefixOf(r.Dst)
			// Skip host routes, which may belong to the floating address itself, and default
			// routes, which do not identify a network.
			if ok && there && !all[i].isCarrier && r.Protocol != routeOrigin && r.Gw == nil && r.Via == nil && len(r.MultiPath) == 0 && dst.Bits() > 0 && !dst.IsSingleIP() {
				all[i].routes = append(all[i].routes, route{to: dst, origin: int(r.Protocol)})
			}
			return true
		})
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
	}
	return all, nil
}
