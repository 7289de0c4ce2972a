package config

import (
	"net/netip"
	"slices"
	"strings"
)

// Mount is an address that clients mount.
type Mount struct {
	Addr netip.AddrPort
	// Listen is the address of the listener that accepts connections to Addr. Several mounts may
	// share a listener.
	Listen netip.AddrPort
	// Prefix is the address with its prefix length. Device is the interface that gets the address,
	// or empty to use the interface in that network. Both are zero for AddressListen, whose address
	// does not move.
	Prefix netip.Prefix
	Device string
}

// Mounts returns the addresses that clients mount, starting with the primary address. It returns at
// least one element, which is the zero Mount if the volume is invalid.
func (v *VolumeSpec) Mounts() []Mount {
	listen, err := netip.ParseAddrPort(v.Listen)
	if err != nil {
		return []Mount{{}}
	}

	var all []Mount
	for i, address := range v.Address.All() {
		mount := Mount{Addr: netip.AddrPortFrom(netip.Prefix(address.IP).Addr(), listen.Port()), Listen: listen}
		primary := i == 0
		switch {
		case primary && !v.Address.Floats():
			// Without an address that moves, clients mount the listener itself.
			mount.Addr = listen
		case !primary && !listen.Addr().IsUnspecified():
			// A listener on one specific address cannot be shared.
			mount.Listen = mount.Addr
		}

		if v.Address.Floats() {
			mount.Prefix = netip.Prefix(address.IP)
			mount.Device = address.Device
		}
		all = append(all, mount)
	}
	return all
}

// FloatingMounts returns the Mounts that move with the leader. These are all mounts for AddressIP
// and AddressAgent, and none for AddressListen.
func (v *VolumeSpec) FloatingMounts() []Mount {
	if !v.Address.Floats() {
		return nil
	}
	return v.Mounts()
}

// MountAddr returns the primary address that clients mount, or the zero AddrPort if the volume is
// invalid. For AddressListen, it is the listener's bind address.
func (v *VolumeSpec) MountAddr() netip.AddrPort { return v.Mounts()[0].Addr }

// MountAddrs returns all addresses that clients can mount, MountAddr first.
func (v *VolumeSpec) MountAddrs() []netip.AddrPort {
	var all []netip.AddrPort
	for _, m := range v.Mounts() {
		all = append(all, m.Addr)
	}
	return all
}

// Floats reports whether the address moves with the leader.
func (a *Address) Floats() bool { return a.Kind == AddressIP || a.Kind == AddressAgent }

// OnLink reports whether neighbors find the address through ARP or neighbor discovery. A node then
// needs an interface in the address's network, and can probe the other hosts there.
func (a *Address) OnLink() bool { return a.Kind == AddressIP }

// fixed reports whether clients mount the listen address, so that no address moves.
func (a *Address) fixed() bool { return a.Kind == AddressListen }

// All returns the primary address followed by the additional addresses.
func (a *Address) All() []ExtraAddress {
	return append([]ExtraAddress{{IP: a.IP, Device: a.Device}}, a.Also...)
}

// Equal reports whether two addresses are the same.
func (a *Address) Equal(b *Address) bool {
	sameAgent := a.Agent == b.Agent && slices.Equal(a.With, b.With)
	sameIPs := a.Lifetime == b.Lifetime && slices.Equal(a.All(), b.All())
	return a.Kind == b.Kind && sameIPs && sameAgent
}

// short implements shorthand.
func (*ExtraAddress) short() string { return "ip" }

// String formats the address for display.
func (a ExtraAddress) String() string {
	return strings.TrimSuffix(a.IP.String()+" on "+a.Device, " on ")
}

// Parked reports whether the volume is kept from its clients while its files are being copied from
// an old server. It then listens only on the loopback interface.
func (v *VolumeSpec) Parked() bool {
	if v.CopyFrom == "" || !v.Address.fixed() {
		return false
	}
	return v.MountAddr().Addr() == parkingAddr && v.NodePort == 0
}

// NeedsSwitch reports whether the volume takes the place of another server: it adopts that server's
// files, or has copied them and is no longer Parked. Only `holdfast switch` may set up such a
// volume.
func (v *VolumeSpec) NeedsSwitch() bool {
	if v.Adopt != "" {
		return true
	}
	return v.CopyFrom != "" && !v.Parked()
}

// parkingAddr is the IP address on which a Parked volume listens.
var parkingAddr = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// firstParkingPort is where the search for a parked volume's port starts.
const firstParkingPort = 20490

// Park returns a copy of volume that is hidden from its clients; see VolumeSpec.Parked. Instead of
// its addresses, it has a port on the loopback interface that no other volume of s uses.
func (s *Spec) Park(volume *VolumeSpec) VolumeSpec {
	taken := func(port uint16) bool {
		return slices.ContainsFunc(s.Volumes, func(other VolumeSpec) bool {
			usesPort := other.MountAddr().Port() == port || other.NodePort == port
			return other.Name != volume.Name && usesPort
		})
	}
	port := uint16(firstParkingPort)
	for taken(port) {
		port++
	}

	parked := volume.Clone()
	parked.Address = Address{Kind: AddressListen}
	parked.Listen = netip.AddrPortFrom(parkingAddr, port).String()
	parked.NodePort = 0
	parked.MustAnswer = nil
	return parked
}
