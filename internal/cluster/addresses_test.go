package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

// more returns a volume with several addresses.
func more(name string, ips ...string) config.VolumeSpec {
	v := spec(name, ips[0])
	for _, ip := range ips[1:] {
		v.Address.Also = append(v.Address.Also, config.ExtraAddress{IP: config.Prefix(netip.MustParsePrefix(ip))})
	}
	return v
}

// TestAddressesCollide gives volumes addresses that are already in use, as either the primary or an
// additional address.
func TestAddressesCollide(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: more("main", "10.0.0.50/24", "10.1.0.50/24")}})
	b.must(Command{AddVolume: &AddVolume{Spec: more("free", "10.0.0.51/24", "10.1.0.51/24")}})

	for _, tt := range []struct {
		v    config.VolumeSpec
		want string
	}{
		{more("x", "10.1.0.50/24"), "volume main already uses the address 10.1.0.50:2049"},
		{more("x", "10.0.0.52/24", "10.0.0.50/24"), "volume main already uses the address 10.0.0.50:2049"},
		{more("x", "10.0.0.52/24", "10.1.0.50/24"), "volume main already uses the address 10.1.0.50:2049"},
		{more("x", "10.0.0.52/24", "10.0.0.1/24"), "10.0.0.1 is the address of node a"},
	} {
		got := b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: tt.v}})
		if !strings.Contains(got, tt.want) {
			t.Errorf("%v: got the refusal %q, want %q", tt.v.MountAddrs(), got, tt.want)
		}

		tt.v.Name = "free"
		b.refused(CodeConflict, Command{SetVolume: &SetVolume{Spec: tt.v}})
	}

	// Volumes may swap addresses in one step.
	b.must(Command{ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: config.Spec{Volumes: []config.VolumeSpec{
		more("main", "10.0.0.50/24", "10.1.0.51/24"), more("free", "10.0.0.51/24", "10.1.0.50/24"),
	}}}})
}
