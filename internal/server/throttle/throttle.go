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

	"holdfast/internal/base/memory"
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
	// laneShare limits the waiting requests of one lane to Config.MaxBytes/laneShare.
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
	// Memory, if not nil, limits it for all volumes together. Group stands for this one.
	Memory *memory.Pool
	Group  uint32
	// Delayed is called when a limit delays a request, and Forget when it has long been unused.
	Delayed, Forget func(Subject)
}

// Limiter enforces the limits of one volume. It is safe for concurrent use.
type Limiter struct {
	cfg      Config
	settings atomic.Pointer[settings] // nil if there are no limits

	mu           sync.Mutex
	buckets      map[limit]*bucket
	lanes        map[laneID]*lane
	waitingBytes int // of all waiting requests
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

// The indexes of bucket.allowances.
const (
	forOps = iota
	forBytes
)

// bucket is the state of a limit.
type bucket struct {
	allowances  [2]allowance // for operations and for bytes
	earnedUntil time.Time    // up to when they have received their earnings
	usedAt      time.Time
	hasDelayed  bool
}

// advance gives the allowances their earnings up to now.
func (b *bucket) advance(now time.Time) {
	for i := range b.allowances {
		b.allowances[i].earn(now.Sub(b.earnedUntil))
	}
	b.earnedUntil = now
}

// full reports whether both allowances have saved their whole burst, as in a new bucket.
func (b *bucket) full() bool {
	ops := &b.allowances[forOps]
	bytes := &b.allowances[forBytes]
	return ops.saved == ops.burst && bytes.saved == bytes.burst
}

type laneID struct {
	client  netip.Addr
	export  uint32
	class   volume.Class
	crosses bool
}

type lane struct {
	lastWaiting  *Ticket // nil if no request is waiting for its turn
	waitingBytes int
	retryAt      time.Time // when the last request that did not fit is told to try again
	// visitedExports lists the other limited exports in which its requests have recently done work.
	visitedExports []uint32
}

// New returns a Limiter without limits.
func New(cfg Config) *Limiter {
	return &Limiter{cfg: cfg, buckets: map[limit]*bucket{}, lanes: map[laneID]*lane{}}
}

// Configure sets the limits. spec must not change afterward.
func (l *Limiter) Configure(spec *config.VolumeSpec) {
	current := &settings{spec: spec, exports: map[uint32]limit{}}
	for i := range spec.Exports {
		export := &spec.Exports[i]
		if export.Limit.Limits() {
			current.exports[exportfs.ID(export.Path)] = limit{
				Subject:   Subject{Export: export.Path},
				RateLimit: export.Limit,
			}
		}
	}

	if len(current.exports)+len(spec.ClientLimits) == 0 {
		current = nil
	}
	l.settings.Store(current)
}

// Active reports whether there are any limits.
func (l *Limiter) Active() bool { return l.settings.Load() != nil }

// Covers reports whether any limit may apply to a request. If none does, the request can bypass the
// Limiter. Covers takes no lock.
func (l *Limiter) Covers(client netip.Addr, demand volume.Demand) bool {
	current := l.settings.Load()
	if current == nil {
		return false
	}

	// Which exports a request reaches if it crosses between them is not known until it has run.
	return demand.Crosses || current.exports[demand.Export].Limits() || current.spec.ClientLimit(client).Limits()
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
	return laneID{client: r.Client, export: r.Demand.Export, class: r.Demand.Class, crosses: r.Demand.Crosses}
}

// exportLimit returns the limit of an export, which is zero if there is none.
func (l *Limiter) exportLimit(export uint32) limit {
	if current := l.settings.Load(); current != nil {
		return current.exports[export]
	}
	return limit{}
}

// findLimits sets the limits that a request must pass under the current settings: those of its
// client, of its export, and of the other exports in which its lane may have debts.
func (l *Limiter) findLimits(request *Request) {
	request.limits = request.limits[:0]
	current := l.settings.Load()
	if current == nil {
		return
	}

	own := limit{Subject: Subject{Client: request.Client}, RateLimit: current.spec.ClientLimit(request.Client)}
	request.limits = append(request.limits, own, current.exports[request.Demand.Export])
	if lane := l.lanes[request.laneID()]; lane != nil {
		for _, export := range lane.visitedExports {
			request.limits = append(request.limits, current.exports[export])
		}
	}
	request.limits = slices.DeleteFunc(request.limits, func(rule limit) bool { return !rule.Limits() })
}

// times converts a cost to the time that it takes at the limit's rates, in the order of
// bucket.allowances. A rate of 0 means no limit.
func (m limit) times(cost volume.Cost) (times [2]time.Duration) {
	if m.Ops != 0 {
		times[forOps] = time.Duration(cost.Ops) * time.Second / time.Duration(m.Ops)
	}
	if m.Bytes != 0 {
		times[forBytes] = time.Duration(cost.Bytes) * time.Second / time.Duration(m.Bytes)
	}
	return times
}

// pauseFor returns the pause that a rate limit imposes on a lane, which is zero if the lane has no
// debt under that limit. A debt of operations is reported before a debt of bytes, which a later
// call then finds. l.mu must be held.
func (l *Limiter) pauseFor(rule limit, id laneID, now time.Time) pause {
	state := l.buckets[rule]
	if state == nil {
		return pause{}
	}

	state.advance(now)
	if opsPause := state.allowances[forOps].pauseFor(id); opsPause.length > 0 {
		return opsPause
	}
	return state.allowances[forBytes].pauseFor(id)
}

// charge charges a lane with a cost under a limit. Negative parts of the cost are refunded.
func (l *Limiter) charge(rule limit, id laneID, cost volume.Cost, now time.Time) {
	state := l.buckets[rule]
	if state == nil {
		burst := time.Duration(rule.EffectiveBurst())
		state = &bucket{allowances: [2]allowance{newAllowance(burst), newAllowance(burst)}, earnedUntil: now}
		l.buckets[rule] = state
	}
	state.advance(now)
	state.usedAt = now

	for i, amount := range rule.times(cost) {
		if amount < 0 {
			state.allowances[i].refund(id, -amount)
		} else {
			state.allowances[i].spend(id, amount)
		}
	}
}

// tryPass lets a request pass if its lane has no debt under any of request.limits: it charges the
// estimated cost to all of them, sets request.passed and returns zero values. Otherwise it returns
// the first limit under which the lane has a debt, and the pause before the next attempt. l.mu must
// be held.
func (l *Limiter) tryPass(request *Request, now time.Time) (limit, pause) {
	id := request.laneID()
	for _, rule := range request.limits {
		if delay := l.pauseFor(rule, id, now); delay.length > 0 {
			return rule, delay
		}
	}

	for _, rule := range request.limits {
		l.charge(rule, id, request.Demand.Cost, now)
	}
	request.passed = true
	return limit{}, pause{}
}

// openLane returns a lane, which it creates if necessary.
func (l *Limiter) openLane(id laneID) *lane {
	opened := l.lanes[id]
	if opened == nil {
		opened = new(lane)
		l.lanes[id] = opened
	}
	return opened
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
func (l *Limiter) Enter(request *Request) (ticket *Ticket, retryIn time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	id := request.laneID()
	now := time.Now()
	l.findLimits(request)

	// A request must not overtake those that wait in its lane.
	existing := l.lanes[id]
	firstInLine := existing == nil || existing.lastWaiting == nil
	if firstInLine {
		l.tryPass(request, now)
	}
	if request.passed {
		return nil, 0
	}

	lane := l.openLane(id)
	size := request.RecordBytes + overheadBytes
	owner := memory.Owner{Group: l.cfg.Group, Client: request.Client}
	mayWait := l.hasRoom(lane, size) && l.cfg.Memory.TryAcquire(owner, size)
	if !mayWait {
		return nil, lane.scheduleRetry(request, now)
	}

	ticket = &Ticket{
		owner:    owner,
		limiter:  l,
		request:  request,
		lane:     lane,
		size:     size,
		deadline: now.Add(MaxDelay),
		passed:   make(chan struct{}),
	}
	if lane.lastWaiting != nil {
		ticket.previousPassed = lane.lastWaiting.passed
	}
	lane.lastWaiting = ticket
	lane.waitingBytes += size
	l.waitingBytes += size
	return ticket, 0
}

// hasRoom reports whether there is memory for a request of the given size to wait in a lane.
func (l *Limiter) hasRoom(lane *lane, size int) bool {
	if lane.waitingBytes > 0 {
		return lane.waitingBytes+size <= l.cfg.MaxBytes/laneShare && l.waitingBytes+size <= l.cfg.MaxBytes
	}

	// Every lane gets a request in, up to twice the usual memory, so that a few clients cannot take
	// the turns of all others.
	return l.waitingBytes+size <= 2*l.cfg.MaxBytes
}

// scheduleRetry returns the time after which a dropped request should be sent again. The retries of
// a lane are spaced at the rate of the strictest limit.
func (l *lane) scheduleRetry(request *Request, now time.Time) time.Duration {
	spacing := time.Nanosecond // a result of 0 would let the request pass
	for _, rule := range request.limits {
		times := rule.times(request.Demand.Cost)
		spacing = max(spacing, times[forOps], times[forBytes])
	}

	backlog := later(l.retryAt, now).Sub(now)
	retryIn := min(backlog+spacing, MaxDelay)
	l.retryAt = now.Add(retryIn)
	return retryIn
}

// Settle replaces the estimate with which a request has passed by the work that it has done. It
// does nothing for a request that has not passed.
func (l *Limiter) Settle(request *Request, costs volume.Costs) {
	asEstimated := !request.Demand.Crosses && len(costs) == 1 && costs[0] == request.Demand.Cost
	if !request.passed || asEstimated {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	id := request.laneID()
	now := time.Now()
	for _, rule := range request.limits {
		correction := rule.partOf(costs)
		correction.Ops -= request.Demand.Ops
		correction.Bytes -= request.Demand.Bytes
		l.charge(rule, id, correction, now)
	}

	// Work in other limited exports is charged to those too. The lane remembers them, so that its
	// next requests wait for these debts.
	for _, cost := range costs {
		rule := l.exportLimit(cost.Export)
		if cost.Export == id.export || !rule.Limits() {
			continue
		}

		// The loop above has already charged the request's own limits.
		if !slices.Contains(request.limits, rule) {
			l.charge(rule, id, cost, now)
		}

		lane := l.openLane(id)
		if !slices.Contains(lane.visitedExports, cost.Export) {
			lane.visitedExports = append(lane.visitedExports, cost.Export)
		}
	}
}

// partOf returns the part of a request's costs that counts for the limit.
func (m limit) partOf(costs volume.Costs) volume.Cost {
	if m.Export == "" {
		// A client's limit covers its work in all exports.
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
	owner     memory.Owner
	limiter   *Limiter
	request   *Request
	lane      *lane
	size      int
	deadline  time.Time
	delayedBy []Subject // the limits that have counted it as delayed
	// previousPassed is closed when the previous request of the lane has passed, and passed when
	// this has.
	previousPassed, passed chan struct{}
}

// Wait waits until the request is within its limits. It returns false if that would take longer
// than MaxDelay, in which case the client must send it again, or if gone is closed.
func (t *Ticket) Wait(gone <-chan struct{}) bool {
	limiter := t.limiter

	// Whatever the result, the next request in the lane gets its turn.
	defer func() {
		limiter.mu.Lock()
		defer limiter.mu.Unlock()
		close(t.passed)
		if t.lane.lastWaiting == t {
			t.lane.lastWaiting = nil
		}
	}()

	// This wait needs no timeout, because the previous request has an earlier deadline.
	if t.previousPassed != nil {
		<-t.previousPassed
	}

	for {
		select {
		case <-gone:
			return false
		default:
		}

		delay := t.tryPass()
		if t.request.passed {
			return true
		}
		left := time.Until(t.deadline)
		if left <= 0 {
			return false
		}

		timer := time.NewTimer(min(delay.length, left))
		select {
		case <-timer.C:
		case <-delay.ended:
		case <-gone:
		}
		timer.Stop()
	}
}

// tryPass is Limiter.tryPass for a request that has reached the front of its lane.
func (t *Ticket) tryPass() pause {
	limiter := t.limiter
	limiter.mu.Lock()
	defer limiter.mu.Unlock()

	// The settings may have changed while the request was waiting.
	limiter.findLimits(t.request)
	rule, delay := limiter.tryPass(t.request, time.Now())

	// The metrics count a request once for each limit that delays it.
	if !t.request.passed && !slices.Contains(t.delayedBy, rule.Subject) {
		t.delayedBy = append(t.delayedBy, rule.Subject)
		limiter.buckets[rule].hasDelayed = true
		limiter.cfg.Delayed(rule.Subject)
	}
	return delay
}

// Release frees the memory that was set aside for the request.
func (t *Ticket) Release() {
	t.limiter.mu.Lock()
	defer t.limiter.mu.Unlock()
	t.lane.waitingBytes -= t.size
	t.limiter.waitingBytes -= t.size
	t.limiter.cfg.Memory.Release(t.owner, t.size)
}

// Sweep drops the lanes and buckets that are no longer needed. It must be called regularly.
func (l *Limiter) Sweep() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()

	// A lane is needed while it has requests, scheduled retries, or debts in other exports.
	for id, lane := range l.lanes {
		if lane.waitingBytes > 0 || lane.retryAt.After(now) {
			continue
		}

		debtPaid := func(export uint32) bool { return l.pauseFor(l.exportLimit(export), id, now).length == 0 }
		lane.visitedExports = slices.DeleteFunc(lane.visitedExports, debtPaid)
		if len(lane.visitedExports) == 0 {
			delete(l.lanes, id)
		}
	}

	// A full bucket equals the new one that charge would create.
	for rule, state := range l.buckets {
		state.advance(now)
		inMetrics := state.hasDelayed && now.Sub(state.usedAt) <= forgetAfter
		if inMetrics || !state.full() {
			continue
		}
		delete(l.buckets, rule)
		if state.hasDelayed {
			l.cfg.Forget(rule.Subject)
		}
	}
}
