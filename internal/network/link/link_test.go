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

func checkGoroutines(t *testing.T) {
	before := runtime.NumGoroutine()
	t.Cleanup(func() {
		for deadline := time.Now().Add(time.Minute); runtime.NumGoroutine() > before; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(deadline) {
				buf := make([]byte, 1<<20)
				t.Errorf("%d goroutines before, %d after:\n%s", before, runtime.NumGoroutine(), buf[:runtime.Stack(buf, true)])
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

func serve(t *testing.T, creds *identity.Credentials, opts Options) *port {
	t.Helper()
	checkGoroutines(t)
	ln, err := net.Listen("tcp", linktest.Loopback())
	if err != nil {
		t.Fatal(err)
	}
	p := &port{log: newLogbook()}
	opts.Logger = slog.New(slog.NewTextHandler(p.log, nil))
	opts.HandshakeTimeout, opts.UserTimeout = time.Hour, cmp.Or(opts.UserTimeout, time.Hour)
	p.Mux = Listen(ln, creds, opts)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- p.Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return p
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
	p := serve(t, cluster.Node(1), Options{})
	raft := p.Listener(ProtoRaft)
	api := p.Listener(ProtoAPI)
	join := p.Listener(ProtoJoin)
	two := cluster.Node(2)
	admin := cluster.Admin("ada")

	c := connect(t, two, p.addr(), 1, ProtoRaft)
	if c.Peer().Node != 1 || c.Peer().Kind != identity.KindNode {
		t.Errorf("the dialer sees %v", c.Peer())
	}
	s := accepted(t, raft)
	if s.Peer().Node != 2 || s.Proto() != ProtoRaft {
		t.Errorf("the acceptor sees %v for %s", s.Peer(), s.Proto())
	}
	echo(t, c, s)

	c = connect(t, admin, p.addr(), 0, ProtoAPI)
	s = accepted(t, api)
	if s.Peer().Kind != identity.KindAdmin || s.Peer().Name != "ada" {
		t.Errorf("the acceptor sees %v", s.Peer())
	}
	echo(t, c, s)

	j, err := DialJoin(t.Context(), p.addr(), identity.Pin(cluster.CA.Certificate))
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	if s = accepted(t, join); s.Peer().Kind != identity.KindUnauthenticated {
		t.Errorf("the acceptor sees %v", s.Peer())
	}
	if j.Peer().Cluster != cluster.CA.ClusterID() || j.Peer().Node != 1 {
		t.Errorf("the joining node sees %v of %s", j.Peer(), j.Peer().Cluster)
	}
	echo(t, j, s)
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
			t.Fatalf("%q, %v", got, err)
		}
	}
}

func TestRefusedConnections(t *testing.T) {
	cluster := identitytest.New(t)
	other := identitytest.New(t)
	creds := cluster.Node(1)
	creds.Revoked = func(p identity.Peer) bool { return p.Node == 7 }
	certificate := map[string]bool{"another cluster": true, "expired": true, "revoked": true, "revoked, for the API": true, "administrator as a node": true}
	tests := map[string]struct {
		creds *identity.Credentials
		proto string
		log   string // expected text in the port's log
	}{
		"another cluster":         {other.Node(2), ProtoRaft, "does not belong to this cluster"},
		"expired":                 {cluster.NodeAt(3, time.Now().Add(-100*24*time.Hour)), ProtoRaft, "has expired"},
		"revoked":                 {cluster.Node(7), ProtoRaft, "is revoked"},
		"revoked, for the API":    {cluster.Node(7), ProtoAPI, "is revoked"},
		"administrator as a node": {cluster.Admin("ada"), ProtoRaft, "does not belong to a node: it belongs to administrator ada"},
		"protocol not served":     {cluster.Node(2), ProtoNFS, "unsupported application protocols"},
		"unknown protocol":        {cluster.Node(2), "gopher", "unsupported application protocols"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			p := serve(t, creds, Options{})
			for _, proto := range []string{ProtoRaft, ProtoAPI} {
				p.Listener(proto)
			}
			// A client that does not verify the node receives the node's refusal.
			c, err := dial(t.Context(), p.addr(), lenient(test.creds, test.proto), dialOptions{proto: test.proto})
			if err == nil {
				defer c.Close()
				_, err = c.Read(make([]byte, 1))
			}
			if !errors.Is(err, identity.ErrRefused) {
				t.Errorf("the one refused sees: %v", err)
			}
			if errors.Is(err, identity.ErrCertificate) != certificate[name] {
				t.Errorf("is it for the certificate? %v", err)
			}
			p.log.await(t, test.log)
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
	p := serve(t, cluster.Node(1), Options{})
	p.Listener(ProtoRaft)
	p.Listener(ProtoJoin)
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
		"no listener":   {cluster.Node(3), closed.Addr().String(), 1, syscall.ECONNREFUSED, "connect to node 1"},
		"wrong node":    {cluster.Node(3), p.addr(), 2, identity.ErrWrongNode, "reached node 1 (n1), expected node 2"},
		"other cluster": {other.Node(3), p.addr(), 1, identity.ErrForeign, "another CA"},
		"revoked":       {revoking, p.addr(), 1, identity.ErrRevoked, "removed from the cluster"},
		"expired":       {late, p.addr(), 1, identity.ErrExpired, "node 1"},
		"not TLS":       {cluster.Node(3), plain.Addr().String(), 1, nil, "not a Holdfast node"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			d := Dialer{Creds: test.creds}
			_, err := d.Dial(t.Context(), test.addr, test.node, ProtoRaft)
			if err == nil || (test.want != nil && !errors.Is(err, test.want)) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v", err)
			}
		})
	}
	if _, err := DialJoin(t.Context(), p.addr(), identity.Pin(other.CA.Certificate)); !errors.Is(err, identity.ErrForeign) {
		t.Errorf("joining with another cluster's token: %v", err)
	}
	d := Dialer{Creds: cluster.Admin("ada")}
	c, err := d.Dial(t.Context(), p.addr(), 1, ProtoRaft)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, identity.ErrRefused) {
		t.Errorf("an administrator reads from a raft connection: %v", err)
	}
}

// A replaced certificate takes effect in the next handshake.
func TestRenewal(t *testing.T) {
	cluster := identitytest.New(t)
	creds := cluster.NodeAt(1, time.Now().Add(-100*24*time.Hour))
	p := serve(t, creds, Options{})
	ln := p.Listener(ProtoRaft)
	d := Dialer{Creds: cluster.Node(2)}
	if _, err := d.Dial(t.Context(), p.addr(), 1, ProtoRaft); !errors.Is(err, identity.ErrExpired) {
		t.Fatalf("before the renewal: %v", err)
	}
	request, err := identity.NewRequest(creds.Key(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	cert, err := cluster.CA.SignNode(request, identity.NodeInfo{Number: 1, Name: "n1"}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := creds.Update(cert, cluster.CA.CertificatePEM()); err != nil {
		t.Fatal(err)
	}
	echo(t, connect(t, d.Creds, p.addr(), 1, ProtoRaft), accepted(t, ln))
}

// A witness could redeem a data node's token itself and so obtain the cluster key.
func TestJoinRefusesWitness(t *testing.T) {
	cluster := identitytest.New(t)
	for number, refused := range map[uint64]bool{1: false, 1<<32 | 2: true} {
		p := serve(t, cluster.Node(number), Options{})
		p.Listener(ProtoJoin)
		c, err := DialJoin(t.Context(), p.addr(), identity.Pin(cluster.CA.Certificate))
		if err == nil {
			c.Close()
		}
		if (err != nil) != refused {
			t.Errorf("node %d: %v", number, err)
		}
	}
}

// Peers that connect and send nothing do not lock out other peers.
func TestIdleHandshakeFlood(t *testing.T) {
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{MaxHandshakes: 16, MaxPerSource: 8, MaxPerSecond: 1000})
	ln := p.Listener(ProtoRaft)
	for range 100 {
		c, err := net.Dial("tcp", p.addr())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	echo(t, connect(t, cluster.Node(2), p.addr(), 1, ProtoRaft), accepted(t, ln))
	if n := p.handshakes.Open(); n > 8 {
		t.Errorf("%d handshakes under way", n)
	}
}

// A peer that connects repeatedly is rate limited, unless a node is connected from the same
// address.
func TestHandshakeRateLimit(t *testing.T) {
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{MaxPerSecond: 1, MaxUnauthenticatedPerSource: 100})
	p.Listener(ProtoJoin)
	raft := p.Listener(ProtoRaft)
	connect(t, cluster.Node(2), p.addr(), 1, ProtoRaft)
	accepted(t, raft)
	for from, withinRateLimit := range map[string]bool{"127.0.0.1": false, "127.0.0.2": true} {
		refused, first := 0, time.Now().Unix()
		for range 8 {
			if _, err := dialJoinFrom(t, p.addr(), from, identity.Pin(cluster.CA.Certificate)); err != nil {
				refused++
			}
		}
		seconds := int(time.Now().Unix()-first) + 1 // one connection is admitted per second
		if (withinRateLimit && refused < 8-seconds) || (!withinRateLimit && refused > 0) {
			t.Errorf("%d of 8 from %s are refused in %d seconds", refused, from, seconds)
		}
	}
	p.log.await(t, "too many connections")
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
	p := serve(t, cluster.Node(1), Options{MaxUnauthenticated: 2})
	ln := p.Listener(ProtoJoin)
	pin := identity.Pin(cluster.CA.Certificate)
	for range 2 {
		c, err := DialJoin(t.Context(), p.addr(), pin)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	first := accepted(t, ln)
	accepted(t, ln)
	c, err := DialJoin(t.Context(), p.addr(), pin)
	if err == nil {
		_, err = c.Read(make([]byte, 1))
		c.Close()
	}
	if err == nil {
		t.Error("a third one is let in")
	}
	first.Close()
	if c, err = DialJoin(t.Context(), p.addr(), pin); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	echo(t, c, accepted(t, ln))
}

// TestUnauthenticatedPerSourceLimit checks that when one address uses up its share, another address
// can still connect.
func TestUnauthenticatedPerSourceLimit(t *testing.T) {
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{MaxUnauthenticatedPerSource: 2})
	ln := p.Listener(ProtoJoin)
	for _, from := range []string{"127.0.0.2", "127.0.0.2", "127.0.0.2", "127.0.0.3"} {
		if _, err := dialJoinFrom(t, p.addr(), from, identity.Pin(cluster.CA.Certificate)); err != nil {
			t.Fatal(err)
		}
	}
	had := map[string]int{}
	for range 3 {
		host, _, _ := net.SplitHostPort(accepted(t, ln).RemoteAddr().String())
		had[host]++
	}
	if had["127.0.0.2"] != 2 || had["127.0.0.3"] != 1 {
		t.Errorf("let in were %v", had)
	}
	p.log.await(t, "too many connections")
}

func TestClosing(t *testing.T) {
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{})
	ln := p.Listener(ProtoRaft)
	two := cluster.Node(2)
	c := connect(t, two, p.addr(), 1, ProtoRaft)
	s := accepted(t, ln)
	waiting := connect(t, two, p.addr(), 1, ProtoRaft) // never accepted
	p.Disconnect(func(peer identity.Peer) bool { return peer.Node == 3 })
	echo(t, c, s)
	p.Disconnect(func(peer identity.Peer) bool { return peer.Node == 2 && peer.Serial == two.Self().Serial })
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("a connection outlives Disconnect")
	}
	if err := ln.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept from a closed listener: %v", err)
	}
	if _, err := waiting.Read(make([]byte, 1)); err == nil {
		t.Error("a connection that was never accepted outlives its listener")
	}
	d := Dialer{Creds: two}
	if _, err := d.Dial(t.Context(), p.addr(), 1, ProtoRaft); !errors.Is(err, identity.ErrRefused) {
		t.Errorf("connecting to a closed listener: %v", err)
	}
	again := p.Listener(ProtoRaft)
	c = connect(t, two, p.addr(), 1, ProtoRaft)
	accepted(t, again)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("a connection outlives its port")
	}
	if _, err := d.Dial(t.Context(), p.addr(), 1, ProtoRaft); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("connecting to a closed port: %v", err)
	}
	if _, err := p.Listener(ProtoRaft).Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a listener of a closed port accepts: %v", err)
	}
}

// pair returns both ends of a Raft connection.
func pair(t *testing.T) (client, server *Conn) {
	t.Helper()
	cluster := identitytest.New(t)
	p := serve(t, cluster.Node(1), Options{})
	ln := p.Listener(ProtoRaft)
	return connect(t, cluster.Node(2), p.addr(), 1, ProtoRaft), accepted(t, ln)
}

// WriteBuffers, TryWrite, Flush and Write may follow each other in any order.
func TestWriting(t *testing.T) {
	c, s := pair(t)
	data := seed.Bytes(t, 3<<20)
	got := make(chan []byte, 1)
	go func() {
		b := make([]byte, len(data))
		_, _ = io.ReadFull(s, b)
		if _, err := s.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("after all that was written: %v", err)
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
	_, err := c.Write(next(100))
	check(err)
	for _, size := range []int{1, 16 << 10, 100, 300 << 10, 16<<10 - 1, 40000} {
		check(c.WriteBuffers([][]byte{next(10), next(size), nil, next(size), next(1)}))
		_, err := c.TryWrite([][]byte{next(size), next(7)})
		check(err)
		_, err = c.TryWrite([][]byte{next(3)})
		check(err)
		check(c.Flush())
		_, err = c.Write(next(size))
		check(err)
	}
	_, err = c.TryWrite([][]byte{rest})
	check(err)
	check(c.CloseWrite())
	if !bytes.Equal(<-got, data) {
		t.Error("what arrives is not what was sent")
	}
}

// TryWrite does not wait for a peer that does not read, and nothing is lost.
func TestTryWriteDoesNotWait(t *testing.T) {
	c, s := pair(t)
	block := make([]byte, 1<<20)
	sent := 0
	for done := true; done && sent < 256; sent++ {
		var err error
		if done, err = c.TryWrite([][]byte{block}); err != nil {
			t.Fatal(err)
		}
	}
	if sent == 256 {
		t.Fatal("the socket takes everything")
	}
	read := make(chan int64)
	go func() {
		n, _ := io.Copy(io.Discard, s)
		read <- n
	}()
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	if n := <-read; n != int64(sent)<<20 {
		t.Errorf("%d bytes of %d arrive", n, sent<<20)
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
		t.Fatalf("the write is done: %t, %v", done, err)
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
