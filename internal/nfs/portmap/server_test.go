//go:build integration

package portmap

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/tier"
)

var loopbacks = tier.Families("127.0.0.1", "::1")

// onLoopbacks maps the services to each loopback address.
func onLoopbacks(services []Service) (mappings []Mapping) {
	for _, ip := range loopbacks {
		mappings = append(mappings, Mapping{Addr: netip.MustParseAddr(ip), Services: services})
	}
	return mappings
}

// start runs a Server until the test ends.
func start(t *testing.T, cfg Config) *Server {
	t.Helper()
	cfg.Log = slog.New(slog.DiscardHandler)
	server := New(cfg)

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- server.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return server
}

// until polls for a condition that has no event. The first function describes the current state.
func until(t *testing.T, subject func() string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for !holds() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after a minute: %s", subject())
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// await waits until the status says that queries for an address are answered, or why they are not.
func await(t *testing.T, s *Server, ip string, answered bool) (why error) {
	t.Helper()
	describe := func() string { return fmt.Sprintf("the status is %v, want %s answered: %t", s.Status(), ip, answered) }
	until(t, describe, func() (known bool) {
		why, known = s.Status()[netip.MustParseAddr(ip)]
		return known && answered == (why == nil)
	})
	return why
}

// askUDP sends a request over UDP. It returns 0 if there is no reply.
func askUDP(t *testing.T, server netip.AddrPort, record []byte) uint32 {
	t.Helper()
	conn, err := net.Dial("udp", server.String()) // a connected socket ignores replies from other addresses
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if _, err := conn.Write(record); err != nil {
		t.Fatal(err)
	}

	if err := conn.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 1000)
	n, err := conn.Read(buf)
	if err != nil {
		return 0
	}

	_, res, err := rpc.ParseReply(buf[:n])
	if err != nil {
		t.Fatal(err)
	}
	return xdr.NewDecoder(res).Uint32()
}

// askTCP queries the NFSv3 port over TCP.
func askTCP(t *testing.T, server netip.AddrPort) (uint32, error) {
	t.Helper()
	conn, err := rpc.Dial(t.Context(), server.String(), rpc.ConnConfig{})
	if err != nil {
		return 0, err
	}

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = conn.Run() // a failure shows in the call
	}()
	defer func() {
		conn.Close()
		<-ended
	}()

	args := xdr.NewEncoder(nil)
	for _, v := range []uint32{rpc.ProgNFS, 3, protoTCP, 0} {
		args.Uint32(v)
	}
	res, err := conn.Call(t.Context(), rpc.ProgPortmap, versPortmap, procGet, &rpc.Auth{}, args.Bytes())
	return xdr.NewDecoder(res).Uint32(), err
}

// TestServer checks two volumes on two addresses of a node, and changes to the mappings.
func TestServer(t *testing.T) {
	if !isolated(t) {
		return
	}

	const port = DefaultPort
	server := start(t, Config{Port: port, Socket: t.TempDir() + "/none"})
	mapperAt := func(ip string) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr(ip), port) }
	request := getPort(rpc.ProgNFS, 3, protoTCP)
	check := func(ip string, want uint32) {
		t.Helper()
		_ = await(t, server, ip, true /* answered */)
		if got := askUDP(t, mapperAt(ip), request); got != want {
			t.Errorf("%s by UDP: port %d, want %d", ip, got, want)
		}
		if got, err := askTCP(t, mapperAt(ip)); err != nil || got != want {
			t.Errorf("%s by TCP: port %d, %v, want %d", ip, got, err, want)
		}
	}

	server.Set([]Mapping{
		{Addr: netip.MustParseAddr("127.0.5.1"), Services: NFS(2049, 2049)},
		{Addr: netip.MustParseAddr("127.0.5.2"), Services: NFS(2050, 2050)},
	})
	check("127.0.5.1", 2049)
	check("127.0.5.2", 2050)

	server.Set([]Mapping{{Addr: netip.MustParseAddr("127.0.5.2"), Services: NFS(2051, 2051)}})
	check("127.0.5.2", 2051)
	until(t, func() string { return "an address that was taken out is still answered for" }, func() bool {
		_, err := askTCP(t, mapperAt("127.0.5.1"))
		return err != nil
	})

	if !tier.IPv6 {
		return
	}

	// Listen on all addresses of the node. Replies come from the address that was queried.
	server.Set([]Mapping{
		{Addr: netip.IPv6Unspecified(), Services: NFS(2052, 2052)},
		{Addr: netip.MustParseAddr("127.0.5.2"), Services: NFS(2053, 2053)},
	})
	_ = await(t, server, "0.0.0.0", true /* answered */)
	_ = await(t, server, "::", true /* answered */)
	check("127.0.5.2", 2053)
	if got := askUDP(t, mapperAt("127.0.5.3"), request); got != 2052 {
		t.Errorf("any IPv4 address: got port %d, want 2052", got)
	}
	c := getAddr(versRPCBind3, procGet, rpc.ProgNFS, 3, "tcp6")
	if got := askUDP(t, mapperAt("::1"), c); got != uint32(len("::1.8.4")) { // the length of the string
		t.Errorf("any IPv6 address: got an address of %d bytes, want ::1.8.4", got)
	}
}

// TestPortTaken checks that the status reports when a program other than rpcbind holds the port.
func TestPortTaken(t *testing.T) {
	if !isolated(t) {
		return
	}

	l, err := net.Listen("tcp", "127.0.5.4:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).AddrPort().Port()

	s := start(t, Config{Port: port, Socket: t.TempDir() + "/none"})
	s.Set([]Mapping{{Addr: netip.MustParseAddr("127.0.5.4"), Services: NFS(2049, 2049)}})
	if err := await(t, s, "127.0.5.4", false /* answered */); !strings.Contains(err.Error(),
		fmt.Sprintf("port %d is in use", port)) {
		t.Errorf("the status is %v, want it to say that port %d is in use", err, port)
	}

	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	_ = await(t, s, "127.0.5.4", true /* answered */) // without another call to Set
}

const insideVar = "HOLDFAST_TEST_INSIDE"

// isolated returns true in a process that has its own network and /run. In the process started by
// go test, it runs the test in such a child process and returns false.
func isolated(t *testing.T, programs ...string) bool {
	if os.Getenv(insideVar) != "" {
		prepareNamespaces(t)
		return true
	}

	if os.Geteuid() != 0 {
		t.Fatal("this test creates namespaces, and must run as root")
	}
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			t.Fatalf("%v: install the packages rpcbind and nfs-common", err)
		}
	}

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), insideVar+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	t.Logf("inside:\n%s", out)
	if err != nil {
		t.Error(err)
	}
	return false
}

// prepareNamespaces brings up the loopback interface and mounts a private /run.
func prepareNamespaces(t *testing.T) {
	loopback, err := netlink.LinkByName("lo")
	if err != nil {
		t.Fatal(err)
	}
	if err := netlink.LinkSetUp(loopback); err != nil {
		t.Fatal(err)
	}

	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
}

// run runs a command and returns its output.
func run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// serveNull answers NFSv3 NULL calls on a local port.
func serveNull(t *testing.T, address string) {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	handler := rpc.HandlerFunc(func(c *rpc.Conn, rec rpc.Record) {
		defer rec.Done()
		var call rpc.Call
		if err := rpc.ParseCall(rec.Bytes(), &call); err != nil {
			c.Fail(err)
			return
		}
		e := xdr.NewEncoder(nil)
		rpc.AppendAccepted(e, call.XID, rpc.Success)
		_ = c.Send(e.Bytes())
	})
	server := rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: handler}})

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(ctx, listener) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// TestRPCInfo checks that the system's rpcinfo understands our replies and finds services through
// us.
func TestRPCInfo(t *testing.T) {
	if !isolated(t, "rpcinfo") {
		return
	}

	s := start(t, Config{})
	s.Set(onLoopbacks(NFS(2049, 2049)))
	for _, ip := range loopbacks {
		serveNull(t, net.JoinHostPort(ip, "2049"))
		_ = await(t, s, ip, true /* answered */)
	}

	out := run(t, "rpcinfo", "-p", "127.0.0.1")
	if !hasLine(out, "100003 3 tcp 2049 nfs") || !hasLine(out, "100005 3 tcp 2049 mountd") {
		t.Errorf("rpcinfo -p: want nfs and mountd at port 2049, got:\n%s", out)
	}
	if out := run(t, "rpcinfo", "127.0.0.1"); !hasLine(out, "100003 3 tcp 127.0.0.1.8.1 nfs holdfast") {
		t.Errorf("rpcinfo: want nfs at 127.0.0.1.8.1 with the owner holdfast, got:\n%s", out)
	}

	commands := [][]string{
		{"rpcinfo", "-t", "127.0.0.1", "nfs", "3"},
		{"rpcinfo", "-t", "127.0.0.1", "mountd", "3"},
		{"rpcinfo", "-u", "127.0.0.1", "portmapper", "2"},
		{"rpcinfo", "-u", "127.0.0.1", "portmapper", "4"},
	}
	if tier.IPv6 {
		commands = append(commands, []string{"rpcinfo", "-T", "tcp6", "::1", "nfs", "3"})
	}
	for _, args := range commands {
		if out := run(t, args...); !strings.Contains(out, "ready and waiting") {
			t.Errorf("%s: want the service ready and waiting, got:\n%s", strings.Join(args, " "), out)
		}
	}
}

// TestMountNFS checks that the mount command finds NFS and MOUNT through us. The rest of the mount
// is up to the kernel.
func TestMountNFS(t *testing.T) {
	if !isolated(t, "mount.nfs") {
		return
	}

	for _, ip := range loopbacks {
		host := strings.TrimSuffix(net.JoinHostPort(ip, ""), ":") // in brackets for IPv6
		serveNull(t, host+":2049")
		s := start(t, Config{})
		s.Set([]Mapping{{Addr: netip.MustParseAddr(ip), Services: NFS(2049, 2049)}})
		_ = await(t, s, ip, true /* answered */)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		// The mount fails because there is no export. A successful mount would be harmless in this
		// private mount namespace.
		cmd := exec.CommandContext(ctx, "mount.nfs", "-v", "-o", "vers=3,nolock,retry=0", host+":/none", "/mnt")
		out, _ := cmd.CombinedOutput()
		cancel()
		for _, prog := range []int{rpc.ProgNFS, rpc.ProgMount} {
			want := fmt.Sprintf("trying %s prog %d vers 3 prot TCP port 2049", ip, prog)
			if !strings.Contains(string(out), want) {
				t.Errorf("mount.nfs: want %q, got:\n%s", want, out)
			}
		}
	}
}

// hasLine reports whether a line of text consists of the given words, with any spacing.
func hasLine(text, words string) bool {
	for line := range strings.Lines(text) {
		if strings.Join(strings.Fields(line), " ") == words {
			return true
		}
	}
	return false
}

// TestRegister checks that the services are registered with a running rpcbind, and unregistered
// again.
func TestRegister(t *testing.T) {
	if !isolated(t, "rpcbind", "rpcinfo") {
		return
	}

	for _, tc := range []struct {
		name, socket string
		services     []Mapping
	}{
		{"by its socket", DefaultSocket, onLoopbacks(NFS(2049, 20048))},
		{"by TCP", "/run/none", []Mapping{{Addr: netip.MustParseAddr("127.0.0.1"), Services: NFS(2049, 20048)}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stop := startRPCBind(t)
			server := start(t, Config{Socket: tc.socket})
			server.Set(tc.services)
			for _, m := range tc.services {
				_ = await(t, server, m.Addr.String(), true /* answered */)
			}
			out := run(t, "rpcinfo", "-p", "127.0.0.1")
			if !hasLine(out, "100003 3 tcp 2049 nfs") || !hasLine(out, "100005 3 tcp 20048 mountd") {
				t.Errorf("rpcinfo -p: want nfs at port 2049 and mountd at 20048, got:\n%s", out)
			}

			// Another port, and one service fewer.
			server.Set([]Mapping{
				{Addr: netip.MustParseAddr("127.0.0.1"), Services: []Service{{Prog: rpc.ProgNFS, Vers: 3, Port: 2050}}},
			})
			said := func() string { return "rpcinfo says\n" + out }
			until(t, said, func() bool {
				out = run(t, "rpcinfo", "-p", "127.0.0.1")
				return hasLine(out, "100003 3 tcp 2050 nfs") && !strings.Contains(out, "20048") &&
					!strings.Contains(out, "2049")
			})

			server.Set([]Mapping{{Addr: netip.MustParseAddr("::1"), Services: NFS(2049, 20048)}})
			if tc.socket != DefaultSocket {
				_ = await(t, server, "::1", false /* answered */) // version 2 does not support IPv6
			}

			server.Set(nil)
			until(t, said, func() bool {
				out = run(t, "rpcinfo", "-p", "127.0.0.1")
				return !strings.Contains(out, "100003")
			})

			server.Set(tc.services)
			_ = await(t, server, "127.0.0.1", true /* answered */)
			stop()
			server.Set(tc.services)
			until(t, func() string { return "the port is free, and not taken" }, func() bool {
				port, _ := askTCP(t, netip.MustParseAddrPort("127.0.0.1:111"))
				return port == 2049
			})
		})
	}
}

// TestOccupied checks that if the kernel has registered the lock manager with rpcbind,
// OccupiedPrograms reports it and all other services are registered. The lock manager is registered
// once the entry is free.
func TestOccupied(t *testing.T) {
	if !isolated(t, "rpcbind") {
		return
	}

	startRPCBind(t)
	addr := netip.MustParseAddr("127.0.0.1")
	kernel := registrar{socket: DefaultSocket, port: DefaultPort, registered: make(map[registration]uint16)}
	lockManager := map[netip.Addr][]Service{addr: {{Prog: rpc.ProgNLM, Vers: 4, Port: 4045}}}
	if err := kernel.set(t.Context(), lockManager); err != nil {
		t.Fatal(err)
	}

	s := start(t, Config{})
	s.Set([]Mapping{{Addr: addr, Services: NFS(2049, 2049)}})
	_ = await(t, s, addr.String(), true /* answered */)
	if got := s.OccupiedPrograms(); !slices.Equal(got, []uint32{rpc.ProgNLM}) {
		t.Errorf("OccupiedPrograms: got %v, want only NLM", got)
	}

	if err := kernel.set(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	s.Set([]Mapping{{Addr: addr, Services: NFS(2049, 2049)}})
	until(t, func() string { return "the lock manager's place is free, and not taken" }, func() bool {
		return len(s.OccupiedPrograms()) == 0
	})
}

// startRPCBind runs rpcbind until the test ends or stop is called.
func startRPCBind(t *testing.T) (stop func()) {
	t.Helper()
	cmd := exec.Command("rpcbind", "-f")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(stop)

	var err error
	until(t, func() string { return fmt.Sprintf("rpcbind does not answer: %v", err) }, func() bool {
		var c net.Conn
		if c, err = net.Dial("tcp", "127.0.0.1:111"); err != nil {
			return false
		}
		c.Close()
		_, err = os.Stat(DefaultSocket)
		return err == nil
	})
	return stop
}
