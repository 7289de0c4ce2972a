package transport

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/link"
)

// ErrUnknownPeer is returned for a node that is not a peer.
var ErrUnknownPeer = errors.New("transport: unknown peer")

// Handler receives a group's incoming traffic. Its methods must not block, except for
// ReceiveSnapshot. Receive may wait briefly for memory for entries, which slows down their sender.
type Handler interface {
	// Receive handles messages. Messages from one connection arrive in order. Receive must not
	// retain the slice.
	Receive(msgs []raftpb.Message)
	// Unreachable reports that messages to a node were lost.
	Unreachable(node uint64)
	// PeerGone reports that a node's process is dead: its connections closed and a new connection
	// was refused.
	PeerGone(node uint64)
	// ReceiveSnapshot receives a snapshot from a member. ctx is canceled when the transport closes.
	ReceiveSnapshot(ctx context.Context, from MemberID, s Stream) error
}

// Config describes a node's transport. ID and Dial must be set.
type Config struct {
	// ID is this node's ID. Peers maps the IDs of the other nodes to their addresses (host:port);
	// SetPeers changes them.
	ID    uint64
	Peers map[uint64]string
	// Dial connects to a node at an address and verifies the node's identity. If nothing is
	// listening there, the error must wrap ECONNREFUSED. Dial must time out by itself.
	Dial func(ctx context.Context, id uint64, addr string) (*link.Conn, error)
	// Paths, if not nil, tracks the health of the dialed and accepted connections, and the
	// transport polls it. DialFullSize must then also be set. It is like Dial, but always uses
	// full-size segments.
	Paths        *link.Paths
	DialFullSize func(ctx context.Context, id uint64, addr string) (*link.Conn, error)
	// Relayed means that all connections pass through third nodes, so that their source addresses
	// say nothing about where the peers are.
	Relayed bool
	// Pace is the node's meter. It may be nil.
	Pace *pace.Meter
	// QueueBytes bounds the entries that wait to be sent to one peer. The default is
	// DefaultQueueBytes.
	QueueBytes int
	// Logger defaults to slog.Default().
	Logger *slog.Logger
	// RedialMin and RedialMax bound the pause between connection attempts. The defaults are 20 ms
	// and 500 ms.
	RedialMin, RedialMax time.Duration
}

func (c Config) withDefaults() (Config, error) {
	if c.ID == 0 || c.Dial == nil {
		return c, errors.New("transport: Config.ID and Config.Dial are required")
	}
	if c.Paths != nil && c.DialFullSize == nil {
		return c, errors.New("transport: Config.DialFullSize is required when Config.Paths is set")
	}

	c.Logger = cmp.Or(c.Logger, slog.Default())
	c.QueueBytes = cmp.Or(c.QueueBytes, DefaultQueueBytes)
	c.RedialMin = cmp.Or(c.RedialMin, 20*time.Millisecond)
	c.RedialMax = cmp.Or(c.RedialMax, 500*time.Millisecond)
	return c, nil
}

// Transport connects a node to its peers.
type Transport struct {
	cfg       Config
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup
	listener  net.Listener
	busyBytes int // defaultBusyBytes, except in tests
	// peers is replaced as a whole, with mu held.
	peers atomic.Pointer[map[uint64]*peer]

	rejectedUnknown atomic.Bool   // see RejectedUnknown
	batchCalls      atomic.Int32  // calls of Together in progress
	maySplit        atomic.Bool   // see AllowSplitting
	lastSideID      atomic.Uint64 // of the accepted side connections
	// sentLarge is set, and wakeWatch signaled, when a message needs a large packet; see watch.
	sentLarge atomic.Bool
	wakeWatch chan struct{}

	mu     sync.Mutex
	groups map[uint64]*Group
	closed bool
}

// helloTimeout bounds the hello exchange, which is the last step of a handshake.
const helloTimeout = link.HandshakeTimeout

// New returns a transport that accepts connections on ln and connects to the peers. It takes
// ownership of ln, which must return authenticated connections (link.Conn). Groups may join at any
// time.
func New(cfg Config, ln net.Listener) (*Transport, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}

	t := &Transport{
		cfg:       cfg,
		listener:  ln,
		busyBytes: defaultBusyBytes,
		wakeWatch: make(chan struct{}, 1),
		groups:    make(map[uint64]*Group),
	}
	t.ctx, t.cancel = context.WithCancel(pace.With(context.Background(), cfg.Pace))
	t.peers.Store(&map[uint64]*peer{})

	t.SetPeers(cfg.Peers)
	t.wg.Go(t.acceptLoop)
	if cfg.Paths != nil {
		t.wg.Go(t.watch)
	}
	return t, nil
}

// SetPeers sets the nodes and their addresses; addrs may include this node. The transport connects
// to new nodes, closes the connections from and to removed nodes, and reconnects to nodes whose
// address has changed.
func (t *Transport) SetPeers(addrs map[uint64]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return
	}

	old := *t.peers.Load()
	next := make(map[uint64]*peer, len(addrs))
	for id, addr := range addrs {
		if id == t.cfg.ID {
			continue
		}
		p := old[id]
		if p == nil {
			p = newPeer(t, id, addr)
			t.wg.Go(p.control.run)
			t.wg.Go(p.bulk.run)
		} else {
			p.move(addr)
		}
		next[id] = p
	}
	t.peers.Store(&next)

	for id, p := range old {
		if next[id] == nil {
			p.cancel()
			if t.cfg.Paths != nil {
				t.cfg.Paths.Forget(id)
			}
		}
	}
}

// peer returns the peer with the given ID, or nil.
func (t *Transport) peer(id uint64) *peer { return (*t.peers.Load())[id] }

// Close closes all connections and waits for all goroutines, including those that receive
// snapshots.
func (t *Transport) Close() error {
	t.cancel()
	err := t.listener.Close()

	// From here on, SetPeers starts no goroutines that Wait could miss.
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()

	t.wg.Wait()
	return err
}

// Group is one Raft group's handle on the transport.
type Group struct {
	transport *Transport
	id        uint64
	member    MemberID
	handler   Handler
}

// Join registers h to receive a group's messages for member, which must be hosted on this node (see
// MemberID).
func (t *Transport) Join(group uint64, member MemberID, h Handler) *Group {
	g := &Group{transport: t, id: group, member: member, handler: h}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.groups[group] = g
	return g
}

// Leave stops delivery for the group, unless a later Join has replaced g.
func (g *Group) Leave() {
	g.transport.mu.Lock()
	defer g.transport.mu.Unlock()
	if g.transport.groups[g.id] == g {
		delete(g.transport.groups, g.id)
	}
}

func (t *Transport) group(id uint64) *Group {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.groups[id]
}

func (t *Transport) allGroups() []*Group {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.groups))
}

// Send queues messages for the nodes that host their destination members. It never blocks.
func (g *Group) Send(msgs []raftpb.Message) {
	peers := *g.transport.peers.Load()
	onlyBeats := true
	for i := range msgs {
		if p := peers[MemberID(msgs[i].To).Node()]; p != nil {
			p.send(g, &msgs[i])
		}
		onlyBeats = onlyBeats && isBeat(&msgs[i])
	}

	// Heartbeats can wait for a running call of Together, which flushes them when it returns.
	if onlyBeats && g.transport.batchCalls.Load() > 0 {
		return
	}
	for _, p := range peers {
		p.control.flush()
		p.bulk.flush()
	}
}

// AwaitRoom waits until at most half of the queue of entries for a member's node is in use. It
// fails if ctx ends first.
func (g *Group) AwaitRoom(ctx context.Context, to MemberID) error {
	target := g.transport.peer(to.Node())
	if target == nil {
		return nil // Send drops the messages.
	}
	return target.bulk.drained.Until(ctx, target.bulk.isHalfEmpty)
}

// OpenSnapshot connects to a member's node for sending a snapshot. The stream closes when ctx ends.
func (g *Group) OpenSnapshot(ctx context.Context, to MemberID) (Stream, error) {
	target := g.transport.peer(to.Node())
	if target == nil {
		return nil, fmt.Errorf("%w: %d", ErrUnknownPeer, to)
	}
	conn, err := g.transport.dialWithFallback(ctx, target, g.transport.cfg.Dial, target.address(), kindSnapshot)
	if err != nil {
		return nil, err
	}

	// The stream is closed when ctx ends or the peer is removed. Closing it unregisters both
	// callbacks.
	snapshot := newStream(conn, bufio.NewReader(conn))
	closeConn := snapshot.close
	stopOnCancel := context.AfterFunc(ctx, func() { _ = closeConn() })
	stopOnRemoval := context.AfterFunc(target.ctx, func() { _ = closeConn() })
	snapshot.close = func() error {
		stopOnCancel()
		stopOnRemoval()
		return closeConn()
	}

	// The first frame tells the receiving node which group and member the stream is for.
	route := raftpb.Message{Type: raftpb.MsgSnap, From: uint64(g.member), To: uint64(to)}
	if err := snapshot.Send(appendMessage(nil, g.id, &route)); err != nil {
		return nil, errors.Join(err, snapshot.Close())
	}
	return snapshot, nil
}

// dialFunc connects to a node.
type dialFunc func(ctx context.Context, id uint64, addr string) (*link.Conn, error)

// fallbackAfter is the head start of a peer's configured addresses, including its second one.
const fallbackAfter = 400 * time.Millisecond

// dialWithFallback connects to a peer at addr, falling back to the source address of the peer's own
// connections. An abandoned address takes seconds to fail, and a peer that has moved may be needed
// for a majority, so the fallback does not wait for that.
func (t *Transport) dialWithFallback(
	ctx context.Context, target *peer, connect dialFunc, addr string, purpose kind,
) (*link.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dialing, endDialing := context.WithCancel(ctx)
	defer endDialing()

	found := make(chan *link.Conn, 1)
	go func() {
		defer close(found)
		wait.Pause(dialing, fallbackAfter+t.cfg.Pace.Allowance())
		fallback, ok := target.awaitFallbackAddr(dialing, addr)
		if !ok || ctx.Err() != nil {
			return
		}
		if conn, err := t.dial(ctx, target, connect, fallback, purpose); err == nil {
			found <- conn
			cancel()
		}
	}()

	conn, err := t.dial(ctx, target, connect, addr, purpose)
	if err == nil {
		cancel()
		if spare := <-found; spare != nil {
			spare.Abort()
		}
		return conn, nil
	}

	endDialing()
	conn = <-found
	if conn == nil {
		// Callers judge the peer by what happened at its configured address.
		return nil, err
	}
	t.cfg.Logger.Warn("peer is not at its configured address; reached it at the address it connects from",
		"peer", target.id, "address", addr, "found", conn.RemoteAddr().String())
	return conn, nil
}

// dial connects to a peer at addr with connect, and announces purpose in the hello exchange. ctx
// bounds only the connecting; the hello has its own timeout. Both steps end early if the peer is
// removed or the transport closes.
func (t *Transport) dial(
	ctx context.Context, target *peer, connect dialFunc, addr string, purpose kind,
) (*link.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopCancel := context.AfterFunc(target.ctx, cancel)
	defer stopCancel()

	conn, err := connect(ctx, target.id, addr)
	if err != nil {
		return nil, err
	}

	// A deadline in the past interrupts the hello when the peer is removed or the transport closes.
	stop := context.AfterFunc(target.ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()

	if err := conn.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	if err := greet(conn, purpose); err != nil {
		return nil, errors.Join(fmt.Errorf("greet node %d at %s: %w", target.id, addr, err), conn.Close())
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
