package nodeport

import (
	"fmt"
	"net/netip"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestChoose(t *testing.T) {
	var own []netip.Prefix
	for _, p := range []string{
		"127.0.0.1/8", "10.0.0.50/24", "10.0.0.11/24", "192.168.1.11/24", "172.16.0.11/24", "fe80::1/64",
	} {
		own = append(own, netip.MustParsePrefix(p))
	}
	spec := &config.VolumeSpec{
		Address: config.Address{Kind: config.AddressIP, IP: config.Prefix(own[1])},
		Listen:  "10.0.0.50:2049",
	}
	isVolumeAddress := func(ip netip.Addr) bool { return ip == own[1].Addr() }

	for _, tt := range []struct{ name, peer, want string }{
		{"the peer address and the clients' network", "192.168.1.11", "[192.168.1.11 10.0.0.11]"},
		{"one network", "10.0.0.11", "[10.0.0.11]"},
		{"loopback", "127.0.0.7", "[127.0.0.7 10.0.0.11]"},
		{"a translated address", "10.132.0.9", "[10.0.0.11 192.168.1.11 172.16.0.11]"},
	} {
		got := chooseListenAddrs(own, []netip.Addr{netip.MustParseAddr(tt.peer)}, spec, isVolumeAddress)
		if fmt.Sprint(got) != tt.want {
			t.Errorf("%s: %v, want %s", tt.name, got, tt.want)
		}
	}
}
