package node

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
)

// TestAddresses mounts a volume at two IPv4 addresses and one IPv6 address, kills its leader, and
// adds and removes addresses. Clients at the other addresses must not notice.
func TestAddresses(t *testing.T) {
	c := newCluster(t, clusterOptions{processes: true, exports: defaultExports + "\n          - {match: \"::1\", options: [rw, no_root_squash, insecure]}"})
	free, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(free.Addr().String())
	free.Close()
	addrs := []string{c.network + ".100:" + port, c.network + ".101:" + port, "[::1]:" + port}
	c.addr = addrs[0]
	c.startAll()
	spec := c.spec()
	set := func(also ...string) {
		t.Helper()
		spec.Address.Also = nil
		for _, a := range also {
			ip := netip.MustParseAddrPort(a).Addr()
			spec.Address.Also = append(spec.Address.Also, config.ExtraAddress{IP: config.Prefix(netip.PrefixFrom(ip, ip.BitLen()))})
		}
		c.mustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
	}
	first := dial(t, addrs[0])
	set(addrs[1:]...)
	first.stays(t)

	clients := make([]nfsclient.Client, len(addrs))
	for i, addr := range addrs {
		c.addr = addr
		clients[i] = c.mount("4.1", "/data")
		c.mustWrite(clients[i], fmt.Sprint(i), []byte("first"))
	}
	c.inSync(3)
	killed := time.Now()
	c.kill(c.leader())
	for i, cl := range clients {
		c.mustWrite(cl, fmt.Sprint(i), []byte("after"))
		c.mustRead(clients[(i+1)%len(clients)], fmt.Sprint(i), []byte("after"))
		t.Logf("the client at %s goes on %v after the leader's death", addrs[i], time.Since(killed))
	}

	var conns []held
	for _, addr := range addrs {
		conns = append(conns, dial(t, addr))
	}
	set(addrs[2])
	conns[1].ends(t)
	conns[0].stays(t)
	conns[2].stays(t)
	if conn, err := net.Dial("tcp", addrs[1]); err == nil {
		conn.Close()
		t.Errorf("there is still a listener at %s, which the volume no longer uses", addrs[1])
	}
}

// held is an idle connection.
type held struct{ net.Conn }

// dial connects as soon as the address has a listener.
func dial(t *testing.T, addr string) held {
	t.Helper()
	var conn net.Conn
	await(t, testTimeout, func() bool {
		var err error
		conn, err = net.Dial("tcp", addr)
		return err == nil
	}, func() string { return "no listener at " + addr })
	t.Cleanup(func() { conn.Close() })
	return held{conn}
}

func (h held) stays(t *testing.T) {
	t.Helper()
	if err := h.read(100 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection to %s has ended: %v", h.RemoteAddr(), err)
	}
}

func (h held) ends(t *testing.T) {
	t.Helper()
	if err := h.read(testTimeout); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection to %s stays", h.RemoteAddr())
	}
}

func (h held) read(limit time.Duration) error {
	if err := h.SetReadDeadline(time.Now().Add(limit)); err != nil {
		return err
	}
	_, err := h.Read(make([]byte, 1))
	return err
}
