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
func (d *decoder) checkSpec(spec *Spec) {
	nodes := map[string]string{}
	secondPeers := map[string]string{}
	for i := range spec.Nodes {
		key := fmt.Sprintf("nodes[%d]", i)
		checkUnique(d, nodes, key+".name", spec.Nodes[i].Name, "the name")
		if peer := spec.Nodes[i].SecondPeer; peer != "" {
			checkUnique(d, secondPeers, key+".second_peer", peer, "the address")
		}
		d.checkFence(spec.Nodes[i].Fence, key+".fence")
	}

	seen := usedValues{names: map[string]string{}, addresses: map[netip.Addr]string{}}
	locations := map[string]string{}
	for i := range spec.Volumes {
		key := fmt.Sprintf("volumes[%d]", i)
		d.checkVolumeSpec(&spec.Volumes[i], key, &seen)
		d.checkOffsite(&spec.Volumes[i], key, locations)
	}

	d.checkGroups(spec, seen.names)
	d.checkChannels(spec.Notify)
}

// checkVolumeSpec checks a volume's settings against each other and against those of earlier
// volumes.
func (d *decoder) checkVolumeSpec(volume *VolumeSpec, key string, seen *usedValues) {
	checkUnique(d, seen.names, key+".name", volume.Name, "the name")
	d.checkNodeNames(key+".nodes", volume.Nodes)
	d.checkVolumeOnGroup(volume, key)
	d.checkCopies(volume, key)
	d.checkEndpoints(volume, key, seen)

	singleCopy := volume.Copies == 1 || len(volume.Nodes) == 1 || volume.Group != ""
	if volume.Durability == DurabilityMemory && singleCopy {
		d.failAt(key+".durability",
			"a volume with one copy would lose acknowledged writes whenever its node loses power; "+
				"use disk, or keep more copies")
	}

	d.checkMustAnswer(volume, key)
	d.checkClientLimits(volume.ClientLimits, key+".client_limits")
	d.checkPlacement(key, volume.Nodes, volume.Prefer, volume.Failback, "the volume")

	if d.usable(key + ".exports") {
		d.checkExports(volume.Exports, key+".exports")
		if volume.NFS4Root != "" && volume.Export(volume.NFS4Root) == nil {
			d.failAt(key+".nfs4_root", "the NFSv4 root %q must be one of the volume's exports; "+
				"export it, or remove the setting%s", volume.NFS4Root, wording{inFile: " (--nfs4-root '')"})
		}
	}
}

// checkEndpoints validates the addresses and ports at which clients reach a volume, and adds them
// to seen. It fills in the default of Listen.
func (d *decoder) checkEndpoints(volume *VolumeSpec, key string, seen *usedValues) {
	if !d.has(key + ".listen") {
		volume.Listen = volume.defaultListen()
	}
	listen := d.parseListen(volume.Listen, key+".listen", volume.defaultListen())
	if d.usable(key + ".address") {
		d.checkAddress(volume, key, listen, seen)
	}

	// Listen defaults to the volume's IP address, whose error must not cause further ones here.
	if listen.IsValid() && !d.hasError[key+".address.ip"] {
		d.checkListenable(key+".listen", listen)
		primary := listener{addr: listen, key: key + ".listen", floating: volume.Address.Floats()}
		seen.listeners = d.checkCollision(seen.listeners, primary)
		d.checkExtraListeners(volume, key, seen)
	}

	if volume.NodePort != 0 && !d.hasError[key+".node_port"] {
		d.checkNodePort(key+".node_port", volume.NodePort)
		wildcard := netip.AddrPortFrom(netip.IPv6Unspecified(), volume.NodePort)
		seen.listeners = d.checkCollision(seen.listeners, listener{
			addr:       wildcard,
			key:        key + ".node_port",
			isNodePort: true,
		})
	}
}

// maxHostName is the longest name in the DNS (RFC 1035, section 2.3.4).
const maxHostName = 253

// checkNodeNames rejects a list that has a node twice.
func (d *decoder) checkNodeNames(key string, names []string) {
	seen := map[string]string{}
	for i, name := range names {
		at := fmt.Sprintf("%s[%d]", key, i)
		checkUnique(d, seen, at, name, "the name")
	}
}

// checkCopies validates a volume's number of copies against its node list. If the file omits the
// number, it resets Copies to 0, so that Complete derives it from the volume's other settings.
func (d *decoder) checkCopies(volume *VolumeSpec, key string) {
	pinned := d.usable(key+".nodes") && len(volume.Nodes) > 0
	if !d.has(key + ".copies") {
		if pinned && !slices.Contains(validCopyCounts, len(volume.Nodes)) {
			d.failAt(key+".nodes", "the number of copies must be 1, 2, 3 or 5, not %d", len(volume.Nodes))
			return
		}
		volume.Copies = 0 // Complete fills in the default
		return
	}
	if d.hasError[key+".copies"] {
		return
	}

	switch {
	case !slices.Contains(validCopyCounts, volume.Copies):
		d.failAt(key+".copies", "the number of copies must be 1, 2, 3 or 5, not %d", volume.Copies)
	case pinned && volume.Copies != len(volume.Nodes):
		d.failAt(key+".nodes", "%d copies%s require the same number of nodes, not %d; "+
			"to place one copy on each listed node, %s",
			volume.Copies, d.aside(key+".copies"), len(volume.Nodes),
			wording{inFile: "remove copies", inForm: "leave the number of copies empty"})
	}
}

// checkMustAnswer validates the addresses that the leader must reach. They are probed with ARP or
// neighbor discovery, so they must be in the clients' network.
func (d *decoder) checkMustAnswer(volume *VolumeSpec, key string) {
	kind := volume.Address.Kind
	cannotProbe := kind == AddressAgent || kind == AddressListen
	if len(volume.MustAnswer) > 0 && cannotProbe {
		d.failAt(key+".must_answer", "this setting requires a floating address of kind ip, not an address of kind %s",
			kind)
	}

	network := netip.Prefix(volume.Address.IP)
	for i, text := range volume.MustAnswer {
		entryKey := fmt.Sprintf("%s.must_answer[%d]", key, i)
		ip, err := netip.ParseAddr(text)
		if err != nil {
			d.failAt(entryKey, "%q is not an IP address", text)
			continue
		}

		isNeighbor := network.Contains(ip) && ip != network.Addr()
		if volume.Address.OnLink() && network.IsValid() && !isNeighbor {
			d.failAt(entryKey, "%s must be another host's address in the volume's network %s", text, network.Masked())
		}
	}
}

// checkPlacement validates the preferred nodes and failback policy of a volume or group. The last
// argument is "the volume" or "the group", for use in messages.
func (d *decoder) checkPlacement(key string, nodes, prefer []string, failback Failback, label string) {
	d.checkNodeNames(key+".prefer", prefer)
	if len(nodes) > 0 && !d.hasError[key+".nodes"] {
		for i, name := range prefer {
			entryKey := fmt.Sprintf("%s.prefer[%d]", key, i)
			if !d.hasError[entryKey] && !slices.Contains(nodes, name) {
				problem := label + " is not allowed on node %q"
				listIntroduction := wording{inFile: d.where(key+".nodes").inFile + " lists", inForm: "its nodes are"}
				d.failUnknownNode(entryKey, name, nodes, problem, listIntroduction)
			}
		}
	}

	automatic := failback.Policy == FailbackAuto && d.usable(key+".failback.policy")
	nonePreferred := len(prefer) == 0 && !d.hasError[key+".prefer"]
	if automatic && nonePreferred {
		d.failAt(key+".failback.policy", "there is no node to fail back to; %s",
			wording{inFile: "list one in prefer", inForm: "choose a preferred node first"})
	}
}

// failUnknownNode records an error for a node name that is not among the known names. The last two
// arguments are the message, as a format string with one verb for the name, and the phrase that
// introduces the list of known names.
func (d *decoder) failUnknownNode(key, name string, known []string, problem string, introduction wording) {
	text := fmt.Sprintf(problem, name)
	if meant := nearest(name, known); meant != "" {
		d.failAt(key, "%s; did you mean %q?", text, meant)
		return
	}
	d.failAt(key, "%s; %s %s", text, introduction, strings.Join(known, ", "))
}

// checkAddress validates a volume's address according to its kind. key is that of the volume.
// listen is the volume's listen address, or zero if that is invalid. Addresses that move are added
// to seen.
func (d *decoder) checkAddress(volume *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	address := &volume.Address
	addressKey := key + ".address"
	if !d.usable(addressKey + ".kind") {
		return
	}

	d.checkAddressAgent(address, addressKey)
	if address.Floats() {
		d.checkFloatingAddress(volume, key, listen, seen)
		return
	}

	for _, name := range []string{"ip", "device", "lifetime"} {
		if d.has(addressKey + "." + name) {
			d.failAt(addressKey+"."+name, "an address of kind %s has no %s, because clients mount the listen address",
				address.Kind, name)
		}
	}
	if listen.IsValid() && listen.Addr().IsUnspecified() {
		d.failAt(key+".listen",
			"with an address of kind listen, clients mount this address, so it must have a specific IP address")
	}

	d.checkExtraAddresses(volume, key, listen, seen)
}

// checkFloatingAddress validates an address that moves with the leader. key is that of the volume.
// It adds the address to seen, and checks that listen, the volume's listen address, covers it.
func (d *decoder) checkFloatingAddress(volume *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	ipKey := key + ".address.ip"
	ip := netip.Prefix(volume.Address.IP).Addr()

	present := d.checkRequired(ipKey)
	if present && d.usable(ipKey) {
		d.checkMovable(ipKey, netip.Prefix(volume.Address.IP))
		checkUnique(d, seen.addresses, ipKey, ip, "the address")

		// The IPv6 wildcard covers both families, but the IPv4 wildcard only its own.
		otherAddress := listen.Addr() != ip && !listen.Addr().IsUnspecified()
		otherFamily := listen.Addr().Is4() && ip.Is6()
		notListening := otherAddress || otherFamily
		if listen.IsValid() && notListening {
			d.failAt(key+".listen", "clients mount %s, but the volume would not listen there; remove listen, or use %s",
				ip, netip.AddrPortFrom(ip, listen.Port()))
		}
	}

	d.checkExtraAddresses(volume, key, listen, seen)
}

// checkExtraAddresses validates a volume's additional addresses. key is that of the volume, and
// listen is its listen address. Addresses that move are added to seen.
func (d *decoder) checkExtraAddresses(volume *VolumeSpec, key string, listen netip.AddrPort, seen *usedValues) {
	moves := volume.Address.Floats()
	for i, extra := range volume.Address.Also {
		extraKey := fmt.Sprintf("%s.address.also[%d]", key, i)
		ip := netip.Prefix(extra.IP).Addr()

		if d.usable(extraKey + ".ip") {
			if moves {
				d.checkMovable(extraKey+".ip", netip.Prefix(extra.IP))
				checkUnique(d, seen.addresses, extraKey+".ip", ip, "the address")
			}
			onIPv4Wildcard := listen.Addr().Is4() && listen.Addr().IsUnspecified()
			if ip.Is6() && onIPv4Wildcard {
				d.failAt(extraKey+".ip",
					"the volume would not listen on %s, because listen covers only IPv4; remove listen, or use [::]:%d",
					ip, listen.Port())
			}
		}

		if d.has(extraKey+".device") && !moves {
			d.failAt(extraKey+".device",
				"an address of kind %s has no device, because the machine already has the address", volume.Address.Kind)
		}
	}
}

// checkExtraListeners validates the listeners for a volume's additional addresses.
func (d *decoder) checkExtraListeners(volume *VolumeSpec, key string, seen *usedValues) {
	// The first mount is the primary address. The others share its listener if that is a wildcard,
	// and otherwise have their own.
	for i, mount := range volume.Mounts()[1:] {
		ipKey := fmt.Sprintf("%s.address.also[%d].ip", key, i)
		if mount.Listen == mount.Addr && d.usable(ipKey) {
			d.checkListenable(ipKey, mount.Listen)
			extra := listener{addr: mount.Listen, key: ipKey, floating: volume.Address.Floats()}
			seen.listeners = d.checkCollision(seen.listeners, extra)
		}
	}
}

// NoOwnerDomain is the VolumeSpec.OwnerDomain with which owners are numbers.
const NoOwnerDomain = "none"

// isDNSName reports whether name is a host name without a final period, and no address or pattern.
func isDNSName(name string) bool {
	match, err := exportfs.ParseMatch(name)
	if err != nil {
		return false
	}
	return match.Kind == exportfs.MatchHost && match.Name != "" && !strings.HasSuffix(name, ".")
}
