package link

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

// segments are the sizes of TCP segments that are tried, one after the other, where larger ones are
// lost; 0 is what the devices allow. The second one goes through every tunnel and wherever IPv6
// does, the last one through whatever carries IPv4.
var segments = [...]int{0, 1200, 500}

// Pauses of a Paths.
const (
	// lookPause is how often connections are looked at, and stuckPause how often while something is
	// late on one of them.
	lookPause  = time.Second
	stuckPause = 200 * time.Millisecond
	// Whether large segments get through again is tried after trialPause, then after twice that,
	// and at last every maxTrialPause.
	trialPause    = time.Second
	maxTrialPause = time.Minute
	// A way that loses them again soon after they got through has to wait longer for its next trial
	// each time, up to maxRelapsePause. It counts as mended after that time.
	maxRelapsePause = time.Hour
	// arrivalPatience is how long nothing may arrive before a node counts as not reached. An idle
	// connection is asked by its keepalives.
	arrivalPatience = 1500 * time.Millisecond
)

// Paths knows how the ways to other nodes are, from what the kernel knows of the connections that
// there are. Where large packets are lost and small ones are not, as behind a switch that is set up
// for smaller ones, it closes the connections that are stuck, and a Dialer makes new ones with
// smaller segments.
//
// It has no goroutine: whoever has one calls Look.
type Paths struct {
	log *slog.Logger
	now func() time.Time

	mu   sync.Mutex
	ways map[uint64]*way
}

// way is that to one node.
type way struct {
	conns  map[*Conn]step // as they were at the last look
	losses losses
	rtt    time.Duration
	// arrived is when something that was sent was last known to arrive, passing whether it was so
	// at the last look.
	arrived time.Time
	passing bool

	// mute: nothing gets through on any connection. probeAt is when it is found out next whether a
	// new one fares better.
	mute    bool
	probeAt time.Time

	size  int  // index in segments
	known bool // trials have shown that larger ones are lost
	trial trial
}

// trial is when it is tried next whether the usual size gets through.
type trial struct {
	at      time.Time
	pause   time.Duration
	relapse time.Duration // the least pause, after relapses
	passed  time.Time     // when one did
}

// Path is what is known of the way to a node.
type Path struct {
	// Arrives: what is sent to the node arrives, and so does its answer.
	Arrives bool
	// Loss is the share of segments that had to be sent again.
	Loss float64
	// Large: large packets are lost and small ones are not.
	Large bool
	RTT   time.Duration
}

// NewPaths returns one that knows nothing.
func NewPaths(log *slog.Logger) *Paths {
	return &Paths{log: log, now: time.Now, ways: make(map[uint64]*way)}
}

func (p *Paths) way(node uint64) *way {
	w := p.ways[node]
	if w == nil {
		w = &way{conns: make(map[*Conn]step)}
		p.ways[node] = w
	}
	return w
}

// add begins to look after a connection, if it is one to a node.
func (p *Paths) add(c *Conn) {
	if p == nil || c.peer.Node == 0 {
		return
	}
	now, ok := c.look()
	if !ok {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.way(c.peer.Node)
	w.conns[c], w.arrived = step{before: now, now: now, reckoned: now, between: c.ends()}, p.now()
	c.paths = p
}

func (p *Paths) remove(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.ways[c.peer.Node]; w != nil {
		delete(w.conns, c)
	}
}

// Look looks at all connections, ends those that are stuck while others are not, and returns how
// long to wait before it is called again.
func (p *Paths) Look() time.Duration {
	pause := lookPause
	var ending []*Conn
	p.mu.Lock()
	for node, w := range p.ways {
		late, large, stuck := w.look(p.now())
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

// look notes what has become of the way's connections, and returns whether anything is late,
// whether large packets seem to be lost, and which connections are to be ended.
func (w *way) look(now time.Time) (late, large bool, ending []*Conn) {
	conns, steps := make([]*Conn, 0, len(w.conns)), make([]step, 0, len(w.conns))
	var sent, resent uint64
	w.passing = false
	quiet := false
	for c, s := range w.conns {
		l, ok := c.look()
		if !ok {
			delete(w.conns, c)
			continue
		}
		s = s.next(l)
		conns, steps = append(conns, c), append(steps, s)
		late, quiet = late || l.late(), quiet || !l.waiting
		if s.passes() {
			w.passing, w.rtt = true, l.rtt
			// What is sent again and again on one that is stuck says nothing of chance.
			sent, resent = sent+l.sent-s.reckoned.sent, resent+l.resent-s.reckoned.resent
			s.reckoned = l
		}
		w.conns[c] = s
	}
	if w.passing || quiet && !late {
		w.arrived = now
	}
	w.losses.add(sent, resent)
	w.mute = !w.passing && slices.ContainsFunc(steps, func(s step) bool { return s.vain >= stuckLooks })
	which := stuck(steps, w.losses.share())
	for _, i := range which {
		ending = append(ending, conns[i])
	}
	if len(which) > 0 {
		// The idle ones would be stuck as soon as they are used.
		for i := range steps {
			if steps[i].idle() {
				ending = append(ending, conns[i])
			}
		}
	}
	return late, bySize(steps, which), ending
}

// shrink makes new connections to a node use smaller segments, with mu held.
func (p *Paths) shrink(node uint64, w *way, size int) {
	if size <= w.size {
		return
	}
	now := p.now()
	t := &w.trial
	switch {
	case w.size > 0:
	case t.passed.IsZero() || now.Sub(t.passed) > maxRelapsePause:
		t.relapse = 0
	default:
		t.relapse = min(max(2*t.relapse, 2*trialPause), maxRelapsePause)
	}
	t.pause = max(trialPause, t.relapse)
	t.at = now.Add(t.pause)
	w.size = size
	p.log.Info("large packets seem to be lost on the way to a node: connections to it use smaller ones now", "peer", node, "segment", segments[size])
}

// size returns which of segments to use for a node.
func (p *Paths) size(node uint64) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.ways[node]; w != nil {
		return w.size
	}
	return 0
}

// suspect notes that a connection came about with smaller segments only.
func (p *Paths) suspect(node uint64, size int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shrink(node, p.way(node), size)
}

// Path returns what is known of the way to a node.
func (p *Paths) Path(node uint64) Path {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.ways[node]
	if w == nil {
		return Path{}
	}
	return Path{Arrives: len(w.conns) > 0 && p.now().Sub(w.arrived) < arrivalPatience, Loss: w.losses.share(), Large: w.known, RTT: w.rtt}
}

// ProbeDue reports whether it is time to make another connection to a node, as nothing gets through
// on those that there are: they may all wait for a large packet that is lost. Renew must follow if
// it comes about.
func (p *Paths) ProbeDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.ways[node]
	if w == nil || !w.mute || p.now().Before(w.probeAt) {
		return false
	}
	w.probeAt = p.now().Add(time.Second)
	return true
}

// Renew ends the connections to a node through which nothing gets.
func (p *Paths) Renew(node uint64) {
	var ending []*Conn
	p.mu.Lock()
	if w := p.ways[node]; w != nil {
		for c, s := range w.conns {
			if s.vain >= stuckLooks {
				ending = append(ending, c)
			}
		}
	}
	p.mu.Unlock()
	for _, c := range ending {
		c.Abort()
	}
}

// TrialDue reports whether it is time to try if large packets get through to a node again. Tried
// must follow.
func (p *Paths) TrialDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.ways[node]
	if w == nil || w.size == 0 || p.now().Before(w.trial.at) {
		return false
	}
	w.trial.at = p.now().Add(maxTrialPause) // not another one while this one is under way
	return true
}

// Tried says what became of a trial.
func (p *Paths) Tried(node uint64, passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.ways[node]
	if w == nil || w.size == 0 {
		return
	}
	now := p.now()
	if passed {
		w.size, w.known, w.trial.passed = 0, false, now
		p.log.Info("large packets reach a node: new connections to it use them", "peer", node)
		return
	}
	if w.passing && !w.known {
		w.known = true
		p.log.Warn("large packets are lost on the way to a node, small ones are not: give all devices, switches and tunnels between the nodes the same MTU", "peer", node)
	}
	w.trial.pause = max(min(2*w.trial.pause, maxTrialPause), w.trial.relapse)
	w.trial.at = now.Add(w.trial.pause)
}

// Untried says that a trial did not come about: there is another one after the same pause.
func (p *Paths) Untried(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.ways[node]; w != nil {
		w.trial.at = p.now().Add(w.trial.pause)
	}
}

// Forget drops what is known of a node that is none any more.
func (p *Paths) Forget(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.ways, node)
}
