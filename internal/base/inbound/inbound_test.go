package inbound

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var quiet = slog.New(slog.DiscardHandler)

// pipeListener is a listener in memory, for use under synctest.
type pipeListener struct {
	next   chan func() (net.Conn, error)
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case f := <-l.next:
		return f()
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

type pipeConn struct {
	net.Conn
	ip, name string
}

func (c *pipeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip)} }
func (c *pipeConn) PeerName() string     { return c.name }

// dial connects from a source, "IP" or "IP NAME", and waits until the server has reacted.
func (l *pipeListener) dial(t *testing.T, source string) net.Conn {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	ip, name, _ := strings.Cut(source, " ")
	l.next <- func() (net.Conn, error) { return &pipeConn{Conn: server, ip: ip, name: name}, nil }
	synctest.Wait()
	return client
}

// isOpen reports whether the server has kept its end of a pipe.
func isOpen(c net.Conn) bool {
	synctest.Wait()
	return c.SetDeadline(time.Time{}) == nil
}

// start runs serve on a new listener until the test ends.
func start(t *testing.T, serve func(context.Context, net.Listener) error) *pipeListener {
	ln := &pipeListener{next: make(chan func() (net.Conn, error)), closed: make(chan struct{})}
	ended := make(chan error)
	go func() { ended <- serve(t.Context(), ln) }()

	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Errorf("Serve: %v", err)
		}
		time.Sleep(time.Second) // net/http lingers after a refused request
	})
	return ln
}

func startHTTP(t *testing.T, h HTTP) *pipeListener {
	return start(t, func(ctx context.Context, ln net.Listener) error { return h.Serve(ctx, ln, quiet) })
}

// servers are the two ways to serve connections.
var servers = map[string]func(*testing.T, Limits) *pipeListener{
	"stream": func(t *testing.T, l Limits) *pipeListener {
		return start(t, func(ctx context.Context, ln net.Listener) error {
			return NewGate(l, quiet).Serve(ctx, ln, func(ctx context.Context, nc net.Conn) {
				stop := context.AfterFunc(ctx, func() { nc.Close() })
				defer stop()
				_, _ = io.Copy(io.Discard, nc)
			})
		})
	},
	"http": func(t *testing.T, l Limits) *pipeListener {
		return startHTTP(t, HTTP{
			Limits:       l,
			Handler:      http.NotFoundHandler(),
			HeaderBytes:  1,
			ReadTimeout:  time.Hour,
			WriteTimeout: time.Hour,
		})
	},
}

func TestConnectionLimits(t *testing.T) {
	const a, b, c = "192.0.2.1", "192.0.2.2", "192.0.2.3"
	tests := []struct {
		name    string
		limits  Limits
		sources []string
		open    string // for each connection: y or n
	}{
		{"total", Limits{Conns: 2}, []string{a, b, c}, "yyn"},
		{"one address", Limits{Conns: 9, PerSource: 2}, []string{a, a, a, b}, "yyny"},
		{
			"one IPv6 network",
			Limits{Conns: 9, PerSource: 1},
			[]string{"2001:db8::1", "2001:db8::2", "2001:db8:1::1"},
			"yny",
		},
		{"one peer", Limits{Conns: 9, PerSource: 1}, []string{a + " n1", b + " n1", a + " n2"}, "yny"},
		{"evict", Limits{Conns: 2, EvictOldest: true}, []string{a, b, c}, "nyy"},
		{"evict own", Limits{Conns: 9, PerSource: 1, EvictOldest: true}, []string{b, a, a}, "yny"},
		{"screen", Limits{Conns: 9, Screen: func(net.Conn) bool { return false }}, []string{a}, "n"},
	}
	for kind, serve := range servers {
		for _, tt := range tests {
			t.Run(kind+"/"+tt.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ln := serve(t, tt.limits)
					for round := range 2 { // closed connections must no longer count
						var conns []net.Conn
						for _, source := range tt.sources {
							conns = append(conns, ln.dial(t, source))
						}

						for i, c := range conns {
							want := tt.open[i] == 'y'
							if got := isOpen(c); got != want {
								t.Errorf("round %d: connection %d is open: got %t, want %t", round, i, got, want)
							}
							c.Close()
						}
						synctest.Wait()
					}
				})
			})
		}
	}
}

func TestAcceptSurvivesExhaustion(t *testing.T) {
	for kind, serve := range servers {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ln := serve(t, Limits{Conns: 1, ForClients: true})
				for _, errno := range []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS} {
					ln.next <- func() (net.Conn, error) { return nil, &net.OpError{Op: "accept", Err: errno} }
				}
				if !isOpen(ln.dial(t, "192.0.2.1")) {
					t.Error("the next connection was not served")
				}
				if Shortage() == "" {
					t.Error("the shortage is not reported")
				}

				<-time.After(shortageTTL)
				if got := Shortage(); got != "" {
					t.Errorf("Shortage after %v: got %q, want none", shortageTTL, got)
				}
			})
		})
	}
}

func TestHTTPLimits(t *testing.T) {
	const (
		get  = "GET / HTTP/1.1\r\nHost: x\r\n"
		post = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\n\r\n"
	)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/unread" {
			return
		}
		if _, err := io.ReadAll(r.Body); err != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		if r.URL.Path == "/slow" {
			_, _ = r.Body.Read(make([]byte, 1))
			time.Sleep(time.Hour)
			if r.Context().Err() != nil {
				w.WriteHeader(http.StatusGone)
			}
		}
	})

	short := HTTP{
		Limits:       Limits{Conns: 1},
		Handler:      handler,
		HeaderBytes:  1 << 10,
		BodyBytes:    10,
		ReadTimeout:  5 * time.Second,
		WriteTimeout: 9 * time.Second,
	}
	streams := HTTP{
		Limits:       Limits{Conns: 1},
		Handler:      handler,
		HeaderBytes:  1 << 10,
		ReadTimeout:  5 * time.Second,
		StallTimeout: time.Minute,
		IdleTimeout:  time.Minute,
	}
	body := strings.Repeat("x", 20)

	tests := []struct {
		name   string
		server HTTP
		send   []string // 40 s apart
		deaf   bool     // the client reads nothing
		status string   // expected response status, if any
	}{
		{name: "request", server: short, send: []string{get + "\r\n"}, status: "200"},
		{name: "silence", server: short},
		{name: "half a header", server: short, send: []string{get}},
		{
			name:   "large header",
			server: short,
			send:   []string{get + "X: " + strings.Repeat("x", 8<<10) + "\r\n\r\n"},
			status: "431",
		},
		{name: "large body", server: short, send: []string{post + body}, status: "400"},
		{name: "no body", server: short, send: []string{post}},
		{name: "deaf", server: short, send: []string{get + "\r\n"}, deaf: true},
		{name: "streams: silence", server: streams},
		{name: "streams: idle", server: streams, send: []string{get + "\r\n"}, status: "200"},
		{
			name:   "streams: slow body",
			server: streams,
			send:   []string{post, body[:5], body[:5], body[:10]},
			status: "200",
		},
		{
			name:   "streams: slow handler",
			server: streams,
			send:   []string{strings.Replace(post, "/", "/slow", 1) + body},
			status: "200",
		},
		{name: "streams: stalled body", server: streams, send: []string{post + "x"}},
		{
			name:   "streams: stalled unread body",
			server: streams,
			send:   []string{strings.Replace(post, "/", "/unread", 1)},
		},
		{name: "streams: deaf", server: streams, send: []string{get + "\r\n"}, deaf: true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startHTTP(t, tt.server).dial(t, "192.0.2.1")
				var response strings.Builder
				var client sync.WaitGroup
				if !tt.deaf {
					client.Go(func() { _, _ = io.Copy(&response, c) })
				}
				client.Go(func() {
					for _, part := range tt.send {
						_, _ = fmt.Fprint(c, part)
						time.Sleep(40 * time.Second)
					}
				})

				time.Sleep(2 * time.Hour)
				if isOpen(c) {
					t.Error("the connection is still open after two hours, want it closed")
				}

				c.Close()
				client.Wait()
				if tt.status != "" && !strings.HasPrefix(response.String(), "HTTP/1.1 "+tt.status) {
					t.Errorf("response %q, want status %s", response.String(), tt.status)
				}
			})
		})
	}
}

func TestLongDatagramsAreDropped(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	client, err := net.Dial("udp", conn.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	fmt.Fprint(client, "too long")
	fmt.Fprint(client, "fits")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got string
	receive := func(d Datagram) {
		got = string(d.Data)
		cancel()
	}
	if err := ServeDatagrams(ctx, conn, 4, receive); err != nil || got != "fits" {
		t.Errorf("received %q, %v, want \"fits\"", got, err)
	}
}

// deadlineRecorder is a ResponseWriter that counts how often its write deadline is set.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	renewals int
}

func (r *deadlineRecorder) SetWriteDeadline(time.Time) error {
	r.renewals++
	return nil
}

// TestProgressRenewsDeadline checks that a handler can report progress for longer than
// StallTimeout.
func TestProgressRenewsDeadline(t *testing.T) {
	rec := &deadlineRecorder{ResponseRecorder: httptest.NewRecorder()}
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		before := rec.renewals
		w.WriteHeader(http.StatusProcessing)
		if rec.renewals == before {
			t.Error("an informational response was sent under the old deadline, want it renewed")
		}
	})

	stallHandler(handler, time.Minute).ServeHTTP(rec, httptest.NewRequest(http.MethodGet, "/", http.NoBody))
}
