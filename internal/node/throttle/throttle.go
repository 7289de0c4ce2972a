// Package throttle delays the requests that exceed the rate limits of a volume's exports and
// clients. Nothing here is replicated, so a new leader starts with full allowances.
//
// Each limit is a token bucket. Delayed requests wait in lanes, one for each client, export and
// kind of request (with or without file data), and only the first of a lane draws on the buckets.
// Clients therefore take turns, and a listing does not wait behind a backlog of writes.
//
// A connection must be read on while its requests wait, or they would hold up those for other
// exports. NFSv3 and NFSv4.0 clients send all their dirty data at once, so that is not possible
// within bounded memory. The excess is dropped, and the client is asked to send it again later, at
// the rate of the limit. Programs on the client do not notice that.
package throttle

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/cluster/config"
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

// bucket holds, for requests and for bytes, the time at which its allowance will be full again.
type bucket struct {
	full    [2]time.Time
	delayed bool
}

type laneID struct {
	client netip.Addr
	export uint32
	data   bool
}

type lane struct {
	last    *Ticket // nil if no request is waiting for its turn
	bytes   int
	retryAt time.Time // when the last request that did not fit is told to try again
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

// Request describes a request that the limits apply to.
type Request struct {
	Client netip.Addr
	Export uint32
	// DataBytes is the file data that it reads or writes, and RecordBytes its size in memory.
	DataBytes, RecordBytes int
}

// limits returns the limits of a request in the order in which it passes them. Either may be zero.
func (l *Limiter) limits(r *Request) (both [2]limit) {
	if s := l.settings.Load(); s != nil {
		both = [2]limit{{Subject{Client: r.Client}, s.spec.ClientLimit(r.Client)}, s.exports[r.Export]}
	}
	return both
}

// costs returns how much of the limit's time a request uses, in the order of bucket.full.
func (m *limit) costs(r *Request) (c [2]time.Duration) {
	if m.Ops != 0 {
		c[0] = time.Second / time.Duration(m.Ops)
	}
	if m.Bytes != 0 {
		c[1] = time.Duration(r.DataBytes) * time.Second / time.Duration(m.Bytes)
	}
	return c
}

// turn returns when a limit allows a request. That is as soon as any allowance is left, however
// large the request is, because its excess delays the next one.
func (l *Limiter) turn(m *limit, r *Request) (at time.Time) {
	b := l.buckets[*m]
	for i, cost := range m.costs(r) {
		if b != nil && cost > 0 && b.full[i].After(at) {
			at = b.full[i]
		}
	}
	return at.Add(-time.Duration(m.EffectiveBurst()))
}

// charge takes a request from a limit's allowance.
func (l *Limiter) charge(m *limit, r *Request, now time.Time) {
	if !m.Limits() {
		return
	}
	b := l.buckets[*m]
	if b == nil {
		b = new(bucket)
		l.buckets[*m] = b
	}
	for i, cost := range m.costs(r) {
		b.full[i] = later(b.full[i], now).Add(cost)
	}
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
func (l *Limiter) Enter(r Request) (ticket *Ticket, retryIn time.Duration) {
	limits := l.limits(&r)
	if !limits[0].Limits() && !limits[1].Limits() {
		return nil, 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	id, now := laneID{r.Client, r.Export, r.DataBytes > 0}, time.Now()
	ln := l.lanes[id]
	if (ln == nil || ln.last == nil) && !l.turn(&limits[0], &r).After(now) && !l.turn(&limits[1], &r).After(now) {
		l.charge(&limits[0], &r, now)
		l.charge(&limits[1], &r, now)
		return nil, 0
	}
	if ln == nil {
		ln = new(lane)
		l.lanes[id] = ln
	}
	// Every lane gets a request in, so that a few clients cannot take the turns of all others.
	size := r.RecordBytes + overheadBytes
	if ln.bytes > 0 && (ln.bytes+size > l.cfg.MaxBytes/laneShare || l.bytes+size > l.cfg.MaxBytes) || l.bytes+size > 2*l.cfg.MaxBytes {
		a, b := limits[0].costs(&r), limits[1].costs(&r)
		retryIn = min(later(ln.retryAt, now).Sub(now)+max(a[0], a[1], b[0], b[1], 1), MaxDelay)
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

// Ticket is a request's place in its lane. Its holder must call Wait and then Release, once each.
type Ticket struct {
	l        *Limiter
	request  Request
	lane     *lane
	size     int
	deadline time.Time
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
		if close(t.passed); t.lane.last == t {
			t.lane.last = nil
		}
	}()
	if t.after != nil {
		<-t.after // its deadline is earlier
	}
	// One after the other, so that a client that waits for its own limit leaves the export's alone.
	for _, m := range l.limits(&t.request) {
		select {
		case <-gone:
			return false
		default:
		}
		delay, ok := t.reserve(&m)
		if delay > 0 {
			timer := time.NewTimer(delay)
			select {
			case <-timer.C:
			case <-gone:
				timer.Stop()
				return false
			}
		}
		if !ok {
			return false
		}
	}
	return true
}

// reserve charges the request to a limit, and returns the time until its turn. If that is past the
// deadline, it returns a pause after which the client should be asked to try again.
func (t *Ticket) reserve(m *limit) (delay time.Duration, ok bool) {
	t.l.mu.Lock()
	defer t.l.mu.Unlock()
	now, at := time.Now(), t.l.turn(m, &t.request)
	if at.After(now) {
		t.l.buckets[*m].delayed = true
		t.l.cfg.Delayed(m.Subject)
	}
	if at.After(later(t.deadline, now)) {
		return t.deadline.Sub(now), false
	}
	t.l.charge(m, &t.request, now)
	return later(at, now).Sub(now), true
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
		if ln.bytes == 0 && !ln.retryAt.After(now) {
			delete(l.lanes, id)
		}
	}
	for m, b := range l.buckets {
		if idle := now.Sub(later(b.full[0], b.full[1])); idle > forgetAfter || idle > 0 && !b.delayed {
			if delete(l.buckets, m); b.delayed {
				l.cfg.Forget(m.Subject)
			}
		}
	}
}
