package exportfs

import (
	"net/netip"
	"strings"
	"testing"
)

func TestHostsNear(t *testing.T) {
	for _, test := range []struct{ name, servers, reachable, want string }{
		{"first network", "10.99.0.6+10.121.2.6", "10.99.0.1", "10.99.0.6+10.121.2.6"},
		{"second network", "10.99.0.6+10.121.2.6", "10.121.9.1", "10.121.2.6+10.99.0.6"},
		{"small networks", "10.0.0.6+10.0.0.134", "10.0.0.200", "10.0.0.134+10.0.0.6"},
		{"mapped client", "10.99.0.6+10.121.2.6", "::ffff:10.121.9.1", "10.121.2.6+10.99.0.6"},
		{"routed client", "10.1.0.6+10.8.0.6", "10.2.0.1 10.8.0.5", "10.8.0.6+10.1.0.6"},
		{"unrelated client", "10.0.0.6+172.16.0.6", "192.0.2.1", "10.0.0.6+172.16.0.6"},
		{"IPv4 client", "fd00::6+10.0.0.6", "192.0.2.1", "10.0.0.6+fd00::6"},
		{"IPv6 client", "10.0.0.6+fd00::6+fd01::6", "fd01::1", "fd01::6+fd00::6+10.0.0.6"},
		{"name", "nas+10.1.0.6+10.8.0.6", "10.8.0.1", "nas+10.8.0.6+10.1.0.6"},
		{"unknown client", "fd00::6+10.0.0.6", "", "fd00::6+10.0.0.6"},
	} {
		var reachable []netip.Addr
		for text := range strings.FieldsSeq(test.reachable) {
			reachable = append(reachable, netip.MustParseAddr(text))
		}

		hosts := Referral{Servers: test.servers}.HostsNear(reachable...)
		if got := strings.Join(hosts, "+"); got != test.want {
			t.Errorf("%s: got %s, want %s", test.name, got, test.want)
		}
	}
}
