package health

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// serve answers health checks until stop is called or the test ends.
func serve(t *testing.T, volumes func() []Volume) (addr string, stop func()) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- serveWithin(ctx, listener, volumes, nil, slog.New(slog.DiscardHandler), time.Hour) }()

	stopped := false
	stop = func() {
		cancel()
		if !stopped {
			stopped = true
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
	}
	t.Cleanup(stop)
	return listener.Addr().String(), stop
}

// late is a context whose cancellation the listener notices before any registered callback runs.
type late struct{ context.Context }

// Value hides the inner context from package context, which would run the callbacks.
func (late) Value(any) any { return nil }

func (late) AfterFunc(func()) (stop func() (was bool)) { return func() bool { return true } }

// until is a listener that fails when a context is canceled.
type until struct {
	net.Listener
	done <-chan struct{}
}

func (u until) Accept() (net.Conn, error) {
	<-u.done
	return nil, net.ErrClosed
}

// TestStop checks that cancellation is not an error, whichever goroutine notices it first.
func TestStop(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(time.Millisecond, cancel)
	if err := Serve(late{ctx}, until{ln, ctx.Done()}, nil, nil, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Serve has returned: got %v, want net.ErrClosed", err)
	}
}

func TestAnswers(t *testing.T) {
	home := Volume{ID: 1, Name: "home", Serving: true}
	scratch := Volume{ID: 2, Name: "scratch", Why: "node n2 serves it"}
	tests := []struct {
		volumes []Volume
		request string // method and target
		code    int
		body    string
	}{
		{[]Volume{home}, "GET /", 200, "serving"},
		{[]Volume{home}, "HEAD /", 200, ""},
		{[]Volume{home}, "OPTIONS /", 200, "serving"},
		{[]Volume{home}, "OPTIONS *", 200, "serving"},
		{[]Volume{home}, "GET /health", 200, "serving"},
		{[]Volume{home}, "GET /health/", 200, "serving"},
		{[]Volume{home, scratch}, "GET /", 200, "serving"},
		{[]Volume{home, scratch}, "GET /health/home", 200, "serving"},
		{[]Volume{home, scratch}, "GET /health/1?x=y", 200, "serving"},
		{[]Volume{home, scratch}, "GET /health/scratch", 503, "not serving: node n2 serves it"},
		{[]Volume{home, scratch}, "OPTIONS /health/2", 503, "not serving: node n2 serves it"},
		{[]Volume{home, scratch}, "GET /health/3", 404, "volume not found on this node"},
		{[]Volume{home, scratch}, "GET /health/../health/home", 404, "volume not found on this node"},
		{[]Volume{scratch}, "GET /", 503, "not serving: node n2 serves it"},
		{[]Volume{scratch}, "HEAD /", 503, ""},
		{[]Volume{scratch}, "OPTIONS *", 503, "not serving: node n2 serves it"},
		{[]Volume{scratch, scratch}, "GET /", 503, "not serving: none of 2 volumes"},
		{nil, "GET /", 503, "not serving: this node has no volume"},
		{[]Volume{home}, "GET /metrics", 404, "not found; use /health or /health/VOLUME"},
		{[]Volume{home}, "POST /health", 405, "only GET, HEAD and OPTIONS are allowed"},
	}

	var volumes []Volume
	addr, _ := serve(t, func() []Volume { return volumes })
	for _, tt := range tests {
		for _, version := range []string{"1.0", "1.1"} {
			volumes = tt.volumes
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}

			host := ""
			if version == "1.1" {
				host = "Host: x\r\n"
			}
			if _, err := fmt.Fprintf(conn, "%s HTTP/%s\r\n%s\r\n", tt.request, version, host); err != nil {
				t.Fatal(err)
			}

			method, _, _ := strings.Cut(tt.request, " ")
			resp, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
			if err != nil {
				t.Fatalf("%s: %v", tt.request, err)
			}
			body, err := io.ReadAll(resp.Body)
			if err != nil || resp.StatusCode != tt.code || strings.TrimSuffix(string(body), "\n") != tt.body {
				t.Errorf("%s HTTP/%s: %d %q, %v; want %d %q",
					tt.request, version, resp.StatusCode, body, err, tt.code, tt.body)
			}

			if n, err := conn.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("%s: after the response, got %d bytes, %v; want EOF", tt.request, n, err)
			}
			conn.Close()
		}
	}
}

// TestIdleConnections checks that connections that send nothing delay neither other requests nor
// shutdown.
func TestIdleConnections(t *testing.T) {
	addr, stop := serve(t, func() []Volume { return []Volume{{ID: 1, Name: "home", Serving: true}} })
	crowd := func() {
		for range 4 * MaxConns {
			nc, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { nc.Close() })
		}
	}

	client := http.Client{Timeout: time.Minute} // the idle connections have a longer timeout
	for range 3 {
		crowd()
		resp, err := client.Get("http://" + addr)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("got the status %d, want 200", resp.StatusCode)
		}
	}

	crowd()
	stop()
}
