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

// eventBuffer is room for what the kernel says at once.
const eventBuffer = 32 << 10

// subscribe opens one socket for the changes of interfaces, addresses and routes (rtnetlink(7)).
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
		return nil, fmt.Errorf("subscribe to changes of the network: %w", err)
	}
	return &netlinkEvents{file: os.NewFile(uintptr(fd), "netlink socket"), buf: make([]byte, eventBuffer)}, nil
}

// parseEvents reads what the kernel says, and leaves out routes that lead to no neighbours.
func parseEvents(b []byte) ([]event, error) {
	messages, err := syscall.ParseNetlinkMessage(b)
	if err != nil {
		return nil, errOverrun // cut short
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
			if leadsToNeighbours(m) {
				all = append(all, event{})
			}
		}
	}
	return all, nil
}

// parseAddressEvent reads an ifaddrmsg.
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
		// Where there is a local address the other one is the far end's.
		if a.Attr.Type == unix.IFA_LOCAL || a.Attr.Type == unix.IFA_ADDRESS && !ip.IsValid() {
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

// leadsToNeighbours tells whether a route may be one of those that an iface has. A router may have
// a million others.
func leadsToNeighbours(m *syscall.NetlinkMessage) bool {
	if len(m.Data) < unix.SizeofRtMsg {
		return false
	}
	family, bits, table, kind := m.Data[0], int(m.Data[1]), m.Data[4], m.Data[7]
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

// listAttempts is how often a listing is tried that the kernel says was interrupted by a change.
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
	all, at := make([]iface, 0, len(links)), make(map[int]int, len(links))
	for _, l := range links {
		a := l.Attrs()
		at[a.Index] = len(all)
		const usable = unix.IFF_UP | unix.IFF_RUNNING
		all = append(all, iface{index: a.Index, name: a.Name, mac: linkMAC(l), carrier: a.Group == carrierGroup, up: a.RawFlags&usable == usable})
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		i, there := at[a.LinkIndex]
		if p, ok := prefixOf(a.IPNet); ok && there && !all[i].carrier {
			all[i].networks = append(all[i].networks, p)
		}
	}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		err := netlink.RouteListFilteredIter(family, &netlink.Route{}, 0, func(r netlink.Route) bool {
			i, there := at[r.LinkIndex]
			dst, ok := prefixOf(r.Dst)
			// The route to the address alone is its own, and the one to everywhere says nothing.
			if ok && there && !all[i].carrier && r.Protocol != routeOrigin && r.Gw == nil && r.Via == nil && len(r.MultiPath) == 0 && dst.Bits() > 0 && !dst.IsSingleIP() {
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
