package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/pace"
)

type testServer struct {
	*Server
	addr string
	stop func()
}

// startServer serves on a loopback port until stop is called or the test ends.
func startServer(t testing.TB, cfg ServerConfig) *testServer {
	t.Helper()
	if cfg.Log == nil {
		cfg.Log = quiet()
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	server := NewServer(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	ctx = withTurnstile(ctx, t, (*pace.Turnstile).Run)
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(ctx, listener) }()

	var once sync.Once
	stop := func() {
		once.Do(func() {
			cancel()
			if err := <-ended; err != nil {
				t.Errorf("Serve: %v", err)
			}
		})
	}
	t.Cleanup(stop)
	return &testServer{Server: server, addr: listener.Addr().String(), stop: stop}
}

func TestGarbage(t *testing.T) {
	mark := func(m uint32, rest ...byte) []byte { return append(binary.BigEndian.AppendUint32(nil, m), rest...) }
	tests := []struct {
		name string
		in   []byte
		want error
		log  bool
	}{
		{"http", []byte("GET / HTTP/1.1\r\n\r\n"), ErrTooLarge, true},
		{"a balancer's header, version 1", []byte("PROXY TCP4 192.0.2.1 192.0.2.2 1000 2049\r\n"), ErrBadMark, true},
		{"a balancer's header, version 2", []byte("\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c"), ErrBadMark, true},
		{"empty record", mark(lastFragment), ErrBadMark, true},
		{"empty fragment", mark(0), ErrBadMark, true},
		{"oversized", mark(DefaultMaxRecord+1|lastFragment, 0), ErrTooLarge, true},
		{
			"oversized in sum",
			append(mark(8, 0, 0, 0, 1, 0, 0, 0, 0), mark(DefaultMaxRecord|lastFragment)...),
			ErrTooLarge,
			true,
		},
		{"too short", mark(4|lastFragment, 1, 2, 3, 4), ErrNotRPC, true},
		{"third message type", mark(8|lastFragment, 0, 0, 0, 1, 0, 0, 0, 2), ErrNotRPC, true},
		{"unexpected reply", mark(8|lastFragment, 0, 0, 0, 1, 0, 0, 0, 1), io.EOF, false},
		{"ends in a mark", []byte{0x80, 0}, io.ErrUnexpectedEOF, false},
		{"ends in a record", mark(100|lastFragment, 1, 2), io.ErrUnexpectedEOF, false},
		{"nothing", nil, io.EOF, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var lines syncBuffer
			ended := make(chan error, 2)
			s := startServer(t, ServerConfig{
				Conn:   ConnConfig{Handler: HandlerFunc(echo)},
				Log:    slog.New(slog.NewTextHandler(&lines, nil)),
				Closed: func(_ *Conn, err error) { ended <- err },
			})
			other := dial(t, s.addr, ConnConfig{})

			nc, err := net.Dial("tcp", s.addr)
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			if _, err := nc.Write(tt.in); err != nil {
				t.Fatal(err)
			}
			if tt.want == io.EOF || tt.want == io.ErrUnexpectedEOF {
				_ = nc.(*net.TCPConn).CloseWrite()
			}

			if err := <-ended; !errors.Is(err, tt.want) {
				t.Errorf("ended with %v, want %v", err, tt.want)
			}
			if n := strings.Count(lines.String(), "\n"); n > 1 || (n == 1) != tt.log {
				t.Errorf("logged %q, want logging = %t, in at most one line", lines.String(), tt.log)
			}
			if strings.Contains(tt.name, "balancer") && !strings.Contains(lines.String(), "list it under `balancers`") {
				t.Errorf("logged %q, want the advice to list it under `balancers`", lines.String())
			}
			if _, err := other.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
				t.Errorf("another connection suffered: %v", err)
			}
		})
	}
}

// TestInflightLimit checks that reading from a connection pauses while the handler has the maximum
// number of its calls.
func TestInflightLimit(t *testing.T) {
	const limit = 4
	got := make(chan Record, 100)
	handler := HandlerFunc(func(_ *Conn, rec Record) { got <- rec })
	s := startServer(t, ServerConfig{Conn: ConnConfig{MaxInflight: limit, Handler: handler}})
	c := dial(t, s.addr, ConnConfig{})
	for i := range uint32(10) {
		if err := c.Send(callRecord(i, nil)); err != nil {
			t.Fatal(err)
		}
	}

	held := make([]Record, 0, limit)
	for range limit {
		held = append(held, <-got)
	}
	select {
	case <-got:
		t.Fatal("a call beyond the limit was read")
	case <-time.After(20 * time.Millisecond):
		// This may pass spuriously, but will eventually fail if the limit is not enforced.
	}

	for _, rec := range held {
		rec.Done()
	}
	for range 10 - limit {
		(<-got).Done()
	}
}

// TestInflightBytes checks that the calls of all connections together stay within the byte limit,
// and that one address does not get all of it.
func TestInflightBytes(t *testing.T) {
	for _, size := range []int{4 << 10, 1 << 20} {
		got := make(chan Record, 100)
		server := startServer(t, ServerConfig{
			Conn:             ConnConfig{Handler: HandlerFunc(func(_ *Conn, rec Record) { got <- rec })},
			MaxInflightBytes: 4*size + size/2,
		})
		send := func(from string, argBytes int) {
			conn := dialFrom(t, from, server.addr)
			go func() { _, _ = conn.Write(fragments(callRecord(1, make([]byte, argBytes)), 1<<30)) }()
		}
		expectWaiting := func(what string) {
			t.Helper()
			for !server.shared.inflight.HasWaiters() && len(got) == 0 {
				time.Sleep(time.Millisecond)
			}
			if len(got) > 0 {
				t.Fatalf("calls of %d bytes: %s was read, want it to wait", size, what)
			}
		}

		// An address may take more for as long as it holds less than is free.
		var held []Record
		for range 3 {
			send("127.0.0.2", size)
			held = append(held, <-got)
		}
		send("127.0.0.2", size)
		expectWaiting("a call beyond the share of its address")

		send("127.0.0.3", size)
		held = append(held, <-got)
		send("127.0.0.4", size)
		select {
		case <-got:
			t.Fatalf("calls of %d bytes: a call beyond the limit was read, want it to wait", size)
		case <-time.After(20 * time.Millisecond):
		}

		// A call without data passes those that are waiting.
		send("127.0.0.5", 0 /* argBytes */)
		held = append(held, <-got)

		for _, rec := range held {
			rec.Done()
		}
		(<-got).Done()
		(<-got).Done()

		server.AbandonConns(false /* reset */)()
		server.stop()
		if used := server.shared.inflight.Used(); used != 0 {
			t.Errorf("calls of %d bytes: %d bytes are in flight at the end, want 0", size, used)
		}
	}
}

// TestReset checks that a server's clients see a reset, and their pending calls an error, when it
// loses its leadership.
func TestReset(t *testing.T) {
	arrived := make(chan Record, 1)
	handler := HandlerFunc(func(_ *Conn, rec Record) { arrived <- rec })
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: handler}})
	c := dial(t, s.addr, ConnConfig{})

	p, err := c.Start(7, net.Buffers{callRecord(7, nil)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Start(7, net.Buffers{callRecord(7, nil)}); err == nil {
		t.Error("a second call with the same XID was accepted")
	}

	rec := <-arrived
	s.AbandonConns(true /* reset */)()
	if _, err := p.Wait(t.Context()); err == nil || !strings.Contains(err.Error(), "reset") {
		t.Errorf("pending call: got %v, want a connection reset", err)
	}

	rec.Done() // a late Done, as after a commit, is harmless
	if err := rec.conn.Send([]byte("late")); !errors.Is(err, ErrClosed) {
		t.Errorf("late reply: got %v, want ErrClosed", err)
	}

	<-c.Done()
	if _, err := c.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err == nil {
		t.Error("a call on an ended connection succeeded")
	}
}

// TestLinger checks that the kernel would discard a connection if its process died, but that Close
// is still graceful.
func TestLinger(t *testing.T) {
	opened := make(chan *Conn, 1)
	s := startServer(t, ServerConfig{
		Conn:   ConnConfig{Handler: HandlerFunc(func(*Conn, Record) {})},
		Opened: func(c *Conn) { opened <- c },
	})
	client, err := net.Dial("tcp", s.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	c := <-opened
	var linger *unix.Linger
	var optErr error
	readLinger := func(fd uintptr) { linger, optErr = unix.GetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER) }
	if err := c.raw.Control(readLinger); err != nil {
		t.Fatal(err)
	}
	if optErr != nil || linger.Onoff == 0 || linger.Linger != 0 {
		t.Errorf("SO_LINGER: got %+v, %v, want it on with a time of 0", linger, optErr)
	}

	c.Close()
	if _, err := client.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the client got %v, want the end of the stream", err)
	}
}

func TestMaxConns(t *testing.T) {
	opened := make(chan *Conn, 4)
	s := startServer(t, ServerConfig{
		Conn: ConnConfig{Handler: HandlerFunc(echo)}, MaxConns: 1,
		Opened: func(c *Conn) { opened <- c },
	})
	first := dial(t, s.addr, ConnConfig{})
	<-opened

	// The reset may arrive before or after the dialer checks its connection.
	if second, err := net.Dial("tcp", s.addr); err == nil {
		defer second.Close()
		if _, err := second.Read(make([]byte, 1)); err == nil {
			t.Error("a connection beyond the limit got an answer")
		}
	}

	if _, err := first.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
		t.Errorf("the first connection suffered: %v", err)
	}
}

// flaky is a listener whose Accept fails a few times.
type flaky struct {
	net.Listener
	left int
}

func (f *flaky) Accept() (net.Conn, error) {
	if f.left > 0 {
		f.left--
		return nil, errors.New("too many open files")
	}
	return f.Listener.Accept()
}

func TestAcceptBackoff(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var lines syncBuffer
	s := NewServer(ServerConfig{
		Conn: ConnConfig{Handler: HandlerFunc(echo)},
		Log:  slog.New(slog.NewTextHandler(&lines, nil)),
	})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx, &flaky{Listener: ln, left: 3}) }()

	c := dial(t, ln.Addr().String(), ConnConfig{})
	if _, err := c.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
		t.Errorf("call after failed accepts: %v", err)
	}

	cancel()
	if err := <-ended; err != nil {
		t.Errorf("Serve: %v", err)
	}
	if n := strings.Count(lines.String(), "too many open files"); n != 3 {
		t.Errorf("got %d log lines about the failures, want 3", n)
	}
}
