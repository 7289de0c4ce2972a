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
	// maxGrantsPerClient and maxRepliesPerClient limit the grants and replies in flight to one
	// address, so that a client that accepts connections but never responds does not delay others.
	// Grants are few, because lock waits are limited.
	maxGrantsPerClient  = 2
	maxRepliesPerClient = 64
	// maxReplies limits the replies in flight to all clients. A client that misses a reply
	// retries.
	maxReplies = 1024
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
	program      *Program
	newGrants    chan struct{}
	messages     chan message
	inFlight     chan struct{} // holds a token for each reply in flight
	grantSlots   *limit.Semaphores
	replySlots   *limit.Semaphores
	grantTimeout time.Duration
	// inheritedGrants holds the IDs of the grants that an earlier leader may already have
	// delivered.
	inheritedGrants map[uint64]bool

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

// tryAcquire locks p unless it is busy, and reports whether it did.
func (p *peer) tryAcquire() bool {
	select {
	case p.busy <- struct{}{}:
		return true
	default:
		return false
	}
}

func (p *peer) release() { <-p.busy }

// NewCaller returns a Caller for the clients of program's volume. The Caller is active while Run is
// running. The node must already be the leader. Grants that exist at this point are delivered
// again, although an earlier leader may already have delivered them.
func NewCaller(program *Program, cfg CallerConfig) *Caller {
	cfg.MapperPort = cmp.Or(cfg.MapperPort, portmap.DefaultPort)
	caller := &Caller{
		cfg:             cfg,
		program:         program,
		newGrants:       make(chan struct{}, 1),
		messages:        make(chan message, maxReplies),
		inFlight:        make(chan struct{}, maxReplies),
		grantSlots:      limit.NewSemaphores(maxGrantsPerClient),
		replySlots:      limit.NewSemaphores(maxRepliesPerClient),
		grantTimeout:    defaultGrantTimeout,
		inheritedGrants: make(map[uint64]bool),
		peers:           make(map[route]*peer),
		missedGrants:    make(map[request]time.Time),
	}

	for _, grant := range program.locks.GrantsV3(cfg.Volume) {
		caller.inheritedGrants[grant.ID] = true
	}
	return caller
}

// signal reports that there are new grants to deliver.
func (c *Caller) signal() { wait.Notify(c.newGrants) }

// queueResults queues the results of a _MSG call, unless the queue is full.
func (c *Caller) queueResults(msg message) {
	select {
	case c.messages <- msg:
	default:
	}
}

// Run calls clients until ctx is done.
func (c *Caller) Run(ctx context.Context) {
	c.program.caller.Store(c)
	defer c.program.caller.CompareAndSwap(c, nil)

	var work sync.WaitGroup
	defer func() {
		work.Wait()
		c.closeIdle(time.Time{} /* any age */)
		c.conns.Wait()
	}()

	// startedGrants holds the IDs of the current grants whose delivery has been started.
	startedGrants := make(map[uint64]bool)
	idle := time.NewTicker(idleTimeout)
	defer idle.Stop()

	for {
		startedEarlier := startedGrants
		startedGrants = make(map[uint64]bool)
		for _, grant := range c.program.locks.GrantsV3(c.cfg.Volume) {
			startedGrants[grant.ID] = true
			if !startedEarlier[grant.ID] {
				wait.Go(ctx, &work, func() { c.deliver(ctx, &grant, c.inheritedGrants[grant.ID]) })
			}
		}

		if !c.serveUntilGrants(ctx, &work, idle.C) {
			return
		}
	}
}

// serveUntilGrants sends the queued results of _MSG calls, in goroutines of work, until there are
// new grants. At each tick of idle it cleans up unused connections and old records. It reports
// false when ctx is done.
func (c *Caller) serveUntilGrants(ctx context.Context, work *sync.WaitGroup, idle <-chan time.Time) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-c.newGrants:
			return true
		case now := <-idle:
			c.closeIdle(now.Add(-idleTimeout))
			c.forgetRemoved(now)
			c.forgetMissedGrants(now)
		case msg := <-c.messages:
			c.sendAsync(ctx, work, &msg)
		}
	}
}

// forgetMissedGrants forgets the requests that lost their grant more than grantTimeout ago.
func (c *Caller) forgetMissedGrants(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.missedGrants, func(_ request, at time.Time) bool { return now.Sub(at) > c.grantTimeout })
}

// forgetRemoved releases unlinked files that only NFSv3 locks have kept alive for removedFileTTL,
// because their clients may be gone. Failures are retried on the next call.
func (c *Caller) forgetRemoved(now time.Time) {
	for _, ino := range c.program.locks.RemovedV3(c.cfg.Volume, now.Add(-removedFileTTL).UnixNano()) {
		if err := c.cfg.Propose(encodeCommand(commandForget, uint64(ino))); err != nil {
			return
		}
	}
}

// sendAsync sends a reply in the background. If too many replies are in flight, it drops the reply
// and the client retries.
func (c *Caller) sendAsync(ctx context.Context, work *sync.WaitGroup, msg *message) {
	// A reply counts against the limit for its client and against that for all clients.
	if !c.replySlots.TryAcquire(msg.to, 1) {
		return
	}
	select {
	case c.inFlight <- struct{}{}:
	default:
		c.replySlots.Release(msg.to, 1)
		return
	}

	wait.Go(ctx, work, func() {
		defer func() {
			<-c.inFlight
			c.replySlots.Release(msg.to, 1)
		}()
		c.send(ctx, msg)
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
func (c *Caller) deliver(ctx context.Context, grant *locks.V3Grant, maybeDelivered bool) {
	// The end of reachCtx is the signal to revoke an undelivered grant. It comes after
	// grantTimeout, or earlier if another request wants the lock. The revocation itself needs ctx.
	reachCtx, stopTrying := context.WithTimeout(ctx, c.grantTimeout)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer stopTrying()

	// An owner that retries after losing a grant is alive but unreachable, for example behind a
	// firewall. Keep its grant until it polls; otherwise two such clients would starve each other.
	waiter := request{addr: grant.Addr, owner: grant.OH, handle: grant.Handle}
	c.mu.Lock()
	_, polls := c.missedGrants[waiter]
	delete(c.missedGrants, waiter)
	c.mu.Unlock()
	if !polls {
		wait.Go(ctx, &watcher, func() {
			c.waitUntilContested(reachCtx, grant)
			stopTrying()
		})
	}

	backoff := minBackoff
	for ctx.Err() == nil && c.program.locks.GrantPendingV3(c.cfg.Volume, grant.ID) {
		retryCtx := reachCtx
		if maybeDelivered {
			// The client may be using the lock, so it is never revoked.
			retryCtx = ctx
		}
		if retryCtx.Err() != nil {
			c.revoke(ctx, grant, waiter)
			return
		}

		// A client that has already been notified refuses a second notification.
		result := c.notifyGranted(ctx, retryCtx, grant)
		notifiedEarlier := result == refused && maybeDelivered
		if result == accepted || notifiedEarlier {
			c.propose(ctx, commandAckGrant, grant.ID)
			return
		}
		if result == uncertain {
			maybeDelivered = true
			retryCtx = ctx
		}

		wait.Pause(retryCtx, backoff)
		backoff = min(2*backoff, maxBackoff)
	}
}

// waitUntilContested returns once contestedTimeout has passed and another request is waiting for
// the granted lock, or when ctx is done.
func (c *Caller) waitUntilContested(ctx context.Context, grant *locks.V3Grant) {
	wait.Pause(ctx, contestedTimeout)
	for ctx.Err() == nil && !c.program.locks.ContestedV3(c.cfg.Volume, grant.ID) {
		wait.Pause(ctx, contestedPoll)
	}
}

// revoke takes a grant back from an unreachable client, and remembers that waiter has missed it.
func (c *Caller) revoke(ctx context.Context, grant *locks.V3Grant, waiter request) {
	c.cfg.Log.Warn("revoking a lock grant: the waiting client is unreachable", "client", grant.Addr, "name", grant.Name)

	c.mu.Lock()
	c.missedGrants[waiter] = time.Now()
	c.mu.Unlock()

	c.propose(ctx, commandRevokeGrant, grant.ID)
}

// propose retries a command until the log accepts it. It gives up when ctx is done. id is the ID of
// the grant that the command is about.
func (c *Caller) propose(ctx context.Context, kind byte, id uint64) {
	for {
		if err := c.cfg.Propose(encodeCommand(kind, id)); err == nil {
			return
		}
		if !wait.Pause(ctx, minBackoff) {
			return
		}
	}
}

// notifyGranted calls NLM_GRANTED from each server address that the client may have mounted. Once
// reachCtx is done, it stops trying to connect, but still waits for the reply to a call that was
// already sent.
func (c *Caller) notifyGranted(ctx, reachCtx context.Context, grant *locks.V3Grant) outcome {
	to, err := netip.ParseAddr(grant.Addr)
	if err != nil {
		return undelivered
	}

	if !c.grantSlots.Acquire(reachCtx, to, 1) {
		return undelivered
	}
	defer c.grantSlots.Release(to, 1)

	// The client may have polled in the meantime.
	if !c.program.locks.GrantPendingV3(c.cfg.Volume, grant.ID) {
		return undelivered
	}

	// The arguments are an nlm4_testargs. Its cookie can be zeros, because it only serves to match
	// asynchronous results with their call. The name's suffix is this server's own mark on the
	// locks that were requested over UDP.
	var cookie [8]byte
	e := xdr.NewEncoder(nil)
	e.Opaque(cookie[:])
	e.Bool(grant.Write)
	name, udp := strings.CutSuffix(grant.Name, locks.UDPSuffix)
	e.String(name)
	e.String(c.cfg.Volume.ClientHandle(grant.Handle))
	e.String(grant.OH)
	e.Uint32(uint32(grant.Svid))
	e.Uint64(grant.Offset)
	e.Uint64(grant.Length)

	notify := c.sendGrant
	if udp {
		notify = c.grantUDP
	}

	// The outcome closest to delivery counts: accepted, then uncertain, then refused.
	best := undelivered
	for _, via := range c.routes(to) {
		switch notify(ctx, reachCtx, via, e.Bytes()) {
		case accepted:
			return accepted
		case uncertain:
			best = uncertain
		case refused:
			if best == undelivered {
				best = refused
			}
		case undelivered:
			continue
		}
	}
	return best
}

func (c *Caller) routes(to netip.Addr) []route { return routes(c.cfg.From(), to) }

// routes returns a route to the client for each local address that the client might accept a call
// from. Those are the addresses in ours of the client's IP family. The result is never empty.
func routes(ours []netip.Addr, to netip.Addr) []route {
	var out []route
	for _, from := range ours {
		if from.Is4() == to.Is4() {
			out = append(out, route{from: from, to: to})
		}
	}
	if len(out) == 0 {
		// Without a source address, the kernel chooses one.
		return []route{{to: to}}
	}
	return out
}

// reach returns a connection on which the client has just answered a NULL call. Without that check,
// a grant sent on an old connection to a dead client could never be revoked.
func (c *Caller) reach(ctx context.Context, via route) (*rpc.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := c.connect(ctx, via)
	if err != nil {
		return nil, err
	}

	_, err = conn.Call(ctx, rpc.ProgNLM, Version, procNull, &rpc.Auth{}, nil)
	if gotNoReply(err) {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// gotNoReply reports whether a call failed for a reason other than an error reply from the client.
func gotNoReply(err error) bool {
	_, answered := errors.AsType[*rpc.ReplyError](err)
	return err != nil && !answered
}

// sendGrant calls NLM_GRANTED on one route. It uses UDP if the client's lock manager has no TCP
// port. reachCtx limits only the attempt to reach the client. The call itself runs under ctx,
// because giving it up would leave open whether the client has the lock.
func (c *Caller) sendGrant(ctx, reachCtx context.Context, via route, args []byte) outcome {
	conn, err := c.reach(reachCtx, via)
	if errors.Is(err, portmap.ErrNotRegistered) {
		return c.grantUDP(ctx, reachCtx, via, args)
	}
	if err != nil {
		c.cfg.Log.Debug("failed to connect to client for lock callback", "client", via.to, "from", via.from, "err", err)
		return undelivered
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	results, err := conn.Call(ctx, rpc.ProgNLM, Version, procGranted, &rpc.Auth{}, args)
	if gotNoReply(err) {
		conn.Close()
	}
	return outcomeOf(results, err)
}

// outcomeOf interprets the results of NLM_GRANTED.
func outcomeOf(results []byte, err error) outcome {
	if gotNoReply(err) {
		return uncertain
	}
	if err != nil {
		return refused
	}

	d := xdr.NewDecoder(results)
	d.Opaque(maxObjectBytes) // cookie
	stat := status(d.Uint32())
	switch {
	case d.Err() != nil || stat == deniedGrace:
		// The reply does not tell whether the client has the lock.
		return uncertain
	case stat == granted:
		return accepted
	default:
		return refused
	}
}

// send delivers the results of a _MSG call by making a one-way call to the client.
func (c *Caller) send(ctx context.Context, msg *message) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	via := c.routes(msg.to)[0]
	if msg.udp {
		c.sendUDP(ctx, via, msg)
		return
	}

	conn, err := c.connect(ctx, via)
	if errors.Is(err, portmap.ErrNotRegistered) {
		c.sendUDP(ctx, via, msg)
		return
	}
	if err != nil {
		c.cfg.Log.Debug("failed to send lock reply to client", "client", msg.to, "err", err)
		return
	}

	xid := conn.NextXID()
	e := xdr.NewEncoder(nil)
	rpc.AppendCall(e, xid, rpc.ProgNLM, Version, msg.proc, &rpc.Auth{})
	e.Raw(msg.args)

	call, err := conn.Start(xid, net.Buffers{e.Bytes()})
	if err != nil {
		conn.Close()
		return
	}
	call.Forget() // no reply is expected
}

// acquire locks and returns the peer of a route, which the caller must release.
func (c *Caller) acquire(ctx context.Context, via route) (*peer, error) {
	c.mu.Lock()
	client := c.peers[via]
	if client == nil {
		client = &peer{busy: make(chan struct{}, 1)}
		c.peers[via] = client
	}
	c.mu.Unlock()

	select {
	case client.busy <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	client.lastUsed = time.Now()
	return client, nil
}

// connect returns a connection to a client's lock manager, whose port it gets from the client's
// port mapper. Callers close a connection that has failed, and the next call replaces it.
func (c *Caller) connect(ctx context.Context, via route) (*rpc.Conn, error) {
	client, err := c.acquire(ctx, via)
	if err != nil {
		return nil, err
	}
	defer client.release()

	if client.conn != nil && client.conn.Err() == nil {
		return client.conn, nil
	}

	port, err := portmap.Lookup(ctx, via.from, netip.AddrPortFrom(via.to, c.cfg.MapperPort), rpc.ProgNLM, Version)
	if err != nil {
		return nil, err
	}
	conn, err := rpc.DialFrom(ctx, via.from, netip.AddrPortFrom(via.to, port).String(), rpc.ConnConfig{Log: c.cfg.Log})
	if err != nil {
		return nil, err
	}

	c.conns.Go(func() { _ = conn.Run() }) // the calls return the error
	client.conn = conn
	return conn, nil
}

// closeIdle closes the connections that have not been used since the given time, or regardless of
// their last use if it is zero. In both cases it skips the peers that a call has locked.
func (c *Caller) closeIdle(since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	anyAge := since.IsZero()
	for via, client := range c.peers {
		if !client.tryAcquire() {
			continue
		}

		if anyAge || client.lastUsed.Before(since) {
			if client.conn != nil {
				client.conn.Close()
			}
			delete(c.peers, via)
		}
		client.release()
	}
}
