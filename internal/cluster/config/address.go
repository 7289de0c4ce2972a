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
	for i, a := range v.Address.All() {
		m := Mount{Addr: netip.AddrPortFrom(netip.Prefix(a.IP).Addr(), listen.Port()), Listen: listen}
		switch {
		case !v.Address.Floats() && i == 0:
			m.Addr = listen
		case i > 0 && !listen.Addr().IsUnspecified():
			m.Listen = m.Addr
		}
		if v.Address.Floats() {
			m.Prefix = netip.Prefix(a.IP)
			m.Device = a.Device
		}
		all = append(all, m)
	}
	return all
}

// FloatingMounts returns the Mounts that move with the leader. These are all mounts for AddressIP,
// and none for AddressListen.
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

func (a *Address) fixed() bool { return a.Kind == AddressListen }

// All returns the primary address followed by the additional addresses.
func (a *Address) All() []ExtraAddress {
	return append([]ExtraAddress{{IP: a.IP, Device: a.Device}}, a.Also...)
}

// Equal reports whether two addresses are the same.
func (a *Address) Equal(b *Address) bool {
	return a.Kind == b.Kind && a.Lifetime == b.Lifetime && slices.Equal(a.All(), b.All()) &&
		a.Agent == b.Agent && slices.Equal(a.With, b.With)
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
	return v.CopyFrom != "" && v.Address.fixed() && v.MountAddr().Addr() == parkingAddr && v.NodePort == 0
}

// NeedsSwitch reports whether only `holdfast switch` may create the volume as it is.
func (v *VolumeSpec) NeedsSwitch() bool { return v.Adopt != "" || (v.CopyFrom != "" && !v.Parked()) }

var parkingAddr = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// Park returns v without its addresses, at a port that no other volume of s has.
func (s *Spec) Park(v *VolumeSpec) VolumeSpec {
	port := uint16(20490)
	for slices.ContainsFunc(s.Volumes, func(o VolumeSpec) bool {
		return o.Name != v.Name && (o.MountAddr().Port() == port || o.NodePort == port)
	}) {
		port++
	}
	parked := v.Clone()
	parked.Address, parked.Listen = Address{Kind: AddressListen}, netip.AddrPortFrom(parkingAddr, port).String()
	parked.NodePort = 0
	parked.MustAnswer = nil
	return parked
}
