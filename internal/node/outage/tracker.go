// Package outage measures what a change of a volume's serving node costs its clients, and records
// the result in the cluster state.
//
// The new leader measures everything on its own monotonic clock. Raft tells it when its predecessor
// last served and why that ended (replica.Succession). A Tracker adds the remaining phases and each
// client's first reply, and the node's Recorder sends the reports in batches. None of this is
// awaited by the takeover or by a request.
//
// A server cannot see when a client sent a request that never arrived. A client therefore counts as
// having waited only on evidence: it was writing steadily when the outage began (Writers), or its
// request arrived as soon as the volume was available.
package outage

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

const (
	// prompt is how soon after the outage a client's request must arrive to count as having been
	// pending. It is extended while further clients arrive at most burstGap apart, because
	// thousands of clients cannot all reconnect at once.
	prompt   = 250 * time.Millisecond
	burstGap = 10 * time.Millisecond
	// window is how long a Tracker waits for clients after the outage. It covers a client that
	// missed its tickle and reconnects after a keepalive timeout of 20 s.
	window = 30 * time.Second
	// firstReport is the delay of the first report after the outage, and firstUnfinished is its
	// delay if the volume is not available. Each later report waits twice as long.
	firstReport     = 300 * time.Millisecond
	firstUnfinished = 2 * time.Second
	// maxPoll is the longest interval between two checks of whether the volume is available.
	maxPoll = 100 * time.Millisecond
	// maxClients limits the number of clients that are tracked.
	maxClients = 1 << 16
)

// Tracker follows one takeover from the moment at which the new leader admits clients. It is safe
// for concurrent use.
type Tracker struct {
	head     cluster.Report // the phases before admitted
	admitted time.Time
	busy     func(netip.Addr) bool

	mu     sync.Mutex
	visits map[netip.Addr]visit
}

// visit is a client's first request that was answered.
type visit struct {
	client          netip.Addr
	asked, answered time.Time
}

// NewTracker continues a report whose phases end now. busy reports whether a client was busy when
// the outage began.
func NewTracker(head cluster.Report, busy func(netip.Addr) bool) *Tracker {
	return &Tracker{head: head, admitted: time.Now(), busy: busy, visits: make(map[netip.Addr]visit)}
}

// Replied records the first reply on a client's connection, to a request that arrived at asked.
func (t *Tracker) Replied(client netip.Addr, asked time.Time) {
	v := visit{client.Unmap(), asked, time.Now()}
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.visits[v.client]; !known && len(t.visits) < maxClients {
		t.visits[v.client] = v
	}
}

func (t *Tracker) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.visits)
}

// Run passes the report to record, and again when it has changed, until no more clients are
// expected or ctx is done. available reports whether clients can reach the volume.
func (t *Tracker) Run(ctx context.Context, available func() bool, record func(cluster.Report)) {
	due := firstUnfinished
	for t.count() == 0 && !available() {
		waited := time.Since(t.admitted)
		if waited >= due || ctx.Err() != nil {
			r := t.head
			r.Extend(event.PhaseAddress, waited)
			r.Unfinished, due = true, 2*due
			record(r)
		}
		if ctx.Err() != nil {
			return
		}
		wait.Pause(ctx, min(time.Millisecond+waited/20, maxPoll))
	}
	end, recorded := time.Now(), -1
	for due = firstReport; ; due = min(2*due, window) {
		wait.Pause(ctx, time.Until(end.Add(due)))
		if r := t.report(end); r.ClientCount != recorded {
			recorded = r.ClientCount
			record(r)
		}
		if due == window || ctx.Err() != nil {
			return
		}
	}
}

// report returns the report for a volume that was found available at end.
func (t *Tracker) report(end time.Time) cluster.Report {
	t.mu.Lock()
	visits := make([]visit, 0, len(t.visits))
	for _, v := range t.visits {
		visits = append(visits, v)
	}
	t.mu.Unlock()
	slices.SortFunc(visits, func(a, b visit) int { return a.asked.Compare(b.asked) })
	if len(visits) > 0 && visits[0].asked.Before(end) {
		end = visits[0].asked
	}
	r := t.head
	r.Unfinished = false
	r.Extend(event.PhaseAddress, end.Sub(t.admitted))

	var waits []event.ClientWait
	pendingUntil := end.Add(prompt)
	for _, v := range visits {
		pending, busy := !v.asked.After(pendingUntil), t.busy(v.client)
		if next := v.asked.Add(burstGap); pending && next.After(pendingUntil) {
			pendingUntil = next
		}
		if pending || busy {
			waits = append(waits, event.ClientWait{Address: v.client.String(), Waited: t.head.Outage + v.answered.Sub(t.admitted), AtMost: !busy})
		}
	}
	if len(waits) == 0 {
		return r
	}
	slices.SortFunc(waits, func(a, b event.ClientWait) int {
		return cmp.Or(cmp.Compare(b.Waited, a.Waited), cmp.Compare(a.Address, b.Address))
	})
	// The first reply is not part of the outage, because it depends on the clients.
	r.Phases = append(r.Phases, event.FailoverPhase{Name: event.PhaseFirstReply, Took: max(waits[len(waits)-1].Waited-r.Outage, 0)})
	r.ClientCount, r.MedianWait = len(waits), waits[(len(waits)-1)/2].Waited
	r.Clients = slices.Clone(waits[:min(len(waits), event.MaxClients)])
	return r
}
