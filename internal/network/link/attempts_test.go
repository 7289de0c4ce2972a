package link

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/network/identity/identitytest"
)

// slowListener is the port of a process that reads nothing before wakeAt.
type slowListener struct {
	net.Listener
	wakeAt     time.Time
	handshakes atomic.Int32
}

func (l *slowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return &slowConn{Conn: conn, listener: l}, err
}

type slowConn struct {
	net.Conn
	listener *slowListener
	counted  bool
}

func (c *slowConn) Read(b []byte) (int, error) {
	time.Sleep(time.Until(c.listener.wakeAt))
	n, err := c.Conn.Read(b)
	if n > 0 && !c.counted {
		c.counted = true
		c.listener.handshakes.Add(1)
	}
	return n, err
}

// TestSlowHandshakes checks that slow handshakes succeed, do not multiply, and are not mistaken for
// the loss of large packets.
func TestSlowHandshakes(t *testing.T) {
	const conns = 4
	for name, tt := range map[string]struct {
		link       platformtest.Link
		peerPause  time.Duration
		stalled    bool
		allowance  time.Duration
		handshakes int32
		sizeIndex  int
	}{
		"all is well":            {handshakes: conns},
		"the peer is stalled":    {peerPause: 8 * time.Second, handshakes: conns + 1},
		"both are stalled":       {peerPause: 8 * time.Second, stalled: true, handshakes: conns},
		"the timing has adapted": {peerPause: 2 * time.Second, allowance: 3 * time.Second, handshakes: conns},
		"connecting is slow": {
			link:       platformtest.Link{Delay: 300 * time.Millisecond},
			stalled:    true,
			handshakes: conns,
		},
		"large packets are lost": {link: platformtest.Link{MTU: 1400}, stalled: true, handshakes: conns, sizeIndex: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const addr = "10.0.0.1:7420"
				log := slog.New(slog.DiscardHandler)
				network := platformtest.NewNetwork(t)
				cluster := identitytest.New(t)
				there := network.NewMachine("10.0.0.1/24")
				here := network.NewMachine("10.0.0.2/24")
				here.SetLink(tt.link, there)

				listener := &slowListener{
					Listener: platformtest.Listen(there.Context(t.Context()), t, addr),
					wakeAt:   time.Now().Add(tt.peerPause),
				}
				mux := Listen(listener, cluster.Node(1), Options{Logger: log})
				mux.Listener(ProtoRaft)
				var serving sync.WaitGroup
				serving.Go(func() { _ = mux.Serve(t.Context()) })
				t.Cleanup(serving.Wait)

				var meter pace.Meter
				var due time.Time
				if tt.stalled {
					due = time.Now()
				}
				meter.Ticked(due, pace.Timing{ElectionTimeout: pace.DefaultElectionTimeout + tt.allowance})
				dialer := &Dialer{Creds: cluster.Node(2), Paths: NewPaths(log, &meter)}
				dialTogether(here.Context(t.Context()), t, dialer, addr, conns)

				time.Sleep(time.Second)
				if got := listener.handshakes.Load(); got != tt.handshakes {
					t.Errorf("the peer got %d handshakes, want %d", got, tt.handshakes)
				}
				if got := dialer.Paths.sizeIndexFor(1); got != tt.sizeIndex {
					t.Errorf("the segment size is %d, want %d", segments[got], segments[tt.sizeIndex])
				}
			})
		})
	}
}

// dialTogether opens several connections to node 1 at once.
func dialTogether(ctx context.Context, t *testing.T, dialer *Dialer, addr string, conns int) {
	var dialing sync.WaitGroup
	for range conns {
		dialing.Go(func() {
			conn, err := dialer.Dial(ctx, addr, 1, ProtoRaft)
			if err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(conn.Abort)
		})
	}
	dialing.Wait()
}

// TestSilentMachine checks that the long timeout for handshakes does not apply to a machine that is
// off. The kernel retries ever more rarely, so its return would go unnoticed.
func TestSilentMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := platformtest.NewNetwork(t).NewMachine("10.0.0.2/24")
		paths := NewPaths(slog.New(slog.DiscardHandler), nil /* meter */)
		dialer := &Dialer{Creds: identitytest.New(t).Node(2), Paths: paths}

		began := time.Now()
		_, err := dialer.Dial(here.Context(t.Context()), "10.0.0.1:7420", 1, ProtoRaft)
		if took := time.Since(began); err == nil || took > connectTimeout {
			t.Errorf("got %v after %v, want an error within %v", err, took, connectTimeout)
		}
	})
}
