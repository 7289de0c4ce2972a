package serving

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/test/nodetest"
)

// testBalancer is a TCP load balancer in front of one address. It starts each connection with a
// header, like HAProxy's send-proxy-v2.
type testBalancer struct {
	target string
	header []byte
	work   sync.WaitGroup
}

// balance runs a load balancer at its own address until the test ends. The balancer reports client
// as the source of every connection. If client is unset, it sends no header.
func balance(c *nodetest.Cluster, own *platformtest.Machine, target string, client netip.AddrPort) (addr string) {
	t := c.T
	t.Helper()
	ctx, cancel := context.WithCancel(own.Context(c.Context()))
	listener, err := platform.Listen(ctx, "tcp", own.Addr().String()+":0")
	if err != nil {
		t.Fatal(err)
	}

	b := &testBalancer{target: target}
	if client.IsValid() {
		b.header = proxyHeader(client, netip.MustParseAddrPort("192.0.2.100:2049"))
	}

	b.work.Go(func() { b.serve(ctx, listener) })
	t.Cleanup(func() {
		cancel()
		listener.Close()
		b.work.Wait()
	})
	return listener.Addr().String()
}

// proxyHeader returns a PROXY protocol version 2 header for TCP over IPv4.
func proxyHeader(client, local netip.AddrPort) []byte {
	const (
		signature     = "\r\n\r\n\x00\r\nQUIT\n"
		version2Proxy = 0x21
		tcpOverIPv4   = 0x11
		addressBytes  = 12
	)

	header := append([]byte(signature), version2Proxy, tcpOverIPv4)
	header = binary.BigEndian.AppendUint16(header, addressBytes)
	header = append(header, client.Addr().AsSlice()...)
	header = append(header, local.Addr().AsSlice()...)
	header = binary.BigEndian.AppendUint16(header, client.Port())
	return binary.BigEndian.AppendUint16(header, local.Port())
}

func (b *testBalancer) serve(ctx context.Context, listener net.Listener) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		b.work.Go(func() { b.forward(ctx, client) })
	}
}

// forward sends the header to the target, and then copies in both directions until either side
// closes its connection.
func (b *testBalancer) forward(ctx context.Context, client net.Conn) {
	defer client.Close()
	server, err := platform.Dial(ctx, "tcp", b.target)
	if err != nil {
		return
	}
	defer server.Close()

	stop := context.AfterFunc(ctx, func() {
		client.Close()
		server.Close()
	})
	defer stop()

	if _, err := server.Write(b.header); err != nil {
		return
	}

	b.work.Go(func() {
		defer client.Close()
		_, _ = io.Copy(client, server)
	})
	_, _ = io.Copy(server, client)
}

// TestBalancer mounts through load balancers at the node ports of the leader and of another node.
// If the nodes' configuration lists the balancer, access is decided by the client address in the
// header. An unlisted peer that sends a header is refused, and so is a listed peer that sends none.
func TestBalancer(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Extra: "    node_port: 2050\n",
			Local: "balancers: [10.0.0.90, 10.0.0.96/30]\n",
			Exports: `
      - path: /data
        mode: "1777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, no_root_squash, insecure]}
      - path: /far
        mode: "1777"
        clients:
          - {match: 192.0.2.0/24, options: [rw, no_root_squash, insecure]}`,
		})

		client := netip.MustParseAddrPort("192.0.2.7:812")
		machines := map[string]*platformtest.Machine{
			".90": c.NewMachine(90),
			".91": c.NewMachine(91),
			".98": c.NewMachine(98),
		}
		mount := func(
			t *testing.T, own, export string, via *nodetest.Node, claimed netip.AddrPort, timeout time.Duration,
		) error {
			t.Helper()
			addr := balance(c, machines[own], strings.Replace(via.Peer, ":7420", ":2050", 1), claimed)
			ctx, cancel := context.WithTimeout(c.Context(), timeout)
			defer cancel()

			mounted, err := c.TryMount(ctx, nfsclient.Config{Address: addr, Export: export})
			if err != nil {
				return err
			}
			defer mounted.Close(ctx)
			return c.Write(mounted, "by"+own, []byte("x"))
		}

		leader := c.Leader()
		for name, via := range map[string]*nodetest.Node{"leader": leader, "follower": c.Other(leader)} {
			for _, tt := range []struct {
				name, own, export string
				says              netip.AddrPort
				refused           error
			}{
				{"listed", ".90", "/far", client, nil},
				{"in a listed network", ".98", "/far", client, nil},
				{"listed, for a client that may not", ".90", "/data", client, nfsstatus.ErrNoEnt},
				{
					"listed, for another client",
					".90",
					"/far",
					netip.MustParseAddrPort("198.51.100.7:812"),
					&rpc.ReplyError{Denied: true, AuthStat: rpc.AuthTooWeak},
				},
				{"listed, without a header", ".90", "/data", netip.AddrPort{}, context.DeadlineExceeded},
				{"not listed", ".91", "/far", client, context.DeadlineExceeded},
				{
					"not listed, for a client that may",
					".91",
					"/data",
					netip.MustParseAddrPort("10.0.0.200:812"),
					context.DeadlineExceeded,
				},
				{"not listed, without a header", ".91", "/data", netip.AddrPort{}, nil},
			} {
				t.Log(name + "/" + tt.name)
				timeout := nodetest.Timeout
				if errors.Is(tt.refused, context.DeadlineExceeded) {
					// The client keeps retrying, because its connection is reset each time.
					timeout = 300 * time.Millisecond
				}
				if err := mount(t, tt.own, tt.export, via, tt.says, timeout); !errors.Is(err, tt.refused) {
					t.Errorf("error %v, want %v", err, tt.refused)
				}
			}
		}
	})
}
