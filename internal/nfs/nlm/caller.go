package nlm

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// callTimeout bounds one call to a client, and each step towards it.
	callTimeout = 5 * time.Second
	// firstPause and maxPause are between the attempts to tell a client of its lock.
	firstPause = time.Second
	maxPause   = 10 * time.Second
	// patience is how long a lock is kept for a client that cannot be told of it and does not ask:
	// three times the pause after which Linux asks again.
	patience = 90 * time.Second
	// contestedTimeout replaces it once another request wants the lock; contestedPoll is how often
	// that is checked.
	contestedTimeout = 400 * time.Millisecond
	contestedPoll    = 100 * time.Millisecond
	// maxCalls and maxAnswers bound the grants and the answers that are on their way to one address
	// at the same time: a client that takes connections and says nothing keeps only itself waiting.
	// Grants are few, as the waits for locks are.
	maxCalls   = 2
	maxAnswers = 64
	// maxMessages bounds the answers to all clients. Whoever misses one asks again.
	maxMessages = 1024
	// idleTime is after how long connections are closed that carry no calls.
	idleTime = time.Minute
)

// CallerConfig is what NewCaller needs.
type CallerConfig struct {
	Volume *volume.Volume
	// Propose sends a Command of Program through the log.
	Propose func(command []byte) error
	// From returns the addresses that clients may know this server by. They take no call from any
	// other.
	From func() []netip.Addr
	Log  *slog.Logger
	// MapperPort is where clients have their port mapper; 0: 111.
	MapperPort uint16
}

// Caller calls clients of NFSv3 for the leader.
type Caller struct {
	cfg      CallerConfig
	p        *Program
	granted  chan struct{}
	messages chan message
	free     chan struct{} // has an element for each answer on its way
	calls    turns
	answers  turns
	patience time.Duration
	// old are the grants of which an earlier leader may have told.
	old map[uint64]bool

	conns sync.WaitGroup // those that are open
	mu    sync.Mutex
	peers map[route]*peer
	// missed is when each request last lost its grant because its client could not be called.
	missed map[request]time.Time
}

// request identifies what a lock owner waits for, across the calls in which it asks.
type request struct{ addr, owner, handle string }

// route is from where to where calls go.
type route struct{ from, to netip.Addr }

// peer is a connection to a client's lock manager.
type peer struct {
	busy chan struct{} // a lock whose wait can be cancelled; guards what follows
	conn *rpc.Conn
	used time.Time
}

// NewCaller returns what calls the clients of p's volume while its Run runs. The node must lead
// already: an earlier leader may have told those who have a lock by now, and they are told again.
func NewCaller(p *Program, cfg CallerConfig) *Caller {
	if cfg.MapperPort == 0 {
		cfg.MapperPort = portmap.DefaultPort
	}
	c := &Caller{
		cfg: cfg, p: p, granted: make(chan struct{}, 1), messages: make(chan message, maxMessages),
		free: make(chan struct{}, maxMessages), calls: turns{each: maxCalls}, answers: turns{each: maxAnswers},
		patience: patience, old: make(map[uint64]bool), peers: make(map[route]*peer), missed: make(map[request]time.Time),
	}
	for _, g := range p.nfs4.GrantsV3(cfg.Volume) {
		c.old[g.ID] = true
	}
	return c
}

// signal says that there are locks whose clients do not know yet.
func (c *Caller) signal() {
	select {
	case c.granted <- struct{}{}:
	default:
	}
}

// answer sends the results of a message, unless too many wait already.
func (c *Caller) answer(m message) {
	select {
	case c.messages <- m:
	default:
	}
}

// Run calls clients until ctx ends.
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
	idle := time.NewTicker(idleTime)
	defer idle.Stop()
	for {
		before := known
		known = make(map[uint64]bool)
		for _, g := range c.p.nfs4.GrantsV3(c.cfg.Volume) {
			known[g.ID] = true
			if !before[g.ID] {
				wait.Go(ctx, &work, func() { c.deliver(ctx, &g, c.old[g.ID]) })
			}
		}
		if !c.wait(ctx, &work, idle.C) {
			return
		}
	}
}

// wait sends answers until there are new grants; it reports false when ctx ends.
func (c *Caller) wait(ctx context.Context, work *sync.WaitGroup, idle <-chan time.Time) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-c.granted:
			return true
		case now := <-idle:
			c.closeIdle(now.Add(-idleTime))
			c.calls.tidy()
			c.answers.tidy()
			c.forgetRemoved(now)
			c.mu.Lock()
			maps.DeleteFunc(c.missed, func(_ request, at time.Time) bool { return now.Sub(at) > c.patience })
			c.mu.Unlock()
		case m := <-c.messages:
			c.begin(ctx, work, &m)
		}
	}
}

// forgetRemoved lets go of removed files that are kept for locks of clients who may be gone. What
// fails is done next time.
func (c *Caller) forgetRemoved(now time.Time) {
	for _, ino := range c.p.nfs4.RemovedV3(c.cfg.Volume, now.Add(-removedTime).UnixNano()) {
		if c.cfg.Propose(encodeCommand(commandForget, uint64(ino))) != nil {
			return
		}
	}
}

// begin sends an answer in the background. If too many are on their way, the client asks again.
func (c *Caller) begin(ctx context.Context, work *sync.WaitGroup, m *message) {
	turn := c.answers.of(m.to)
	select {
	case turn <- struct{}{}:
	default:
		return
	}
	select {
	case c.free <- struct{}{}:
	default:
		<-turn
		return
	}
	wait.Go(ctx, work, func() {
		defer func() { <-c.free; <-turn }()
		c.send(ctx, m)
	})
}

// outcome is what became of a call to a client.
type outcome int

const (
	unheard outcome = iota // it did not reach the client
	unclear                // it may have
	refused                // the client does not wait for this, or not at the address that it was called from
	accepted
)

// deliver tells a client that it has the lock for which it waited, until it has heard of it. A
// client that cannot have heard, and does not ask either, is not there any more: then others get
// the lock. unsure says that it may have heard before.
func (c *Caller) deliver(ctx context.Context, g *state.V3Grant, unsure bool) {
	reach, giveUp := context.WithTimeout(ctx, c.patience)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer giveUp()
	// An owner that asks again after it has lost a grant is alive, but cannot be called, as behind
	// a firewall. Its grant waits until it polls, or two such clients would starve each other.
	r := request{g.Addr, g.OH, g.Handle}
	c.mu.Lock()
	_, polls := c.missed[r]
	delete(c.missed, r)
	c.mu.Unlock()
	if !polls {
		wait.Go(ctx, &watcher, func() {
			wait.Pause(reach, contestedTimeout)
			for reach.Err() == nil && !c.p.nfs4.ContestedV3(c.cfg.Volume, g.ID) {
				wait.Pause(reach, contestedPoll)
			}
			giveUp()
		})
	}
	for pause := firstPause; ctx.Err() == nil && c.p.nfs4.GrantedV3(c.cfg.Volume, g.ID); pause = min(2*pause, maxPause) {
		until := reach
		if unsure {
			until = ctx // the client may be using the lock, so it is never taken back
		}
		if until.Err() != nil {
			c.cfg.Log.Warn("a client waited for a lock and cannot be told that it is there: others get it", "client", g.Addr, "name", g.Name)
			c.mu.Lock()
			c.missed[r] = time.Now()
			c.mu.Unlock()
			c.propose(ctx, commandTakeBack, g.ID)
			return
		}
		switch got := c.tell(ctx, until, g); {
		case got == accepted, got == refused && unsure:
			// A client that has heard of it already refuses to hear it again.
			c.propose(ctx, commandTold, g.ID)
			return
		case got == unclear:
			unsure, until = true, ctx
		}
		wait.Pause(until, pause)
	}
}

// propose repeats a command until the log has taken it.
func (c *Caller) propose(ctx context.Context, kind byte, id uint64) {
	for c.cfg.Propose(encodeCommand(kind, id)) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(firstPause):
		}
	}
}

// tell calls NLM_GRANTED, from each address that the client may have mounted. When reach ends
// it stops trying to reach the client, but still awaits the answer to a call that was sent.
func (c *Caller) tell(ctx, reach context.Context, g *state.V3Grant) outcome {
	to, err := netip.ParseAddr(g.Addr)
	if err != nil {
		return unheard
	}
	turn := c.calls.of(to)
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-reach.Done():
		return unheard
	}
	if !c.p.nfs4.GrantedV3(c.cfg.Volume, g.ID) { // it has asked meanwhile
		return unheard
	}
	var cookie [8]byte
	e := xdr.NewEncoder(nil)
	e.Opaque(cookie[:])
	e.Bool(g.Write)
	e.String(g.Name)
	e.String(g.Handle)
	e.String(g.OH)
	e.Uint32(uint32(g.Svid))
	e.Uint64(g.Offset)
	e.Uint64(g.Length)
	best := unheard
	for _, from := range c.routes(to) {
		got := c.grant(ctx, reach, from, e.Bytes())
		if got == accepted {
			return got
		}
		if best != unclear && got != unheard {
			best = got
		}
	}
	return best
}

func (c *Caller) routes(to netip.Addr) []route { return routes(c.cfg.From(), to) }

// routes returns from which of our addresses a client may take a call.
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

// reach returns a connection to a client that has just answered a NULL call. Without that, a grant
// sent on an old connection to a dead client could never be taken back.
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
	if err != nil {
		c.cfg.Log.Debug("cannot call a client back about a lock", "client", r.to, "from", r.from, "err", err)
		return unheard
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	results, err := conn.Call(ctx, rpc.ProgNLM, Version, procGranted, &rpc.Auth{}, args)
	var reply *rpc.ReplyError
	switch {
	case errors.As(err, &reply):
		return refused
	case err != nil:
		c.drop(r, conn)
		return unclear
	}
	d := xdr.NewDecoder(results)
	d.Opaque(maxObjectBytes)
	st := status(d.Uint32())
	switch {
	case d.Err() != nil, st == deniedGrace:
		return unclear
	case st == granted:
		return accepted
	}
	return refused
}

// send makes a call that has no reply: the results of a message.
func (c *Caller) send(ctx context.Context, m *message) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r := c.routes(m.to)[0]
	conn, err := c.connect(ctx, r)
	if err != nil {
		c.cfg.Log.Debug("cannot answer a client about a lock", "client", m.to, "err", err)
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

// connect returns a connection to a client's lock manager, whose port its port mapper knows.
func (c *Caller) connect(ctx context.Context, r route) (*rpc.Conn, error) {
	c.mu.Lock()
	p := c.peers[r]
	if p == nil {
		p = &peer{busy: make(chan struct{}, 1)}
		c.peers[r] = p
	}
	c.mu.Unlock()
	select {
	case p.busy <- struct{}{}:
		defer func() { <-p.busy }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	p.used = time.Now()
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
	c.conns.Go(func() { _ = conn.Run() }) // the calls get its error
	p.conn = conn
	return conn, nil
}

func (c *Caller) drop(r route, conn *rpc.Conn) {
	conn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, r)
}

// closeIdle closes the connections that were not used since a time; all if it is zero.
func (c *Caller) closeIdle(since time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r, p := range c.peers {
		select {
		case p.busy <- struct{}{}:
		default:
			continue // a call is connecting
		}
		if since.IsZero() || p.used.Before(since) {
			if p.conn != nil {
				p.conn.Close()
			}
			delete(c.peers, r)
		}
		<-p.busy
	}
}
