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
	// trialTOS is DSCP 7, which no standard class of traffic uses.
	trialTOS = 7 << 2
	// nftTimeout bounds one run of nft(8).
	nftTimeout = 30 * time.Second
)

// guestRules carries out what guests.go describes. guestScript fills in the words with a $.
//
// While another machine has the address, the chain "learn" sees how each guest's packets leave, so
// that a takeover costs the guest nothing. A guest that is not known yet gets a trial: "try" marks
// its first packet, and trialRoute sends it the way that it would go if the address were elsewhere,
// through the firewall and NAT. "learn" sees the result, and drops the packet. "apply" then
// translates the guest's retransmission, a second later, in the same way.
//
// Exports trust source ports below 1024, so connections from those are learned separately. libvirt
// demotes them to higher ports, and Docker does not.
//
// The timeout of a map is how long it may take until a change of the machine's rules applies to new
// connections. That of a set is how often a guest that those rules keep out is tried.
const guestRules = `
table ip $table {
	set addresses { type ipv4_addr; elements = { $addresses }; }
	set facing { type iface_index; elements = { $facing }; }
	map unprivileged { type $type : ipv4_addr; $filled; timeout 10m; }
	map privileged { type $type : ipv4_addr; $filled; timeout 10m; }
	map demoted { type $type : ipv4_addr; $filled; timeout 10m; }
	set tried_unprivileged { type $type; $filled; timeout 10s; }
	set tried_privileged { type $type; $filled; timeout 10s; }

	chain try {
		type filter hook prerouting priority mangle
		ip daddr != @addresses accept
		ct state != new accept
		iif @facing accept
		meta iifkind "bridge" fib daddr type local goto try_guest
	}
	chain try_guest {
		th sport >= 1024 $key != @unprivileged $key != @tried_unprivileged \
			add @tried_unprivileged { $key } ip dscp set 7
		th sport < 1024 $key != @privileged $key != @demoted $key != @tried_privileged \
			add @tried_privileged { $key } ip dscp set 7
	}
	chain learn {
		type filter hook postrouting priority srcnat + 100
		ip daddr != @addresses accept
		$ported ct original proto-src >= 1024 add @unprivileged { ct original $key : ip saddr }
		$ported ct original proto-src < 1024 th sport < 1024 add @privileged { ct original $key : ip saddr }
		$ported ct original proto-src < 1024 th sport >= 1024 add @demoted { ct original $key : ip saddr }
		ip dscp 7 fib daddr type local drop
	}
	chain apply {
		type nat hook input priority 200
		ip daddr != @addresses accept
		iif @facing accept
		$ported th sport >= 1024 snat to $key map @unprivileged
		$ported th sport < 1024 snat to $key map @demoted : 1024-65535
		$ported th sport < 1024 snat to $key map @privileged
	}
}
`

// guestTable returns the name of the table for some addresses. A node and its failover groups are
// separate processes, which each need their own.
func guestTable(faced []facedAddress) string {
	return "holdfast_" + strings.ReplaceAll(faced[0].ip.String(), ".", "_")
}

// guestScript returns the input for nft(8) that replaces the table for former with that for faced,
// in one transaction. Either may be empty.
func guestScript(former, faced []facedAddress) (script string) {
	for _, addresses := range [][]facedAddress{former, faced} {
		if len(addresses) > 0 {
			// Adding it first keeps the removal from failing.
			script += fmt.Sprintf("add table ip %[1]s\ndelete table ip %[1]s\n", guestTable(addresses))
		}
	}
	if len(faced) == 0 {
		return script
	}

	var addresses, facing []string
	for _, address := range faced {
		addresses = append(addresses, address.ip.String())
		facing = append(facing, strconv.Itoa(address.facing))
	}
	return script + strings.NewReplacer(
		"$table", guestTable(faced),
		"$addresses", strings.Join(addresses, ", "),
		"$facing", strings.Join(facing, ", "),
		"$key", "ip saddr . ip daddr . meta l4proto . th dport",
		"$type", "ipv4_addr . ipv4_addr . inet_proto . inet_service",
		"$filled", "flags dynamic, timeout; size 65536",
		"$ported", "meta l4proto { tcp, udp }",
	).Replace(guestRules)
}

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
	if !slices.Equal(faced, k.translated) || !hasTable(guestTable(faced)) {
		if err := runNft(guestScript(k.translated, faced)); err != nil {
			return fmt.Errorf("change the rules for guests: %w", err)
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

// hasTable asks the kernel directly, since it is called too often to start a program.
func hasTable(name string) bool {
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0 /* flags */)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_IPV4, Version: nl.NFNETLINK_V0})
	request.AddData(nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated(name)))
	_, err := request.Execute(unix.NETLINK_NETFILTER, 0 /* any type of reply */)
	return err == nil
}

// runNft runs a script with the machine's own nft(8), so that the tables have only what that
// version can list. Rules that were built in another way can make "nft list ruleset" crash.
func runNft(script string) error {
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
