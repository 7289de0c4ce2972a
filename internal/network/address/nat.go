package address

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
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

// ipFamily has what the rules for guests need to know about IPv4 or IPv6.
type ipFamily struct {
	name        string // as for nft(8)
	addressType string
	protocol    uint8  // as for netfilter
	forwarding  string // the sysctl
}

var (
	familyIPv4 = ipFamily{"ip", "ipv4_addr", unix.NFPROTO_IPV4, "ipv4/ip_forward"}
	familyIPv6 = ipFamily{"ip6", "ipv6_addr", unix.NFPROTO_IPV6, "ipv6/conf/all/forwarding"}
)

func familyOf(ip netip.Addr) ipFamily {
	if ip.Is4() {
		return familyIPv4
	}
	return familyIPv6
}

// guestRules carries out what guests.go describes. guestScript fills in the words with a $.
//
// While another machine has the address, the chain "learn" sees how each guest's packets leave, so
// that a takeover costs a busy guest nothing. Any other guest gets a trial: "try" marks its first
// packet, and trialRoute sends it the way that it would go if the address were elsewhere, through
// the firewall and NAT. "learn" sees the result, and drops the packet. "apply" then translates the
// guest's retransmission, a second later, in the same way.
//
// A mount never closes its connection, so the firewall must get to see that too. From time to
// time, its packets go on trial until one has passed. "deliver" hands that one to this machine, to
// save the guest a retransmission. It teaches nothing about new connections, which many firewalls
// treat differently.
//
// Exports trust source ports below 1024, so connections from those are learned separately. libvirt
// demotes them to higher ports, and Docker does not.
//
// $verdict is how long it may take until a change of the machine's rules applies. It must outlast a
// guest's wait before a retransmission, which is 10 s for Linux's lock calls over UDP. The timeout
// of the other sets is how often a guest that those rules keep out is tried.
const guestRules = `
table $ip $table {
	set addresses { type $address; elements = { $floating }; }
	set facing { type iface_index; elements = { $facing }; }
	set unprivileged { type $type; $filled; $verdict; }
	set privileged { type $type; $filled; $verdict; }
	set demoted { type $type; $filled; $verdict; }
	set routed { type $type; $filled; $verdict; }
	set passed { type $type; $filled; $verdict; }
	set tried_unprivileged { type $type; $filled; timeout 10s; }
	set tried_privileged { type $type; $filled; timeout 10s; }

	chain try {
		type filter hook prerouting priority mangle
		$ip daddr != @addresses accept
		iif @facing accept
		meta iifkind "bridge" fib daddr type local goto try_guest
	}
	chain try_guest {
		ct state established ct status snat $ported $key != @passed $ip dscp set 7
		ct state != new accept
		$key @routed return
		th sport >= 1024 $key != @unprivileged $key != @tried_unprivileged \
			add @tried_unprivileged { $key } $ip dscp set 7
		th sport < 1024 $key != @privileged $key != @demoted $key != @tried_privileged \
			add @tried_privileged { $key } $ip dscp set 7
	}
	chain learn {
		type filter hook postrouting priority srcnat + 100
		$ip daddr != @addresses accept
		$ip dscp 7 ct state established ct status snat fib daddr type local goto deliver
		$ported jump learn_guest
		$ip dscp 7 fib daddr type local drop
	}
	chain learn_guest {
		ct status & snat == 0 $ported add @routed { ct original $key } return
		jump learn_source
		$ported ct original proto-src >= 1024 add @unprivileged { ct original $key }
		$ported ct original proto-src < 1024 th sport < 1024 add @privileged { ct original $key }
		$ported ct original proto-src < 1024 th sport >= 1024 add @demoted { ct original $key }
	}
	chain deliver {
		$ported add @passed { ct original $key }
		$ip dscp set 0 dup to $ip daddr drop
	}
	chain apply {
		type nat hook input priority 200
		$ip daddr != @addresses accept
		iif @facing accept
		$ported th sport >= 1024 $key @unprivileged goto translate
		$ported th sport < 1024 $key @demoted goto demote
		$ported th sport < 1024 $key @privileged goto translate
	}
	chain learn_source {}
	chain translate {}
	chain demote {}
}
`

// sourceRules complete guestRules for one floating address. They remember the source that each
// guest is given on its way there. One map cannot serve all addresses, because nft 1.0.6 crashes if
// a rule fills a map whose keys are longer than an IPv6 address. An update keeps the old source, so
// a new connection deletes that first.
const sourceRules = `
table $ip $table {
	map $sources { type $address : $address; $filled; $verdict; }
	chain learn_source {
		$ip daddr $real ct state new delete @$sources { ct original $ip saddr : $ip saddr }
		$ip daddr $real update @$sources { ct original $ip saddr : $ip saddr }
	}
	chain translate {
		$ip daddr $real snat to $ip saddr map @$sources
	}
	chain demote {
		$ip daddr $real $ported snat to $ip saddr map @$sources : 1024-65535
	}
}
`

// standInRules are needed for an IPv6 address, whose routes cannot depend on the DSCP. A packet on
// trial gets the address's standIn just before it is routed, and loses it just afterward, so that
// the machine's own rules never see it.
//
// To masquerade a packet, Linux prefers its destination as the source if the machine has that
// address (RFC 6724 section 5, rule 1). "correct" undoes that effect of holding the address.
const standInRules = `
table ip6 $table {
	chain divert {
		type filter hook prerouting priority 10000
		ip6 daddr $standIn drop
		ip6 daddr $real ip6 dscp 7 iif != @facing fib daddr type local ip6 daddr set $standIn accept
	}
	chain restore {
		type filter hook forward priority -10000
		ip6 daddr $standIn ip6 daddr set $real
	}
	chain correct {
		type filter hook postrouting priority srcnat + 99
		ip6 saddr $real ip6 daddr $real ip6 dscp 7 $correction
	}
}
`

// standIn returns an address in the discard prefix 100::/64 (RFC 6666), which no machine has.
func standIn(ip netip.Addr) netip.Addr {
	hash := fnv.New64a()
	_, _ = hash.Write(ip.AsSlice()) // hashing cannot fail
	discardPrefix := []byte{1, 0, 0, 0, 0, 0, 0, 0}
	return netip.AddrFrom16([16]byte(hash.Sum(discardPrefix)))
}

// guestTable returns the name of the table for some addresses. A node and its failover groups are
// separate processes, which each need their own.
func guestTable(faced []facedAddress) string {
	return "holdfast_" + strings.NewReplacer(".", "_", ":", "_").Replace(faced[0].ip.String())
}

// guestScript returns the input for nft(8) that replaces the table for former with that for faced,
// in one transaction. Either may be empty.
func guestScript(family ipFamily, former, faced []facedAddress) (script string) {
	for _, addresses := range [][]facedAddress{former, faced} {
		if len(addresses) > 0 {
			// Adding it first keeps the removal from failing.
			script += fmt.Sprintf("add table %[1]s %[2]s\ndelete table %[1]s %[2]s\n",
				family.name, guestTable(addresses))
		}
	}
	if len(faced) == 0 {
		return script
	}

	rules := guestRules
	var addresses, facing []string
	for i, address := range faced {
		addresses = append(addresses, address.ip.String())
		facing = append(facing, strconv.Itoa(address.facing))

		ownRules := sourceRules
		if family == familyIPv6 {
			ownRules += standInRules
		}
		correction := "drop" // without an address on that interface, there is none to give
		if address.own.IsValid() {
			correction = "ip6 saddr set " + address.own.String()
		}
		rules += strings.NewReplacer(
			"$correction", correction,
			"$real", address.ip.String(),
			"$sources", fmt.Sprint("sources_", i),
			"$standIn", standIn(address.ip).String(),
		).Replace(ownRules)
	}
	return script + strings.NewReplacer(
		"$ip", family.name,
		"$address", family.addressType,
		"$table", guestTable(faced),
		"$floating", strings.Join(addresses, ", "),
		"$facing", strings.Join(facing, ", "),
		"$key", fmt.Sprintf("%[1]s saddr . %[1]s daddr . meta l4proto . th dport", family.name),
		"$type", fmt.Sprintf("%[1]s . %[1]s . inet_proto . inet_service", family.addressType),
		"$filled", "flags dynamic, timeout; size 65536",
		"$verdict", "timeout 15s",
		"$ported", "meta l4proto { tcp, udp }",
	).Replace(rules)
}

func (k *kernel) translateGuests(faced []facedAddress) error {
	return errors.Join(k.translateFamily(familyIPv4, faced), k.translateFamily(familyIPv6, faced))
}

// translateFamily is translateGuests for those of the addresses that belong to a family.
func (k *kernel) translateFamily(family ipFamily, all []facedAddress) error {
	var faced []facedAddress
	for _, address := range all {
		if familyOf(address.ip) == family {
			faced = append(faced, address)
		}
	}
	// The rules need connection tracking, which would burden a machine that has no other use for
	// it.
	if len(faced) > 0 && !(isSet(family.forwarding) && isSet("netfilter/nf_conntrack_count")) {
		faced = nil
	}
	translated := k.translated[family]
	if len(faced) == 0 && len(translated) == 0 {
		return nil
	}

	// A firewall's reload removes all tables.
	if !slices.Equal(faced, translated) || !hasTable(family, guestTable(faced)) {
		if err := runNft(guestScript(family, translated, faced)); err != nil {
			return fmt.Errorf("change the rules for guests: %w", err)
		}
	}

	for _, former := range translated {
		if !slices.Contains(faced, former) {
			_ = netlink.RouteDel(trialRoute(former)) // it may have gone with its interface
		}
	}
	if k.translated == nil {
		k.translated = map[ipFamily][]facedAddress{}
	}
	k.translated[family] = faced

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

// trialRoute returns the route that the packets on trial take in place of an address's local route.
func trialRoute(address facedAddress) *netlink.Route {
	route := &netlink.Route{
		LinkIndex: address.facing,
		Table:     unix.RT_TABLE_LOCAL,
		Scope:     netlink.SCOPE_LINK,
		Protocol:  routeOrigin,
	}
	if address.ip.Is4() {
		route.Dst = netlink.NewIPNet(address.ip.AsSlice())
		route.Tos = trialTOS
	} else {
		route.Dst = netlink.NewIPNet(standIn(address.ip).AsSlice())
	}
	return route
}

// hasTable asks the kernel directly, since it is called too often to start a program.
func hasTable(family ipFamily, name string) bool {
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0 /* flags */)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: family.protocol, Version: nl.NFNETLINK_V0})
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
