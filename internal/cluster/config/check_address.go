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
func (d *decoder) checkMovable(key string, p netip.Prefix) {
	addr := p.Addr()
	switch label := reservedKind(p); {
	case addr.IsLoopback():
		d.failAt(key, "%s is a loopback address, which other machines cannot reach; specify an unused address in the clients' network (for nodes on a single machine, use kind %s)", addr, AddressListen)
	case addr.Is4In6():
		d.failAt(key, "%s is an IPv4-mapped IPv6 address; write %s with its prefix length", addr, addr.Unmap())
	case addr.Is4() && addr.As4()[0] == 0:
		d.failAt(key, "%s is in the reserved range 0.0.0.0/8; specify an unused address in the clients' network", addr)
	case p.Bits() == 0:
		d.failAt(key, "%s: a prefix length of 0 covers all addresses; use the network's prefix length, such as %s/24", p, addr)
	case label != "":
		d.failAt(key, "%s is the %s of its network and cannot be assigned to a server; specify an unused address in that network", p, label)
	}
}

// reservedKind names the purpose of an address that is reserved within its network. It returns ""
// for a host address.
func reservedKind(p netip.Prefix) string {
	addr := p.Addr()
	switch {
	case addr.Is6() && p.Bits() < 127 && addr == p.Masked().Addr():
		return "subnet-router anycast address" // RFC 4291 section 2.6.1; RFC 6164 exempts /127 networks
	case !addr.Is4() || p.Bits() > 30: // RFC 3021 exempts /31 networks
		return ""
	}
	host := uint32(1)<<(32-p.Bits()) - 1
	switch binary.BigEndian.Uint32(addr.AsSlice()) & host {
	case 0:
		return "number"
	case host:
		return "broadcast address"
	}
	return ""
}

// checkListenable checks that an address can accept connections.
func (d *decoder) checkListenable(key string, at netip.AddrPort) {
	addr := at.Addr()
	switch {
	case addr.IsMulticast(), addr == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		d.failAt(key, "%s is a multicast or broadcast address, so clients cannot connect to it", addr)
	case addr.Is6() && addr.IsLinkLocalUnicast() && addr.Zone() == "":
		d.failAt(key, "%s is a link-local address and needs an interface, as in [%s%%eth0]:%d; a routable address is a better choice", addr, addr, at.Port())
	case at.Port() == portmapPort:
		d.failAt(key, "port %d is reserved for rpcbind, which NFSv3 clients need; use another port", portmapPort)
	}
}

// nodePort validates a volume's port on the nodes' own addresses.
func (d *decoder) nodePort(key string, port uint16) {
	if port == portmapPort {
		d.failAt(key, "port %d is reserved on every node for rpcbind, which NFSv3 clients need; use another port", portmapPort)
	}
}

// CheckPorts returns Errors if a volume uses a port on which a node itself listens, and nil
// otherwise. peers maps node names to their host and port. The errors have no line numbers; Locate
// adds them.
func (s *Spec) CheckPorts(peers map[string]string) error {
	d := &decoder{positions: map[string]position{}, bad: map[string]bool{}}
	own := make(map[uint16]string)
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		if at, ok := parsePort(peers[name]); ok && own[at] == "" {
			own[at] = name
		}
	}
	taken := slices.Collect(maps.Values(peers))
	for i := range s.Volumes {
		v, key := &s.Volumes[i], fmt.Sprintf("volumes[%d]", i)
		if name := own[v.NodePort]; v.NodePort != 0 && name != "" {
			d.failAt(key+".node_port", "port %d is used by node %s for cluster and administration traffic; use another port", v.NodePort, name)
		}
		listen, err := netip.ParseAddrPort(v.Listen)
		if err != nil {
			continue
		}
		// Unless its configuration says otherwise, a node binds its port on all addresses,
		// including those of the volumes that it leads.
		if name := own[listen.Port()]; name != "" && (v.Address.Floats() || slices.Contains(taken, v.Listen)) {
			d.failAt(key+".listen", "port %d is used by node %s for cluster and administration traffic; use another port", listen.Port(), name)
		}
	}
	return d.result()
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
	d := &decoder{positions: map[string]position{}, bad: map[string]bool{}}
	var seen []listener
	for i := range s.Volumes {
		if o := &s.Volumes[i]; o.Name != v.Name && !o.sharesAddress(v) {
			seen = append(seen, o.listeners("volumes["+o.Name+"]")...)
		}
	}
	for _, l := range v.listeners("volumes[" + v.Name + "]") {
		d.checkCollision(seen, l)
	}
	return d.result()
}

// sharesAddress reports whether the two volumes have a mount address in common.
func (v *VolumeSpec) sharesAddress(o *VolumeSpec) bool {
	return slices.ContainsFunc(v.MountAddrs(), func(at netip.AddrPort) bool { return slices.Contains(o.MountAddrs(), at) })
}

// listeners returns the listeners of a valid volume.
func (v *VolumeSpec) listeners(key string) []listener {
	var all []listener
	if at, err := netip.ParseAddrPort(v.Listen); err == nil {
		all = append(all, listener{addr: at, key: key + ".listen", floating: v.Address.Floats()})
	}
	for i, m := range v.Mounts()[1:] {
		if m.Listen == m.Addr {
			all = append(all, listener{addr: m.Listen, key: fmt.Sprintf("%s.address.also[%d]", key, i), floating: v.Address.Floats()})
		}
	}
	if v.NodePort != 0 {
		all = append(all, listener{addr: netip.AddrPortFrom(netip.IPv6Unspecified(), v.NodePort), key: key + ".node_port", node: true})
	}
	return all
}

// addressAgent validates the resource agent of a volume's address.
func (d *decoder) addressAgent(a *Address, key string) {
	switch {
	case a.Kind == AddressAgent && a.Agent == "":
		d.failAt(key+".agent", "an address of kind agent needs a resource agent, such as holdfast:aws-route")
	case a.Kind == AddressAgent && len(a.Also) > 0:
		d.failAt(key+".also", "an agent publishes one address; remove the others")
	case a.Kind == AddressIP && a.Agent != "":
		d.failAt(key+".agent", "an address of kind ip moves without an agent; use kind agent")
	case a.Agent != "":
		// These agents would publish another address successfully, and no client would be served.
		if a.Kind == AddressAgent && (a.Agent == "holdfast:aws-route" || a.Agent == "holdfast:aws-address") {
			for i, p := range a.With {
				text, ok := strings.CutPrefix(p, "ip=")
				want := netip.Prefix(a.IP).Addr()
				if ip, _ := netip.ParseAddr(text); ok && want.IsValid() && ip != want {
					d.failAt(fmt.Sprintf("%s.with[%d]", key, i), "the agent must publish the volume's address; write ip=%s", want)
				}
			}
		}
		if len(a.Agent)+len(strings.Join(a.With, " ")) > maxResourceBytes {
			d.failAt(key+".with", "the agent's parameters are longer than %d bytes", maxResourceBytes)
		}
	case len(a.With) > 0:
		d.failAt(key+".with", "these parameters need an agent")
	}
}
