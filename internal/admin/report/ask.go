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
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/core"
)

// statusTimeout is how long other nodes may take to report their status.
const statusTimeout = 800 * time.Millisecond

// Asker queries the other nodes of a cluster for their status.
type Asker struct {
	Self uint64 // this node's number
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client func(node uint64, by string) (*peerapi.Client, error)
	// ClockOf reads the clock of a node that rejects this node's certificate.
	ClockOf func(ctx context.Context, node uint64) (time.Time, error)
	// Now reads the wall clock.
	Now func() time.Time

	refusers refusers
}

// Ask queries all other nodes concurrently. If a node times out, Ask queries the rest again,
// because they may have taken over its volumes in the meantime.
func (a *Asker) Ask(ctx context.Context, state *cluster.State) *Answers {
	all := &Answers{Nodes: make(map[uint64]api.Status), Clocks: make(map[uint64]ClockReading), Untrusted: make(map[uint64]api.NodeState)}
	var others []uint64
	for i := range state.Nodes {
		if number := state.Nodes[i].Number; number != a.Self {
			others = append(others, number)
		}
	}
	began := time.Now()
	a.ask(ctx, others, statusTimeout, all)
	if time.Since(began) >= statusTimeout {
		a.ask(ctx, slices.Collect(maps.Keys(all.Nodes)), statusTimeout/4, all)
	}
	a.refusers.remember(all)
	a.readRefusersClocks(ctx, all)
	all.sanitizeWitnesses(state)
	return all
}

// readRefusersClocks adds the clocks of the nodes that reject this one. A rejection carries no
// reason, and only the clock tells an apparent expiry from a removal.
func (a *Asker) readRefusersClocks(ctx context.Context, all *Answers) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	var reading sync.WaitGroup
	for number, state := range all.Untrusted {
		if state != api.NodeRefuses {
			continue
		}
		reading.Go(func() {
			sent := a.Now()
			told, err := a.ClockOf(ctx, number)
			if err != nil {
				return // the last reading stands
			}

			clock := ReadClock(sent, a.Now(), told)
			clock.Uncertainty += time.Second // the resolution of told
			a.refusers.setClock(number, clock)
		})
	}
	reading.Wait()

	a.refusers.copyClocks(all.Clocks)
}

// ask queries the given nodes and records the responses that arrive in time.
func (a *Asker) ask(ctx context.Context, nodes []uint64, timeout time.Duration, all *Answers) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, number := range nodes {
		c, err := a.Client(number, "")
		if err != nil {
			continue // the node was just removed
		}
		wg.Go(func() {
			sent := a.Now()
			s, err := c.Status(limited, true)
			received := a.Now()
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				all.Nodes[number] = s
				if !s.Time.IsZero() {
					all.Clocks[number] = ReadClock(sent, received, s.Time)
				}
			case errors.Is(err, identity.ErrCertificate):
				all.Untrusted[number] = api.NodeRefuses
			case errors.Is(err, identity.ErrExpired):
				all.Untrusted[number] = api.NodeExpired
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
	// connected is set if heartbeats are too rare to wait for. A member's open connection then
	// confirms it instead.
	connected func(node uint64) bool
}

// maxInquiry limits an Inquiry. A node must report its status promptly whatever the tick is,
// because other nodes, load balancers and monitoring systems take a late answer for a failure.
const maxInquiry = 500 * time.Millisecond

// Inquire starts an Inquiry. For each member that is a leader, it waits until every active peer has
// either sent a new message or become inactive. When all peers are up, this takes two ticks, or up
// to five in a quiescent group. If it could take longer than maxInquiry, Inquire does not wait.
func Inquire(
	ctx context.Context, agreed config.Timing, members []Member, connected func(node uint64) bool,
) Inquiry {
	agreed.Complete()
	q := Inquiry{began: time.Now(), tick: time.Duration(agreed.Tick)}
	if agreed.ElectionTimeout() > maxInquiry {
		q.connected = connected
		return q
	}

	limited, cancel := context.WithTimeout(ctx, agreed.ElectionTimeout())
	defer cancel()
	for _, m := range members {
		for st := m.Status(); limited.Err() == nil && !q.answered(&st, time.Since(q.began)); st = m.Status() {
			wait.Pause(limited, wait.UntilBeat(q.tick)+q.tick/10) // until the next responses have arrived
		}
	}
	return q
}

// Member is a member of a Raft group that can report its status.
type Member interface{ Status() core.Status }

// heard reports whether a message from a peer has arrived since the inquiry started. Messages that
// arrive during the first tick do not count, because they may have been sent before the inquiry.
func (q Inquiry) heard(p *core.PeerStatus, since time.Duration) bool {
	if q.connected != nil {
		return q.connected(p.ID.Node())
	}
	return p.SeenNS >= 0 && time.Duration(p.SeenNS) <= since-q.tick
}

// answered reports whether there is nothing left to wait for. since is the age of the inquiry.
func (q Inquiry) answered(st *core.Status, since time.Duration) bool {
	return st.Role != core.RoleLeader || !slices.ContainsFunc(st.Peers, func(p core.PeerStatus) bool { return p.Active && !q.heard(&p, since) })
}

// Known returns the confirmed status of a group. Peers that have been silent since the inquiry
// started are marked inactive.
func (q Inquiry) Known(m Member) core.Status {
	st := m.Status()
	return q.without(st, time.Since(q.began))
}

func (q Inquiry) without(st core.Status, since time.Duration) core.Status {
	st.Peers = slices.Clone(st.Peers)
	for i := range st.Peers {
		if p := &st.Peers[i]; !q.heard(p, since) {
			p.Active = false
			p.InSync = false
		}
	}
	return st
}
