package config

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// portmapPort is the port on which NFSv3 clients look up service ports (RFC 1833), on both volume
// and node addresses.
const portmapPort = 111

// checkMovable checks that an address is valid for a server and can move between machines. The
// check is not part of Prefix, because stored values must remain readable even if later releases
// reject them.
func (d *decoder) checkMovable(key string, prefix netip.Prefix) {
	addr := prefix.Addr()
	label := reservedKind(prefix)

	switch {
	case addr.IsLoopback():
		d.failAt(key, "%s is a loopback address, which other machines cannot reach; "+
			"specify an unused address in the clients' network (for nodes on a single machine, use kind %s)",
			addr, AddressListen)
	case addr.Is4In6():
		d.failAt(key, "%s is an IPv4-mapped IPv6 address; write %s with its prefix length", addr, addr.Unmap())
	case addr.Is4() && addr.As4()[0] == 0:
		d.failAt(key, "%s is in the reserved range 0.0.0.0/8; specify an unused address in the clients' network", addr)
	case prefix.Bits() == 0:
		d.failAt(key, "%s: a prefix length of 0 covers all addresses; use the network's prefix length, such as %s/24",
			prefix, addr)
	case label != "":
		d.failAt(key,
			"%s is the %s of its network and cannot be assigned to a server; specify an unused address in that network",
			prefix, label)
	}
}

// reservedKind names the purpose of an address that is reserved within its network. It returns ""
// for a host address.
func reservedKind(prefix netip.Prefix) string {
	addr := prefix.Addr()

	// See RFC 4291 section 2.6.1. RFC 6164 exempts /127 networks.
	if addr.Is6() && prefix.Bits() < 127 && addr == prefix.Masked().Addr() {
		return "subnet-router anycast address"
	}

	// IPv4 reserves the first and the last address, except in /31 networks (RFC 3021).
	if !addr.Is4() || prefix.Bits() > 30 {
		return ""
	}
	hostMask := uint32(1)<<(32-prefix.Bits()) - 1
	switch binary.BigEndian.Uint32(addr.AsSlice()) & hostMask {
	case 0:
		return "number" // as in "the number of its network"
	case hostMask:
		return "broadcast address"
	}
	return ""
}

// checkListenable checks that an address can accept connections.
func (d *decoder) checkListenable(key string, listen netip.AddrPort) {
	addr := listen.Addr()
	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})

	switch {
	case addr.IsMulticast() || addr == broadcast:
		d.failAt(key, "%s is a multicast or broadcast address, so clients cannot connect to it", addr)
	case addr.Is6() && addr.IsLinkLocalUnicast() && addr.Zone() == "":
		d.failAt(key, "%s is a link-local address and needs an interface, as in [%s%%eth0]:%d; "+
			"a routable address is a better choice", addr, addr, listen.Port())
	case listen.Port() == portmapPort:
		d.failAt(key, "port %d is reserved for rpcbind, which NFSv3 clients need; use another port", portmapPort)
	}
}

// checkNodePort validates a volume's port on the nodes' own addresses.
func (d *decoder) checkNodePort(key string, port uint16) {
	if port == portmapPort {
		d.failAt(key, "port %d is reserved on every node for rpcbind, which NFSv3 clients need; use another port",
			portmapPort)
	}
}

// CheckPorts returns Errors if a volume uses a port on which a node itself listens, and nil
// otherwise. peers maps node names to their host and port. The errors have no line numbers; Locate
// adds them.
func (s *Spec) CheckPorts(peers map[string]string) error {
	// If nodes share a port, the messages name the first of them in alphabetical order.
	nodeByPort := make(map[uint16]string)
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		if port, ok := parsePort(peers[name]); ok && nodeByPort[port] == "" {
			nodeByPort[port] = name
		}
	}
	peerAddresses := slices.Collect(maps.Values(peers))

	checker := newChecker()
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		key := fmt.Sprintf("volumes[%d]", i)
		if name := nodeByPort[volume.NodePort]; volume.NodePort != 0 && name != "" {
			checker.failAt(key+".node_port",
				"port %d is used by node %s for cluster and administration traffic; use another port",
				volume.NodePort, name)
		}

		listen, err := netip.ParseAddrPort(volume.Listen)
		if err != nil {
			continue
		}

		// Unless its configuration says otherwise, a node binds its port on all addresses,
		// including those of the volumes that it leads.
		boundByNode := volume.Address.Floats() || slices.Contains(peerAddresses, volume.Listen)
		if name := nodeByPort[listen.Port()]; name != "" && boundByNode {
			checker.failAt(key+".listen",
				"port %d is used by node %s for cluster and administration traffic; use another port",
				listen.Port(), name)
		}
	}
	return checker.result()
}

// parsePort returns the port of a host:port address.
func parsePort(peer string) (uint16, bool) {
	_, port, err := net.SplitHostPort(peer)
	if err != nil {
		return 0, false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return uint16(n), err == nil && n > 0
}

// CheckListeners returns Errors, without line numbers, if the listeners of v collide with those of
// the other volumes in s. The volume must be valid in all other respects, and replaces any volume
// of the same name in s. Duplicate mount addresses are not reported here, because the cluster
// rejects them itself.
func (s *Spec) CheckListeners(v *VolumeSpec) error {
	var seen []listener
	for i := range s.Volumes {
		if other := &s.Volumes[i]; other.Name != v.Name && !other.sharesAddress(v) {
			seen = append(seen, other.listeners("volumes["+other.Name+"]")...)
		}
	}

	checker := newChecker()
	for _, l := range v.listeners("volumes[" + v.Name + "]") {
		checker.checkCollision(seen, l)
	}
	return checker.result()
}

// sharesAddress reports whether the two volumes have a mount address in common.
func (v *VolumeSpec) sharesAddress(other *VolumeSpec) bool {
	theirs := other.MountAddrs()
	return slices.ContainsFunc(v.MountAddrs(), func(addr netip.AddrPort) bool { return slices.Contains(theirs, addr) })
}

// listeners returns the listeners of a valid volume. key is that of the volume, for messages.
func (v *VolumeSpec) listeners(key string) []listener {
	var all []listener
	if addr, err := netip.ParseAddrPort(v.Listen); err == nil {
		all = append(all, listener{addr: addr, key: key + ".listen", floating: v.Address.Floats()})
	}

	// The first mount is the primary address. The others share its listener if that is a wildcard,
	// and otherwise have their own.
	for i, mount := range v.Mounts()[1:] {
		if mount.Listen == mount.Addr {
			extraKey := fmt.Sprintf("%s.address.also[%d]", key, i)
			all = append(all, listener{addr: mount.Listen, key: extraKey, floating: v.Address.Floats()})
		}
	}

	if v.NodePort != 0 {
		wildcard := netip.AddrPortFrom(netip.IPv6Unspecified(), v.NodePort)
		all = append(all, listener{addr: wildcard, key: key + ".node_port", isNodePort: true})
	}
	return all
}

// checkAddressAgent validates the resource agent of a volume's address.
func (d *decoder) checkAddressAgent(address *Address, key string) {
	switch {
	case address.Kind == AddressAgent && address.Agent == "":
		d.failAt(key+".agent", "an address of kind agent needs a resource agent, such as holdfast:aws-route")
	case address.Kind == AddressAgent && len(address.Also) > 0:
		d.failAt(key+".also", "an agent publishes one address; remove the others")
	case address.Kind == AddressIP && address.Agent != "":
		d.failAt(key+".agent", "an address of kind ip moves without an agent; use kind agent")
	case address.Agent != "":
		d.checkPublishedIP(address, key)
		if len(address.Agent)+len(strings.Join(address.With, " ")) > maxResourceBytes {
			d.failAt(key+".with", "the agent's parameters are longer than %d bytes", maxResourceBytes)
		}
	case len(address.With) > 0:
		d.failAt(key+".with", "these parameters need an agent")
	}
}

// checkPublishedIP checks that the ip parameter of an agent for AWS is the volume's address. Given
// a different address, these agents would report success although no client could reach the volume.
func (d *decoder) checkPublishedIP(address *Address, key string) {
	forAWS := address.Agent == "holdfast:aws-route" || address.Agent == "holdfast:aws-address"
	want := netip.Prefix(address.IP).Addr()
	if address.Kind != AddressAgent || !forAWS || !want.IsValid() {
		return
	}

	for i, parameter := range address.With {
		text, ok := strings.CutPrefix(parameter, "ip=")
		if !ok {
			continue
		}
		if ip, _ := netip.ParseAddr(text); ip != want {
			d.failAt(fmt.Sprintf("%s.with[%d]", key, i), "the agent must publish the volume's address; write ip=%s",
				want)
		}
	}
}
