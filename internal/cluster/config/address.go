package config

import (
	"net/netip"
	"slices"
)

// Mount is an address that clients mount.
type Mount struct {
	Addr netip.AddrPort
	// Listen is where connections to it are taken. Several addresses may have one listener.
	Listen netip.AddrPort
	// Prefix is the address with the length of its network's prefix, and Device the interface that
	// gets it, empty for the one in that network. Both are zero for the kind listen, which does not
	// move.
	Prefix netip.Prefix
	Device string
}

// Mounts returns the addresses that clients mount, the volume's first one first. There is one at
// least; it is the zero Mount if the volume is not valid.
func (v *VolumeSpec) Mounts() []Mount {
	listen, err := netip.ParseAddrPort(v.Listen)
	if err != nil {
		return []Mount{{}}
	}
	var all []Mount
	for i, a := range v.Address.All() {
		m := Mount{Addr: netip.AddrPortFrom(netip.Prefix(a.IP).Addr(), listen.Port()), Listen: listen}
		switch {
		case v.Address.Kind != AddressIP && i == 0:
			m.Addr = listen
		case i > 0 && !listen.Addr().IsUnspecified():
			m.Listen = m.Addr
		}
		if v.Address.Kind == AddressIP {
			m.Prefix, m.Device = netip.Prefix(a.IP), a.Device
		}
		all = append(all, m)
	}
	return all
}

// Moving returns those of Mounts that the leader holds: all, or none for the kind listen.
func (v *VolumeSpec) Moving() []Mount {
	if v.Address.Kind != AddressIP {
		return nil
	}
	return v.Mounts()
}

// MountAddr returns the address that clients mount, the first if there are several, or the zero
// AddrPort if the volume is not valid. For the kind listen it is where the listener binds.
func (v *VolumeSpec) MountAddr() netip.AddrPort { return v.Mounts()[0].Addr }

// MountAddrs returns all addresses that clients can mount, MountAddr first.
func (v *VolumeSpec) MountAddrs() []netip.AddrPort {
	var all []netip.AddrPort
	for _, m := range v.Mounts() {
		all = append(all, m.Addr)
	}
	return all
}

// All returns the first address and the further ones.
func (a *Address) All() []MoreAddress {
	return append([]MoreAddress{{IP: a.IP, Device: a.Device}}, a.Also...)
}

// Equal reports whether two addresses are the same.
func (a *Address) Equal(b *Address) bool {
	return a.Kind == b.Kind && a.Lifetime == b.Lifetime && slices.Equal(a.All(), b.All())
}

// short implements shorthand.
func (*MoreAddress) short() string { return "ip" }

// texts writes further addresses as a person does.
func (a *Address) texts() []string {
	var all []string
	for _, m := range a.Also {
		text := m.IP.String()
		if m.Device != "" {
			text += " on " + m.Device
		}
		all = append(all, text)
	}
	return all
}
