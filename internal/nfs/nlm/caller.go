package nlm

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/limit"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// callTimeout limits one call to a client, and each step of connecting to it.
	callTimeout = 5 * time.Second
	// minBackoff and maxBackoff bound the delay between attempts to notify a client of a grant.
	minBackoff = time.Second
	maxBackoff = 10 * time.Second
	// defaultGrantTimeout is how long a granted lock is kept for a client that cannot be notified
	// and does not poll. It is three times the polling interval of Linux.
	defaultGrantTimeout = 90 * time.Second
	// contestedTimeout replaces the grant timeout once another request is waiting for the lock.
	// contestedPoll is the interval between checks for such a request.
	contestedTimeout = 400 * time.Millisecond
	contestedPoll    = 100 * time.Millisecond
	// maxCalls and maxAnswers limit the grants and replies in flight to one address, so that a
	// client that accepts connections but never responds does not delay others. Grants are few,
	// because lock waits are limited.
	maxCalls   = 2
	maxAnswers = 64
	// maxMessages limits the replies in flight to all clients. A client that misses a reply
	// retries.
	maxMessages = 1024
	// idleTimeout is the time after which unused connections are closed.
	idleTimeout = time.Minute
)

// CallerConfig configures a Caller.
type CallerConfig struct {
	Volume *volume.Volume
	// Propose sends a Command of Program through the log.
	Propose func(command []byte) error
	// From returns the addresses by which clients may know this server. Clients reject calls from
	// any other address.
	From func() []netip.Addr
	Log  *slog.Logger
	// MapperPort is the port of the clients' port mapper; 0 means 111.
	MapperPort uint16
}

// Caller sends the leader's callbacks to NFSv3 clients.
type Caller struct {
	cfg          CallerConfig
	p            *Program
	newGrants    chan struct{}
	messages     chan message
	inFlight     chan struct{} // holds a token for each reply in flight
	calls        *limit.Semaphores
	answers      *limit.Semaphores
	grantTimeout time.Duration
	// inherited holds the IDs of the grants that an earlier leader may already have delivered.
	inherited map[uint64]bool

	conns sync.WaitGroup // open connections
	mu    sync.Mutex
	peers map[route]*peer
	// missedGrants records when each request last lost its grant because its client was
	// unreachable.
	missedGrants map[request]time.Time
}

// request identifies a lock owner's wait across its retries.
type request struct{ addr, owner, handle string }

// route is the source and destination address of a call.
type route struct{ from, to netip.Addr }

// peer is a connection to a client's lock manager.
type peer struct {
	busy     chan struct{} // a lock with a cancelable wait; guards the following fields
	conn     *rpc.Conn
	lastUsed time.Time
	// udpPort and udpErr are the result of the last lookup, which holds until udpUntil.
	udpPort  uint16
	udpErr   error
	udpUntil time.Time
}

func (p *peer) release() { <-p.busy }

// NewCaller returns a Caller for the clients of p's volume. The Caller is active while Run is
// running. The node must already be the leader. Grants that exist at this point are delivered
// again, although an earlier leader may already have delivered them.
func NewCaller(p *Program, cfg CallerConfig) *Caller {
	cfg.MapperPort = cmp.Or(cfg.MapperPort, portmap.DefaultPort)
	c := &Caller{
		cfg: cfg, p: p, newGrants: make(chan struct{}, 1), messages: make(chan message, maxMessages),
		inFlight: make(chan struct{}, maxMessages), calls: limit.NewSemaphores(maxCalls), answers: limit.NewSemaphores(maxAnswers),
		grantTimeout: defaultGrantTimeout, inherited: make(map[uint64]bool), peers: make(map[route]*peer), missedGrants: make(map[request]time.Time),
	}
	for _, g := range p.locks.GrantsV3(cfg.Volume) {
		c.inherited[g.ID] = true
	}
	return c
}

// signal reports that there are new grants to deliver.
func (c *Caller) signal() { wait.Notify(c.newGrants) }

// answer queues the results of a _MSG call, unless the queue is full.
func (c *Caller) answer(m message) {
	select {
	case c.messages <- m:
	default:
	}
}

// Run calls clients until ctx is done.
func (c *Caller) Run(ctx context.Context) {
	c.p.caller.Store(c)
	defer c.p.caller.CompareAndSwap(c, nil)
	var work sync.WaitGroup
	defer func() {
		work.Wait()
		c.closeIdle(time.Time{})
		c.conns.Wait()
	}()
	known := make(map[uint64]bool)
	idle := time.NewTicker(idleTimeout)
	defer idle.Stop()
	for {
		before := known
		known = make(map[uint64]bool)
		for _, g := range c.p.locks.GrantsV3(c.cfg.Volume) {
			known[g.ID] = true
			if !before[g.ID] {
				wait.Go(ctx, &work, func() { c.deliver(ctx, &g, c.inherited[g.ID]) })
			}
		}
		if !c.wait(ctx, &work, idle.C) {
			return
		}
	}
}

// wait sends replies until there are new grants. It reports false when ctx is done.
func (c *Caller) wait(ctx context.Context, work *sync.WaitGroup, idle <-chan time.Time) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-c.newGrants:
			return true
		case now := <-idle:
			c.closeIdle(now.Add(-idleTimeout))
			c.forgetRemoved(now)
			c.mu.Lock()
			maps.DeleteFunc(c.missedGrants, func(_ request, at time.Time) bool { return now.Sub(at) > c.grantTimeout })
			c.mu.Unlock()
		case m := <-c.messages:
			c.sendAsync(ctx, work, &m)
		}
	}
}

// forgetRemoved releases unlinked files that only NFSv3 locks have kept alive for removedFileTTL,
// because their clients may be gone. Failures are retried on the next call.
func (c *Caller) forgetRemoved(now time.Time) {
	for _, ino := range c.p.locks.RemovedV3(c.cfg.Volume, now.Add(-removedFileTTL).UnixNano()) {
		if c.cfg.Propose(encodeCommand(commandForget, uint64(ino))) != nil {
			return
		}
	}
}

// sendAsync sends a reply in the background. If too many replies are in flight, it drops the reply
// and the client retries.
func (c *Caller) sendAsync(ctx context.Context, work *sync.WaitGroup, m *message) {
	if !c.answers.TryAcquire(m.to, 1) {
		return
	}
	select {
	case c.inFlight <- struct{}{}:
	default:
		c.answers.Release(m.to, 1)
		return
	}
	wait.Go(ctx, work, func() {
		defer func() { <-c.inFlight; c.answers.Release(m.to, 1) }()
		c.send(ctx, m)
	})
}

// outcome is the result of a call to a client.
type outcome int

const (
	undelivered outcome = iota // the call did not reach the client
	uncertain                  // the call may have reached the client
	refused                    // the client is not waiting for this lock, or does not expect a call from this address
	accepted
)

// deliver notifies a client of a grant, retrying until the notification arrives. If the client
// cannot have received the notification and does not poll, it is considered gone, and the lock goes
// to other clients. maybeDelivered is true if the client may have been notified earlier.
func (c *Caller) deliver(ctx context.Context, g *locks.V3Grant, maybeDelivered bool) {
	reach, stopTrying := context.WithTimeout(ctx, c.grantTimeout)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer stopTrying()
	// An owner that retries after losing a grant is alive but unreachable, for example behind a
	// firewall. Keep its grant until it polls; otherwise two such clients would starve each other.
	r := request{g.Addr, g.OH, g.Handle}
	c.mu.Lock()
	_, polls := c.missedGrants[r]
	delete(c.missedGrants, r)
	c.mu.Unlock()
	if !polls {
		wait.Go(ctx, &watcher, func() {
			wait.Pause(reach, contestedTimeout)
			for reach.Err() == nil && !c.p.locks.ContestedV3(c.cfg.Volume, g.ID) {
				wait.Pause(reach, contestedPoll)
			}
			stopTrying()
		})
	}
	for pause := minBackoff; ctx.Err() == nil && c.p.locks.GrantedV3(c.cfg.Volume, g.ID); pause = min(2*pause, maxBackoff) {
		until := reach
		if maybeDelivered {
			until = ctx // the client may be using the lock, so it is never revoked
		}
		if until.Err() != nil {
			c.cfg.Log.Warn("revoking a lock grant: the waiting client is unreachable", "client", g.Addr, "name", g.Name)
			c.mu.Lock()
			c.missedGrants[r] = time.Now()
			c.mu.Unlock()
			c.propose(ctx, commandRevokeGrant, g.ID)
			return
		}
		switch got := c.notifyGranted(ctx, until, g); {
		case got == accepted, got == refused && maybeDelivered:
			// A client that has already been notified refuses a second notification.
			c.propose(ctx, commandAckGrant, g.ID)
			return
		case got == uncertain:
			maybeDelivered, until = true, ctx
		}
		wait.Pause(until, pause)
	}
}

// propose retries a command until the log accepts it.
func (c *Caller) propose(ctx context.Context, kind byte, id uint64) {
	for c.cfg.Propose(encodeCommand(kind, id)) != nil {
		if !wait.Pause(ctx, minBackoff) {
			return
		}
	}
}

// notifyGranted calls NLM_GRANTED from each server address that the client may have mounted. Once
// the reach context is done, it stops trying to connect, but still waits for the reply to a call
// that was already sent.
func (c *Caller) notifyGranted(ctx, reach context.Context, g *locks.V3Grant) outcome {
	to, err := netip.ParseAddr(g.Addr)
	if err != nil {
		return undelivered
	}
	if !c.calls.Acquire(reach, to, 1) {
		return undelivered
	}
	defer c.calls.Release(to, 1)
	if !c.p.locks.GrantedV3(c.cfg.Volume, g.ID) { // the client has polled in the meantime
		return undelivered
	}
	var cookie [8]byte
	e := xdr.NewEncoder(nil)
	e.Opaque(cookie[:])
	e.Bool(g.Write)
	name, udp := strings.CutSuffix(g.Name, locks.UDPSuffix)
	e.String(name)
	e.String(c.cfg.Volume.ClientHandle(g.Handle))
	e.String(g.OH)
	e.Uint32(uint32(g.Svid))
	e.Uint64(g.Offset)
	e.Uint64(g.Length)
	best, grant := undelivered, c.grant
	if udp {
		grant = c.grantUDP
	}
	for _, from := range c.routes(to) {
		got := grant(ctx, reach, from, e.Bytes())
		if got == accepted {
			return got
		}
		if best != uncertain && got != undelivered {
			best = got
		}
	}
	return best
}

func (c *Caller) routes(to netip.Addr) []route { return routes(c.cfg.From(), to) }

// routes returns a route to the client for each local address that the client might accept a call
// from.
func routes(ours []netip.Addr, to netip.Addr) []route {
	var out []route
	for _, from := range ours {
		if from.Is4() == to.Is4() {
			out = append(out, route{from, to})
		}
	}
	if len(out) == 0 {
		return []route{{to: to}}
	}
	return out
}

// reach returns a connection on which the client has just answered a NULL call. Without that check,
// a grant sent on an old connection to a dead client could never be revoked.
func (c *Caller) reach(ctx context.Context, r route) (*rpc.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := c.connect(ctx, r)
	if err != nil {
		return nil, err
	}
	var reply *rpc.ReplyError
	if _, err := conn.Call(ctx, rpc.ProgNLM, Version, procNull, &rpc.Auth{}, nil); err != nil && !errors.As(err, &reply) {
		c.drop(r, conn)
		return nil, err
	}
	return conn, nil
}

func (c *Caller) grant(ctx, reach context.Context, r route, args []byte) outcome {
	conn, err := c.reach(reach, r)
	if errors.Is(err, portmap.ErrNotRegistered) {
		return c.grantUDP(ctx, reach, r, args)
	}
	if err != nil {
		c.cfg.Log.Debug("failed to connect to client for lock callback", "client", r.to, "from", r.from, "err", err)
		return undelivered
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	results, err := conn.Call(ctx, rpc.ProgNLM, Version, procGranted, &rpc.Auth{}, args)
	if _, answered := errors.AsType[*rpc.ReplyError](err); err != nil && !answered {
		c.drop(r, conn)
	}
	return outcomeOf(results, err)
}

// outcomeOf interprets the results of NLM_GRANTED.
func outcomeOf(results []byte, err error) outcome {
	if _, answered := errors.AsType[*rpc.ReplyError](err); answered {
		return refused
	}
	if err != nil {
		return uncertain
	}
	d := xdr.NewDecoder(results)
	d.Opaque(maxObjectBytes)
	st := status(d.Uint32())
	switch {
	case d.Err() != nil, st == deniedGrace:
		return uncertain
	case st == granted:
		return accepted
	}
	return refused
}

// send delivers the results of a _MSG call by making a one-way call to the client.
func (c *Caller) send(ctx context.Context, m *message) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r := c.routes(m.to)[0]
	if m.udp {
		c.sendUDP(ctx, r, m)
		return
	}
	conn, err := c.connect(ctx, r)
	if errors.Is(err, portmap.ErrNotRegistered) {
		c.sendUDP(ctx, r, m)
		return
	}
	if err != nil {
		c.cfg.Log.Debug("failed to send lock reply to client", "client", m.to, "err", err)
		return
	}
	xid := conn.NextXID()
	e := xdr.NewEncoder(nil)
	rpc.AppendCall(e, xid, rpc.ProgNLM, Version, m.proc, &rpc.Auth{})
	e.Raw(m.args)
	call, err := conn.Start(xid, net.Buffers{e.Bytes()})
	if err != nil {
		c.drop(r, conn)
		return
	}
	call.Forget()
}

// acquire returns the peer of a route, which the caller must release.
func (c *Caller) acquire(ctx context.Context, r route) (*peer, error) {
	c.mu.Lock()
	p := c.peers[r]
	if p == nil {
		p = &peer{busy: make(chan struct{}, 1)}
		c.peers[r] = p
	}
	c.mu.Unlock()
	select {
	case p.busy <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	p.lastUsed = time.Now()
	return p, nil
}

// connect returns a connection to a client's lock manager, whose port it gets from the client's
// port mapper.
func (c *Caller) connect(ctx context.Context, r route) (*rpc.Conn, error) {
	p, err := c.acquire(ctx, r)
	if err != nil {
		return nil, err
	}
	defer p.release()
	if p.conn != nil && p.conn.Err() == nil {
		return p.conn, nil
	}
	port, err := portmap.Lookup(ctx, r.from, netip.AddrPortFrom(r.to, c.cfg.MapperPort), rpc.ProgNLM, Version)
	if err != nil {
		return nil, err
	}
	conn, err := rpc.DialFrom(ctx, r.from, netip.AddrPortFrom(r.to, port).String(), rpc.ConnConfig{Log: c.cfg.Log})
	if err != nil {
		return nil, err
	}
	c.conns.Go(func() { _ = conn.Run() }) // the calls return the error
	p.conn = conn
	return conn, nil
}

func (c *Caller) drop(r route, conn *rpc.Conn) {
	conn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, r)
}

// closeIdle closes the connections that have not been used since the given time, or all connections
// if it is zero.
func (c *Caller) closeIdle(since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r, p := range c.peers {
		select {
		case p.busy <- struct{}{}:
		default:
			continue // a call is connecting
		}
		if since.IsZero() || p.lastUsed.Before(since) {
			if p.conn != nil {
				p.conn.Close()
			}
			delete(c.peers, r)
		}
		<-p.busy
	}
}
