package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/identity/identitytest"
	"holdfast/internal/network/link"
	"holdfast/test/seed"
)

var quiet = slog.New(slog.DiscardHandler)

// recorder is a Handler that records everything it receives.
type recorder struct {
	received    chan raftpb.Message
	gone        chan uint64
	unreachable chan uint64
	snapshot    func(ctx context.Context, from MemberID, s Stream) error
}

func newRecorder() *recorder {
	return &recorder{received: make(chan raftpb.Message, 10000), gone: make(chan uint64, 10000), unreachable: make(chan uint64, 10000)}
}

func (r *recorder) Receive(msgs []raftpb.Message) {
	for _, m := range msgs {
		r.received <- m
	}
}
func (r *recorder) PeerGone(id uint64) { r.gone <- id }
func (r *recorder) Unreachable(id uint64) {
	select {
	case r.unreachable <- id:
	default:
	}
}
func (r *recorder) ReceiveSnapshot(ctx context.Context, from MemberID, s Stream) error {
	return r.snapshot(ctx, from, s)
}

type node struct {
	*Transport
	*recorder
	group *Group
	port  *port
}

// Close stops a node as if its process had exited.
func (n *node) Close() {
	n.port.close()
	_ = n.Transport.Close()
}

func checkGoroutines(t testing.TB) {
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

// cluster creates nodes that can reach each other.
type cluster struct {
	*identitytest.Cluster
	t           testing.TB
	ctx         context.Context
	ports       map[uint64]*port
	userTimeout time.Duration
	addrs       map[uint64]string
}

// port is a node's listening port.
type port struct {
	ln    net.Listener // for Raft
	creds *identity.Credentials
	paths *link.Paths
	close func()
}

func newCluster(t testing.TB, nodes ...uint64) *cluster {
	t.Helper()
	if !wait.Virtual() { // a bubble checks this itself
		checkGoroutines(t)
	}
	c := &cluster{ctx: platformtest.Local(t), Cluster: identitytest.New(t), t: t, ports: make(map[uint64]*port), addrs: make(map[uint64]string)}
	for _, id := range nodes {
		c.listen(id, "127.0.0.1:0")
	}
	return c
}

func (c *cluster) listen(id uint64, addr string) {
	c.t.Helper()
	ln := platformtest.Listen(c.ctx, c.t, addr)
	creds := c.Node(id)
	paths := link.NewPaths(quiet)
	mux := link.Listen(ln, creds, link.Options{Logger: quiet, Paths: paths})
	p := &port{ln: mux.Listener(link.ProtoRaft), creds: creds, paths: paths}
	served := make(chan error)
	go func() { served <- mux.Serve(context.Background()) }()
	p.close = sync.OnceFunc(func() {
		_ = mux.Close()
		if err := <-served; err != nil {
			c.t.Error(err)
		}
	})
	c.t.Cleanup(p.close)
	c.ports[id], c.addrs[id] = p, ln.Addr().String()
}

func (c *cluster) start(id uint64, tweak func(*Config)) *node {
	c.t.Helper()
	p := c.ports[id]
	d := &link.Dialer{Creds: p.creds, Paths: p.paths, UserTimeout: c.userTimeout}
	cfg := Config{ID: id, Peers: c.addrs, Dial: c.dialWith(d.Dial), DialFullSize: c.dialWith(d.DialFullSize), Paths: p.paths, Logger: quiet, RedialMin: 5 * time.Millisecond}
	if tweak != nil {
		tweak(&cfg)
	}
	tr, err := New(cfg, p.ln)
	if err != nil {
		c.t.Fatal(err)
	}
	n := &node{Transport: tr, recorder: newRecorder(), port: p}
	n.group = tr.Join(1, MemberID(id), n)
	c.t.Cleanup(n.Close)
	return n
}

func (c *cluster) dialer(creds *identity.Credentials) func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
	return c.dialWith((&link.Dialer{Creds: creds}).Dial)
}

func (c *cluster) dialWith(dial func(ctx context.Context, addr string, node uint64, proto string) (*link.Conn, error)) dialFunc {
	return func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
		return dial(platform.With(ctx, platform.From(c.ctx)), addr, id, link.ProtoRaft)
	}
}

func pair(t *testing.T) (a, b *node, c *cluster) {
	t.Helper()
	c = newCluster(t, 1, 2)
	return c.start(1, nil), c.start(2, nil), c
}

// marks numbers the calls of reach.
var marks atomic.Uint64

// reach resends a message until it arrives. Duplicates may arrive at any later time, so each call
// marks its own messages.
func reach(t testing.TB, from, to *node, m raftpb.Message) {
	t.Helper()
	m.Commit = marks.Add(1)
	again := time.NewTicker(5 * time.Millisecond)
	defer again.Stop()
	from.group.Send([]raftpb.Message{m})
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		select {
		case got := <-to.received:
			if got.Commit == m.Commit {
				return
			}
		case <-again.C:
			from.group.Send([]raftpb.Message{m})
		}
	}
	t.Fatal("nothing arrives")
}

// next returns the next message that was not sent by reach.
func (r *recorder) next(t testing.TB) raftpb.Message {
	t.Helper()
	for limit := time.After(time.Minute); ; {
		select {
		case m := <-r.received:
			if m.Commit == 0 {
				return m
			}
		case <-limit:
			t.Fatal("a message does not come")
		}
	}
}

var (
	beat = raftpb.Message{Type: raftpb.MsgHeartbeat, From: 1, To: 2, Term: 1}
	bulk = raftpb.Message{Type: raftpb.MsgApp, From: 1, To: 2, Term: 1, Entries: []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 100000)}}}
)

func TestMessagesArriveInOrder(t *testing.T) {
	c := newCluster(t, 1, 2)
	c.userTimeout = time.Hour // the receiver may pause
	a, b := c.start(1, nil), c.start(2, nil)
	reach(t, a, b, bulk)
	for i := range uint64(200) {
		m := bulk
		m.Index = i
		m.Entries = []raftpb.Entry{{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 50000)}}
		a.group.Send([]raftpb.Message{m})
	}
	for i := range uint64(200) {
		m := b.next(t)
		if m.Index != i || len(m.Entries) != 1 || m.Entries[0].Data[49999] != byte(i) {
			t.Fatalf("message %d is %d with %d entries", i, m.Index, len(m.Entries))
		}
	}
}

func drain[T any](c chan T) {
	for {
		select {
		case <-c:
		case <-time.After(50 * time.Millisecond):
			return
		}
	}
}

func TestUnauthenticatedPeersAreRejected(t *testing.T) {
	tests := map[string]struct {
		tweak func(c *cluster, cfg *Config) // applied to node 1, which connects to node 2
		want  error
	}{
		"another cluster": {func(c *cluster, cfg *Config) { cfg.Dial = c.dialer(identitytest.New(c.t).Node(1)) }, identity.ErrForeign},
		"another number":  {func(c *cluster, cfg *Config) { cfg.ID = 3 }, nil}, // it connects, but cannot speak for node 3
		"no peer":         {func(c *cluster, cfg *Config) { cfg.ID = 4; cfg.Dial = c.dialer(c.Node(4)) }, refusedUnknown},
		"administrator":   {func(c *cluster, cfg *Config) { cfg.Dial = c.dialer(c.Admin("ada")) }, identity.ErrRefused},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, 2, 3)
				b := c.start(2, nil)
				a := c.start(1, func(cfg *Config) { test.tweak(c, cfg) })
				a.group.member = MemberID(a.group.transport.cfg.ID)
				if _, err := a.group.OpenSnapshot(context.Background(), 2); !errors.Is(err, test.want) {
					t.Errorf("dialing fails with %v", err)
				}
				own := beat
				own.From = a.group.transport.cfg.ID
				a.group.Send([]raftpb.Message{own})
				select {
				case m := <-b.received:
					t.Errorf("got %v", m)
				case <-time.After(50 * time.Millisecond):
				}
			})
		})
	}
}

func TestGarbageEndsAConnectionOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := pair(t)
		for _, garbage := range []string{"GET / HTTP/1.1\r\n\r\n", "HFT\x03", string(make([]byte, 1000)), "HFT\x63" + string(make([]byte, 200))} {
			conn, err := c.dialer(c.ports[1].creds)(t.Context(), 2, c.addrs[2])
			if err != nil {
				t.Fatal(err)
			}
			_, _ = conn.Write([]byte(garbage))
			_ = conn.CloseWrite()
			_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
			if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%q: the connection stays open", garbage)
			}
			_ = conn.Close()
		}
		reach(t, a, b, beat)
	})
}

func TestDeadProcessIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := pair(t)
		reach(t, a, b, beat)
		reach(t, b, a, raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: 2, To: 1})
		began := time.Now()
		b.Close()
		if id := <-a.gone; id != 2 {
			t.Fatalf("%d is gone", id)
		}
		if took := time.Since(began); took > 20*time.Millisecond {
			t.Errorf("noticed after %v", took)
		}
		c.listen(2, c.addrs[2])
		again := c.start(2, nil)
		reach(t, a, again, beat)
		if len(a.gone) > 0 {
			t.Error("one death was reported twice")
		}
	})
}

// A removed node that its peers reject retries less and less often, and logs the error once.
func TestRejectedNodeBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 2)
		var refused atomic.Bool
		var attempts atomic.Int32
		many := make(chan struct{})
		var book lockedBuffer
		a := c.start(1, func(cfg *Config) {
			connect := cfg.Dial
			cfg.Logger = slog.New(slog.NewTextHandler(&book, nil))
			cfg.Dial = func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
				if !refused.Load() {
					return connect(ctx, id, addr)
				}
				n := attempts.Add(1)
				if n == 20 {
					close(many)
				}
				return nil, fmt.Errorf("connect from port %d: %w", n, []error{io.EOF, syscall.ECONNRESET}[n/2%2])
			}
		})
		b := c.start(2, nil)
		reach(t, a, b, beat)
		reach(t, a, b, bulk)
		began := time.Now()
		refused.Store(true)
		b.Close()
		<-many
		// Each of the two connections makes ten attempts, initially 5 ms apart, with the pause
		// growing by half each time.
		if took := time.Since(began); took < 300*time.Millisecond {
			t.Errorf("20 attempts took %v", took)
		}
		if n := strings.Count(book.String(), "cannot connect"); n > 4 {
			t.Errorf("%d lines about two reasons:\n%s", n, book.String())
		}
	})
}

// lockedBuffer is a log that several goroutines write.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// A peer that was never connected is not reported as dead.
func TestAbsentPeerIsNotGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 2)
		c.ports[2].close()
		a := c.start(1, nil)
		for deadline := time.Now().Add(time.Minute); len(a.unreachable) == 0 && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
			a.group.Send([]raftpb.Message{bulk})
		}
		if len(a.unreachable) == 0 {
			t.Error("messages to an unreachable peer are not reported as lost")
		}
		if len(a.gone) > 0 {
			t.Error("a peer that was never there is reported as dead")
		}
	})
}

func TestSlowPeerDoesNotBlock(t *testing.T) {
	c := newCluster(t, 1, 2)
	c.userTimeout = time.Hour // the receiver may pause
	a, b := c.start(1, nil), c.start(2, nil)
	reach(t, a, b, bulk)
	drain(b.received)
	stuck := make(chan struct{})
	var once sync.Once
	release := func() { once.Do(func() { close(stuck) }) }
	defer release()
	slow := &stuckHandler{recorder: b.recorder, stuck: stuck}
	b.Transport.Join(1, 2, slow)
	m := bulk
	m.Entries = []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 8<<20)}}
	for range 40 { // 320 MiB: more than the queue and the sockets can hold
		a.group.Send([]raftpb.Message{m})
	}
	if len(a.unreachable) == 0 {
		t.Error("what was dropped was not reported")
	}
	// Heartbeats have a connection of their own.
	b.Transport.Join(1, 2, b)
	drain(b.received)
	reach(t, a, b, beat)
	release()
}

type stuckHandler struct {
	*recorder
	stuck chan struct{}
}

func (h *stuckHandler) Receive([]raftpb.Message) { <-h.stuck }

func TestSnapshotStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := pair(t)
		data := seed.Bytes(t, 3<<20)
		b.snapshot = func(_ context.Context, from MemberID, s Stream) error {
			var got []byte
			for len(got) < len(data) {
				f, err := s.Receive()
				if err != nil {
					return err
				}
				got = append(got, f...)
			}
			answer := "same"
			if !bytes.Equal(got, data) || from != 1 {
				answer = "different"
			}
			return s.Send([]byte(answer))
		}
		s, err := a.group.OpenSnapshot(t.Context(), 2)
		if err != nil {
			t.Fatal(err)
		}
		for c := range slices.Chunk(data, 256<<10) {
			if err := s.Send(c); err != nil {
				t.Fatal(err)
			}
		}
		if answer, err := s.Receive(); string(answer) != "same" {
			t.Errorf("answer %q, %v", answer, err)
		}
		if err := s.Send(make([]byte, MaxStreamFrameBytes+1)); err == nil {
			t.Error("a frame that is too large was sent")
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestSnapshotEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, _ := pair(t)
		b.snapshot = func(_ context.Context, _ MemberID, s Stream) error {
			_, err := s.Receive()
			return err
		}
		ctx, cancel := context.WithCancel(t.Context())
		s, err := a.group.OpenSnapshot(ctx, 2)
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		if _, err := s.Receive(); err == nil {
			t.Error("a stream outlives its context")
		}
		_ = s.Close()
	})
}

func heartbeat(from, to uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.MsgHeartbeat, From: from, To: to, Term: 1}
}

func TestPeersAreAddedAndRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 2, 3)
		two := map[uint64]string{1: c.addrs[1], 2: c.addrs[2]}
		only := func(cfg *Config) { cfg.Peers = two }
		a := c.start(1, only)
		b := c.start(2, only)
		d := c.start(3, nil)
		reach(t, a, b, beat)
		if _, err := a.group.OpenSnapshot(t.Context(), 3); !errors.Is(err, ErrUnknownPeer) {
			t.Errorf("snapshot for an unknown peer: %v", err)
		}
		a.SetPeers(c.addrs)
		reach(t, a, d, heartbeat(1, 3))
		reach(t, d, a, heartbeat(3, 1))
		reach(t, a, b, beat)

		// Both directions close when one side removes the other, and the peer is not reported as
		// dead.
		d.snapshot = func(_ context.Context, _ MemberID, s Stream) error {
			_, err := s.Receive()
			return err
		}
		s, err := a.group.OpenSnapshot(t.Context(), 3)
		if err != nil {
			t.Fatal(err)
		}
		p, q := a.peer(3), d.peer(1)
		a.SetPeers(two)
		if _, err := s.Receive(); err == nil {
			t.Error("a snapshot outlives the peer that it is for")
		}
		eventually(t, func() bool { return p.inbound.Load() == 0 && q.inbound.Load() == 0 })
		drain(d.unreachable)
		eventually(t, func() bool {
			d.group.Send([]raftpb.Message{{Type: raftpb.MsgApp, From: 3, To: 1, Term: 1}})
			return len(d.unreachable) > 0
		})
		drain(a.received)
		a.group.Send([]raftpb.Message{heartbeat(1, 3)}) // to a node that is not a peer
		d.group.Send([]raftpb.Message{heartbeat(3, 1)})
		reach(t, a, b, beat)
		if len(a.received)+len(a.gone)+len(d.gone) > 0 {
			t.Error("something came from a peer that was removed, or it counts as dead")
		}
		// The peer may be added again.
		a.SetPeers(c.addrs)
		reach(t, d, a, heartbeat(3, 1))
	})
}

func TestPeerMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := pair(t)
		reach(t, a, b, beat)
		reach(t, a, b, bulk) // a lane that connects later would report the death again
		b.Close()
		<-a.gone
		c.listen(2, "127.0.0.1:0")
		again := c.start(2, nil)
		a.SetPeers(c.addrs)
		reach(t, a, again, beat)
		reach(t, a, again, bulk)

		// Also move the peer while it is still connected at its old address. A refusal at the new,
		// unused address says nothing about its process.
		silent := platformtest.Listen(c.ctx, t, "127.0.0.1:0")
		silent.Close()
		p := again.peer(1)
		a.SetPeers(map[uint64]string{2: silent.Addr().String()})
		eventually(t, func() bool { return p.inbound.Load() == 0 })
		if len(a.gone) > 0 {
			t.Error("a peer that moves counts as dead")
		}
		a.SetPeers(c.addrs)
		reach(t, a, again, beat)
	})
}

// TestPeerIsElsewhere gives the other nodes a wrong address for a node. They must find it at the
// address that its connections come from.
func TestPeerIsElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 2)
		_, port, err := net.SplitHostPort(c.addrs[2])
		if err != nil {
			t.Fatal(err)
		}
		a := c.start(1, func(cfg *Config) { cfg.Peers = map[uint64]string{2: net.JoinHostPort("127.0.0.99", port)} })
		b := c.start(2, nil)
		reach(t, a, b, beat)
		reach(t, a, b, bulk)
		b.snapshot = func(_ context.Context, _ MemberID, s Stream) error {
			_, err := s.Receive()
			return err
		}
		s, err := a.group.OpenSnapshot(t.Context(), 2)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

// eventually polls for a condition that no event signals.
func eventually(t *testing.T, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it does not become true")
		}
	}
}

func TestConfigIsChecked(t *testing.T) {
	for _, cfg := range []Config{{}, {ID: 1}, {Dial: new(cluster).dialer(nil)}} {
		if _, err := New(cfg, nil); err == nil {
			t.Errorf("%+v is accepted", cfg)
		}
	}
}

func TestWelcome(t *testing.T) {
	for _, c := range []struct {
		in    hello
		known bool
		want  refusal
	}{
		{hello{protocolVersion, byte(kindBulk), 1, 2}, true, accepted},
		{hello{protocolVersion, byte(kindBulk)}, false, refusedUnknown},
		{hello{protocolVersion + 1, byte(kindBulk)}, true, refusedVersion},
		{hello{protocolVersion, 9}, true, refusedVersion},
	} {
		a, b := net.Pipe()
		var answer hello
		var dialer sync.WaitGroup
		dialer.Go(func() {
			_, _ = a.Write(c.in[:])
			_, _ = a.Read(answer[:])
		})
		_, err := welcome(b, c.known)
		dialer.Wait()
		if refusal(answer[1]) != c.want || (err == nil) != (c.want == accepted) {
			t.Errorf("%+v: answered %v, %v", c, answer, err)
		}
	}
}

// TestGenerations checks that messages from or to an earlier generation of a member do not reach
// the current generation.
func TestGenerations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, generation := range []uint32{0, 1, 1<<24 - 1} {
			if id := MemberOf(1<<32|7, generation); id.Node() != 1<<32|7 {
				t.Errorf("part %d of a node is member %d, on node %d", generation, id, id.Node())
			}
		}
		a, b, _ := pair(t)
		was, is := MemberOf(2, 3), MemberOf(2, 4)
		b.Join(1, is, b)
		m := beat
		m.To = uint64(is)
		reach(t, a, b, m)
		installed := make(chan MemberID, 1)
		b.snapshot = func(_ context.Context, from MemberID, s Stream) error {
			installed <- from
			return s.Send([]byte("welcome"))
		}
		for _, tt := range []struct {
			to   MemberID
			want bool
		}{{was, false}, {2, false}, {is, true}} {
			s, err := a.group.OpenSnapshot(t.Context(), tt.to)
			if err != nil {
				t.Fatal(err)
			}
			_, err = s.Receive()
			if (err == nil) != tt.want || len(installed) > 0 != tt.want {
				t.Errorf("a snapshot to member %d: %v", tt.to, err)
			}
			_ = s.Close()
		}
		if from := <-installed; from != 1 {
			t.Errorf("the snapshot came from %d", from)
		}
	})
}
