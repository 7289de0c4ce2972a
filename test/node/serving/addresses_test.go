package serving

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestAddresses mounts a volume at two IPv4 addresses and one IPv6 address, kills its leader, and
// adds and removes addresses. Clients at the other addresses must not notice.
func TestAddresses(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		exports := nodetest.DefaultExports +
			"\n          - {match: \"::1\", options: [rw, no_root_squash, insecure]}"
		c := nodetest.New(t, nodetest.Options{OneMachine: true, Exports: exports})
		addrs := []string{c.Network + ".100:2049", c.Network + ".101:2049", "[::1]:2049"}
		c.AddVolume()

		spec := c.Spec()
		setExtraAddresses := func(also ...string) {
			t.Helper()
			spec.Address.Also = nil
			for _, addr := range also {
				ip := netip.MustParseAddrPort(addr).Addr()
				prefix := config.Prefix(netip.PrefixFrom(ip, ip.BitLen()))
				spec.Address.Also = append(spec.Address.Also, config.ExtraAddress{IP: prefix})
			}
			c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		}

		first := c.Dial(addrs[0])
		setExtraAddresses(addrs[1:]...)
		first.ExpectOpen(t)

		clients := make([]nfsclient.Client, len(addrs))
		for i, addr := range addrs {
			c.Addr = addr
			clients[i] = c.Mount("4.1", "/data")
			c.MustWrite(clients[i], fmt.Sprint(i), []byte("first"))
		}

		c.AwaitInSync(3)
		killed := time.Now()
		c.Kill(c.Leader())
		for i, client := range clients {
			c.MustWrite(client, fmt.Sprint(i), []byte("after"))
			c.MustRead(clients[(i+1)%len(clients)], fmt.Sprint(i), []byte("after"))
			if waited := time.Since(killed); waited > time.Second {
				t.Errorf("the client at %s has waited %v, want at most 1s", addrs[i], waited)
			}
		}

		var conns []nodetest.IdleConn
		for _, addr := range addrs {
			conns = append(conns, c.Dial(addr))
		}

		setExtraAddresses(addrs[2])
		conns[1].ExpectClosed(t)
		conns[0].ExpectOpen(t)
		conns[2].ExpectOpen(t)
		if conn, err := platform.Dial(c.Context(), "tcp", addrs[1]); err == nil {
			conn.Close()
			t.Errorf("there is still a listener at %s, which the volume no longer uses", addrs[1])
		}
	})
}
