package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// validCopyCounts lists the useful numbers of copies. Four copies tolerate no more failures than
// three.
var validCopyCounts = []int{1, 2, 3, 5}

// usedValues tracks the values that must be unique across volumes, each with the key that first
// used it.
type usedValues struct {
	names     map[string]string
	addresses map[netip.Addr]string
	listeners []listener
}

// checkSpec checks the settings against each other. Decoding has checked each one alone.
func (d *decoder) checkSpec(s *Spec) {
	nodes := map[string]string{}
	secondPeers := map[string]string{}
	for i := range s.Nodes {
		key := fmt.Sprintf("nodes[%d]", i)
		unique(d, nodes, key+".name", s.Nodes[i].Name, "the name")
		if peer := s.Nodes[i].SecondPeer; peer != "" {
			unique(d, secondPeers, key+".second_peer", peer, "the address")
		}
		d.fence(s.Nodes[i].Fence, key+".fence")
	}
	seen := usedValues{names: map[string]string{}, addresses: map[netip.Addr]string{}}
	locations := map[string]string{}
	for i := range s.Volumes {
		key := fmt.Sprintf("volumes[%d]", i)
		d.volumeSpec(&s.Volumes[i], key, &seen)
		d.offsite(&s.Volumes[i], key, locations)
	}
	d.groups(s, seen.names)
	d.channels(s.Notify)
}

func (d *decoder) volumeSpec(v *VolumeSpec, key string, seen *usedValues) {
	unique(d, seen.names, key+".name", v.Name, "the name")
	d.nodeNames(key+".nodes", v.Nodes)
	d.volumeOnGroup(v, key)
	d.copies(v, key)
	if !d.has(key + ".listen") {
		v.Listen = v.defaultListen()
	}
	listen := d.listen(v.Listen, key+".listen", v.defaultListen())
	if d.usable(key + ".address") {
		d.address(v, key, listen, seen)
	}
	if listen.IsValid() && !d.bad[key+".address.ip"] {
		moving := v.Address.Floats()
		d.checkListenable(key+".listen", listen)
		seen.listeners = d.checkCollision(seen.listeners, listener{addr: listen, key: key + ".listen", floating: moving})
		d.extraListeners(v, key, seen)
	}
	if v.NodePort != 0 && !d.bad[key+".node_port"] {
		d.nodePort(key+".node_port", v.NodePort)
		every := netip.AddrPortFrom(netip.IPv6Unspecified(), v.NodePort)
		seen.listeners = d.checkCollision(seen.listeners, listener{addr: every, key: key + ".node_port", node: true})
	}
	if v.Durability == DurabilityMemory && (v.Copies == 1 || len(v.Nodes) == 1 || v.Group != "") {
		d.failAt(key+".durability", "a volume with one copy would lose acknowledged writes whenever its node loses power; use disk, or keep more copies")
	}
	d.mustAnswer(v, key)
	d.clientLimits(v.ClientLimits, key+".client_limits")
	d.placement(key, v.Nodes, v.Prefer, v.Failback, "the volume")
	if d.usable(key + ".exports") {
		d.exports(v.Exports, key+".exports")
		if v.NFS4Root != "" && !slices.ContainsFunc(v.Exports, func(e Export) bool { return e.Path == v.NFS4Root }) {
			d.failAt(key+".nfs4_root", "the NFSv4 root %q must be one of the volume's exports; export it, or remove the setting (--nfs4-root '')", v.NFS4Root)
		}
	}
}

// maxHostName is the longest name in the DNS (RFC 1035, section 2.3.4).
const maxHostName = 253

// nodeNames rejects a list that has a node twice.
func (d *decoder) nodeNames(key string, names []string) {
	seen := map[string]string{}
	for i, name := range names {
		at := fmt.Sprintf("%s[%d]", key, i)
		unique(d, seen, at, name, "the name")
	}
}

// copies validates a volume's number of copies against its node list.
func (d *decoder) copies(v *VolumeSpec, key string) {
	given := d.has(key + ".copies")
	pinned := d.usable(key+".nodes") && len(v.Nodes) > 0
	switch {
	case given && d.bad[key+".copies"]:
	case given && !slices.Contains(validCopyCounts, v.Copies):
		d.failAt(key+".copies", "the number of copies must be 1, 2, 3 or 5, not %d", v.Copies)
	case given && pinned && v.Copies != len(v.Nodes):
		d.failAt(key+".nodes", "%d copies (%s) require the same number of nodes, not %d; to place one copy on each listed node, remove copies", v.Copies, d.where(key+".copies"), len(v.Nodes))
	case !given && pinned && !slices.Contains(validCopyCounts, len(v.Nodes)):
		d.failAt(key+".nodes", "the number of copies must be 1, 2, 3 or 5, not %d", len(v.Nodes))
	case !given:
		v.Copies = 0 // Complete fills in the default
	}
}

// mustAnswer validates the addresses that the leader must reach. They are probed with ARP or
// neighbor discovery, so they must be in the clients' network.
func (d *decoder) mustAnswer(v *VolumeSpec, key string) {
	if kind := v.Address.Kind; len(v.MustAnswer) > 0 && (kind == AddressAgent || kind == AddressListen) {
		d.failAt(key+".must_answer", "this setting requires a floating address of kind ip, not an address of kind %s", kind)
	}
	network := netip.Prefix(v.Address.IP)
	for i, text := range v.MustAnswer {
		at := fmt.Sprintf("%s.must_answer[%d]", key, i)
		ip, err := netip.ParseAddr(text)
		switch {
		case err != nil:
			d.failAt(at, "%q is not an IP address", text)
		case v.Address.OnLink() && network.IsValid() && (!network.Contains(ip) || ip == network.Addr()):
			d.failAt(at, "%s must be another host's address in the volume's network %s", text, network.Masked())
		}
	}
}

// placement validates the preferred nodes and failback policy of a volume or group. The last
// argument is "the volume" or "the group", for use in messages.
func (d *decoder) placement(key string, nodes, prefer []string, back Failback, label string) {
	d.nodeNames(key+".prefer", prefer)
	if len(nodes) > 0 && !d.bad[key+".nodes"] {
		for i, name := range prefer {
			if at := fmt.Sprintf("%s.prefer[%d]", key, i); !d.bad[at] && !slices.Contains(nodes, name) {
				d.unknownNode(at, name, nodes, label+" is not allowed on node %q", fmt.Sprintf("%s lists", d.where(key+".nodes")))
			}
		}
	}
	if back.Policy == FailbackAuto && d.usable(key+".failback.policy") && len(prefer) == 0 && !d.bad[key+".prefer"] {
		d.failAt(key+".failback.policy", "there is no node to fail back to; list one in prefer")
	}
}

// unknownNode records an error for a node name that is not among the known names. The last two
// arguments are the message, as a format string with one verb for the name, and the phrase that
// introduces the list of known names.
func (d *decoder) unknownNode(key, name string, known []string, label, where string) {
	text := fmt.Sprintf(label, name)
	if meant := nearest(name, known); meant != "" {
		d.failAt(key, "%s; did you mean %q?", text, meant)
		return
	}
	d.failAt(key, "%s; %s %s", text, where, strings.Join(known, ", "))
}

func (d *decoder) address(v *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	a, at := &v.Address, key+".address"
	if !d.usable(at + ".kind") {
		return
	}
	d.addressAgent(a, at)
	if a.Floats() {
		d.ipAddress(v, key, listen, seen)
		return
	}
	for _, name := range []string{"ip", "device", "lifetime"} {
		if d.has(at + "." + name) {
			d.failAt(at+"."+name, "an address of kind %s has no %s, because clients mount the listen address", a.Kind, name)
		}
	}
	if listen.IsValid() && listen.Addr().IsUnspecified() {
		d.failAt(key+".listen", "with an address of kind listen, clients mount this address, so it must have a specific IP address")
	}
	d.extraAddresses(v, key, listen, seen)
}

func (d *decoder) ipAddress(v *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	at := key + ".address"
	ip := netip.Prefix(v.Address.IP).Addr()
	if d.required(at+".ip") && d.usable(at+".ip") {
		d.checkMovable(at+".ip", netip.Prefix(v.Address.IP))
		unique(d, seen.addresses, at+".ip", ip, "the address")
		notListening := (listen.Addr() != ip && !listen.Addr().IsUnspecified()) || (listen.Addr().Is4() && ip.Is6())
		if listen.IsValid() && notListening {
			d.failAt(key+".listen", "clients mount %s, but the volume would not listen there; remove listen, or use %s", ip, netip.AddrPortFrom(ip, listen.Port()))
		}
	}
	d.extraAddresses(v, key, listen, seen)
}

// extraAddresses validates a volume's additional addresses.
func (d *decoder) extraAddresses(v *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	moves := v.Address.Floats()
	for i, a := range v.Address.Also {
		at := fmt.Sprintf("%s.address.also[%d]", key, i)
		ip := netip.Prefix(a.IP).Addr()
		if d.usable(at + ".ip") {
			if moves {
				d.checkMovable(at+".ip", netip.Prefix(a.IP))
				unique(d, seen.addresses, at+".ip", ip, "the address")
			}
			if ip.Is6() && listen.Addr().Is4() && listen.Addr().IsUnspecified() {
				d.failAt(at+".ip", "the volume would not listen on %s, because listen covers only IPv4; remove listen, or use [::]:%d", ip, listen.Port())
			}
		}
		if d.has(at+".device") && !moves {
			d.failAt(at+".device", "an address of kind %s has no device, because the machine already has the address", v.Address.Kind)
		}
	}
}

// extraListeners validates the listeners for a volume's additional addresses.
func (d *decoder) extraListeners(v *VolumeSpec, key string, seen *usedValues) {
	for i, m := range v.Mounts()[1:] {
		at := fmt.Sprintf("%s.address.also[%d].ip", key, i)
		if m.Listen == m.Addr && d.usable(at) {
			d.checkListenable(at, m.Listen)
			seen.listeners = d.checkCollision(seen.listeners, listener{addr: m.Listen, key: at, floating: v.Address.Floats()})
		}
	}
}

// NoOwnerDomain is the VolumeSpec.OwnerDomain with which owners are numbers.
const NoOwnerDomain = "none"

func isDNSName(name string) bool {
	m, err := exportfs.ParseMatch(name)
	return err == nil && m.Kind == exportfs.MatchHost && m.Name != "" && !strings.HasSuffix(name, ".")
}
