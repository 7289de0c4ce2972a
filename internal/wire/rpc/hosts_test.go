package rpc

import (
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/wire/xdr"
)

// dialFrom connects from an address of the loopback network.
func dialFrom(t *testing.T, from, to string) net.Conn {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	c, err := d.DialContext(t.Context(), "tcp", to)
	if errors.Is(err, unix.ECONNRESET) { // the reset could equally come a moment later
		c, _ = net.Pipe()
		c.Close()
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// refused sends a call with argBytes bytes of arguments, and reports whether the server closes the
// connection instead of replying.
func refused(t *testing.T, conn net.Conn, argBytes int) bool {
	t.Helper()
	e := xdr.NewEncoder(make([]byte, 4))
	AppendCall(e, 1, 1, 1, 1, &Auth{})
	e.Raw(make([]byte, argBytes))
	record := e.Bytes()
	binary.BigEndian.PutUint32(record, lastFragment|uint32(len(record)-4))

	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	err := exchangeRecord(conn, record)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the server neither answers nor ends the connection")
	}
	return err != nil
}

// exchangeRecord writes a marked record and discards the reply.
func exchangeRecord(conn net.Conn, record []byte) error {
	if _, err := conn.Write(record); err != nil {
		return err
	}

	var mark [4]byte
	if _, err := io.ReadFull(conn, mark[:]); err != nil {
		return err
	}
	length := binary.BigEndian.Uint32(mark[:]) &^ lastFragment
	_, err := io.CopyN(io.Discard, conn, int64(length))
	return err
}

// TestAnnouncedBytes has one address announce many large records without sending them. The other
// addresses must not lose any memory.
func TestAnnouncedBytes(t *testing.T) {
	s := startServer(t, ServerConfig{
		Conn:             ConnConfig{Handler: HandlerFunc(echo), ReadTimeout: time.Hour},
		MaxInflightBytes: 4 << 20,
	})
	for range 50 {
		c := dialFrom(t, "127.0.0.2", s.addr)
		if _, err := c.Write(binary.BigEndian.AppendUint32(nil, lastFragment|1<<20)); err != nil {
			t.Fatal(err)
		}
	}

	c := dial(t, s.addr, ConnConfig{})
	for range 100 {
		if _, err := c.Call(t.Context(), 1, 1, 1, &Auth{}, make([]byte, 100<<10)); err != nil {
			t.Fatal(err)
		}
	}

	const lastCall = 101 << 10 // releases its bytes once its reply is sent, which may be only now
	if used := s.shared.inflight.Used(); used > lastCall {
		t.Errorf("%d bytes are in flight, want at most the last call's %d", used, lastCall)
	}
}

// TestHostConns has one address open connections until it is refused, and then connects from
// another address.
func TestHostConns(t *testing.T) {
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: HandlerFunc(echo)}, MaxConns: 40})
	got := 0
	for range 60 {
		if !refused(t, dialFrom(t, "127.0.0.2", s.addr), 0) {
			got++
		}
	}
	if got != 20 {
		t.Errorf("one address has %d connections of 40, want 20", got)
	}

	c := dial(t, s.addr, ConnConfig{})
	if _, err := c.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
		t.Errorf("another address: %v", err)
	}

	r := s.Refusals()
	if len(r) != 1 || r[0].Limit != LimitHostConns || r[0].Times != 40 ||
		r[0].Address != netip.MustParseAddr("127.0.0.2") {
		t.Errorf("Refusals: got %+v, want only 127.0.0.2, 40 times, for LimitHostConns", r)
	}
}

// TestUnauthorizedLimits has an unauthorized address use as many resources as it can.
func TestUnauthorizedLimits(t *testing.T) {
	var letIn atomic.Bool
	unauthorized := netip.MustParseAddr("127.0.0.2")
	s := startServer(t, ServerConfig{
		Conn:       ConnConfig{Handler: HandlerFunc(echo)},
		Authorized: func(a netip.Addr) bool { return a != unauthorized || letIn.Load() },
	})

	var conns []net.Conn
	for range 10 {
		if c := dialFrom(t, "127.0.0.2", s.addr); !refused(t, c, 0) {
			conns = append(conns, c)
		}
	}
	if len(conns) != maxUnauthorizedPerHost {
		t.Errorf("an unlisted client has %d connections, want %d", len(conns), maxUnauthorizedPerHost)
	}

	if !refused(t, conns[0], maxUnauthorizedRecord) {
		t.Error("an unlisted client's large record was answered, want the connection closed")
	}
	if took := timeCalls(t, conns[2], 5); took < 4*unauthorizedDelay {
		t.Errorf("an unlisted client received 5 replies in %v, want at least %v", took, 4*unauthorizedDelay)
	}

	letIn.Store(true)
	if refused(t, conns[1], maxUnauthorizedRecord) {
		t.Error("a client that was allowed after it connected is still treated as unlisted")
	}
}

// TestPeerBecomesAuthorized sends a large record before the client's access is known.
func TestPeerBecomesAuthorized(t *testing.T) {
	var letIn atomic.Bool
	s := startServer(t, ServerConfig{
		Conn:       ConnConfig{Handler: HandlerFunc(echo)},
		Authorized: func(netip.Addr) bool { return letIn.Load() },
		Prepare:    func(*Conn) { letIn.Store(true) },
	})
	c := dialFrom(t, "127.0.0.2", s.addr)
	if refused(t, c, maxUnauthorizedRecord) {
		t.Error("a client was refused for the size of its first record, although it would have been let in")
	}
}

// timeCalls returns the time that count sequential calls take on a connection.
func timeCalls(t *testing.T, nc net.Conn, count int) time.Duration {
	t.Helper()
	conn := NewConn(nc, ConnConfig{Log: quiet()})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = conn.Run()
	}()
	defer func() {
		conn.Close()
		<-ended
	}()

	start := time.Now()
	for range count {
		if _, err := conn.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
			t.Fatal(err)
		}
	}
	return time.Since(start)
}

// TestPeerErrorLogLimit checks that a client that sends garbage over many connections does not
// flood the log.
func TestPeerErrorLogLimit(t *testing.T) {
	var lines atomic.Int32
	countLines := writerFunc(func(b []byte) (int, error) {
		lines.Add(1)
		return len(b), nil
	})
	log := slog.New(slog.NewTextHandler(countLines, nil))
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: HandlerFunc(echo), Log: log}})

	for range 5 * maxPeerLogs {
		c := dialFrom(t, "127.0.0.2", s.addr)
		if _, err := c.Write(make([]byte, 4)); err != nil { // an empty fragment
			t.Fatal(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("Read after an empty fragment: got %v, want the connection closed", err)
		}
	}

	if n := lines.Load(); n == 0 || n > 2*maxPeerLogs {
		t.Errorf("%d lines were logged, want 1 to %d", n, 2*maxPeerLogs)
	}
}

type writerFunc func(b []byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }
