package monitor

import (
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
)

// suspicionTimeout is how long a new leader keeps reporting that the address was unresponsive
// before the takeover. By then another node has probed the new leader and reports its own result.
const suspicionTimeout = 3 * time.Second

// addressCheck holds the results of probing one of a volume's addresses as a client would, while
// another node leads. It survives leader changes, because clients keep waiting until they get a
// response, regardless of which node leads.
type addressCheck struct {
	mu      sync.Mutex
	history reach.ProbeHistory
	// since is the start of the current run of answered or unanswered probes.
	since       time.Time
	answered    bool // the last probe was answered
	ever        bool // at least one probe was answered
	last        time.Time
	problem     string
	leaderSince time.Time // when this node became leader; zero if it is not the leader
}

// reset discards earlier results, because they were inconclusive or because probing is starting.
func (q *addressCheck) reset() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.history, q.since, q.leaderSince = reach.ProbeHistory{}, time.Now(), time.Time{}
	q.answered = false
	q.ever = false
}

// lead records that this node has become the leader, and therefore cannot probe the address.
func (q *addressCheck) lead() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.leaderSince.IsZero() {
		q.leaderSince = time.Now()
	}
}

// record records the result of a probe and reports whether the overall result changed.
func (q *addressCheck) record(err error) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was, now := q.history.Answer(), time.Now()
	switch {
	case err != nil && q.answered:
		q.since = q.last // clients may have been waiting since then
	case err == nil && !q.answered:
		q.since = now
	}
	q.history.Record(err == nil)
	q.answered = err == nil
	q.ever = q.ever || err == nil
	q.last = now
	q.problem = ""
	if err != nil {
		q.problem = err.Error()
	}
	return q.history.Answer() != was
}

// get returns the overall result to report to the leader, or reach.NotAsked if this node is the
// leader.
func (q *addressCheck) get() reach.Answer {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.leaderSince.IsZero() {
		return reach.NotAsked
	}
	return q.history.Answer()
}

// suspect reports whether this node took over so recently, after its probes went unanswered, that
// no other node can have confirmed a recovery yet.
func (q *addressCheck) suspect() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.leaderSince.IsZero() && time.Since(q.leaderSince) < suspicionTimeout && q.history.Answer() == reach.Silent
}

// status returns the overall result for display.
func (q *addressCheck) status(by, address string) api.Answer {
	q.mu.Lock()
	defer q.mu.Unlock()
	return api.Answer{
		By: by, Address: address, OK: q.answered, For: time.Since(q.since), NeverResponded: !q.ever, Detail: q.problem,
	}
}

// Answers returns the results of probing the volume's addresses, for the status. It omits an
// address if it was not probed or if this node is cut off from its network. On the leader, the
// result shows whether its clients are getting responses.
func (m *Monitor) Answers() []api.Answer {
	var all []api.Answer
	name, leads := m.Name, m.server.IsServing()
	for i, n := range *m.networks.Load() {
		address := n.at.Addr.String()
		switch {
		case n.obstacles.Load() != 0:
		case leads && i == 0 && m.clientsServed.Load():
			all = append(all, api.Answer{By: name, Address: address, OK: true})
		case leads && n.check.suspect() && m.canBeAsked(), !leads && n.check.get() != reach.NotAsked:
			all = append(all, n.check.status(name, address))
		}
	}
	return all
}

// suspect reports whether this node has just taken over from an unresponsive leader and has not yet
// been confirmed to respond.
func (m *Monitor) suspect() bool {
	networks := *m.networks.Load()
	return len(networks) > 0 && networks[0].check.suspect()
}

// canBeAsked reports whether another member is available to probe this leader as a client would.
func (m *Monitor) canBeAsked() bool {
	return slices.ContainsFunc(m.server.Status().Peers, func(p core.PeerStatus) bool {
		told, _ := peerreport.Decode(p.Report)
		v, known := reach.DecodeView([]byte(told.View))
		return p.Active && !p.Witness && (!known || (v.Up && len(v.Reached) > 0))
	})
}

// ask probes the address until ctx is done.
func (n *clientNetwork) ask(ctx context.Context) {
	m := n.m
	n.check.reset()
	for ctx.Err() == nil {
		leader, changed := m.server.Leader()
		limited, stop := until(ctx, changed)
		switch leader {
		case m.Node:
			n.check.lead()
			<-limited.Done()
			if now, _ := m.server.Leader(); now != leader {
				n.check.reset()
			}
		case 0:
			<-limited.Done()
		default:
			n.askLeader(limited)
		}
		stop()
	}
}

// until returns a context that is done when ctx is done or the channel is closed. The caller must
// call stop.
func until(ctx context.Context, closed <-chan struct{}) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	wait.Go(ctx, &work, func() {
		select {
		case <-closed:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		cancel()
		work.Wait()
	}
}

// askLeader probes the leader until ctx is done, which happens when the leader changes.
func (n *clientNetwork) askLeader(ctx context.Context) {
	asker := reach.Prober{Address: n.at.Addr}
	defer asker.Close()
	for ctx.Err() == nil {
		asked := time.Now()
		pause := wait.UntilBeat(reach.ProbeInterval)
		if !n.inside.Load() {
			n.check.reset()
		} else if !n.probe(ctx, &asker) {
			pause = reach.ProbeInterval // wait a full interval, because the count of failed probes is used to measure time
		}
		wait.Pause(ctx, time.Until(asked.Add(pause)))
	}
}

// probe sends one probe and reports whether it was answered. A failure counts only if this node can
// reach other hosts on the network. Otherwise its own cable may be unplugged, or may just have been
// plugged in.
func (n *clientNetwork) probe(ctx context.Context, asker *reach.Prober) bool {
	reached := n.reaches.Load()
	asker.Device = *n.link.Load()
	err := asker.Probe(ctx)
	if err != nil && ctx.Err() == nil && n.m.Neighbors.hasKernel() {
		// Drop this machine's neighbor entry for the address, because it may be older than the
		// clients' entries.
		if err := address.ForgetNeighbor(asker.Device, asker.Address.Addr()); err != nil {
			n.m.Log.Debug("the next probe may go to the wrong machine", "err", err)
		}
	}
	switch {
	case ctx.Err() != nil:
	case err != nil && !(reached && n.reaches.Load()):
		n.check.reset()
	case n.check.record(err):
		n.m.Wake()
	}
	return err == nil
}
