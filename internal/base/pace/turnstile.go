package pace

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// Cost is an estimate of processor time. Its unit is one small request, such as a GETATTR.
type Cost int64

const (
	// ConnCost is the cost of accepting, recording or closing a connection.
	ConnCost Cost = 4
	// HandshakeCost is the cost of a TLS handshake.
	HandshakeCost Cost = 32
)

// MessageCost returns the cost of a request or a reply of the given size in bytes.
func MessageCost(bytes int) Cost {
	const bytesPerUnit = 32 << 10
	return 1 + Cost(bytes/bytesPerUnit)
}

const (
	// roundTime is how long the work of one round should take at most. It is half of a tick.
	roundTime = 10 * time.Millisecond
	// minRound and maxRound bound the work of one round, for each processor. minRound takes a few
	// milliseconds even if the caches are cold.
	minRound, maxRound Cost = 64, 1024

	// scarceFor is how long processor time counts as scarce after the last evidence.
	scarceFor = 2 * time.Second
	// While it is scarce, background jobs run only for the first jobTime of each jobPeriod.
	jobTime, jobPeriod = 200 * time.Millisecond, time.Second
)

// Turnstile divides a node's processor time among the cluster, the clients of all volumes and the
// background jobs. It is safe for concurrent use. A nil Turnstile lets everything pass.
//
// Goroutines have no priorities, and a busy Go runtime rarely polls the network. If thousands of
// clients were runnable at once, heartbeats and votes would wait for all of them. Clients are
// therefore admitted in rounds of a few milliseconds of work. The next round starts when a probe
// has come through the network poller and the run queue, as a heartbeat must. With an idle
// processor that takes microseconds. The probe is sent when half of a round is left, so clients
// wait only if all processors are busy.
//
// A limit on concurrent requests would not do: a request that waits for a disk or a peer uses no
// processor, and a hung disk would take all slots from the other volumes. Neither would a rate,
// because the processor time that the machine will grant is unknown.
type Turnstile struct {
	// An accept loop is a single waiter that stands for thousands of clients. In one lane with the
	// requests, it would hardly get a turn.
	requests, conns lane

	low        chan struct{} // a lane has used half of its round
	backlogged atomic.Bool
	scarceAt   atomic.Pointer[time.Time] // the last evidence that clients lack processor time
}

// NewTurnstile returns a Turnstile. Clients pass it only once Run has been called.
func NewTurnstile() *Turnstile {
	low := make(chan struct{}, 1)
	return &Turnstile{requests: lane{low: low}, conns: lane{low: low}, low: low}
}

type turnstileKey struct{}

// WithTurnstile returns a context that carries a Turnstile.
func WithTurnstile(ctx context.Context, turnstile *Turnstile) context.Context {
	return context.WithValue(ctx, turnstileKey{}, turnstile)
}

// TurnstileFrom returns the context's Turnstile, or nil if it has none.
func TurnstileFrom(ctx context.Context) *Turnstile {
	turnstile, _ := ctx.Value(turnstileKey{}).(*Turnstile)
	return turnstile
}

// Pass waits until the node can afford work for a client, and returns how long that took. Clients
// that wait get equal shares, however many connections they have.
//
// The wait depends on nothing but the processors. It cannot be canceled, because thousands of
// canceled waiters would all be runnable at once.
func (t *Turnstile) Pass(client netip.Addr, cost Cost) (waited time.Duration) {
	if t == nil {
		return 0
	}
	return t.requests.pass(client, cost)
}

// PassConn is like Pass for a loop that accepts or closes one connection after another.
func (t *Turnstile) PassConn() {
	if t != nil {
		t.conns.pass(netip.Addr{}, ConnCost)
	}
}

// Backlogged reports whether clients are waiting for longer than Tolerance.
func (t *Turnstile) Backlogged() bool { return t != nil && t.backlogged.Load() }

// Yield is called by a background job between its steps, without any lock that clients need. While
// clients lack processor time, it holds all jobs back for four fifths of each second. It returns
// early if ctx is done.
func (t *Turnstile) Yield(ctx context.Context) {
	if t == nil {
		return
	}
	scarceAt := t.scarceAt.Load()
	if scarceAt == nil || time.Since(*scarceAt) > scarceFor {
		return
	}

	untilNext := wait.UntilBeatNumber(jobPeriod, wait.Beats(jobPeriod)+1)
	if jobPeriod-untilNext >= jobTime {
		wait.Pause(ctx, untilNext)
	}
}

// Run starts rounds until ctx is done. Afterward, everything passes at once.
func (t *Turnstile) Run(ctx context.Context) {
	if process, ok := platform.From(ctx).(simulated); ok {
		t.run(ctx, process.AwaitTurn)
		return
	}

	probe := newProbe()
	defer probe.close()
	t.run(ctx, probe.roundTrip)
}

// run is like Run, and calls probe to wait for the processors.
func (t *Turnstile) run(ctx context.Context, probe func()) {
	defer t.conns.open()
	defer t.requests.open()

	meter := From(ctx)
	perProcessor := minRound
	for {
		began := time.Now()
		stalledBefore := meter.Stalled()
		t.startRound(perProcessor * processors())

		if err := wait.For(ctx, t.low); err != nil {
			return
		}
		probe()

		now := time.Now()
		took := now.Sub(began)
		perProcessor = resize(perProcessor, took)

		// Under a CPU quota, a few clients form no queue. The whole process is stopped instead.
		oftenStalled := meter.Stalled()-stalledBefore > took/4
		if oftenStalled || t.Backlogged() {
			t.scarceAt.Store(&now)
		}
	}
}

// startRound admits requests of the given cost, and connections of half of that.
func (t *Turnstile) startRound(size Cost) {
	// Clients have kept asking for this round during the probe.
	select {
	case <-t.low:
	default:
	}

	t.conns.refill(size / 2)
	longestWait := t.requests.refill(size)
	t.backlogged.Store(longestWait > Tolerance)
}

// resize returns the size of the next round, given the duration of the last. Rounds grow on a fast
// and busy node, where frequent probes would cost throughput. Idle time shrinks them as slowness
// does, so that a burst never meets an old estimate for more than one round.
func resize(size Cost, took time.Duration) Cost {
	switch {
	case took > roundTime:
		return max(size*Cost(roundTime)/Cost(took), minRound)
	case took < roundTime/2:
		return min(size+size/4, maxRound)
	}
	return size
}
