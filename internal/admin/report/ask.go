package report

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/core"
)

const (
	// statusTimeout is how long other nodes may take to report their status in a calm cluster.
	statusTimeout = 800 * time.Millisecond
	// maxStatusTimeout applies with the slowest timing. It leaves time to answer a monitoring
	// system, which usually waits for ten seconds.
	maxStatusTimeout = 4 * time.Second
)

// Asker queries the other nodes of a cluster for their status.
type Asker struct {
	Self uint64 // this node's number
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client func(node uint64, by string) (*peerapi.Client, error)
	// ClockOf reads the clock of a node that rejects this node's certificate.
	ClockOf func(ctx context.Context, node uint64) (time.Time, error)
	// Now reads the wall clock.
	Now func() time.Time
	// Connected reports whether this node has an open connection to another.
	Connected func(node uint64) bool

	refusers refusers
}

// Ask queries all other nodes concurrently. If a node times out, Ask queries the rest again,
// because they may have taken over its volumes in the meantime. With brief, the nodes omit their
// lists of clients. The timeouts follow the context's pace.Meter.
func (a *Asker) Ask(ctx context.Context, state *cluster.State, brief bool) *Answers {
	answers := &Answers{
		Nodes:     make(map[uint64]api.Status),
		Clocks:    make(map[uint64]ClockReading),
		Untrusted: make(map[uint64]api.NodeState),
	}

	var others []uint64
	for i := range state.Nodes {
		if number := state.Nodes[i].Number; number != a.Self {
			others = append(others, number)
		}
	}

	meter := pace.From(ctx)
	options := api.StatusOptions{Local: true, Brief: brief}
	stalledBefore := meter.Stalled()
	began := time.Now()

	// A new connection and the request each need an answer.
	extra := min(2*meter.Allowance(), maxStatusTimeout-statusTimeout)
	a.ask(ctx, others, options, statusTimeout, extra, answers)

	timedOut := len(answers.Nodes) < len(others) && time.Since(began) >= statusTimeout
	switch {
	case timedOut && meter.Stalled()-stalledBefore >= statusTimeout/2:
		// The delay may be this node's own, so the silent nodes get another chance.
		a.ask(ctx, others, options, statusTimeout, extra/4, answers)
	case timedOut:
		// These nodes have just responded, so a shorter timeout suffices.
		responsive := slices.Collect(maps.Keys(answers.Nodes))
		a.ask(ctx, responsive, options, statusTimeout/4, extra/4, answers)
	}

	a.refusers.remember(answers)
	a.readRefusersClocks(ctx, answers)
	answers.sanitizeWitnesses(state)
	return answers
}

// readRefusersClocks adds the clocks of the nodes that reject this one. A rejection carries no
// reason, and only the clock tells an apparent expiry from a removal.
func (a *Asker) readRefusersClocks(ctx context.Context, answers *Answers) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	var reading sync.WaitGroup
	for number, state := range answers.Untrusted {
		if state != api.NodeRefuses {
			continue
		}
		reading.Go(func() {
			sent := a.Now()
			told, err := a.ClockOf(ctx, number)
			if err != nil {
				return // The last reading stands.
			}

			// The node tells its time in whole seconds.
			clock := ReadClock(sent, a.Now(), told)
			clock.Uncertainty += time.Second
			a.refusers.setClock(number, clock)
		})
	}
	reading.Wait()

	a.refusers.copyClocks(answers.Clocks)
}

// ask queries the given nodes and records the responses that arrive in time. Only connected nodes
// get the extra time, so that a node that is down does not delay the status further.
func (a *Asker) ask(
	ctx context.Context, nodes []uint64, options api.StatusOptions, timeout, extra time.Duration, answers *Answers,
) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, number := range nodes {
		client, err := a.Client(number, "" /* on no user's behalf */)
		if err != nil {
			continue // The node was just removed.
		}

		allowed := timeout
		if extra > 0 && a.Connected(number) {
			allowed += extra
		}

		wg.Go(func() {
			limited, cancel := context.WithTimeout(ctx, allowed)
			defer cancel()

			sent := a.Now()
			status, err := client.StatusWith(limited, options)
			received := a.Now()

			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				answers.Nodes[number] = status
				if !status.Time.IsZero() {
					answers.Clocks[number] = ReadClock(sent, received, status.Time)
				}
			case errors.Is(err, identity.ErrCertificate):
				answers.Untrusted[number] = api.NodeRefuses
			case errors.Is(err, identity.ErrOldKeys):
				answers.Untrusted[number] = api.NodeOldKeys
			case errors.Is(err, identity.ErrNewKeys):
				answers.Untrusted[number] = api.NodeNewKeys
			case errors.Is(err, identity.ErrExpired):
				answers.Untrusted[number] = api.NodeExpired
			}
		})
	}
	wg.Wait()
}

// Inquiry ensures that the status shows other members as active only if that has been confirmed. A
// leader considers a member active, and therefore in sync, until the member has been silent for an
// election timeout. Without an Inquiry, a replica that has just failed would still count as
// present.
type Inquiry struct {
	began time.Time
	tick  time.Duration
	// connected reports whether this node has an open connection to another. It is set only if
	// heartbeats are too rare to wait for, and such a connection then confirms a member as active.
	connected func(node uint64) bool
}

// maxInquiry limits the wait of an Inquiry, which is repeated once if the node stalls. A node must
// report its status promptly whatever the timing is, because other nodes, load balancers and
// monitoring systems take a late answer for a failure.
const maxInquiry = 500 * time.Millisecond

// Inquire starts an Inquiry. For each member that is a leader, it waits until every active peer has
// either sent a new message or become inactive. When all peers are up, this takes two ticks, or up
// to five in a quiescent group. If it could take longer than maxInquiry, Inquire does not wait, and
// a peer counts as confirmed if connected reports an open connection to it. members are this node's
// members of its Raft groups. timing is the floor of the timing in the context's pace.Meter.
func Inquire(
	ctx context.Context, timing config.Timing, members []Member, connected func(node uint64) bool,
) Inquiry {
	timing.Complete()
	inquiry := Inquiry{began: time.Now(), tick: time.Duration(timing.Tick)}
	meter := pace.From(ctx)

	// If this node stalls, the answers may be waiting unread, so it waits a second time.
	for range 2 {
		timeout := max(timing.ElectionTimeout(), meter.Timing().ElectionTimeout)
		if timeout > maxInquiry {
			inquiry.connected = connected
			break
		}

		stalledBefore := meter.Stalled()
		limited, cancel := context.WithTimeout(ctx, timeout)
		for _, member := range members {
			inquiry.await(limited, member)
		}
		cancel()
		if meter.Stalled() == stalledBefore {
			break
		}
	}
	return inquiry
}

// await waits until a member has no peer left to hear from, or ctx ends.
func (q Inquiry) await(ctx context.Context, member Member) {
	for {
		status := member.Status()
		if ctx.Err() != nil || q.answered(&status, time.Since(q.began)) {
			return
		}

		// The next responses arrive shortly after the next heartbeat.
		wait.Pause(ctx, wait.UntilBeat(q.tick)+q.tick/10)
	}
}

// Member is a member of a Raft group that can report its status.
type Member interface{ Status() core.Status }

// heard reports whether a message from a peer has arrived since the inquiry started, which was age
// ago. Messages that arrive during the first tick do not count, because they may have been sent
// before the inquiry. If the inquiry does not wait for heartbeats, an open connection suffices.
func (q Inquiry) heard(peer *core.PeerStatus, age time.Duration) bool {
	if q.connected != nil {
		return q.connected(peer.ID.Node())
	}

	// SeenNS is the time since the peer's last message, or -1 if there was none.
	return peer.SeenNS >= 0 && time.Duration(peer.SeenNS) <= age-q.tick
}

// answered reports whether an inquiry of the given age has nothing left to wait for.
func (q Inquiry) answered(status *core.Status, age time.Duration) bool {
	if status.Role != core.RoleLeader {
		return true
	}

	awaited := func(peer core.PeerStatus) bool { return peer.Active && !q.heard(&peer, age) }
	return !slices.ContainsFunc(status.Peers, awaited)
}

// ConfirmedStatus returns a member's Raft status, in which the peers that have been silent since
// the inquiry started are marked inactive.
func (q Inquiry) ConfirmedStatus(member Member) core.Status {
	status := member.Status()
	return q.withoutUnheard(status, time.Since(q.began))
}

// withoutUnheard returns a status in which the peers that have not been heard are inactive.
func (q Inquiry) withoutUnheard(status core.Status, age time.Duration) core.Status {
	status.Peers = slices.Clone(status.Peers)
	for i := range status.Peers {
		if peer := &status.Peers[i]; !q.heard(peer, age) {
			peer.Active = false
			peer.InSync = false
		}
	}
	return status
}
