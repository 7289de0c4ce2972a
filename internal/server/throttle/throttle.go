// Package throttle delays the requests that exceed the rate limits of a volume's exports and
// clients. Nothing here is replicated, so a new leader starts with full allowances.
//
// Requests travel in lanes, one for each client, export and volume.Class. A request passes as soon
// as its lane has no debt, however costly it is. It is then charged an estimate, which keeps the
// requests behind it from passing all at once, and Settle replaces that by the work that was done.
// What a limit's savings do not cover becomes a debt of that lane alone; see allowance. Clients
// therefore share a limit equally, and a listing does not wait behind a backlog of writes. The
// price is that each lane can be one request ahead of the limit.
//
// Only its execution shows which exports an NFSv4 compound reaches. Compounds that may cross
// exports have lanes of their own, which also wait for the debts that they have made elsewhere.
//
// A connection must be read on while its requests wait, or they would hold up those for other
// exports. NFSv3 and NFSv4.0 clients send all their dirty data at once, so that is not possible
// within bounded memory. The excess is dropped, and the client is asked to send it again later, at
// the rate of the limit. Programs on the client do not notice that.
package throttle

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

const (
	// MaxDelay is the longest time for which a request is held. It is well below the 60 s after
	// which clients retransmit, and their leases end.
	MaxDelay = 30 * time.Second
	// overheadBytes is the memory that a waiting request needs besides its record.
	overheadBytes = 8 << 10
	// laneShare is the inverse of the part of the memory that one lane may take.
	laneShare = 4
	// forgetAfter is how long an unused bucket that has delayed requests stays in the metrics.
	forgetAfter = 10 * time.Minute
)

// Subject is what a limit applies to. Exactly one field is set.
type Subject struct {
	Export string
	Client netip.Addr
}

// Config configures a Limiter.
type Config struct {
	// MaxBytes limits the memory of the waiting requests.
	MaxBytes int
	// Delayed is called when a limit delays a request, and Forget when it has long been unused.
	Delayed, Forget func(Subject)
}

// Limiter enforces the limits of one volume. It is safe for concurrent use.
type Limiter struct {
	cfg      Config
	settings atomic.Pointer[settings] // nil if there are no limits

	mu      sync.Mutex
	buckets map[limit]*bucket
	lanes   map[laneID]*lane
	bytes   int // of all waiting requests
}

type settings struct {
	spec    *config.VolumeSpec
	exports map[uint32]limit
}

// limit identifies a bucket. It includes the rates, so a change of them takes effect at once.
type limit struct {
	Subject
	config.RateLimit
}

// bucket is the state of a limit.
type bucket struct {
	allowances [2]allowance // for operations and for bytes
	earned     time.Time    // up to when they have received their earnings
	used       time.Time
	delayed    bool
}

// advance gives the allowances their earnings up to now.
func (b *bucket) advance(now time.Time) {
	for i := range b.allowances {
		b.allowances[i].earn(now.Sub(b.earned))
	}
	b.earned = now
}

// full reports whether the bucket is as good as new.
func (b *bucket) full() bool {
	ops := &b.allowances[0]
	bytes := &b.allowances[1]
	return ops.saved == ops.burst && bytes.saved == bytes.burst
}

type laneID struct {
	client  netip.Addr
	export  uint32
	class   volume.Class
	crosses bool
}

type lane struct {
	last    *Ticket // nil if no request is waiting for its turn
	bytes   int
	retryAt time.Time // when the last request that did not fit is told to try again
	// visited lists the other limited exports in which its requests have recently done work.
	visited []uint32
}

// New returns a Limiter without limits.
func New(cfg Config) *Limiter {
	return &Limiter{cfg: cfg, buckets: map[limit]*bucket{}, lanes: map[laneID]*lane{}}
}

// Configure sets the limits. spec must not change afterward.
func (l *Limiter) Configure(spec *config.VolumeSpec) {
	s := &settings{spec, map[uint32]limit{}}
	for i := range spec.Exports {
		if e := &spec.Exports[i]; e.Limit.Limits() {
			s.exports[exportfs.ID(e.Path)] = limit{Subject{Export: e.Path}, e.Limit}
		}
	}
	if len(s.exports)+len(spec.ClientLimits) == 0 {
		s = nil
	}
	l.settings.Store(s)
}

// Active reports whether there are any limits.
func (l *Limiter) Active() bool { return l.settings.Load() != nil }

// Covers reports whether any limit may apply to a request. It takes no lock, and other requests
// need no further calls.
func (l *Limiter) Covers(client netip.Addr, demand volume.Demand) bool {
	s := l.settings.Load()
	if s == nil {
		return false
	}
	return demand.Crosses || s.exports[demand.Export].Limits() || s.spec.ClientLimit(client).Limits()
}

// Request describes a request that the limits apply to.
type Request struct {
	Client netip.Addr
	Demand volume.Demand
	// RecordBytes is its size in memory.
	RecordBytes int

	limits []limit // see findLimits
	passed bool    // the limits have been charged with Demand
}

func (r *Request) laneID() laneID {
	return laneID{r.Client, r.Demand.Export, r.Demand.Class, r.Demand.Crosses}
}

// exportLimit returns the limit of an export, which is zero if there is none.
func (l *Limiter) exportLimit(export uint32) limit {
	if s := l.settings.Load(); s != nil {
		return s.exports[export]
	}
	return limit{}
}

// findLimits sets the limits that a request must pass under the current settings.
func (l *Limiter) findLimits(r *Request) {
	r.limits = r.limits[:0]
	s := l.settings.Load()
	if s == nil {
		return
	}

	own := limit{Subject{Client: r.Client}, s.spec.ClientLimit(r.Client)}
	r.limits = append(r.limits, own, s.exports[r.Demand.Export])
	if ln := l.lanes[r.laneID()]; ln != nil {
		for _, export := range ln.visited {
			r.limits = append(r.limits, s.exports[export])
		}
	}
	r.limits = slices.DeleteFunc(r.limits, func(m limit) bool { return !m.Limits() })
}

// times returns how much of the limit's time a cost uses, in the order of bucket.allowances.
func (m limit) times(cost volume.Cost) (times [2]time.Duration) {
	if m.Ops != 0 {
		times[0] = time.Duration(cost.Ops) * time.Second / time.Duration(m.Ops)
	}
	if m.Bytes != 0 {
		times[1] = time.Duration(cost.Bytes) * time.Second / time.Duration(m.Bytes)
	}
	return times
}

// pauseFor returns the pause that a limit imposes on a lane.
func (l *Limiter) pauseFor(m limit, id laneID, now time.Time) pause {
	b := l.buckets[m]
	if b == nil {
		return pause{}
	}

	b.advance(now)
	if p := b.allowances[0].pauseFor(id); p.length > 0 {
		return p
	}
	return b.allowances[1].pauseFor(id)
}

// charge charges a lane with a cost under a limit. Negative parts of the cost are refunded.
func (l *Limiter) charge(m limit, id laneID, cost volume.Cost, now time.Time) {
	b := l.buckets[m]
	if b == nil {
		burst := time.Duration(m.EffectiveBurst())
		b = &bucket{allowances: [2]allowance{newAllowance(burst), newAllowance(burst)}, earned: now}
		l.buckets[m] = b
	}
	b.advance(now)
	b.used = now

	for i, amount := range m.times(cost) {
		if amount < 0 {
			b.allowances[i].refund(id, -amount)
		} else {
			b.allowances[i].spend(id, amount)
		}
	}
}

// tryPass lets a request pass if its lane has no debt. Otherwise it returns a limit with which the
// lane has one, and the pause before the next attempt.
func (l *Limiter) tryPass(r *Request, now time.Time) (limit, pause) {
	id := r.laneID()
	for _, m := range r.limits {
		if p := l.pauseFor(m, id, now); p.length > 0 {
			return m, p
		}
	}

	for _, m := range r.limits {
		l.charge(m, id, r.Demand.Cost, now)
	}
	r.passed = true
	return limit{}, pause{}
}

// openLane returns a lane, which it creates if necessary.
func (l *Limiter) openLane(id laneID) *lane {
	ln := l.lanes[id]
	if ln == nil {
		ln = new(lane)
		l.lanes[id] = ln
	}
	return ln
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Enter decides what happens to a request. If ticket is not nil, the request must wait with it. If
// retryIn is not 0, the caller must drop the request, and ask the client after that time to send it
// again. Otherwise the request is within its limits. Calls for one connection must be made in the
// order of its requests, which the waiting then preserves.
func (l *Limiter) Enter(r *Request) (ticket *Ticket, retryIn time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	id, now := r.laneID(), time.Now()
	l.findLimits(r)
	if ln := l.lanes[id]; ln == nil || ln.last == nil {
		l.tryPass(r, now)
	}
	if r.passed {
		return nil, 0
	}

	ln := l.openLane(id)
	// Every lane gets a request in, so that a few clients cannot take the turns of all others.
	size := r.RecordBytes + overheadBytes
	if (ln.bytes > 0 && (ln.bytes+size > l.cfg.MaxBytes/laneShare || l.bytes+size > l.cfg.MaxBytes)) || l.bytes+size > 2*l.cfg.MaxBytes {
		spacing := time.Nanosecond
		for _, m := range r.limits {
			times := m.times(r.Demand.Cost)
			spacing = max(spacing, times[0], times[1])
		}
		retryIn = min(later(ln.retryAt, now).Sub(now)+spacing, MaxDelay)
		ln.retryAt = now.Add(retryIn)
		return nil, retryIn
	}
	ticket = &Ticket{l: l, request: r, lane: ln, size: size, deadline: now.Add(MaxDelay), passed: make(chan struct{})}
	if ln.last != nil {
		ticket.after = ln.last.passed
	}
	ln.last, ln.bytes, l.bytes = ticket, ln.bytes+size, l.bytes+size
	return ticket, 0
}

// Settle replaces the estimate with which a request has passed by the work that it has done. It
// does nothing for a request that has not passed.
func (l *Limiter) Settle(r *Request, costs volume.Costs) {
	asEstimated := !r.Demand.Crosses && len(costs) == 1 && costs[0] == r.Demand.Cost
	if !r.passed || asEstimated {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	id, now := r.laneID(), time.Now()
	for _, m := range r.limits {
		correction := m.partOf(costs)
		correction.Ops -= r.Demand.Ops
		correction.Bytes -= r.Demand.Bytes
		l.charge(m, id, correction, now)
	}

	for _, cost := range costs {
		m := l.exportLimit(cost.Export)
		if cost.Export == id.export || !m.Limits() {
			continue
		}
		if !slices.Contains(r.limits, m) {
			l.charge(m, id, cost, now)
		}
		ln := l.openLane(id)
		if !slices.Contains(ln.visited, cost.Export) {
			ln.visited = append(ln.visited, cost.Export)
		}
	}
}

// partOf returns the part of a request's costs that counts for the limit.
func (m limit) partOf(costs volume.Costs) volume.Cost {
	if m.Export == "" {
		return costs.Total()
	}

	export := exportfs.ID(m.Export)
	for _, cost := range costs {
		if cost.Export == export {
			return cost
		}
	}
	return volume.Cost{}
}

// Ticket is a request's place in its lane. Its holder must call Wait and then Release, once each.
type Ticket struct {
	l         *Limiter
	request   *Request
	lane      *lane
	size      int
	deadline  time.Time
	delayedBy []Subject // the limits that have counted it as delayed
	// after is closed when the previous request of the lane has passed, and passed when this has.
	after, passed chan struct{}
}

// Wait waits until the request is within its limits. It returns false if that would take longer
// than MaxDelay, in which case the client must send it again, or if gone is closed.
func (t *Ticket) Wait(gone <-chan struct{}) bool {
	l := t.l
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		close(t.passed)
		if t.lane.last == t {
			t.lane.last = nil
		}
	}()
	if t.after != nil {
		<-t.after // its deadline is earlier
	}

	for {
		select {
		case <-gone:
			return false
		default:
		}

		p := t.tryPass()
		if t.request.passed {
			return true
		}
		left := time.Until(t.deadline)
		if left <= 0 {
			return false
		}

		timer := time.NewTimer(min(p.length, left))
		select {
		case <-timer.C:
		case <-p.ended:
		case <-gone:
		}
		timer.Stop()
	}
}

// tryPass is Limiter.tryPass for a request that has reached the front of its lane.
func (t *Ticket) tryPass() pause {
	l := t.l
	l.mu.Lock()
	defer l.mu.Unlock()

	l.findLimits(t.request)
	m, p := l.tryPass(t.request, time.Now())
	if !t.request.passed && !slices.Contains(t.delayedBy, m.Subject) {
		t.delayedBy = append(t.delayedBy, m.Subject)
		l.buckets[m].delayed = true
		l.cfg.Delayed(m.Subject)
	}
	return p
}

// Release frees the memory that was set aside for the request.
func (t *Ticket) Release() {
	t.l.mu.Lock()
	defer t.l.mu.Unlock()
	t.lane.bytes -= t.size
	t.l.bytes -= t.size
}

// Sweep drops what is no longer needed. It must be called regularly.
func (l *Limiter) Sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()

	for id, ln := range l.lanes {
		if ln.bytes > 0 || ln.retryAt.After(now) {
			continue
		}
		ln.visited = slices.DeleteFunc(ln.visited, func(export uint32) bool {
			return l.pauseFor(l.exportLimit(export), id, now).length == 0
		})
		if len(ln.visited) == 0 {
			delete(l.lanes, id)
		}
	}

	for m, b := range l.buckets {
		b.advance(now)
		inMetrics := b.delayed && now.Sub(b.used) <= forgetAfter
		if inMetrics || !b.full() {
			continue
		}
		delete(l.buckets, m)
		if b.delayed {
			l.cfg.Forget(m.Subject)
		}
	}
}
