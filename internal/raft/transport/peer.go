package transport

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/link"
)

// peer is another node.
type peer struct {
	transport *Transport
	id        uint64
	// ctx is canceled when the transport closes or the node is no longer a peer.
	ctx    context.Context
	cancel context.CancelFunc
	addr   atomic.Pointer[string]

	control, bulk *lane
	// inboundConns counts the connections accepted from the peer.
	inboundConns atomic.Int32
	// accepted is signaled when inboundConns rises.
	accepted wait.Changes
	// acceptedLanes counts the accepted connections that carry messages.
	acceptedLanes atomic.Int32
	// side is the side connection accepted from the peer, or nil.
	side atomic.Pointer[incomingSide]
	// sourceIP is the address that the peer's connections come from.
	sourceIP atomic.Pointer[netip.Addr]
	// lastAddr is the address of the last connection to the peer. It is reset to nil when the peer
	// is reported gone.
	lastAddr atomic.Pointer[string]
	// lastDialRefused means that the last connection attempt was refused.
	lastDialRefused atomic.Bool
	// probing is set while peer.probe runs.
	probing atomic.Bool
	// lastIP is the IP address of the last successful connection.
	lastIP atomic.Pointer[netip.Addr]
	// state is nil before the first check.
	state atomic.Pointer[linkState]
}

func newPeer(t *Transport, id uint64, addr string) *peer {
	p := &peer{transport: t, id: id}
	p.ctx, p.cancel = context.WithCancel(t.ctx)
	p.addr.Store(&addr)
	p.control = newLane(p, kindControl, maxControlBytes)
	p.bulk = newLane(p, kindBulk, t.cfg.QueueBytes)
	return p
}

func (p *peer) address() string { return *p.addr.Load() }

// move reconnects to the peer at addr if its address has changed.
func (p *peer) move(addr string) {
	if p.address() == addr {
		return
	}

	p.addr.Store(&addr)
	p.lastIP.Store(nil)
	p.control.disconnect()
	p.bulk.disconnect()
}

// Limits of the queues for one peer. Raft has at most core.Config.InflightBytes of a group's
// entries in flight to a follower, so the bulk queue overflows only if many groups share a slow
// peer.
const (
	maxControlBytes   = 1 << 20
	DefaultQueueBytes = 128 << 20
)

// send queues a message. Entries and their acknowledgments have their own connection, so that they
// do not delay heartbeats and votes.
func (p *peer) send(group *Group, msg *raftpb.Message) {
	switch msg.Type {
	case raftpb.MsgApp, raftpb.MsgAppResp, MsgPassed:
		p.bulk.put(group, msg)
	case MsgPassOn:
		// An order may be for entries that the peer has had for a while, so it must not wait behind
		// large ones. After small ones, it saves both nodes a packet by sharing theirs.
		if p.bulk.holdsSmallWrite() {
			p.bulk.put(group, msg)
		} else {
			p.control.put(group, msg)
		}
	default:
		p.control.put(group, msg)
	}
}

// recordAddr records the address at which the peer was reached.
func (p *peer) recordAddr(where net.Addr) {
	if ip := platform.AddrPort(where).Addr(); ip.IsValid() {
		p.lastIP.Store(&ip)
	}
}

// fallbackAddr returns the address to try when a peer cannot be reached at addr: the source address
// of the peer's incoming connections. The peer may have moved, or may have been set up with a wrong
// address. The fallback avoids a deadlock, because the peer can correct its address only through
// the log, which cannot advance until the peer is reached.
func (p *peer) fallbackAddr(addr string) (string, bool) {
	from := p.sourceIP.Load()
	connectedToUs := from != nil && p.inboundConns.Load() != 0
	if !connectedToUs {
		return "", false
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", false
	}

	// There is nothing else to try if the connections come from the address that has failed.
	if ip, err := netip.ParseAddr(host); err == nil && ip.Unmap().WithZone("") == *from {
		return "", false
	}
	return net.JoinHostPort(from.String(), port), true
}

// awaitFallbackAddr is like fallbackAddr, but first waits until there is one or ctx is done.
func (p *peer) awaitFallbackAddr(ctx context.Context, addr string) (string, bool) {
	_ = p.accepted.Until(ctx, func() bool {
		_, ok := p.fallbackAddr(addr)
		return ok
	})
	return p.fallbackAddr(addr)
}

// onRefused records that a connection to the peer at addr was refused. If the peer was previously
// reached at that address and has no connections to this node left, its process is dead, and
// onRefused notifies all groups.
func (p *peer) onRefused(addr string) {
	lastAddr := p.lastAddr.Load()
	reachedThere := lastAddr != nil && *lastAddr == addr
	dead := reachedThere && p.inboundConns.Load() == 0
	if !dead {
		return
	}

	// Both lanes are refused, but only the first reports it.
	if first := p.lastAddr.CompareAndSwap(lastAddr, nil); !first {
		return
	}
	for _, group := range p.transport.allGroups() {
		group.handler.PeerGone(p.id)
	}
}

// lane is an outgoing connection to a peer that reconnects automatically.
type lane struct {
	peer           *peer
	kind           kind
	maxQueuedBytes int
	wake           chan struct{} // holds at most one token
	// unwrittenBytes is the size of the messages that write has taken from the queue and still
	// holds. drained is signaled when it falls.
	unwrittenBytes atomic.Int64
	drained        wait.Changes

	mu          sync.Mutex
	conn        *link.Conn // nil: not connected
	queue       []queuedMessage
	queuedBytes int
	// writing means that a goroutine is writing and will check the queue again afterwards.
	// hasUnsentData means that conn has buffered data that did not fit in the socket, which must be
	// sent before the queue.
	writing, hasUnsentData bool
	// reportedAt is when Unreachable was last called. It limits the calls to one per tick instead
	// of one per message.
	reportedAt time.Time
}

// connectedLocked reports whether the lane has a connection. l.mu must be held.
func (l *lane) connectedLocked() bool { return l.conn != nil }

type queuedMessage struct {
	group *Group
	msg   raftpb.Message
}

func newLane(p *peer, purpose kind, limit int) *lane {
	return &lane{peer: p, kind: purpose, maxQueuedBytes: limit, wake: make(chan struct{}, 1)}
}

// unreachableInterval is the minimum time between reports that a peer is unreachable.
const unreachableInterval = 20 * time.Millisecond

// queuedSize returns the bytes that a message counts as in a queue.
func queuedSize(msg *raftpb.Message) int {
	size := messageHeaderBytes + len(msg.Context)
	for i := range msg.Entries {
		size += descriptorBytes + len(msg.Entries[i].Data)
	}
	return size
}

// heldBytesLocked returns the size of the messages that the lane keeps in memory.
func (l *lane) heldBytesLocked() int { return l.queuedBytes + int(l.unwrittenBytes.Load()) }

func (l *lane) isHalfEmpty() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.heldBytesLocked() <= l.maxQueuedBytes/2
}

// holdsSmallWrite reports whether messages are queued that the next flush will write at once.
func (l *lane) holdsSmallWrite() bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	backlog := l.writing || l.hasUnsentData
	return !backlog && l.queuedBytes > 0 && l.queuedBytes < inlineBytes
}

// put queues a message, or drops it if there is no connection or the queue is full. The caller must
// then call flush.
func (l *lane) put(group *Group, msg *raftpb.Message) {
	size := queuedSize(msg)
	limit := l.maxQueuedBytes
	if msg.Type == raftpb.MsgAppResp {
		limit += maxControlBytes // The entries of some groups must not stop the commits of others.
	}

	l.mu.Lock()
	// An empty queue accepts any message, or one that exceeds the limit could never be sent.
	fits := l.queuedBytes == 0 || l.heldBytesLocked()+size <= limit
	if l.connectedLocked() && fits {
		l.queue = append(l.queue, queuedMessage{group: group, msg: *msg})
		l.queuedBytes += size
		large := l.kind == kindBulk && l.queuedBytes > smallPacketBytes
		l.mu.Unlock()

		if large {
			l.peer.transport.noteLargeSend()
		}
		return
	}

	// The message is dropped. Only the bulk lane reports that, because the report serves to make
	// Raft resend entries.
	now := time.Now()
	report := l.kind == kindBulk && now.Sub(l.reportedAt) >= unreachableInterval
	if report {
		l.reportedAt = now
	}
	l.mu.Unlock()

	if report {
		group.handler.Unreachable(l.peer.id)
	}
}

// inlineBytes is the most data that flush writes on the caller's goroutine. For more data, waking
// the lane's goroutine is cheaper than waiting for the kernel to copy it.
const inlineBytes = 64 << 10

// flush writes the queued messages directly if they are small and fit in the socket, and leaves the
// rest to the lane's goroutine. It never blocks. Writing directly avoids the cost of waking another
// goroutine for each message.
func (l *lane) flush() {
	l.mu.Lock()
	if !l.connectedLocked() || l.writing || len(l.queue) == 0 {
		l.mu.Unlock()
		return
	}
	if l.hasUnsentData || l.queuedBytes > inlineBytes {
		l.mu.Unlock()
		wait.Notify(l.wake)
		return
	}

	conn := l.conn
	msgs := l.queue
	l.queue = nil
	l.queuedBytes = 0
	l.writing = true
	l.mu.Unlock()

	done, err := conn.TryWrite(l.encode(msgs))
	clear(msgs)
	if err != nil {
		_ = conn.Close() // lane.use notices that the connection is closed
	}

	l.mu.Lock()
	l.writing = false
	if l.queue == nil {
		// Nothing was queued during the write, so the old array can be reused.
		l.queue = msgs[:0]
	}
	// The lane may have reconnected during the write.
	if l.conn == conn {
		l.hasUnsentData = !done
	}
	waiting := l.hasUnsentData || len(l.queue) > 0
	more := l.connectedLocked() && waiting
	l.mu.Unlock()

	if more {
		wait.Notify(l.wake)
	}
}

// beginWrite takes the queued messages and makes the caller the lane's only writer, until it calls
// end. It returns false if there is nothing to write or another goroutine is writing. The caller
// must first flush the connection's unsent data, and msgs is empty if there is only such data.
func (l *lane) beginWrite() (msgs []queuedMessage, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	idle := !l.hasUnsentData && len(l.queue) == 0
	if l.writing || idle {
		return nil, false
	}

	msgs = l.queue
	l.unwrittenBytes.Store(int64(l.queuedBytes))
	l.hasUnsentData = false
	l.queue = nil
	l.queuedBytes = 0
	l.writing = true
	return msgs, true
}

// endWrite finishes the write that begin has started.
func (l *lane) endWrite() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writing = false
	l.unwrittenBytes.Store(0)
	l.drained.Signal()
}

// setConn replaces the connection. It drops the queue, so that a restarted peer receives nothing
// that was meant for its previous process.
func (l *lane) setConn(conn *link.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.conn = conn
	l.hasUnsentData = false
	l.queue = nil
	l.queuedBytes = 0
}

// disconnect closes the connection so that run reconnects.
func (l *lane) disconnect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != nil {
		_ = l.conn.Close()
	}
}

// maxLoggedDialErrors is the maximum number of distinct connection errors that a lane logs between
// successful connections.
const maxLoggedDialErrors = 8

// refusalTimeout is how long a connection attempt may take before the refusal of the previous one
// no longer counts. The peer's process may have started, and be slow.
const refusalTimeout = time.Second

// run keeps the connection up until the peer's context ends.
func (l *lane) run() {
	t := l.peer.transport
	ctx := l.peer.ctx
	pause := t.cfg.RedialMin
	logged := make(map[string]bool) // errors logged since the last successful connection

	for ctx.Err() == nil {
		addr := l.peer.address()
		forgetRefusal := time.AfterFunc(refusalTimeout, func() { l.peer.lastDialRefused.Store(false) })
		conn, err := t.dialWithFallback(ctx, l.peer, t.cfg.Dial, addr, l.kind)
		forgetRefusal.Stop()
		refused := errors.Is(err, unix.ECONNREFUSED)
		l.peer.lastDialRefused.Store(refused)

		if err == nil {
			l.peer.recordAddr(conn.RemoteAddr())
			pause = t.cfg.RedialMin
			clear(logged)
			err = l.use(conn, addr)
			if ctx.Err() != nil {
				return
			}

			t.cfg.Logger.Info("lost connection to a peer", "peer", l.peer.id, "kind", l.kind.String(), "err", err)
			for _, group := range t.allGroups() {
				group.handler.Unreachable(l.peer.id)
			}
			// Redial immediately, because a refused connection is how a dead process is detected.
			continue
		}

		if refused {
			l.peer.onRefused(addr)
		} else if ctx.Err() == nil {
			l.logDialError(err, logged)
		}

		wait.Pause(ctx, pause)
		// Back off even if the peer was reachable a moment ago. If this node was removed, the peer
		// rejects it forever, and a dead process is still detected soon enough.
		pause = min(pause*3/2, t.cfg.RedialMax)
	}
}

// logDialError logs err and adds its cause to logged, unless logged has that cause or is full.
func (l *lane) logDialError(err error, logged map[string]bool) {
	why := rootCause(err)
	if logged[why] || len(logged) >= maxLoggedDialErrors {
		return
	}

	logged[why] = true
	logger := l.peer.transport.cfg.Logger
	logger.Warn("cannot connect to a peer", "peer", l.peer.id, "kind", l.kind.String(), "err", err)
}

// rootCause returns the text of the innermost error. The wrapping text contains port numbers, which
// differ on each attempt. Of joined errors, it follows the last.
func rootCause(err error) string {
	for {
		if joined, ok := err.(interface{ Unwrap() []error }); ok {
			all := joined.Unwrap()
			err = all[len(all)-1]
			continue
		}

		inner := errors.Unwrap(err)
		if inner == nil {
			return err.Error()
		}
		err = inner
	}
}

// errMoved means that a connection was closed because the peer's address changed.
var errMoved = errors.New("transport: the peer's address has changed")

// use sends queued messages on conn, a connection to addr, until it breaks. The peer never sends
// data on it, so a read returns only when the connection closes.
func (l *lane) use(conn *link.Conn, addr string) error {
	connCtx, connEnded := context.WithCancel(l.peer.ctx)
	split := &splitter{peer: l.peer, primary: conn, ctx: connCtx}

	broken := make(chan error, 1)
	var reader sync.WaitGroup
	reader.Go(func() {
		defer connEnded()

		var b [1]byte
		_, err := conn.Read(b[:])
		if err == nil {
			err = ErrBadFrame
		}
		broken <- err
	})
	defer reader.Wait()
	defer conn.Close()
	stopClose := context.AfterFunc(l.peer.ctx, func() { _ = conn.Close() })
	defer stopClose()

	l.setConn(conn)
	defer l.setConn(nil)
	// If the address changed before setConn, peer.move found no connection to close.
	if l.peer.address() != addr {
		return errMoved
	}

	// From now on, a refused connection to addr can mean that the peer's process has died.
	l.peer.lastAddr.Store(&addr)
	for {
		select {
		case err := <-broken:
			return err
		case <-l.wake:
		}

		if err := l.drain(conn, split); err != nil {
			return err
		}
	}
}

// drain writes to conn until nothing is left to write, or another goroutine is writing.
func (l *lane) drain(conn *link.Conn, split *splitter) error {
	for {
		msgs, ok := l.beginWrite()
		if !ok {
			return nil
		}

		// Data that conn holds from an inline write must go out first.
		if err := conn.Flush(); err != nil {
			l.endWrite()
			return err
		}

		err := l.write(conn, split, msgs)
		l.endWrite()
		if err != nil {
			return err
		}
	}
}

// encode returns the frames of msgs as the buffers of one write. It leaves out any message that
// cannot be encoded.
func (l *lane) encode(msgs []queuedMessage) [][]byte {
	var bufs [][]byte
	for i := range msgs {
		bufs, _ = l.appendFrame(bufs, &msgs[i])
	}
	return bufs
}

// appendFrame appends a message's frame to bufs, and also returns the frame's length. The length is
// 0 if the message cannot be encoded.
func (l *lane) appendFrame(bufs [][]byte, queued *queuedMessage) ([][]byte, int) {
	next, n, err := AppendFrame(bufs, queued.group.id, &queued.msg)
	if err != nil {
		l.peer.transport.cfg.Logger.Error("a message cannot be sent",
			"peer", l.peer.id, "type", queued.msg.Type.String(), "err", err)
		return bufs, 0
	}
	return next, n
}

// write sends messages with as few system calls as their size allows.
func (l *lane) write(conn *link.Conn, split *splitter, msgs []queuedMessage) error {
	const batchBytes = 1 << 20

	var bufs [][]byte
	bytes := 0
	for i := range msgs {
		start := len(bufs)
		var n int
		bufs, n = l.appendFrame(bufs, &msgs[i])
		bytes += n
		l.unwrittenBytes.Add(-int64(queuedSize(&msgs[i].msg)))
		msgs[i] = queuedMessage{} // The entries can be freed as soon as their batch is written.

		var err error
		side := split.sideFor(n)
		switch {
		case side != nil:
			err = side.write(conn, bufs, start, n)
		case bytes >= batchBytes || i == len(msgs)-1:
			err = conn.WriteBuffers(bufs)
		default:
			continue
		}
		if err != nil {
			return err
		}

		l.drained.Signal()
		bufs = bufs[:0]
		bytes = 0
	}
	return nil
}
