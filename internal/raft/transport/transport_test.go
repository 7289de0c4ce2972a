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
	snapshot    func(ctx context.Context, from MemberID, stream Stream) error
}

func newRecorder() *recorder {
	return &recorder{
		received:    make(chan raftpb.Message, 10000),
		gone:        make(chan uint64, 10000),
		unreachable: make(chan uint64, 10000),
	}
}

func (r *recorder) Receive(msgs []raftpb.Message) {
	for _, msg := range msgs {
		r.received <- msg
	}
}
func (r *recorder) PeerGone(id uint64) { r.gone <- id }
func (r *recorder) Unreachable(id uint64) {
	select {
	case r.unreachable <- id:
	default:
	}
}
func (r *recorder) ReceiveSnapshot(ctx context.Context, from MemberID, stream Stream) error {
	return r.snapshot(ctx, from, stream)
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

// checkGoroutines fails the test if it leaves goroutines behind.
func checkGoroutines(t testing.TB) {
	before := runtime.NumGoroutine()
	t.Cleanup(func() {
		for deadline := time.Now().Add(time.Minute); runtime.NumGoroutine() > before; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(deadline) {
				buf := make([]byte, 1<<20)
				t.Errorf("goroutines leaked: %d before the test, %d after:\n%s",
					before, runtime.NumGoroutine(), buf[:runtime.Stack(buf, true)])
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
	if !wait.InVirtualTime() { // a bubble checks this itself
		checkGoroutines(t)
	}

	network := &cluster{
		ctx:     platformtest.Local(t),
		Cluster: identitytest.New(t),
		t:       t,
		ports:   make(map[uint64]*port),
		addrs:   make(map[uint64]string),
	}
	for _, id := range nodes {
		network.listen(id, "127.0.0.1:0")
	}
	return network
}

func (c *cluster) listen(id uint64, addr string) {
	c.t.Helper()
	listener := platformtest.Listen(c.ctx, c.t, addr)
	creds := c.Node(id)
	paths := link.NewPaths(quiet, nil /* meter */)
	mux := link.Listen(listener, creds, link.Options{Logger: quiet, Paths: paths})
	nodePort := &port{ln: mux.Listener(link.ProtoRaft), creds: creds, paths: paths}

	served := make(chan error)
	go func() { served <- mux.Serve(context.Background()) }()
	nodePort.close = sync.OnceFunc(func() {
		_ = mux.Close()
		if err := <-served; err != nil {
			c.t.Error(err)
		}
	})
	c.t.Cleanup(nodePort.close)

	c.ports[id] = nodePort
	c.addrs[id] = listener.Addr().String()
}

func (c *cluster) start(id uint64, tweak func(*Config)) *node {
	c.t.Helper()
	nodePort := c.ports[id]
	d := &link.Dialer{Creds: nodePort.creds, Paths: nodePort.paths, UserTimeout: c.userTimeout}
	cfg := Config{
		ID:           id,
		Peers:        c.addrs,
		Dial:         c.dialWith(d.Dial),
		DialFullSize: c.dialWith(d.DialFullSize),
		Paths:        nodePort.paths,
		Logger:       quiet,
		RedialMin:    5 * time.Millisecond,
	}
	if tweak != nil {
		tweak(&cfg)
	}

	tr, err := New(cfg, nodePort.ln)
	if err != nil {
		c.t.Fatal(err)
	}

	n := &node{Transport: tr, recorder: newRecorder(), port: nodePort}
	n.group = tr.Join(1, MemberID(id), n)
	c.t.Cleanup(n.Close)
	return n
}

func (c *cluster) dialer(
	creds *identity.Credentials,
) func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
	return c.dialWith((&link.Dialer{Creds: creds}).Dial)
}

func (c *cluster) dialWith(
	dial func(ctx context.Context, addr string, node uint64, proto string) (*link.Conn, error),
) dialFunc {
	return func(ctx context.Context, id uint64, addr string) (*link.Conn, error) {
		return dial(platform.With(ctx, platform.From(c.ctx)), addr, id, link.ProtoRaft)
	}
}

func pair(t *testing.T) (first, second *node, network *cluster) {
	t.Helper()
	network = newCluster(t, 1, 2)
	first = network.start(1, nil)
	second = network.start(2, nil)
	return first, second, network
}

// marks numbers the calls of reach.
var marks atomic.Uint64

// reach resends a message until it arrives. Duplicates may arrive at any later time, so each call
// marks its own messages.
func reach(t testing.TB, from, to *node, msg raftpb.Message) {
	t.Helper()
	msg.Commit = marks.Add(1)
	again := time.NewTicker(5 * time.Millisecond)
	defer again.Stop()

	from.group.Send([]raftpb.Message{msg})
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		select {
		case got := <-to.received:
			if got.Commit == msg.Commit {
				return
			}
		case <-again.C:
			from.group.Send([]raftpb.Message{msg})
		}
	}
	t.Fatalf("no %v has arrived within a minute", msg.Type)
}

// next returns the next message that was not sent by reach.
func (r *recorder) next(t testing.TB) raftpb.Message {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		select {
		case msg := <-r.received:
			if msg.Commit == 0 {
				return msg
			}
		case <-limit:
			t.Fatal("no message has arrived within a minute")
		}
	}
}

var (
	beat = raftpb.Message{Type: raftpb.MsgHeartbeat, From: 1, To: 2, Term: 1}
	bulk = raftpb.Message{
		Type:    raftpb.MsgApp,
		From:    1,
		To:      2,
		Term:    1,
		Entries: []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 100000)}},
	}
)

func TestMessagesArriveInOrder(t *testing.T) {
	network := newCluster(t, 1, 2)
	network.userTimeout = time.Hour // the receiver may pause
	first := network.start(1, nil)
	second := network.start(2, nil)
	reach(t, first, second, bulk)

	for i := range uint64(200) {
		msg := bulk
		msg.Index = i
		msg.Entries = []raftpb.Entry{{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 50000)}}
		first.group.Send([]raftpb.Message{msg})
	}

	for i := range uint64(200) {
		msg := second.next(t)
		if msg.Index != i || len(msg.Entries) != 1 || msg.Entries[0].Data[49999] != byte(i) {
			t.Fatalf("message %d has the index %d and %d entries, want its own index, and one entry filled with it",
				i, msg.Index, len(msg.Entries))
		}
	}
}

// drain discards values until none has come for 50 ms.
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
		tweak func(network *cluster, cfg *Config) // applied to node 1, which connects to node 2
		want  error
	}{
		"another cluster": {
			func(network *cluster, cfg *Config) { cfg.Dial = network.dialer(identitytest.New(network.t).Node(1)) },
			identity.ErrForeign,
		},
		// It connects, but cannot speak for node 3.
		"another number": {func(_ *cluster, cfg *Config) { cfg.ID = 3 }, nil},
		"no peer": {func(network *cluster, cfg *Config) {
			cfg.ID = 4
			cfg.Dial = network.dialer(network.Node(4))
		}, refusedUnknown},
		"administrator": {
			func(network *cluster, cfg *Config) { cfg.Dial = network.dialer(network.Admin("ada")) },
			identity.ErrRefused,
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := newCluster(t, 1, 2, 3)
				second := network.start(2, nil)
				first := network.start(1, func(cfg *Config) { test.tweak(network, cfg) })
				first.group.member = MemberID(first.group.transport.cfg.ID)

				if _, err := first.group.OpenSnapshot(context.Background(), 2); !errors.Is(err, test.want) {
					t.Errorf("dialing fails with %v, want %v", err, test.want)
				}

				own := beat
				own.From = first.group.transport.cfg.ID
				first.group.Send([]raftpb.Message{own})
				select {
				case msg := <-second.received:
					t.Errorf("got %v, want no message from an unauthenticated peer", msg)
				case <-time.After(50 * time.Millisecond):
				}
			})
		})
	}
}

func TestGarbageEndsAConnectionOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, network := pair(t)
		inputs := []string{
			"GET / HTTP/1.1\r\n\r\n", "HFT\x03", string(make([]byte, 1000)), "HFT\x63" + string(make([]byte, 200)),
		}
		for _, garbage := range inputs {
			conn, err := network.dialer(network.ports[1].creds)(t.Context(), 2, network.addrs[2])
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

		reach(t, first, second, beat)
	})
}

func TestDeadProcessIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, network := pair(t)
		reach(t, first, second, beat)
		reach(t, second, first, raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: 2, To: 1})

		began := time.Now()
		second.Close()
		if id := <-first.gone; id != 2 {
			t.Fatalf("node %d is reported as gone, want 2", id)
		}
		if took := time.Since(began); took > 20*time.Millisecond {
			t.Errorf("the death was noticed after %v, want at most 20ms", took)
		}

		network.listen(2, network.addrs[2])
		again := network.start(2, nil)
		reach(t, first, again, beat)
		if len(first.gone) > 0 {
			t.Error("one death was reported twice")
		}
	})
}

// A removed node that its peers reject retries less and less often, and logs the error once.
func TestRejectedNodeBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newCluster(t, 1, 2)
		var refused atomic.Bool
		var attempts atomic.Int32
		many := make(chan struct{})
		var book lockedBuffer
		first := network.start(1, func(cfg *Config) {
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
		second := network.start(2, nil)
		reach(t, first, second, beat)
		reach(t, first, second, bulk)

		began := time.Now()
		refused.Store(true)
		second.Close()
		<-many

		// Each of the two connections makes ten attempts, initially 5 ms apart, with the pause
		// growing by half each time.
		if took := time.Since(began); took < 300*time.Millisecond {
			t.Errorf("20 attempts took %v, want at least 300ms", took)
		}
		if n := strings.Count(book.String(), "cannot connect"); n > 4 {
			t.Errorf("the log has %d lines about two reasons, want at most 4:\n%s", n, book.String())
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
		network := newCluster(t, 1, 2)
		network.ports[2].close()
		first := network.start(1, nil)

		deadline := time.Now().Add(time.Minute)
		for len(first.unreachable) == 0 && time.Now().Before(deadline) {
			first.group.Send([]raftpb.Message{bulk})
			time.Sleep(time.Millisecond)
		}

		if len(first.unreachable) == 0 {
			t.Error("messages to an unreachable peer are not reported as lost")
		}
		if len(first.gone) > 0 {
			t.Error("a peer that was never there is reported as dead")
		}
	})
}

func TestSlowPeerDoesNotBlock(t *testing.T) {
	network := newCluster(t, 1, 2)
	network.userTimeout = time.Hour // the receiver may pause
	first := network.start(1, nil)
	second := network.start(2, nil)
	reach(t, first, second, bulk)
	drain(second.received)

	stuck := make(chan struct{})
	var once sync.Once
	release := func() { once.Do(func() { close(stuck) }) }
	defer release()
	slow := &stuckHandler{recorder: second.recorder, stuck: stuck}
	second.Join(1, 2, slow)

	msg := bulk
	msg.Entries = []raftpb.Entry{{Index: 1, Term: 1, Data: make([]byte, 8<<20)}}
	for range 40 { // 320 MiB: more than the queue and the sockets can hold
		first.group.Send([]raftpb.Message{msg})
	}
	if len(first.unreachable) == 0 {
		t.Error("what was dropped was not reported")
	}

	// Heartbeats have a connection of their own.
	second.Join(1, 2, second)
	drain(second.received)
	reach(t, first, second, beat)
	release()
}

type stuckHandler struct {
	*recorder
	stuck chan struct{}
}

func (h *stuckHandler) Receive([]raftpb.Message) { <-h.stuck }

func TestSnapshotStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, _ := pair(t)
		data := seed.Bytes(t, 3<<20)
		second.snapshot = func(_ context.Context, from MemberID, stream Stream) error {
			var got []byte
			for len(got) < len(data) {
				f, err := stream.Receive()
				if err != nil {
					return err
				}
				got = append(got, f...)
			}
			answer := "same"
			if !bytes.Equal(got, data) || from != 1 {
				answer = "different"
			}
			return stream.Send([]byte(answer))
		}

		stream, err := first.group.OpenSnapshot(t.Context(), 2)
		if err != nil {
			t.Fatal(err)
		}
		for c := range slices.Chunk(data, 256<<10) {
			if err := stream.Send(c); err != nil {
				t.Fatal(err)
			}
		}

		if answer, err := stream.Receive(); string(answer) != "same" {
			t.Errorf("the receiver answers %q, %v; want \"same\"", answer, err)
		}

		if err := stream.Send(make([]byte, MaxStreamFrameBytes+1)); err == nil {
			t.Error("a frame that is too large was sent")
		}
		if err := stream.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestSnapshotEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, _ := pair(t)
		second.snapshot = func(_ context.Context, _ MemberID, stream Stream) error {
			_, err := stream.Receive()
			return err
		}

		ctx, cancel := context.WithCancel(t.Context())
		stream, err := first.group.OpenSnapshot(ctx, 2)
		if err != nil {
			t.Fatal(err)
		}

		cancel()
		if _, err := stream.Receive(); err == nil {
			t.Error("a stream outlives its context")
		}
		_ = stream.Close()
	})
}

func heartbeat(from, to uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.MsgHeartbeat, From: from, To: to, Term: 1}
}

func TestPeersAreAddedAndRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newCluster(t, 1, 2, 3)
		two := map[uint64]string{1: network.addrs[1], 2: network.addrs[2]}
		only := func(cfg *Config) { cfg.Peers = two }
		first := network.start(1, only)
		second := network.start(2, only)
		third := network.start(3, nil)
		reach(t, first, second, beat)
		if _, err := first.group.OpenSnapshot(t.Context(), 3); !errors.Is(err, ErrUnknownPeer) {
			t.Errorf("snapshot for an unknown peer: got %v, want ErrUnknownPeer", err)
		}

		first.SetPeers(network.addrs)
		reach(t, first, third, heartbeat(1, 3))
		reach(t, third, first, heartbeat(3, 1))
		reach(t, first, second, beat)

		// Both directions close when one side removes the other, and the peer is not reported as
		// dead.
		third.snapshot = func(_ context.Context, _ MemberID, stream Stream) error {
			_, err := stream.Receive()
			return err
		}
		stream, err := first.group.OpenSnapshot(t.Context(), 3)
		if err != nil {
			t.Fatal(err)
		}

		p := first.peer(3)
		q := third.peer(1)
		first.SetPeers(two)
		if _, err := stream.Receive(); err == nil {
			t.Error("a snapshot outlives the peer that it is for")
		}
		eventually(t, func() bool { return p.inboundConns.Load() == 0 && q.inboundConns.Load() == 0 })

		drain(third.unreachable)
		eventually(t, func() bool {
			third.group.Send([]raftpb.Message{{Type: raftpb.MsgApp, From: 3, To: 1, Term: 1}})
			return len(third.unreachable) > 0
		})

		drain(first.received)
		first.group.Send([]raftpb.Message{heartbeat(1, 3)}) // to a node that is not a peer
		third.group.Send([]raftpb.Message{heartbeat(3, 1)})
		reach(t, first, second, beat)
		if len(first.received)+len(first.gone)+len(third.gone) > 0 {
			t.Error("something came from a peer that was removed, or it counts as dead")
		}

		// The peer may be added again.
		first.SetPeers(network.addrs)
		reach(t, third, first, heartbeat(3, 1))
	})
}

func TestPeerMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, network := pair(t)
		reach(t, first, second, beat)
		reach(t, first, second, bulk) // a lane that connects later would report the death again
		second.Close()
		<-first.gone

		network.listen(2, "127.0.0.1:0")
		again := network.start(2, nil)
		first.SetPeers(network.addrs)
		reach(t, first, again, beat)
		reach(t, first, again, bulk)

		// Also move the peer while it is still connected at its old address. A refusal at the new,
		// unused address says nothing about its process.
		silent := platformtest.Listen(network.ctx, t, "127.0.0.1:0")
		silent.Close()
		p := again.peer(1)
		first.SetPeers(map[uint64]string{2: silent.Addr().String()})
		eventually(t, func() bool { return p.inboundConns.Load() == 0 })
		if len(first.gone) > 0 {
			t.Error("a peer that moves counts as dead")
		}

		first.SetPeers(network.addrs)
		reach(t, first, again, beat)
	})
}

// TestPeerIsElsewhere gives the other nodes a wrong address for a node. They must find it at the
// address that its connections come from.
func TestPeerIsElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := newCluster(t, 1, 2)
		_, port, err := net.SplitHostPort(network.addrs[2])
		if err != nil {
			t.Fatal(err)
		}

		first := network.start(1, func(cfg *Config) {
			cfg.Peers = map[uint64]string{2: net.JoinHostPort("127.0.0.99", port)}
		})
		second := network.start(2, nil)
		reach(t, first, second, beat)
		reach(t, first, second, bulk)

		second.snapshot = func(_ context.Context, _ MemberID, stream Stream) error {
			_, err := stream.Receive()
			return err
		}
		stream, err := first.group.OpenSnapshot(t.Context(), 2)
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Close(); err != nil {
			t.Error(err)
		}
	})
}

// eventually polls for a condition that no event signals.
func eventually(t *testing.T, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the awaited condition is still false after a minute")
		}
	}
}

func TestConfigIsChecked(t *testing.T) {
	for _, cfg := range []Config{{}, {ID: 1}, {Dial: new(cluster).dialer(nil)}} {
		if _, err := New(cfg, nil); err == nil {
			t.Errorf("%+v is accepted, want an error", cfg)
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
			t.Errorf("%+v: answered %v, %v; want the answer %d, with an error unless it accepts",
				c, answer, err, c.want)
		}
	}
}

// TestGenerations checks that messages from or to an earlier generation of a member do not reach
// the current generation.
func TestGenerations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, generation := range []uint32{0, 1, 1<<24 - 1} {
			if id := MemberOf(1<<32|7, generation); id.Node() != 1<<32|7 {
				t.Errorf("generation %d of a node is member %d, on node %d; want node 1<<32|7",
					generation, id, id.Node())
			}
		}

		first, second, _ := pair(t)
		was, is := MemberOf(2, 3), MemberOf(2, 4)
		second.Join(1, is, second)
		msg := beat
		msg.To = uint64(is)
		reach(t, first, second, msg)

		installed := make(chan MemberID, 1)
		second.snapshot = func(_ context.Context, from MemberID, stream Stream) error {
			installed <- from
			return stream.Send([]byte("welcome"))
		}
		for _, tt := range []struct {
			to   MemberID
			want bool
		}{{was, false}, {2, false}, {is, true}} {
			stream, err := first.group.OpenSnapshot(t.Context(), tt.to)
			if err != nil {
				t.Fatal(err)
			}

			_, err = stream.Receive()
			if (err == nil) != tt.want || len(installed) > 0 != tt.want {
				t.Errorf("a snapshot to member %d: got %v, want accepted = %v", tt.to, err, tt.want)
			}
			_ = stream.Close()
		}

		if from := <-installed; from != 1 {
			t.Errorf("the snapshot came from %d, want 1", from)
		}
	})
}
