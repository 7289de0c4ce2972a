package monitor

import (
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/pace"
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
	// streakSince is the start of the current run of answered or unanswered probes.
	streakSince  time.Time
	lastAnswered bool // the last probe was answered
	everAnswered bool // at least one probe was answered
	lastProbe    time.Time
	problem      string
	leaderSince  time.Time // when this node became leader; zero if it is not the leader
}

// isLeaderLocked reports whether this node is the leader. c.mu must be held.
func (c *addressCheck) isLeaderLocked() bool { return !c.leaderSince.IsZero() }

// reset discards earlier results, because they were inconclusive or because probing is starting.
func (c *addressCheck) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.history = reach.ProbeHistory{}
	c.streakSince = time.Now()
	c.leaderSince = time.Time{}
	c.lastAnswered = false
	c.everAnswered = false
}

// lead records that this node has become the leader, and therefore cannot probe the address.
func (c *addressCheck) lead() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isLeaderLocked() {
		c.leaderSince = time.Now()
	}
}

// record records the result of a probe and reports whether the overall result changed. err is nil
// if the probe was answered.
func (c *addressCheck) record(err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	before := c.history.Answer()
	now := time.Now()
	answered := err == nil
	switch {
	case !answered && c.lastAnswered:
		c.streakSince = c.lastProbe // clients may have been waiting since then
	case answered && !c.lastAnswered:
		c.streakSince = now
	}

	c.history.Record(answered)
	c.lastAnswered = answered
	c.lastProbe = now
	if answered {
		c.everAnswered = true
		c.problem = ""
	} else {
		c.problem = err.Error()
	}
	return c.history.Answer() != before
}

// get returns the overall result to report to the leader, or reach.NotAsked if this node is the
// leader.
func (c *addressCheck) get() reach.Answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isLeaderLocked() {
		return reach.NotAsked
	}
	return c.history.Answer()
}

// suspect reports whether this node took over so recently, after its probes went unanswered, that
// no other node can have confirmed a recovery yet.
func (c *addressCheck) suspect() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	justTookOver := c.isLeaderLocked() && time.Since(c.leaderSince) < suspicionTimeout
	return justTookOver && c.history.Answer() == reach.Silent
}

// status returns the overall result for display. by is the name of this node, and address is the
// address that it has probed.
func (c *addressCheck) status(by, address string) api.Answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return api.Answer{
		By:             by,
		Address:        address,
		OK:             c.lastAnswered,
		For:            time.Since(c.streakSince),
		NeverResponded: !c.everAnswered,
		Detail:         c.problem,
	}
}

// Answers returns the results of probing the volume's addresses, for the status. It omits an
// address if it was not probed or if this node is cut off from its network. On the leader, the
// result shows whether its clients are getting responses.
func (m *Monitor) Answers() []api.Answer {
	var all []api.Answer
	leads := m.server.IsServing()
	for i, network := range *m.networks.Load() {
		if network.obstacles.Load() != 0 {
			continue
		}

		addr := network.mount.Addr.String()
		switch {
		case !leads:
			if network.check.get() != reach.NotAsked {
				all = append(all, network.check.status(m.Name, addr))
			}
		case i == 0 && m.clientsServed.Load():
			// A leader cannot probe itself, but it watches the clients of the first address.
			all = append(all, api.Answer{By: m.Name, Address: addr, OK: true})
		case network.check.suspect() && m.canBeAsked():
			// The failed probes from before the takeover stand until another member can probe.
			all = append(all, network.check.status(m.Name, addr))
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
	return slices.ContainsFunc(m.server.Status().Peers, func(peer core.PeerStatus) bool {
		if !peer.Active || peer.Witness {
			return false
		}

		// A member that has not reported its view yet is assumed to be able to probe.
		report, _ := peerreport.Decode(peer.Report)
		view, known := reach.DecodeView([]byte(report.View))
		connected := view.Up && len(view.Reached) > 0
		return connected || !known
	})
}

// ask probes the address whenever another node leads, until ctx is done.
func (n *clientNetwork) ask(ctx context.Context) {
	monitor := n.monitor
	n.check.reset()

	for ctx.Err() == nil {
		leader, changed := monitor.server.Leader()
		sameLeader, stop := until(ctx, changed)
		switch leader {
		case monitor.Node:
			n.check.lead()
			<-sameLeader.Done()

			// The channel also closes when the same leader starts to serve. The results from before
			// this node led are discarded only when it no longer leads.
			if current, _ := monitor.server.Leader(); current != leader {
				n.check.reset()
			}
		case 0: // no leader is known
			<-sameLeader.Done()
		default:
			n.askLeader(sameLeader)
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
	prober := reach.Prober{Address: n.mount.Addr}
	defer prober.Close()

	for ctx.Err() == nil {
		asked := time.Now()
		pause := wait.UntilBeat(reach.ProbeInterval)
		if !n.hasOwnAddress.Load() {
			// Without an address of its own on the network, this node cannot probe as a client
			// would.
			n.check.reset()
		} else if answered := n.probe(ctx, &prober); !answered {
			// The count of failed probes is used to measure time, so a full interval must pass.
			pause = reach.ProbeInterval
		}
		wait.Pause(ctx, time.Until(asked.Add(pause)))
	}
}

// probe sends one probe and reports whether it was answered. A failure counts only if this node can
// reach other hosts on the network. Otherwise its own cable may be unplugged, or may just have been
// plugged in.
func (n *clientNetwork) probe(ctx context.Context, prober *reach.Prober) bool {
	reachedBefore := n.hostResponded.Load()
	prober.Device = *n.link.Load()
	span := pace.From(ctx).Begin()
	err := prober.Probe(ctx)
	if err != nil && span.Disturbed() {
		return false // the reply may have arrived in time
	}

	failed := err != nil && ctx.Err() == nil
	if failed && n.monitor.Neighbors.hasKernel() {
		// Drop this machine's neighbor entry for the address, because it may be older than the
		// clients' entries.
		if err := address.ForgetNeighbor(prober.Device, prober.Address.Addr()); err != nil {
			n.monitor.Log.Debug("the next probe may go to the wrong machine", "err", err)
		}
	}

	// A probe that was cut short says nothing about the address, and is not recorded.
	if ctx.Err() != nil {
		return err == nil
	}

	connected := reachedBefore && n.hostResponded.Load()
	if err != nil && !connected {
		n.check.reset()
		return false
	}

	if changed := n.check.record(err); changed {
		n.monitor.Wake()
	}
	return err == nil
}
