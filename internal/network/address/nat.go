package address

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
)

const (
	guestTable = "holdfast"
	// trialTOS is DSCP 7, which no standard class of traffic uses.
	trialTOS = 7 << 2
	// nftTimeout bounds one run of nft(8).
	nftTimeout = 30 * time.Second
)

// guestRules carries out what guests.go describes. Its arguments are the floating addresses and the
// indexes of the interfaces that face their networks.
//
// While another machine has the address, the chain "learn" sees how each guest's packets leave, so
// that a takeover costs the guest nothing. A guest that is not known yet gets a trial: "try" marks
// its first packet, and trialRoute sends it the way that it would go if the address were elsewhere,
// through the firewall and NAT. "learn" sees the result, and drops the packet. "apply" then
// translates the guest's retransmission, a second later, in the same way.
//
// The timeout of "sources" is how long it may take until a change of the machine's rules applies to
// new connections. That of "tried" is how often a guest that those keep out is tried.
const guestRules = `
table ip ` + guestTable + ` {
	set addresses { type ipv4_addr; elements = { %s }; }
	set facing { type iface_index; elements = { %s }; }
	map sources {
		type ipv4_addr . ipv4_addr . inet_proto . inet_service : ipv4_addr
		flags dynamic, timeout; timeout 10m; size 65536
	}
	set tried {
		type ipv4_addr . ipv4_addr . inet_proto . inet_service
		flags dynamic, timeout; timeout 10s; size 65536
	}

	chain try {
		type filter hook prerouting priority mangle
		ip daddr @addresses ct state new iif != @facing meta iifkind "bridge" fib daddr type local \
			ip saddr . ip daddr . meta l4proto . th dport != @sources \
			ip saddr . ip daddr . meta l4proto . th dport != @tried \
			add @tried { ip saddr . ip daddr . meta l4proto . th dport } \
			ip dscp set 7
	}
	chain learn {
		type filter hook postrouting priority srcnat + 100
		ip daddr @addresses add @sources { ct original ip saddr . ip daddr . meta l4proto . th dport : ip saddr }
		ip daddr @addresses ip dscp 7 fib daddr type local drop
	}
	chain apply {
		type nat hook input priority 200
		ip daddr @addresses iif != @facing snat to ip saddr . ip daddr . meta l4proto . th dport map @sources
	}
}
`

func (k *kernel) translateGuests(faced []facedAddress) error {
	// The rules need connection tracking, which would burden a machine that has no other use for
	// it.
	if len(faced) > 0 && !(isSet("ipv4/ip_forward") && isSet("netfilter/nf_conntrack_count")) {
		faced = nil
	}
	if len(faced) == 0 && len(k.translated) == 0 {
		return nil
	}

	// A firewall's reload removes all tables.
	if !slices.Equal(faced, k.translated) || !hasGuestTable() {
		if err := replaceGuestTable(faced); err != nil {
			return fmt.Errorf("change the nftables table %s: %w", guestTable, err)
		}
	}

	for _, former := range k.translated {
		if !slices.Contains(faced, former) {
			_ = netlink.RouteDel(trialRoute(former)) // it may have gone with its interface
		}
	}
	k.translated = faced

	for _, address := range faced {
		// Adding an existing route causes no event.
		err := netlink.RouteAdd(trialRoute(address))
		if err != nil && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.ENETDOWN) {
			return fmt.Errorf("add a route for the trial of guests of %s: %w", address.ip, err)
		}
	}
	return nil
}

// isSet reports whether a number below /proc/sys/net exists, and is not 0.
func isSet(name string) bool {
	text, err := os.ReadFile("/proc/sys/net/" + name)
	return err == nil && strings.TrimSpace(string(text)) != "0"
}

// trialRoute returns the route that takes precedence over an address's local route for the packets
// with trialTOS.
func trialRoute(address facedAddress) *netlink.Route {
	return &netlink.Route{
		LinkIndex: address.facing,
		Dst:       &net.IPNet{IP: address.ip.AsSlice(), Mask: net.CIDRMask(32, 32)},
		Table:     unix.RT_TABLE_LOCAL,
		Scope:     netlink.SCOPE_LINK,
		Protocol:  routeOrigin,
		Tos:       trialTOS,
	}
}

// hasGuestTable asks the kernel directly, since it is called too often to start a program.
func hasGuestTable() bool {
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0 /* flags */)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_IPV4, Version: nl.NFNETLINK_V0})
	request.AddData(nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated(guestTable)))
	_, err := request.Execute(unix.NETLINK_NETFILTER, 0 /* any type of reply */)
	return err == nil
}

// replaceGuestTable replaces the table in one transaction, or removes it if faced is empty.
//
// It runs the machine's own nft(8), so that the table has only what that version can list. Rules
// that were built in another way can make "nft list ruleset" crash.
func replaceGuestTable(faced []facedAddress) error {
	// Adding it first keeps the removal from failing.
	script := fmt.Sprintf("add table ip %[1]s\ndelete table ip %[1]s\n", guestTable)
	if len(faced) > 0 {
		var addresses, facing []string
		for _, address := range faced {
			addresses = append(addresses, address.ip.String())
			facing = append(facing, strconv.Itoa(address.facing))
		}
		script += fmt.Sprintf(guestRules, strings.Join(addresses, ", "), strings.Join(facing, ", "))
	}

	ctx, cancel := context.WithTimeout(context.Background(), nftTimeout)
	defer cancel()

	onPath, _ := exec.LookPath("nft") // an ordinary user's PATH lacks sbin
	nft := platform.OS.Command(ctx, cmp.Or(onPath, "/usr/sbin/nft"), "-f", "-")
	nft.Stdin = strings.NewReader(script)
	output, err := nft.CombinedOutput()
	switch {
	case errors.Is(err, os.ErrNotExist):
		return errors.New("the program nft is missing; install the package nftables")
	case err != nil:
		return fmt.Errorf("run nft: %w: %s", err, bytes.TrimSpace(output))
	}
	return nil
}

func (*kernel) guestAddresses(bridge int, isNode func(macAddr) bool) ([]netip.Addr, error) {
	links, linksErr := netlink.LinkList()
	forwarding, forwardingErr := netlink.NeighList(0 /* any interface */, unix.AF_BRIDGE)
	neighbors, neighborsErr := netlink.NeighList(bridge, netlink.FAMILY_ALL)
	if err := errors.Join(linksErr, forwardingErr, neighborsErr); err != nil {
		return nil, err
	}

	leadsToGuest := map[int]bool{}
	for _, link := range links {
		isVirtual := link.Type() == "veth" || link.Type() == "tuntap"
		leadsToGuest[link.Attrs().Index] = isVirtual && link.Attrs().MasterIndex == bridge
	}
	portOf := map[string]int{}
	for _, entry := range forwarding {
		if len(entry.HardwareAddr) != len(macAddr{}) || entry.MasterIndex != bridge {
			continue
		}
		portOf[string(entry.HardwareAddr)] = entry.LinkIndex
		if isNode(macAddr(entry.HardwareAddr)) {
			leadsToGuest[entry.LinkIndex] = false
		}
	}

	var guests []netip.Addr
	for _, neighbor := range neighbors {
		ip, ok := netip.AddrFromSlice(neighbor.IP)
		if ok && leadsToGuest[portOf[string(neighbor.HardwareAddr)]] {
			guests = append(guests, ip.Unmap())
		}
	}
	return guests, nil
}
