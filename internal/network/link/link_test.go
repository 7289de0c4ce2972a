package link

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/network/identity"
	"holdfast/internal/network/identity/identitytest"
	"holdfast/internal/network/link/linktest"
	"holdfast/test/seed"
)

// logbook is a log that tests can wait for.
type logbook struct {
	mu   sync.Mutex
	text strings.Builder
	more chan struct{}
}

func newLogbook() *logbook { return &logbook{more: make(chan struct{}, 1)} }

func (l *logbook) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.text.Write(b)
	select {
	case l.more <- struct{}{}:
	default:
	}
	return len(b), nil
}

func (l *logbook) await(t *testing.T, want string) {
	t.Helper()
	timeout := time.After(time.Minute)
	for {
		l.mu.Lock()
		text := l.text.String()
		l.mu.Unlock()
		if strings.Contains(text, want) {
			return
		}

		select {
		case <-l.more:
		case <-timeout:
			t.Fatalf("the log does not say %q:\n%s", want, text)
		}
	}
}

// checkGoroutines fails the test if it ends with more goroutines than there are now.
func checkGoroutines(t *testing.T) {
	before := runtime.NumGoroutine()
	t.Cleanup(func() {
		for deadline := time.Now().Add(time.Minute); runtime.NumGoroutine() > before; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(deadline) {
				buf := make([]byte, 1<<20)
				stacks := buf[:runtime.Stack(buf, true /* all */)]
				t.Errorf("%d goroutines are left, want at most %d:\n%s", runtime.NumGoroutine(), before, stacks)
				return
			}
		}
	})
}

// port is a running Mux.
type port struct {
	*Mux
	log *logbook
}

// serve runs a Mux until the test ends.
func serve(t *testing.T, creds *identity.Credentials, opts Options) *port {
	t.Helper()
	checkGoroutines(t)
	ln, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}

	server := &port{log: newLogbook()}
	opts.Logger = slog.New(slog.NewTextHandler(server.log, nil))
	opts.HandshakeTimeout = time.Hour
	opts.UserTimeout = cmp.Or(opts.UserTimeout, time.Hour)
	server.Mux = Listen(ln, creds, opts)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- server.Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return server
}

func (p *port) addr() string { return p.Addr().String() }

// accepted returns the next connection of a listener.
func accepted(t *testing.T, ln net.Listener) *Conn {
	t.Helper()
	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.(*Conn)
}

func connect(t *testing.T, creds *identity.Credentials, addr string, node uint64, proto string) *Conn {
	t.Helper()
	d := Dialer{Creds: creds, UserTimeout: time.Hour}
	c, err := d.Dial(t.Context(), addr, node, proto)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestConnectionsAreHandedOutByProtocol(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{})
	raft := server.Listener(ProtoRaft)
	api := server.Listener(ProtoAPI)
	join := server.Listener(ProtoJoin)
	two := cluster.Node(2)
	admin := cluster.Admin("ada")

	client := connect(t, two, server.addr(), 1, ProtoRaft)
	if client.Peer().Node != 1 || client.Peer().Kind != identity.KindNode {
		t.Errorf("the dialer sees %v, want node 1", client.Peer())
	}

	inbound := accepted(t, raft)
	if inbound.Peer().Node != 2 || inbound.Proto() != ProtoRaft {
		t.Errorf("the acceptor sees %v for %s, want node 2 for %s", inbound.Peer(), inbound.Proto(), ProtoRaft)
	}
	echo(t, client, inbound)

	client = connect(t, admin, server.addr(), 0, ProtoAPI)
	inbound = accepted(t, api)
	if inbound.Peer().Kind != identity.KindAdmin || inbound.Peer().Name != "ada" {
		t.Errorf("the acceptor sees %v, want administrator ada", inbound.Peer())
	}
	echo(t, client, inbound)

	joining, err := DialJoin(t.Context(), server.addr(), identity.Pin(cluster.CA.Certificate))
	if err != nil {
		t.Fatal(err)
	}
	defer joining.Close()
	inbound = accepted(t, join)
	if inbound.Peer().Kind != identity.KindUnauthenticated {
		t.Errorf("the acceptor sees %v, want an unauthenticated peer", inbound.Peer())
	}
	if joining.Peer().Cluster != cluster.CA.ClusterID() || joining.Peer().Node != 1 {
		t.Errorf("the joining node sees %v of %s, want node 1 of %s",
			joining.Peer(), joining.Peer().Cluster, cluster.CA.ClusterID())
	}
	echo(t, joining, inbound)
}

// echo sends data both ways.
func echo(t *testing.T, a, b *Conn) {
	t.Helper()
	for _, ends := range [][2]*Conn{{a, b}, {b, a}} {
		if _, err := ends[0].Write([]byte("hello")); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 5)
		if _, err := io.ReadFull(ends[1], got); err != nil || string(got) != "hello" {
			t.Fatalf(`read %q, %v; want "hello"`, got, err)
		}
	}
}

func TestRefusedConnections(t *testing.T) {
	cluster := identitytest.New(t)
	other := identitytest.New(t)
	creds := cluster.Node(1)
	creds.Revoked = func(p identity.Peer) bool { return p.Node == 7 }

	certificate := map[string]bool{
		"another cluster":         true,
		"expired":                 true,
		"revoked":                 true,
		"revoked, for the API":    true,
		"administrator as a node": true,
	}
	tests := map[string]struct {
		creds *identity.Credentials
		proto string
		log   string // expected text in the port's log
	}{
		"another cluster":      {other.Node(2), ProtoRaft, "does not belong to this cluster"},
		"expired":              {cluster.NodeAt(3, time.Now().Add(-100*24*time.Hour)), ProtoRaft, "has expired"},
		"revoked":              {cluster.Node(7), ProtoRaft, "is revoked"},
		"revoked, for the API": {cluster.Node(7), ProtoAPI, "is revoked"},
		"administrator as a node": {
			cluster.Admin("ada"), ProtoRaft, "does not belong to a node: it belongs to administrator ada",
		},
		"protocol not served": {cluster.Node(2), ProtoNFS, "unsupported application protocols"},
		"unknown protocol":    {cluster.Node(2), "gopher", "unsupported application protocols"},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			server := serve(t, creds, Options{})
			for _, proto := range []string{ProtoRaft, ProtoAPI} {
				server.Listener(proto)
			}

			// A client that does not verify the node receives the node's refusal.
			c, err := dial(t.Context(), server.addr(), lenient(test.creds, test.proto), dialOptions{proto: test.proto})
			if err == nil {
				defer c.Close()
				_, err = c.Read(make([]byte, 1))
			}
			if !errors.Is(err, identity.ErrRefused) {
				t.Errorf("the client got %v, want ErrRefused", err)
			}
			if errors.Is(err, identity.ErrCertificate) != certificate[name] {
				t.Errorf("the client got %v, want ErrCertificate=%v", err, certificate[name])
			}
			server.log.await(t, test.log)
		})
	}
}

// lenient returns the configuration of a client that skips verification.
func lenient(creds *identity.Credentials, proto string) *tls.Config {
	cfg := creds.Client(0, proto)
	cfg.VerifyConnection = nil
	return cfg
}

func TestDialErrors(t *testing.T) {
	cluster := identitytest.New(t)
	other := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{})
	server.Listener(ProtoRaft)
	server.Listener(ProtoJoin)

	closed, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}
	closed.Close()

	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	go func() {
		for {
			c, err := plain.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte("220 mail.example.com ESMTP\r\n"))
			_, _ = c.Read(make([]byte, 10000))
			c.Close()
		}
	}()

	revoking := cluster.Node(3)
	revoking.Revoked = func(p identity.Peer) bool { return p.Node == 1 }
	late := cluster.Node(3)
	late.Now = func() time.Time { return time.Now().Add(100 * 24 * time.Hour) }

	tests := map[string]struct {
		creds *identity.Credentials
		addr  string
		node  uint64
		want  error
		text  string
	}{
		"no listener": {cluster.Node(3), closed.Addr().String(), 1, syscall.ECONNREFUSED, "connect to node 1"},
		"wrong node": {
			cluster.Node(3), server.addr(), 2, identity.ErrWrongNode, "reached node 1 (n1), expected node 2",
		},
		"other cluster": {other.Node(3), server.addr(), 1, identity.ErrForeign, "another CA"},
		"revoked":       {revoking, server.addr(), 1, identity.ErrRevoked, "removed from the cluster"},
		"expired":       {late, server.addr(), 1, identity.ErrExpired, "node 1"},
		"not TLS":       {cluster.Node(3), plain.Addr().String(), 1, nil, "not a Holdfast node"},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			d := Dialer{Creds: test.creds}
			_, err := d.Dial(t.Context(), test.addr, test.node, ProtoRaft)
			if test.want != nil && !errors.Is(err, test.want) {
				t.Errorf("got %v, want %v", err, test.want)
			}
			if err == nil || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want an error with %q", err, test.text)
			}
		})
	}

	_, err = DialJoin(t.Context(), server.addr(), identity.Pin(other.CA.Certificate))
	if !errors.Is(err, identity.ErrForeign) {
		t.Errorf("joining with another cluster's token: got %v, want ErrForeign", err)
	}

	d := Dialer{Creds: cluster.Admin("ada")}
	c, err := d.Dial(t.Context(), server.addr(), 1, ProtoRaft)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, identity.ErrRefused) {
		t.Errorf("an administrator reads from a Raft connection: got %v, want ErrRefused", err)
	}
}

// A replaced certificate takes effect in the next handshake.
func TestRenewal(t *testing.T) {
	cluster := identitytest.New(t)
	creds := cluster.NodeAt(1, time.Now().Add(-100*24*time.Hour))
	server := serve(t, creds, Options{})
	ln := server.Listener(ProtoRaft)
	d := Dialer{Creds: cluster.Node(2)}
	if _, err := d.Dial(t.Context(), server.addr(), 1, ProtoRaft); !errors.Is(err, identity.ErrExpired) {
		t.Fatalf("before the renewal: got %v, want ErrExpired", err)
	}

	request, err := identity.NewRequest(creds.Key(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	cert, err := cluster.CA.SignNode(request, identity.NodeInfo{Number: 1, Name: "n1"}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	renewed, err := identity.NewCredentials(cert, creds.Key(), cluster.CA.CertificatePEM())
	if err != nil {
		t.Fatal(err)
	}
	if err := creds.Replace(renewed, nil /* next */, nil /* former */); err != nil {
		t.Fatal(err)
	}

	echo(t, connect(t, d.Creds, server.addr(), 1, ProtoRaft), accepted(t, ln))
}

// A witness could redeem a data node's token itself and so obtain the cluster key.
func TestJoinRefusesWitness(t *testing.T) {
	cluster := identitytest.New(t)
	for number, refused := range map[uint64]bool{1: false, 1<<32 | 2: true} {
		server := serve(t, cluster.Node(number), Options{})
		server.Listener(ProtoJoin)

		c, err := DialJoin(t.Context(), server.addr(), identity.Pin(cluster.CA.Certificate))
		if err == nil {
			c.Close()
		}
		if (err != nil) != refused {
			t.Errorf("node %d: got %v, want refused=%v", number, err, refused)
		}
	}
}

// Peers that connect and send nothing do not lock out other peers.
func TestIdleHandshakeFlood(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{MaxHandshakes: 16, MaxPerSource: 8, MaxPerSecond: 1000})
	ln := server.Listener(ProtoRaft)

	for range 100 {
		c, err := net.Dial("tcp", server.addr())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}

	echo(t, connect(t, cluster.Node(2), server.addr(), 1, ProtoRaft), accepted(t, ln))
	if n := server.handshakes.OpenConns(); n > 8 {
		t.Errorf("%d handshakes are under way, want at most 8", n)
	}
}

// A peer that connects repeatedly is rate limited, unless a node is connected from the same
// address.
func TestHandshakeRateLimit(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{MaxPerSecond: 1, MaxUnauthenticatedPerSource: 100})
	server.Listener(ProtoJoin)
	raft := server.Listener(ProtoRaft)
	connect(t, cluster.Node(2), server.addr(), 1, ProtoRaft)
	accepted(t, raft)

	for from, limited := range map[string]bool{"127.0.0.1": false, "127.0.0.2": true} {
		refused := 0
		first := time.Now().Unix()
		for range 8 {
			if _, err := dialJoinFrom(t, server.addr(), from, identity.Pin(cluster.CA.Certificate)); err != nil {
				refused++
			}
		}

		seconds := int(time.Now().Unix()-first) + 1 // one connection is admitted per second
		if limited && refused < 8-seconds {
			t.Errorf("%d of 8 from %s were refused in %d s, want at least %d", refused, from, seconds, 8-seconds)
		}
		if !limited && refused > 0 {
			t.Errorf("%d of 8 from %s were refused, want none from a node's address", refused, from)
		}
	}

	server.log.await(t, "too many connections")
}

// dialJoinFrom connects as a joining node from the given address.
func dialJoinFrom(t *testing.T, addr, from string, pin [32]byte) (*tls.Conn, error) {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: time.Minute}
	c, err := tls.DialWithDialer(&dialer, "tcp", addr, identity.JoinClient(pin, ProtoJoin, nil))
	if err == nil {
		t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func TestUnauthenticatedLimit(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{MaxUnauthenticated: 2})
	listener := server.Listener(ProtoJoin)
	pin := identity.Pin(cluster.CA.Certificate)

	for range 2 {
		c, err := DialJoin(t.Context(), server.addr(), pin)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	first := accepted(t, listener)
	accepted(t, listener)

	c, err := DialJoin(t.Context(), server.addr(), pin)
	if err == nil {
		_, err = c.Read(make([]byte, 1))
		c.Close()
	}
	if err == nil {
		t.Error("a third unauthenticated connection was admitted despite the limit of 2")
	}

	first.Close()
	if c, err = DialJoin(t.Context(), server.addr(), pin); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	echo(t, c, accepted(t, listener))
}

// TestUnauthenticatedPerSourceLimit checks that when one address uses up its share, another address
// can still connect.
func TestUnauthenticatedPerSourceLimit(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{MaxUnauthenticatedPerSource: 2})
	ln := server.Listener(ProtoJoin)
	for _, from := range []string{"127.0.0.2", "127.0.0.2", "127.0.0.2", "127.0.0.3"} {
		if _, err := dialJoinFrom(t, server.addr(), from, identity.Pin(cluster.CA.Certificate)); err != nil {
			t.Fatal(err)
		}
	}

	had := map[string]int{}
	for range 3 {
		host, _, _ := net.SplitHostPort(accepted(t, ln).RemoteAddr().String())
		had[host]++
	}
	if had["127.0.0.2"] != 2 || had["127.0.0.3"] != 1 {
		t.Errorf("admitted %v, want two from 127.0.0.2 and one from 127.0.0.3", had)
	}
	server.log.await(t, "too many connections")
}

func TestClosing(t *testing.T) {
	cluster := identitytest.New(t)
	server := serve(t, cluster.Node(1), Options{})
	ln := server.Listener(ProtoRaft)
	two := cluster.Node(2)
	client := connect(t, two, server.addr(), 1, ProtoRaft)
	inbound := accepted(t, ln)
	waiting := connect(t, two, server.addr(), 1, ProtoRaft) // never accepted

	server.Disconnect(func(peer identity.Peer) bool { return peer.Node == 3 })
	echo(t, client, inbound)
	server.Disconnect(func(peer identity.Peer) bool { return peer.Node == 2 && peer.Serial == two.Self().Serial })
	if _, err := client.Read(make([]byte, 1)); err == nil {
		t.Error("a connection outlives Disconnect")
	}

	if err := ln.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accepting from a closed listener: got %v, want net.ErrClosed", err)
	}
	if _, err := waiting.Read(make([]byte, 1)); err == nil {
		t.Error("a connection that was never accepted outlives its listener")
	}

	d := Dialer{Creds: two}
	if _, err := d.Dial(t.Context(), server.addr(), 1, ProtoRaft); !errors.Is(err, identity.ErrRefused) {
		t.Errorf("connecting to a closed listener: got %v, want ErrRefused", err)
	}

	again := server.Listener(ProtoRaft)
	client = connect(t, two, server.addr(), 1, ProtoRaft)
	accepted(t, again)
	if err := server.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Read(make([]byte, 1)); err == nil {
		t.Error("a connection outlives its port")
	}
	if _, err := d.Dial(t.Context(), server.addr(), 1, ProtoRaft); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("connecting to a closed port: got %v, want ECONNREFUSED", err)
	}
	if _, err := server.Listener(ProtoRaft).Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accepting on a closed port: got %v, want net.ErrClosed", err)
	}
}

// pair returns both ends of a Raft connection.
func pair(t *testing.T) (client, server *Conn) {
	t.Helper()
	cluster := identitytest.New(t)
	node := serve(t, cluster.Node(1), Options{})
	ln := node.Listener(ProtoRaft)

	client = connect(t, cluster.Node(2), node.addr(), 1, ProtoRaft)
	server = accepted(t, ln)
	return client, server
}

// WriteBuffers, TryWrite, Flush and Write may follow each other in any order.
func TestWriting(t *testing.T) {
	sender, receiver := pair(t)
	data := seed.Bytes(t, 3<<20)
	got := make(chan []byte, 1)
	go func() {
		b := make([]byte, len(data))
		_, _ = io.ReadFull(receiver, b)
		if _, err := receiver.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("after all that was written: got %v, want EOF", err)
		}
		got <- b
	}()

	rest := data
	next := func(n int) []byte {
		b := rest[:min(n, len(rest))]
		rest = rest[len(b):]
		return b
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	_, err := sender.Write(next(100))
	check(err)
	for _, size := range []int{1, 16 << 10, 100, 300 << 10, 16<<10 - 1, 40000} {
		check(sender.WriteBuffers([][]byte{next(10), next(size), nil, next(size), next(1)}))
		_, err := sender.TryWrite([][]byte{next(size), next(7)})
		check(err)
		_, err = sender.TryWrite([][]byte{next(3)})
		check(err)
		check(sender.Flush())
		_, err = sender.Write(next(size))
		check(err)
	}

	_, err = sender.TryWrite([][]byte{rest})
	check(err)
	check(sender.CloseWrite())
	if !bytes.Equal(<-got, data) {
		t.Error("what arrives is not what was sent")
	}
}

// TryWrite does not wait for a peer that does not read, and nothing is lost.
func TestTryWriteDoesNotWait(t *testing.T) {
	sender, receiver := pair(t)
	block := make([]byte, 1<<20)
	sent := 0
	for done := true; done && sent < 256; sent++ {
		var err error
		if done, err = sender.TryWrite([][]byte{block}); err != nil {
			t.Fatal(err)
		}
	}
	if sent == 256 {
		t.Fatal("the socket took 256 MiB, want it to fill up")
	}

	read := make(chan int64)
	go func() {
		n, _ := io.Copy(io.Discard, receiver)
		read <- n
	}()
	if err := sender.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := sender.Close(); err != nil {
		t.Error(err)
	}
	if n := <-read; n != int64(sent)<<20 {
		t.Errorf("%d bytes arrived, want %d", n, sent<<20)
	}
}

// withoutDeadline ignores the deadline that TLS sets for closing, so that a wait never ends.
type withoutDeadline struct{ net.Conn }

func (withoutDeadline) SetWriteDeadline(time.Time) error { return nil }

// Close does not wait for buffer space, and it interrupts a Flush that is waiting.
func TestCloseWhileFull(t *testing.T) {
	c, _ := pair(t)
	c.wire.Conn = withoutDeadline{c.wire.Conn}
	// Far more than the sockets can take, because the kernel enlarges their buffers even after they
	// have been full once.
	if done, err := c.TryWrite([][]byte{make([]byte, 32<<20)}); done || err != nil {
		t.Fatalf("TryWrite: got done=%t, %v; want an unfinished write", done, err)
	}

	flushed := make(chan error)
	go func() { flushed <- c.Flush() }()
	for c.wire.buffered() > 0 { // until Flush has taken the data
		time.Sleep(time.Millisecond)
	}

	_ = c.Close()
	if err := <-flushed; err == nil {
		t.Error("Flush succeeds on a closed connection")
	}
}
