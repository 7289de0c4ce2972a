package volumeserver

import (
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/tunnel"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/server/outage"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// clientConn is the gateway's view of a client connection. It is stored as the value of its
// rpc.Conn, so there is one per connection.
type clientConn struct {
	*rpc.Conn
	openedAt time.Time
	tunneled bool // see package tunnel
	// isRecorded is set once the connection is recorded in the replicated state. That happens on
	// its first request other than NULL; NULL requests do not count, because nodes send them
	// constantly as probes and any host may send them. Only the connection's reader uses this
	// field.
	isRecorded  bool
	lastRequest atomic.Int64 // time of the last request, in nanoseconds since the Unix epoch; 0 if none
	// answered is set once this connection's first reply has been passed to the report of a
	// takeover.
	answered   atomic.Bool
	slowness   atomic.Int32 // see noteRead
	reads      readQueue
	readsAside atomic.Int32 // unfinished reads that have gone to workers
	// lastAuth is the credential of the last call, whose memory the next may share (rpc.ParseCall).
	// Only the connection's reader uses it.
	lastAuth   rpc.Auth
	exportUses exportUses
}

// Each slow read raises a connection's slowness by slowStep, and each fast one lowers it by one.
const (
	slowRead    = 500 * time.Microsecond
	slowStep    = 16
	maxSlowness = 16 * slowStep
)

// noteRead updates the connection's slowness with the time that a read took. A read from memory is
// best served in the goroutine that reads the connection, but a read from the disk would hold up
// later requests there. Which kind comes next is unknown, but reads from the disk come in runs.
func (c *clientConn) noteRead(took time.Duration) {
	step := int32(-1)
	if took >= slowRead {
		step = slowStep
	}

	// A lost update does no harm.
	if slowness := c.slowness.Load() + step; slowness >= 0 {
		c.slowness.Store(min(slowness, maxSlowness))
	}
}

// readsSlowly reports whether the next read is likely to be slow. One slow read may be chance.
func (c *clientConn) readsSlowly() bool { return c.slowness.Load() > slowStep }

// keepsReadingSlowly reports whether more reads were slow than a pause of the process explains.
func (c *clientConn) keepsReadingSlowly() bool { return c.slowness.Load() > maxSlowness/2 }

// heardAt returns the time of the client's last request on this connection.
func (c *clientConn) heardAt() time.Time {
	if ns := c.lastRequest.Load(); ns != 0 {
		return time.Unix(0, ns)
	}
	return time.Time{}
}

// connOf returns the clientConn that was created when c was accepted.
func connOf(c *rpc.Conn) *clientConn { return c.Value().(*clientConn) }

// Ended implements serving.Conn.
func (c *clientConn) Ended() bool { return c.Err() != nil }

// Reply implements gateway.Conn. If the connection is gone, the reply is lost. The client then
// retries and is answered from the reply cache.
func (c *clientConn) Reply(record []byte) { _ = c.Send(record) }

// connections tracks the connections of a volume's clients.
type connections struct {
	environment
	volume   *volume.Volume
	gate     *gateway.Gateway
	serving  *serving.Server
	server   *rpc.Server
	network  *address.Host
	tls      *transportSecurity
	activity activityTracker
	arrivals *arrivals
	workers  *workerPool
	tracker  atomic.Pointer[outage.Tracker] // nil unless a takeover is being reported
}

// received records a request for the procedure proc. It is called in the connection's reader. The
// first request may have to wait, and must be dropped if the connection has ended meanwhile.
func (cs *connections) received(c *clientConn, proc uint32, at time.Time) (ended bool) {
	c.lastRequest.Store(at.UnixNano())
	if c.isRecorded || proc == procNull {
		return false
	}

	// Nothing can be recorded while the lease is lapsed. The next request retries.
	err := cs.record(c)
	c.isRecorded = err == nil
	return c.Ended()
}

// record records a new connection in the replicated state, so that the next leader can tickle its
// client. Only connections to an address that follows the leader are recorded.
func (cs *connections) record(c *clientConn) error {
	if !cs.atMovingAddress(c.Conn) {
		return nil
	}

	began := time.Now()
	leave := cs.arrivals.enter(c.RemoteAddr().Addr())
	// One batch of applied entries makes room for many connections at once.
	pace.TurnstileFrom(cs.ctx).Pass(c.RemoteAddr().Addr(), pace.ConnCost)

	// This goroutine is the reader, so nothing else notices that the client has given up.
	if time.Since(began) > pace.Tolerance && c.SocketError() != nil {
		c.Reset()
	}

	err := c.Err()
	if err == nil {
		err = cs.gate.RecordConn(c.RemoteAddr(), func() {
			address.ExpectTickle(c.NetConn())
			leave()
		})
	}
	if err != nil {
		leave()
	}
	return err
}

// opened prepares a client's connection before its first request.
func (cs *connections) opened(conn *rpc.Conn) {
	_, tunneled := conn.NetConn().(*tunnel.Conn)
	conn.SetValue(&clientConn{
		Conn:     conn,
		openedAt: time.Now(),
		tunneled: tunneled,
		reads:    readQueue{pool: cs.workers, conn: conn},
	})

	if cs.atMovingAddress(conn) {
		// If the address moved during a graceful close, the socket would linger. Once the address
		// is back, it would swallow the packets of a new connection from the same port, without a
		// reset.
		conn.ResetOnClose()
	}

	// A follower can still get connections if it held the address a moment ago.
	if !cs.serving.Admits() {
		conn.Reset()
	}
}

// closed cleans up after a client's connection, which has ended with err.
func (cs *connections) closed(conn *rpc.Conn, err error) {
	cs.tls.closed(conn, err)
	cs.serving.Closed(connOf(conn))
	cs.activity.end(conn.RemoteAddr().Addr(), connOf(conn).heardAt())

	unrecorded := !cs.serving.Admits() && cs.atMovingAddress(conn) && !cs.volume.HasClient(conn.RemoteAddr())
	if unrecorded {
		// The client connected while the log was not accepting entries, for example during a
		// transfer. The next leader does not know of it, so this node has to wake it.
		cs.network.TickleOrphan(conn.LocalAddr(), conn.RemoteAddr())
	}

	if !connOf(conn).isRecorded || !cs.atMovingAddress(conn) {
		return
	}
	if cs.ctx.Err() != nil {
		return // the clients of a stopping server stay recorded, so that the next leader wakes them
	}
	if cs.server.Connected(conn.RemoteAddr()) {
		return // it has reconnected from the same port, or uses another of the volume's addresses
	}

	// If this fails, the next leader merely sends an unnecessary tickle.
	_ = cs.gate.Command(volume.EntryClient, conn.RemoteAddr(), volume.ClientClosed)
}

// atMovingAddress reports whether c is connected to an address that follows the leader. Connections
// to a node's own address are lost with that node.
func (cs *connections) atMovingAddress(c *rpc.Conn) bool {
	isLocalEnd := func(m config.Mount) bool { return m.Addr.Addr() == c.LocalAddr().Addr() }
	return slices.ContainsFunc(cs.spec.Load().FloatingMounts(), isLocalEnd)
}
