package link

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/pace"
)

// fullSegments is the segment size that stands for the interfaces' own limit.
const fullSegments = 0

// segments lists the TCP segment sizes to try, in order, when large segments are lost. 1200 fits
// through any tunnel and any IPv6 path, and 500 fits through any IPv4 path.
var segments = [...]int{fullSegments, 1200, 500}

// fullSizeIndex is the index of fullSegments in segments.
const fullSizeIndex = 0

// smallestSizeIndex is the last index of segments.
const smallestSizeIndex = len(segments) - 1

// smallerSize returns the index of the next smaller segment size, or size if it is the smallest.
func smallerSize(size int) int { return min(size+1, smallestSizeIndex) }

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
	log  *slog.Logger
	pace *pace.Meter
	now  func() time.Time

	mu        sync.Mutex
	states    map[uint64]*pathState
	sincePoll pace.Span
}

// pathState is the state of the path to one node.
type pathState struct {
	conns  map[*Conn]connHistory // as of the last poll
	losses losses
	rtt    time.Duration
	// arrivedAt is when sent data was last known to arrive, and dataArriving reports whether data
	// was arriving at the last poll.
	arrivedAt    time.Time
	dataArriving bool

	// allStuck is set if no connection is making progress. probeAt is the earliest time to test
	// whether a new connection would get through.
	allStuck bool
	probeAt  time.Time
	// guessAt is the earliest time for a guess; see attempts.
	guessAt time.Time

	sizeIndex     int  // index into segments
	lossConfirmed bool // trials have confirmed that larger segments are lost
	trial         trial
}

// trial schedules the next test of whether full-size segments get through.
type trial struct {
	dueAt    time.Time
	pause    time.Duration
	minPause time.Duration // minimum pause, raised by relapses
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

// NewPaths returns an empty Paths. meter may be nil.
func NewPaths(log *slog.Logger, meter *pace.Meter) *Paths {
	return &Paths{log: log, pace: meter, now: time.Now, states: make(map[uint64]*pathState)}
}

// pathState returns the state of the path to a node, creating it if necessary. p.mu must be held.
func (p *Paths) pathState(node uint64) *pathState {
	path := p.states[node]
	if path == nil {
		path = &pathState{conns: make(map[*Conn]connHistory)}
		p.states[node] = path
	}
	return path
}

// add starts monitoring a connection, if its peer is a node. accepted means that the peer opened
// the connection. p may be nil.
func (p *Paths) add(conn *Conn, accepted bool) {
	if p == nil || conn.peer.Node == 0 {
		return
	}
	stats, ok := conn.tcpStats()
	if !ok {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.pathState(conn.peer.Node)
	path.conns[conn] = connHistory{
		before:       stats,
		latest:       stats,
		lastProgress: stats,
		addrs:        conn.endpoints(),
		receiveOnly:  accepted && conn.proto == ProtoRaft,
	}
	path.arrivedAt = p.now() // the handshake has just got through
	conn.paths = p
}

// conns returns the connections that are monitored. p may be nil.
func (p *Paths) conns() (all []*Conn) {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, path := range p.states {
		all = slices.AppendSeq(all, maps.Keys(path.conns))
	}
	return all
}

func (p *Paths) remove(conn *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if path := p.states[conn.peer.Node]; path != nil {
		delete(path.conns, conn)
	}
}

// Poll samples all connections, aborts connections that are stuck while others make progress, and
// returns the delay until it should be called again.
func (p *Paths) Poll() time.Duration {
	pause := pollPause
	var toAbort []*Conn

	p.mu.Lock()
	sincePoll := p.sincePoll
	p.sincePoll = p.pace.Begin()
	allowance := p.pace.Allowance()
	for node, path := range p.states {
		for conn := range path.conns {
			conn.setAllowance(allowance)
		}

		late, largeLost, stuck := path.poll(p.now(), sincePoll.Disturbed())
		if late {
			pause = stuckPause
		}
		if largeLost {
			p.shrink(node, path, smallerSize(path.sizeIndex))
		}
		toAbort = append(toAbort, stuck...)
	}
	p.mu.Unlock()

	// Closing a connection takes p.mu.
	for _, conn := range toAbort {
		conn.Abort()
	}
	return pause
}

// NewlyStalled reports whether a connection waits for a lost segment, while none did at the last
// poll. The caller should then call Poll without further delay.
func (p *Paths) NewlyStalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	stalled := false
	for _, path := range p.states {
		for conn, history := range path.conns {
			if history.latest.late() || history.latest.stalled() {
				return false // polls are frequent already
			}
			stats, _ := conn.tcpStats()
			stalled = stalled || stats.stalled()
		}
	}
	return stalled
}

// poll samples the path's connections. It returns whether any of them has an overdue
// acknowledgment, whether large packets appear to be lost, and which connections to abort.
// disturbed means that this node was stalled for most of the time since the last poll.
func (s *pathState) poll(now time.Time, disturbed bool) (late, largeLost bool, toAbort []*Conn) {
	conns := make([]*Conn, 0, len(s.conns))
	steps := make([]connHistory, 0, len(s.conns)) // in the same order as conns
	var sent, resent, duplicates uint64
	anyFullyAcked := false

	s.dataArriving = false
	for conn, history := range s.conns {
		stats, ok := conn.tcpStats()
		if !ok {
			delete(s.conns, conn)
			continue
		}

		history = history.withSample(stats)
		conns = append(conns, conn)
		steps = append(steps, history)
		late = late || stats.late() || stats.stalled()
		anyFullyAcked = anyFullyAcked || !stats.awaitingAck

		if history.progressed() {
			s.dataArriving = true
			s.rtt = stats.rtt
			// Repeated retransmissions on a stuck connection are no evidence of random loss.
			sent += stats.sent - history.lastProgress.sent
			resent += stats.resent - history.lastProgress.resent
			duplicates += stats.duplicates - history.lastProgress.duplicates
			history.lastProgress = stats
		}
		s.conns[conn] = history
	}

	// A path without traffic counts as working, because keepalives would be overdue otherwise.
	quiet := anyFullyAcked && !late
	if s.dataArriving || quiet {
		s.arrivedAt = now
	}
	if disturbed {
		// A machine that does not run drops packets itself.
		resent = 0
	}
	s.losses.add(sent, resent, duplicates)
	anyStuck := slices.ContainsFunc(steps, func(history connHistory) bool {
		return history.stalledSamples >= stuckSamples
	})
	s.allStuck = !s.dataArriving && anyStuck

	stuckIndexes := findStuck(steps, s.losses.resentFraction())
	return late, stuckDueToSize(steps, stuckIndexes), connsToAbort(conns, steps, stuckIndexes)
}

// connsToAbort returns the stuck connections and, if there are any, the idle ones, which would get
// stuck as soon as they are used. steps is in the same order as conns. stuckIndexes holds the
// positions of the stuck connections in both slices.
func connsToAbort(conns []*Conn, steps []connHistory, stuckIndexes []int) []*Conn {
	if len(stuckIndexes) == 0 {
		return nil
	}

	var toAbort []*Conn
	for _, i := range stuckIndexes {
		toAbort = append(toAbort, conns[i])
	}

	// A connection on which only the peer sends stays. The peer would reconnect with large segments
	// and lose more time, while its short acknowledgments of entries get through.
	for i := range steps {
		if steps[i].idle() && !steps[i].receiveOnly {
			toAbort = append(toAbort, conns[i])
		}
	}
	return toAbort
}

// shrink makes new connections to a node use segments[size], unless their segments are already that
// small, and schedules a trial of full-size segments. p.mu must be held.
func (p *Paths) shrink(node uint64, path *pathState, size int) {
	if size <= path.sizeIndex {
		return
	}

	now := p.now()
	trial := &path.trial
	if path.sizeIndex == fullSizeIndex {
		// If large segments are lost again soon after a trial has passed, wait longer for the next
		// trial, because each relapse stalls connections.
		relapsed := !trial.passedAt.IsZero() && now.Sub(trial.passedAt) <= maxRelapsePause
		if relapsed {
			doubled := 2 * max(trial.minPause, trialPause)
			trial.minPause = min(doubled, maxRelapsePause)
		} else {
			trial.minPause = 0
		}
	}
	trial.pause = max(trialPause, trial.minPause)
	trial.dueAt = now.Add(trial.pause)

	path.sizeIndex = size
	path.guessAt = time.Time{} // the new size may still be too large
	p.log.Info("large packets appear to be lost on the path to a node; switching to smaller packets",
		"peer", node, "segment", segments[size])
}

// sizeIndexFor returns the index into segments to use for a node.
func (p *Paths) sizeIndexFor(node uint64) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if path := p.states[node]; path != nil {
		return path.sizeIndex
	}
	return fullSizeIndex
}

// recordFallback records that a connection succeeded only with smaller segments. size is the index
// into segments of the size that worked.
func (p *Paths) recordFallback(node uint64, size int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shrink(node, p.pathState(node), size)
}

// Path returns the state of the path to a node.
func (p *Paths) Path(node uint64) Path {
	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.states[node]
	if path == nil {
		return Path{}
	}
	return Path{
		Arrives:   len(path.conns) > 0 && p.now().Sub(path.arrivedAt) < arrivalTimeout+p.pace.Allowance(),
		Loss:      path.losses.resentFraction(),
		LargeLost: path.lossConfirmed,
		RTT:       path.rtt,
	}
}

// ProbeDue reports whether it is time to open another connection to a node because none of the
// existing connections is making progress. They may all be waiting for a lost large packet. If the
// new connection succeeds, the caller must call AbortStuck. A true result counts as the start of a
// probe, so the next one is due a second later at the earliest.
func (p *Paths) ProbeDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.states[node]
	if path == nil || !path.allStuck || p.now().Before(path.probeAt) {
		return false
	}

	path.probeAt = p.now().Add(time.Second)
	return true
}

// AbortStuck aborts the connections to a node that make no progress.
func (p *Paths) AbortStuck(node uint64) {
	var toAbort []*Conn
	p.mu.Lock()
	if path := p.states[node]; path != nil {
		for conn, history := range path.conns {
			if history.stalledSamples >= stuckSamples {
				toAbort = append(toAbort, conn)
			}
		}
	}
	p.mu.Unlock()

	// Closing a connection takes p.mu.
	for _, conn := range toAbort {
		conn.Abort()
	}
}

// TrialDue reports whether it is time to test whether large packets reach a node again. If it
// returns true, the caller must call RecordTrial or SkipTrial.
func (p *Paths) TrialDue(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.states[node]
	if path == nil || path.sizeIndex == fullSizeIndex || p.now().Before(path.trial.dueAt) {
		return false
	}

	path.trial.dueAt = p.now().Add(maxTrialPause) // prevent another trial while this trial runs
	return true
}

// RecordTrial records whether a trial found that full-size segments reach a node again.
func (p *Paths) RecordTrial(node uint64, passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.states[node]
	if path == nil || path.sizeIndex == fullSizeIndex {
		return
	}

	now := p.now()
	if passed {
		path.sizeIndex = fullSizeIndex
		path.lossConfirmed = false
		path.trial.passedAt = now
		p.log.Info("large packets reach a node again; new connections will use them", "peer", node)
		return
	}

	// A failed trial points to the packet size only if small packets are getting through.
	if path.dataArriving && !path.lossConfirmed {
		path.lossConfirmed = true
		p.log.Warn("large packets are lost on the path to a node, but small packets are not: "+
			"set the same MTU on all devices, switches and tunnels between the nodes", "peer", node)
	}

	doubled := min(2*path.trial.pause, maxTrialPause)
	path.trial.pause = max(doubled, path.trial.minPause)
	path.trial.dueAt = now.Add(path.trial.pause)
}

// SkipTrial records that a trial could not be run, and schedules another after the same pause.
func (p *Paths) SkipTrial(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if path := p.states[node]; path != nil {
		path.trial.dueAt = p.now().Add(path.trial.pause)
	}
}

// Forget drops the state of a node that has been removed.
func (p *Paths) Forget(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.states, node)
}
