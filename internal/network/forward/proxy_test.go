package forward

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/rpc"
)

// TestForward checks that calls reach the serving node with the client's address, whichever node
// receives them.
func TestForward(t *testing.T) {
	c := newCluster(t, 2, 1, 2)
	for _, self := range []uint64{1, 2, 3} {
		t.Run(fmt.Sprint(self), func(t *testing.T) {
			proxy := c.proxy(t, self, nil)
			nc, err := net.Dial("tcp", proxy.addr)
			if err != nil {
				t.Fatal(err)
			}
			conn := converse(t, nc)

			var calls sync.WaitGroup
			for i := range 8 {
				calls.Go(func() {
					args := bytes.Repeat([]byte{byte(i + 1)}, i*140<<10)
					got, err := call(t, conn, args)
					switch {
					case err != nil:
						t.Error(err)
					case got.node != 2 || got.client != platform.AddrPort(nc.LocalAddr()) ||
						got.server != platform.AddrPort(nc.RemoteAddr()):
						t.Errorf("node %d served client %v at %v, want node 2, client %v at %v",
							got.node, got.client, got.server, nc.LocalAddr(), nc.RemoteAddr())
					case !bytes.Equal(got.args, args):
						t.Errorf("got %d other bytes back, want the %d that were sent", len(got.args), len(args))
					}
				})
			}
			calls.Wait()

			proxy.stop()
			if got := proxy.gate.OpenConns(); got != 0 {
				t.Errorf("%d connections are left, want 0", got)
			}
			if err := awaitEnd(t, conn); self != 2 && !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the client's connection ended with %v, want a reset", err)
			}
		})
	}
}

// TestLocalSocket checks that the serving node gets the socket itself.
func TestLocalSocket(t *testing.T) {
	got := make(chan net.Conn, 1)
	c := newCluster(t, 1)
	c.serve = func(ctx context.Context, nc net.Conn) {
		got <- nc
		<-ctx.Done()
		_ = nc.Close()
	}
	proxy := c.proxy(t, 1, nil)

	connect(t, proxy.addr)
	served := <-got
	if _, ok := served.(*net.TCPConn); !ok {
		t.Errorf("the server got a %T, want a *net.TCPConn", served)
	}
}

// TestLeaderChange checks that a client is reset when the serving node changes, even if the old
// leader merely stops responding, and that it then reaches the new leader.
func TestLeaderChange(t *testing.T) {
	for _, successor := range []uint64{1, 3} {
		t.Run(fmt.Sprint(successor), func(t *testing.T) {
			c := newCluster(t, 2, 1, 2, 3)
			proxy := c.proxy(t, 1, nil)
			old := connect(t, proxy.addr)
			if _, err := call(t, old, nil); err != nil {
				t.Fatal(err)
			}

			c.leader.set(successor)
			if err := awaitEnd(t, old); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection ended with %v, want a reset", err)
			}

			got, err := call(t, connect(t, proxy.addr), nil)
			if err != nil || got.node != successor {
				t.Errorf("a new connection reached node %d, %v; want node %d", got.node, err, successor)
			}
		})
	}
}

// TestLeaderKept checks that a client stays connected while the serving node is briefly unknown.
func TestLeaderKept(t *testing.T) {
	c := newCluster(t, 2, 1, 2)
	proxy := c.proxy(t, 1, nil)
	conn := connect(t, proxy.addr)

	for _, node := range []uint64{2, 0, 2} {
		c.leader.set(node)
		if _, err := call(t, conn, nil); err != nil {
			t.Fatalf("with leader %d: %v", node, err)
		}
	}
}

// TestStreamEnds checks that the client is reset when the serving node closes its connection,
// gracefully or not.
func TestStreamEnds(t *testing.T) {
	for _, reset := range []bool{true, false} {
		t.Run(fmt.Sprintf("reset=%v", reset), func(t *testing.T) {
			c := newCluster(t, 2, 1, 2)
			proxy := c.proxy(t, 1, nil)
			conn := connect(t, proxy.addr)
			if _, err := call(t, conn, nil); err != nil {
				t.Fatal(err)
			}

			c.nodes[2].server.AbandonConns(reset)()
			if err := awaitEnd(t, conn); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection ended with %v, want a reset", err)
			}
		})
	}
}

// TestClientGone checks that the serving node notices a client that was reset.
func TestClientGone(t *testing.T) {
	ended := make(chan error, 1)
	c := newCluster(t, 2, 1, 2)
	c.serve = func(_ context.Context, nc net.Conn) {
		defer nc.Close()
		_, err := io.Copy(nc, nc)
		ended <- err
	}

	proxy := c.proxy(t, 1, nil)
	nc, err := net.Dial("tcp", proxy.addr)
	if err != nil {
		t.Fatal(err)
	}
	echo(t, nc)

	_ = nc.(*net.TCPConn).SetLinger(0)
	_ = nc.Close()
	if err := <-ended; err == nil {
		t.Error("the server saw an orderly end of a client that was reset")
	}
}

func echo(t *testing.T, nc net.Conn) {
	t.Helper()
	if _, err := nc.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(nc, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
}

// TestHalfClose checks that a client that closes its side receives its remaining replies and a
// graceful close.
func TestHalfClose(t *testing.T) {
	question := bytes.Repeat([]byte("question"), 100<<10)
	answer := bytes.Repeat([]byte("answer"), 100<<10)
	c := newCluster(t, 2, 1, 2)
	c.serve = func(_ context.Context, nc net.Conn) {
		defer nc.Close()
		if got, err := io.ReadAll(nc); err != nil || !bytes.Equal(got, question) {
			t.Errorf("the server read %d bytes, %v; want the question's %d", len(got), err, len(question))
		}
		if _, err := nc.Write(answer); err != nil {
			t.Error(err)
		}
	}

	proxy := c.proxy(t, 1, nil)
	nc, err := net.Dial("tcp", proxy.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()

	if _, err := nc.Write(question); err != nil {
		t.Fatal(err)
	}
	if err := nc.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}

	if got, err := io.ReadAll(nc); err != nil || !bytes.Equal(got, answer) {
		t.Errorf("the client read %d bytes, %v; want the answer's %d", len(got), err, len(answer))
	}
}

// TestNoLeader checks that a connection waits for a leader, and is reset if there is none for too
// long.
func TestNoLeader(t *testing.T) {
	c := newCluster(t, 0, 1, 2)
	proxy := c.proxy(t, 1, func(cfg *ProxyConfig) { cfg.Timeout = time.Minute })
	conn := connect(t, proxy.addr)

	answered := make(chan error, 1)
	go func() {
		got, err := call(t, conn, nil)
		if err == nil && got.node != 2 {
			err = fmt.Errorf("node %d served, want node 2", got.node)
		}
		answered <- err
	}()

	until(t, "the connection waits", func() bool { return proxy.gate.OpenConns() > 0 })
	c.leader.set(2)
	if err := <-answered; err != nil {
		t.Error(err)
	}

	c.leader.set(0)
	proxy = c.proxy(t, 1, func(cfg *ProxyConfig) { cfg.Timeout = 20 * time.Millisecond })
	nc, err := net.Dial("tcp", proxy.addr) // the reset may come before Dial has returned
	if err == nil {
		err = awaitEnd(t, converse(t, nc))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection ended with %v, want a reset", err)
	}
}

// TestRetry checks that a node that refuses is retried, since it may be about to serve, and that an
// unreachable node is abandoned when another node starts serving.
func TestRetry(t *testing.T) {
	c := newCluster(t, 2, 1, 2)
	proxy := c.proxy(t, 1, nil)
	c.nodes[2].refuses.Store(uint64(testVolume), true)
	if got, err := call(t, connect(t, proxy.addr), nil); err != nil || got.node != 2 {
		t.Errorf("after a refusal: got node %d, %v; want node 2", got.node, err)
	}

	silent := listen(t) // completes the TCP handshake but never responds
	defer silent.Close()
	c.nodes[9] = &node{id: 9, stream: silent.Addr().String()}
	c.leader.set(9)
	conn := connect(t, proxy.addr)
	ignored, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer ignored.Close()

	c.leader.set(2)
	if got, err := call(t, conn, nil); err != nil || got.node != 2 {
		t.Errorf("after a silent leader: got node %d, %v; want node 2", got.node, err)
	}
}

// TestCrowdQueuesForStreams checks that a slow leader gets few handshakes at a time, and that the
// waiting clients time out only if the queue does not move.
func TestCrowdQueuesForStreams(t *testing.T) {
	const clients = 30 * maxOpening
	tests := []struct {
		answer     status
		wantOpened int32
		wantTime   time.Duration
	}{
		{statusServing, clients, 30 * time.Second},
		{statusNotServing, 0, DefaultTimeout},
	}
	for _, test := range tests {
		synctest.Test(t, func(t *testing.T) {
			var running sync.WaitGroup
			dial := func(ctx context.Context, _ uint64) (net.Conn, error) {
				if !wait.Pause(ctx, time.Second) {
					return nil, ctx.Err()
				}
				near, far := net.Pipe()
				running.Go(func() {
					_, _ = readHeader(far)
					_ = answerHeader(far, test.answer)
				})
				return near, nil
			}
			proxy := NewProxy(ProxyConfig{Volume: 1, Target: func() Target { return Target{Node: 2} }, Dial: dial})

			began := time.Now()
			addr := netip.MustParseAddrPort("10.0.0.1:800")
			var opened atomic.Int32
			for range clients {
				running.Go(func() {
					client, _ := net.Pipe()
					_, _, err := proxy.connect(t.Context(), newConn(client, Header{Client: addr, Local: addr}))
					if err == nil {
						opened.Add(1)
					}
				})
			}

			running.Wait()
			if took := time.Since(began); opened.Load() != test.wantOpened || took != test.wantTime {
				t.Errorf("%d streams in %v, want %d in %v", opened.Load(), took, test.wantOpened, test.wantTime)
			}
		})
	}
}

// TestMaxConns checks that connections beyond the limit are reset and that the others are
// unaffected.
func TestMaxConns(t *testing.T) {
	c := newCluster(t, 2, 1, 2)
	proxy := c.proxy(t, 1, func(cfg *ProxyConfig) { cfg.MaxConns = 1 })
	first := connect(t, proxy.addr)
	if _, err := call(t, first, nil); err != nil {
		t.Fatal(err)
	}

	nc, err := net.Dial("tcp", proxy.addr)
	if err == nil {
		_, err = nc.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a connection beyond the limit ended with %v, want a reset", err)
	}

	if _, err := call(t, first, nil); err != nil {
		t.Error(err)
	}
}

// TestBuffers checks that the big buffers are bounded and that a small buffer is always available.
func TestBuffers(t *testing.T) {
	b := buffers{limit: 2 * bigBufferBytes}
	one, two, three := b.get(), b.get(), b.get()
	if len(*one) != bigBufferBytes || len(*two) != bigBufferBytes || len(*three) != smallBufferBytes {
		t.Errorf("got buffers of %d, %d and %d bytes, want two of %d and one of %d",
			len(*one), len(*two), len(*three), bigBufferBytes, smallBufferBytes)
	}

	b.put(one)
	four := b.get()
	if len(*four) != bigBufferBytes {
		t.Errorf("after a buffer was given back: got %d bytes, want %d", len(*four), bigBufferBytes)
	}

	b.put(two)
	b.put(three)
	if b.usedBytes.Load() != bigBufferBytes {
		t.Errorf("%d bytes are in use, want %d", b.usedBytes.Load(), bigBufferBytes)
	}
}

// TestIdle checks that idle connections hold no buffers.
func TestIdle(t *testing.T) {
	c := newCluster(t, 2, 1, 2)
	proxy := c.proxy(t, 1, nil)
	for range 10 {
		if _, err := call(t, connect(t, proxy.addr), make([]byte, 500<<10)); err != nil {
			t.Fatal(err)
		}
	}

	// The last buffer is released soon after its bytes have arrived.
	until(t, "no buffer is in use", func() bool { return proxy.buffers.usedBytes.Load() == 0 })
}

func BenchmarkForward(b *testing.B) {
	for _, size := range []int{128, 1 << 20} {
		for _, self := range []uint64{2, 1} {
			name := map[uint64]string{2: "local", 1: "forwarded"}[self]
			b.Run(fmt.Sprintf("%s/%d", name, size), func(b *testing.B) {
				c := newCluster(b, 2, 1, 2)
				proxy := c.proxy(b, self, nil)
				conn := connect(b, proxy.addr)
				args := make([]byte, size)

				b.SetBytes(int64(2 * size))
				b.ReportAllocs()
				for b.Loop() {
					if _, err := conn.Call(b.Context(), rpc.ProgNFS, 4, 1, &rpc.Auth{}, args); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
