// Package outage measures what a change of a volume's serving node costs its clients, and records
// the result in the cluster state.
//
// The new leader measures everything on its own monotonic clock. Raft tells it when the previous
// leader last served and why that ended (core.Succession). A Tracker adds the remaining phases and
// each client's first reply, and the node's Recorder sends the reports in batches. None of this is
// awaited by the takeover or by a request.
//
// A server cannot see when a client sent a request that never arrived. A client therefore counts as
// having waited only if its request arrived as soon as the volume was available, and its wait is an
// upper bound. Clients that return later are counted apart, because they may have been idle.
package outage

import (
	"cmp"
	"context"
	"maps"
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
	head       cluster.Report // the phases before admittedAt
	admittedAt time.Time

	mu             sync.Mutex
	visits         map[netip.Addr]visit
	firstRequestAt time.Time // when the first request arrived at the volume's address, if any has
}

// visit is a client's first request that was answered.
type visit struct {
	client              netip.Addr
	askedAt, answeredAt time.Time
}

// Reply describes a request that has just been answered.
type Reply struct {
	Client netip.Addr
	Asked  time.Time // when it arrived
	// AtAddress is set if it came through the address whose availability ends the outage.
	AtAddress bool
}

// NewTracker returns a Tracker for a leader that begins to admit clients now. head is the report of
// the outage up to this moment.
func NewTracker(head cluster.Report) *Tracker {
	return &Tracker{head: head, admittedAt: time.Now(), visits: make(map[netip.Addr]visit)}
}

// NoteReply records a reply. Only each connection's first reply matters.
func (t *Tracker) NoteReply(reply Reply) {
	client := reply.Client.Unmap()
	now := time.Now()

	t.mu.Lock()
	defer t.mu.Unlock()

	earliest := t.firstRequestAt.IsZero() || reply.Asked.Before(t.firstRequestAt)
	if reply.AtAddress && earliest {
		t.firstRequestAt = reply.Asked
	}
	if _, known := t.visits[client]; !known && len(t.visits) < maxClients {
		t.visits[client] = visit{client: client, askedAt: reply.Asked, answeredAt: now}
	}
}

func (t *Tracker) wasReached() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.firstRequestAt.IsZero()
}

// Run passes the report to record, and again when it has changed, until no more clients are
// expected or ctx is done. available reports whether clients can reach the volume. It is polled,
// because the address, its agent and the listeners share no signal. Under load, the first request
// dates the end of the outage exactly.
func (t *Tracker) Run(ctx context.Context, available func() bool, record func(cluster.Report)) {
	due := firstUnfinished
	for !t.wasReached() && !available() {
		waited := time.Since(t.admittedAt)
		if waited >= due || ctx.Err() != nil {
			// The outage may never end under this leader, so what is known so far is recorded.
			report := t.head
			report.Extend(event.PhaseAddress, waited)
			report.Unfinished = true
			record(report)
			due *= 2
		}
		if ctx.Err() != nil {
			return
		}

		// Polling slows down as the outage lasts, which keeps the error at about 5% of its length.
		wait.Pause(ctx, min(time.Millisecond+waited/20, maxPoll))
	}

	t.followClients(ctx, time.Now(), record)
}

// followClients records the report of an outage that was over at end, and records it again if more
// clients have returned, until the window has passed or ctx is done.
func (t *Tracker) followClients(ctx context.Context, end time.Time, record func(cluster.Report)) {
	var last cluster.Report
	for due := firstReport; ; due = min(2*due, window) {
		wait.Pause(ctx, time.Until(end.Add(due)))

		report := t.report(end)
		changed := report.ClientCount != last.ClientCount || report.LateClients != last.LateClients
		if due == firstReport || changed {
			last = report
			record(report)
		}

		if due == window || ctx.Err() != nil {
			return
		}
	}
}

// report returns the report for a volume that was found available at end. A client whose first
// request arrived promptly is taken to have had a request pending during the outage, and counts as
// having waited. Later clients may have been idle, and count in LateClients.
func (t *Tracker) report(end time.Time) cluster.Report {
	t.mu.Lock()
	visits := slices.Collect(maps.Values(t.visits))
	requestArrived := !t.firstRequestAt.IsZero()
	if requestArrived && t.firstRequestAt.Before(end) {
		// A request has arrived before polling noticed that the volume was available.
		end = t.firstRequestAt
	}
	t.mu.Unlock()

	slices.SortFunc(visits, func(a, b visit) int { return a.askedAt.Compare(b.askedAt) })
	report := t.head
	report.Extend(event.PhaseAddress, end.Sub(t.admittedAt))

	// Clients that use another address can return as soon as they are admitted. The period for
	// pending requests therefore begins twice: at admittedAt, and again at the end of the outage.
	pendingUntil := t.admittedAt.Add(prompt)
	inOutage := t.admittedAt.Before(end)
	var waits []event.ClientWait
	for _, visit := range visits {
		firstAfterOutage := inOutage && !visit.askedAt.Before(end)
		if firstAfterOutage {
			inOutage = false
			pendingUntil = end.Add(prompt)
		}

		waited := t.head.Outage + visit.answeredAt.Sub(t.admittedAt)
		if visit.askedAt.After(pendingUntil) {
			report.LateClients++
			report.LastReturn = max(report.LastReturn, waited)
			continue
		}

		waits = append(waits, event.ClientWait{Address: visit.client.String(), Waited: waited})

		// The period is extended while clients keep arriving, because thousands of them cannot all
		// reconnect at once.
		if next := visit.askedAt.Add(burstGap); next.After(pendingUntil) {
			pendingUntil = next
		}
	}

	if len(waits) > 0 {
		summarizeWaits(&report, waits)
	}
	return report
}

// summarizeWaits adds the waits of the clients to a report, the longest first. There must be at
// least one.
func summarizeWaits(report *cluster.Report, waits []event.ClientWait) {
	slices.SortFunc(waits, func(a, b event.ClientWait) int {
		return cmp.Or(cmp.Compare(b.Waited, a.Waited), cmp.Compare(a.Address, b.Address))
	})

	// The first reply is not part of the outage, because it depends on the clients.
	shortest := waits[len(waits)-1].Waited
	firstReply := event.FailoverPhase{Name: event.PhaseFirstReply, Took: max(shortest-report.Outage, 0)}
	report.Phases = append(report.Phases, firstReply)

	report.ClientCount = len(waits)
	report.MedianWait = waits[(len(waits)-1)/2].Waited
	report.Clients = slices.Clone(waits[:min(len(waits), event.MaxClients)])
}
