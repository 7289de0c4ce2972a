package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// minVolumeBytes catches sizes without a unit.
const minVolumeBytes = 1 << 20

// numbersOfCopies are those that make sense: 4 copies survive no more failures than 3.
var numbersOfCopies = []int{1, 2, 3, 5}

// taken collects what no two volumes may share, each with the key that has it.
type taken struct {
	names     map[string]string
	addresses map[netip.Addr]string
	listeners []listener
}

// checkSpec checks what the values of a specification mean, and completes them.
func (d *decoder) checkSpec(s *Spec) {
	d.name("cluster", s.Cluster)
	nodes := map[string]string{}
	for i := range s.Nodes {
		key := fmt.Sprintf("nodes[%d]", i)
		if d.required(key + ".name") {
			d.name(key+".name", s.Nodes[i].Name)
			unique(d, nodes, key+".name", s.Nodes[i].Name, "the name")
		}
		if s.Nodes[i].Zone != "" {
			d.name(key+".zone", s.Nodes[i].Zone)
		}
		d.fence(s.Nodes[i].Fence, key+".fence")
	}
	d.required("volumes")
	seen := taken{names: map[string]string{}, addresses: map[netip.Addr]string{}}
	for i := range s.Volumes {
		d.volumeSpec(&s.Volumes[i], fmt.Sprintf("volumes[%d]", i), &seen)
	}
	d.groups(s, seen.names)
}

func (d *decoder) volumeSpec(v *VolumeSpec, key string, seen *taken) {
	if d.required(key + ".name") {
		d.name(key+".name", v.Name)
		unique(d, seen.names, key+".name", v.Name, "the name")
	}
	d.nodeNames(key+".nodes", v.Nodes)
	d.volumeOnGroup(v, key)
	d.copies(v, key)
	if !d.has(key + ".listen") {
		v.Listen = v.defaultListen()
	}
	listen := d.listen(v.Listen, key+".listen", v.defaultListen())
	if d.required(key+".address") && !d.bad[key+".address"] {
		d.address(v, key, listen, seen)
	}
	if listen.IsValid() && !d.bad[key+".address.ip"] {
		moving := v.Address.Kind == AddressIP
		d.listenable(key+".listen", listen)
		seen.listeners = d.apart(seen.listeners, listener{addr: listen, key: key + ".listen", moving: moving})
		d.moreListeners(v, key, seen)
	}
	if v.NodePort != 0 && !d.bad[key+".node_port"] {
		d.nodePort(key+".node_port", v.NodePort)
		every := netip.AddrPortFrom(netip.IPv6Unspecified(), v.NodePort)
		seen.listeners = d.apart(seen.listeners, listener{addr: every, key: key + ".node_port", node: true})
	}
	if d.usable(key+".size") && v.Size != 0 && v.Size < minVolumeBytes {
		d.failAt(key+".size", "%v is too small for a volume: the least is %v. Write a size with a unit, such as 500GiB, or 0 for no limit", v.Size, Size(minVolumeBytes))
	}
	d.oneOf(key+".delegations", v.Delegated(), DelegationsAll, DelegationsRead, DelegationsNone)
	if d.usable(key+".client_state") && v.ClientState != 0 && v.ClientState < minClientState {
		d.failAt(key+".client_state", "%v is too little: the least is %v, and %v does for thousands of clients", v.ClientState, minClientState, DefaultClientState)
	}
	d.mustAnswer(v, key)
	d.preference(v, key)
	if d.required(key+".exports") && !d.bad[key+".exports"] {
		d.exports(v.Exports, key+".exports")
	}
}

// nodeNames checks a list of names of nodes.
func (d *decoder) nodeNames(key string, names []string) {
	seen := map[string]string{}
	for i, name := range names {
		at := fmt.Sprintf("%s[%d]", key, i)
		d.name(at, name)
		unique(d, seen, at, name, "the name")
	}
}

// copies checks how many nodes hold a volume, and which.
func (d *decoder) copies(v *VolumeSpec, key string) {
	given, pinned := d.has(key+".copies"), d.usable(key+".nodes") && len(v.Nodes) > 0
	switch {
	case given && d.bad[key+".copies"]:
	case given && !slices.Contains(numbersOfCopies, v.Copies):
		d.failAt(key+".copies", "there can be 1, 2, 3 or 5 copies, not %d", v.Copies)
	case given && pinned && v.Copies != len(v.Nodes):
		d.failAt(key+".nodes", "%d copies (%s) need as many nodes, not %d; to have one on each of these, leave copies out", v.Copies, d.where(key+".copies"), len(v.Nodes))
	case !given && pinned && !slices.Contains(numbersOfCopies, len(v.Nodes)):
		d.failAt(key+".nodes", "there can be 1, 2, 3 or 5 copies, not %d", len(v.Nodes))
	case !given:
		v.Copies = 0 // for Complete
	}
}

// maxMustAnswer bounds the addresses that every node asks several times a second.
const maxMustAnswer = 4

// mustAnswer checks the addresses that the leader must reach: they are asked by ARP or neighbour
// discovery, so they must be in the clients' network.
func (d *decoder) mustAnswer(v *VolumeSpec, key string) {
	if len(v.MustAnswer) > maxMustAnswer {
		d.failAt(key+".must_answer", "there can be %d at most", maxMustAnswer)
	}
	if len(v.MustAnswer) > 0 && v.Address.Kind == AddressListen {
		d.failAt(key+".must_answer", "it works only with an address that moves, not with one of kind %s", AddressListen)
	}
	network := netip.Prefix(v.Address.IP)
	for i, text := range v.MustAnswer {
		at := fmt.Sprintf("%s.must_answer[%d]", key, i)
		ip, err := netip.ParseAddr(text)
		switch {
		case err != nil:
			d.failAt(at, "%q is no IP address", text)
		case v.Address.Kind == AddressIP && network.IsValid() && (!network.Contains(ip) || ip == network.Addr()):
			d.failAt(at, "%s is not another address in the volume's network %s", text, network.Masked())
		}
	}
}

// preference checks which nodes a volume prefers, and whether it returns to them.
func (d *decoder) preference(v *VolumeSpec, key string) {
	d.placement(key, v.Nodes, v.Prefer, v.Failback, "the volume")
}

// placement checks which of its nodes something prefers, and whether it returns to them; what names
// it.
func (d *decoder) placement(key string, nodes, prefer []string, back Failback, what string) {
	d.nodeNames(key+".prefer", prefer)
	if len(nodes) > 0 && !d.bad[key+".nodes"] {
		for i, name := range prefer {
			if at := fmt.Sprintf("%s.prefer[%d]", key, i); !d.bad[at] && !slices.Contains(nodes, name) {
				d.unknownNode(at, name, nodes, what+" is not on %q", fmt.Sprintf("%s has", d.where(key+".nodes")))
			}
		}
	}
	d.oneOf(key+".failback.policy", back.Policy, FailbackManual, FailbackAuto)
	if d.usable(key+".failback.after") && time.Duration(back.After) > maxFailback {
		d.failAt(key+".failback.after", "use at most %v, or the policy %s for what stays where it is", Duration(maxFailback), FailbackManual)
	}
	if back.Policy == FailbackAuto && d.usable(key+".failback.policy") && len(prefer) == 0 && !d.bad[key+".prefer"] {
		d.failAt(key+".failback.policy", "there is no node to return to; name it in prefer")
	}
}

// unknownNode complains about a node that is not among known. what has a verb for the name, and
// where says who knows the others.
func (d *decoder) unknownNode(key, name string, known []string, what, where string) {
	text := fmt.Sprintf(what, name)
	if meant := nearest(name, known); meant != "" {
		d.failAt(key, "%s; did you mean %q?", text, meant)
		return
	}
	d.failAt(key, "%s; %s %s", text, where, strings.Join(known, ", "))
}

func (d *decoder) address(v *VolumeSpec, key string, listen netip.AddrPort, seen *taken) {
	a, at := &v.Address, key+".address"
	if !d.required(at + ".kind") {
		return
	}
	d.oneOf(at+".kind", a.Kind, AddressIP, AddressListen)
	if d.bad[at+".kind"] {
		return
	}
	if a.Kind == AddressIP {
		d.ipAddress(v, key, listen, seen)
		return
	}
	for _, name := range []string{"ip", "device", "lifetime"} {
		if d.has(at + "." + name) {
			d.failAt(at+"."+name, "an address of kind %s has no %s: the listener's own address is what clients mount", a.Kind, name)
		}
	}
	if listen.IsValid() && listen.Addr().IsUnspecified() {
		d.failAt(key+".listen", "with an address of kind listen, this is what clients mount: name the IP address")
	}
	d.moreAddresses(v, key, listen, seen)
}

func (d *decoder) ipAddress(v *VolumeSpec, key string, listen netip.AddrPort, seen *taken) {
	at := key + ".address"
	ip := netip.Prefix(v.Address.IP).Addr()
	if d.required(at+".ip") && d.usable(at+".ip") {
		d.movable(at+".ip", netip.Prefix(v.Address.IP))
		unique(d, seen.addresses, at+".ip", ip, "the address")
		deaf := listen.Addr() != ip && !listen.Addr().IsUnspecified() || listen.Addr().Is4() && ip.Is6()
		if listen.IsValid() && deaf {
			d.failAt(key+".listen", "clients mount %s, where nothing would listen; leave listen out, or use %s", ip, netip.AddrPortFrom(ip, listen.Port()))
		}
	}
	if d.has(at + ".device") {
		d.device(at+".device", v.Address.Device)
	}
	d.lifetime(at+".lifetime", v.Address.Lifetime)
	d.moreAddresses(v, key, listen, seen)
}

// moreAddresses checks the addresses that a volume has beside its first.
func (d *decoder) moreAddresses(v *VolumeSpec, key string, listen netip.AddrPort, seen *taken) {
	moves := v.Address.Kind == AddressIP
	for i, a := range v.Address.Also {
		at := fmt.Sprintf("%s.address.also[%d]", key, i)
		ip := netip.Prefix(a.IP).Addr()
		if d.required(at+".ip") && d.usable(at+".ip") {
			if moves {
				d.movable(at+".ip", netip.Prefix(a.IP))
				unique(d, seen.addresses, at+".ip", ip, "the address")
			}
			if ip.Is6() && listen.Addr().Is4() && listen.Addr().IsUnspecified() {
				d.failAt(at+".ip", "nothing would listen at %s, as listen has IPv4 addresses only; leave listen out, or use [::]:%d", ip, listen.Port())
			}
		}
		switch {
		case !d.has(at + ".device"):
		case moves:
			d.device(at+".device", a.Device)
		default:
			d.failAt(at+".device", "an address of kind %s has no device: the machine has it already", v.Address.Kind)
		}
	}
}

// moreListeners checks where a volume listens for its further addresses.
func (d *decoder) moreListeners(v *VolumeSpec, key string, seen *taken) {
	for i, m := range v.Mounts()[1:] {
		at := fmt.Sprintf("%s.address.also[%d].ip", key, i)
		if m.Listen == m.Addr && d.usable(at) {
			d.listenable(at, m.Listen)
			seen.listeners = d.apart(seen.listeners, listener{addr: m.Listen, key: at, moving: v.Address.Kind == AddressIP})
		}
	}
}
