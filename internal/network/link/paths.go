package link

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

// segments lists the TCP segment sizes to try, in order, when large segments are lost. 0 means the
// interfaces' own limit. 1200 fits through any tunnel and any IPv6 path, and 500 fits through any
// IPv4 path.
var segments = [...]int{0, 1200, 500}

// Intervals used by Paths.
const (
	// pollPause is the normal interval between samples of the connections. stuckPause is the
	// shorter interval used while any connection has an overdue acknowledgment.
	pollPause  = time.Second
	stuckPause = 200 * time.Millisecond
	// Large segments are tried again after trialPause. The interval then doubles up to
	// maxTrialPause.
	trialPause    = time.Second
	maxTrialPause = time.Minute
	// If a path loses large segments again soon after a successful trial (a relapse), the pause
	// before its next trial grows, up to maxRelapsePause. A path that has no relapse for
	// maxRelapsePause counts as repaired.
	maxRelapsePause = time.Hour
	// arrivalTimeout is how long a path may deliver nothing before the node counts as unreachable.
	// Keepalives probe idle connections.
	arrivalTimeout = 1500 * time.Millisecond
)

// Paths tracks the condition of the network paths to other nodes, using the kernel's statistics for
// existing connections. If a path loses large packets but not small packets, as behind a switch
// with a smaller MTU, Paths closes the stuck connections, and a Dialer opens new connections with
// smaller segments.
//
// Paths has no goroutine of its own. Its owner must call Poll.
type Paths struct {
	log *slog.Logger
	now func() time.Time

	mu     sync.Mutex
	states map[uint64]*pathState
}

// pathState is the state of the path to one node.
type pathState struct {
	conns  map[*Conn]step // as of the last poll
	losses losses
	rtt    time.Duration
	// arrivedAt is when sent data was last known to arrive, and passing reports whether data was
	// arriving at the last poll.
	arrivedAt time.Time
	passing   bool

	// allStuck is set if no connection is making progress. probeAt is the earliest time to test
	// whether a new connection would get through.
	allStuck bool
	probeAt  time.Time

	size          int  // index into segments
	lossConfirmed bool // trials have confirmed that larger segments are lost
	trial         trial
}

// trial schedules the next test of whether full-size segments get through.
type trial struct {
	at       time.Time
	pause    time.Duration
	relapse  time.Duration // minimum pause, raised by relapses
	passedAt time.Time     // time of the last successful trial
}

// Path describes the network path to a node.
type Path struct {
	// Arrives reports whether packets reach the node and its replies come back.
	Arrives bool
	// Loss is the fraction of segments that were retransmitted.
	Loss float64
	// LargeLost reports whether the path loses large packets but not small packets.
	LargeLost bool
	RTT       time.Duration
}

// NewPaths returns an empty Paths.
func NewPaths(log *slog.Logger) *Paths {
	return &Paths{log: log, now: time.Now, states: make(map[uint64]*pathState)}
}

func (p *Paths) pathState(node uint64) *pathState {
	w := p.states[node]
	if w == nil {
		w = &pathState{conns: make(map[*Conn]step)}
		p.states[node] = w
	}
	return w
}

// add starts monitoring a connection, if its peer is a node.
func (p *Paths) add(c *Conn, accepted bool) {
	if p == nil || c.peer.Node == 0 {
		return
	}
	now, ok := c.tcpStats()
	if !ok {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.pathState(c.peer.Node)
	w.conns[c], w.arrivedAt = step{before: now, now: now, lastProgress: now, addrs: c.endpoints(), receives: accepted && c.proto == ProtoRaft}, p.now()
	c.paths = p
}

func (p *Paths) remove(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.states[c.peer.Node]; w != nil {
		delete(w.conns, c)
	}
}

// Poll samples all connections, aborts connections that are stuck while others make progress, and
// returns the delay until it should be called again.
func (p *Paths) Poll() time.Duration {
	pause := pollPause
	var ending []*Conn
	p.mu.Lock()
	for node, w := range p.states {
		late, large, stuck := w.poll(p.now())
		if late {
			pause = stuckPause
		}
		if large {
			p.shrink(node, w, min(w.size+1, len(segments)-1))
		}
		ending = append(ending, stuck...)
	}
	p.mu.Unlock()
	for _, c := range ending {
		c.Abort()
	}
	return pause
}

// NewlyStalled reports whether a connection waits for a lost segment, while none did at the last
// poll. The caller should then call Poll without further delay.
func (p *Paths) NewlyStalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	stalled := false
	for _, w := range p.states {
		for c, s := range w.conns {
			if s.now.late() || s.now.stalled() {
				return false // polls are frequent already
			}
			now, _ := c.tcpStats()
			stalled = stalled || now.stalled()
		}
	}
	return stalled
}

// poll samples the path's connections. It returns whether any of them has an overdue
// acknowledgment, whether large packets appear to be lost, and which connections to abort.
func (w *pathState) poll(now time.Time) (late, large bool, ending []*Conn) {
	conns, steps := make([]*Conn, 0, len(w.conns)), make([]step, 0, len(w.conns))
	var sent, resent uint64
	w.passing = false
	quiet := false
	for c, s := range w.conns {
		l, ok := c.tcpStats()
		if !ok {
			delete(w.conns, c)
			continue
		}
		s = s.next(l)
		conns = append(conns, c)
		steps = append(steps, s)
		late = late || l.late() || l.stalled()
		quiet = quiet || !l.waiting
		if s.progressed() {
			w.passing = true
			w.rtt = l.rtt
			// Repeated retransmissions on a stuck connection are no evidence of random loss.
			sent = sent + l.sent - s.lastProgress.sent
			resent = resent + l.resent - s.lastProgress.resent
			s.lastProgress = l
		}
		w.conns[c] = s
	}
	if w.passing || (quiet && !late) {
		w.arrivedAt = now
	}
	w.losses.add(sent, resent)
	w.allStuck = !w.passing && slices.ContainsFunc(steps, func(s step) bool { return s.stalledSamples >= stuckSamples })
	which := stuck(steps, w.losses.share())
	for _, i := range which {
		ending = append(ending, conns[i])
	}
	if len(which) > 0 {
		// Also abort the idle connections, which would get stuck as soon as they are used. Those on
		// which only the peer sends stay: it would reconnect with large segments and lose more
		// time, while its short acknowledgments of entries get through.
		for i := range steps {
			if steps[i].idle() && !steps[i].receives {
				ending = append(ending, conns[i])
			}
		}
	}
	return late, stuckDueToSize(steps, which), ending
}

// shrink makes new connections to a node use smaller segments. p.mu must be held.
func (p *Paths) shrink(node uint64, w *pathState, size int) {
	if size <= w.size {
		return
	}
	now := p.now()
	t := &w.trial
	switch {
	case w.size > 0:
	case t.passedAt.IsZero() || now.Sub(t.passedAt) > maxRelapsePause:
		t.relapse = 0
	default:
		t.relapse = min(max(2*t.relapse, 2*trialPause), maxRelapsePause)
	}
	t.pause = max(trialPause, t.relapse)
	t.at = now.Add(t.pause)
	w.size = size
	p.log.Info("large packets appear to be lost on the path to a node; switching to smaller packets", "peer", node, "segment", segments[size])
}

// size returns the index into segments to use for a node.
func (p *Paths) size(node uint64) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.states[node]; w != nil {
		return w.size
	}
	return 0
}

// recordFallback records that a connection succeeded only with smaller segments.
func (p *Paths) recordFallback(node uint64, size int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shrink(node, p.pathState(node), size)
}

// Path returns the state of the path to a node.
func (p *Paths) Path(node uint64) Path {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.states[node]
	if w == nil {
		return Path{}
	}
	return Path{Arrives: len(w.conns) > 0 && p.now().Sub(w.arrivedAt) < arrivalTimeout, Loss: w.losses.share(), LargeLost: w.lossConfirmed, RTT: w.rtt}
}

// ProbeDue reports whether it is time to open another connection to a node because none of the
// existing connections is making progress. They may all be waiting for a lost large packet. If the
// new connection succeeds, the caller must call AbortStuck.
func (p *Paths) ProbeDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.states[node]
	if w == nil || !w.allStuck || p.now().Before(w.probeAt) {
		return false
	}
	w.probeAt = p.now().Add(time.Second)
	return true
}

// AbortStuck aborts the connections to a node that make no progress.
func (p *Paths) AbortStuck(node uint64) {
	var ending []*Conn
	p.mu.Lock()
	if w := p.states[node]; w != nil {
		for c, s := range w.conns {
			if s.stalledSamples >= stuckSamples {
				ending = append(ending, c)
			}
		}
	}
	p.mu.Unlock()
	for _, c := range ending {
		c.Abort()
	}
}

// TrialDue reports whether it is time to test whether large packets reach a node again. If it
// returns true, the caller must call RecordTrial or SkipTrial.
func (p *Paths) TrialDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.states[node]
	if w == nil || w.size == 0 || p.now().Before(w.trial.at) {
		return false
	}
	w.trial.at = p.now().Add(maxTrialPause) // prevent another trial while this trial runs
	return true
}

// RecordTrial records the outcome of a trial.
func (p *Paths) RecordTrial(node uint64, passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.states[node]
	if w == nil || w.size == 0 {
		return
	}
	now := p.now()
	if passed {
		w.size = 0
		w.lossConfirmed = false
		w.trial.passedAt = now
		p.log.Info("large packets reach a node again; new connections will use them", "peer", node)
		return
	}
	if w.passing && !w.lossConfirmed {
		w.lossConfirmed = true
		p.log.Warn("large packets are lost on the path to a node, but small packets are not: set the same MTU on all devices, switches and tunnels between the nodes", "peer", node)
	}
	w.trial.pause = max(min(2*w.trial.pause, maxTrialPause), w.trial.relapse)
	w.trial.at = now.Add(w.trial.pause)
}

// SkipTrial records that a trial could not be run, and schedules another after the same pause.
func (p *Paths) SkipTrial(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.states[node]; w != nil {
		w.trial.at = p.now().Add(w.trial.pause)
	}
}

// Forget drops the state of a node that has been removed.
func (p *Paths) Forget(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.states, node)
}
