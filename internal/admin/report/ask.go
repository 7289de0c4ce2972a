package report

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/replica"
)

// statusTimeout is how long other nodes may take to tell their status.
const statusTimeout = 800 * time.Millisecond

// Asker asks the other nodes of a cluster for what they know.
type Asker struct {
	Self uint64 // this node's number
	// Client returns a client of a node's API that speaks for somebody.
	Client func(node uint64, by string) (*api.Client, error)
	// Now reads the wall clock.
	Now func() time.Time

	refusers refusers
}

// Ask asks all of them at once. If one has kept it waiting, it asks the others again: one of them
// may have taken that one's volumes over meanwhile.
func (a *Asker) Ask(ctx context.Context, state *cluster.State) *Answers {
	all := &Answers{Nodes: make(map[uint64]api.Status), Clocks: make(map[uint64]ClockReading)}
	var others []uint64
	for i := range state.Nodes {
		if number := state.Nodes[i].Number; number != a.Self {
			others = append(others, number)
		}
	}
	began := time.Now()
	if a.ask(ctx, others, statusTimeout, all); time.Since(began) >= statusTimeout {
		a.ask(ctx, slices.Collect(maps.Keys(all.Nodes)), statusTimeout/4, all)
	}
	a.refusers.remember(all)
	all.distrustWitnesses(state)
	return all
}

// ask adds what some nodes answer in time.
func (a *Asker) ask(ctx context.Context, nodes []uint64, timeout time.Duration, all *Answers) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, number := range nodes {
		c, err := a.Client(number, "")
		if err != nil {
			continue // it was removed a moment ago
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
			case errors.Is(err, link.ErrCertificate):
				all.Refused = append(all.Refused, number)
			case errors.Is(err, identity.ErrExpired):
				all.Expired = append(all.Expired, number)
			}
		})
	}
	wg.Wait()
}

// Inquiry lets the status say of others only what is known. A leader takes a member for active, and
// so for in sync, until it has not heard of it for an election's time: by that alone a copy that
// was lost a moment ago would count as one that is there.
type Inquiry struct {
	began time.Time
	tick  time.Duration
}

// Inquire waits until those of a node's members of groups that lead have heard, since now, of all
// that they take for active, or do not take them for active any more. Where all are there that
// takes two ticks, and up to five in a quiet group.
func Inquire(ctx context.Context, agreed config.Timing, members []Member) Inquiry {
	agreed.Complete()
	q := Inquiry{began: time.Now(), tick: time.Duration(agreed.Tick)}
	limited, cancel := context.WithTimeout(ctx, time.Duration(agreed.Tick)*time.Duration(agreed.Election))
	defer cancel()
	for _, m := range members {
		for st := m.Status(); limited.Err() == nil && !q.answered(&st, time.Since(q.began)); st = m.Status() {
			wait.Pause(limited, wait.UntilBeat(q.tick)+q.tick/10) // when the next answers have come
		}
	}
	return q
}

// Member is a member of a group, as the status asks it.
type Member interface{ Status() replica.Status }

// heard reports whether a member was heard of since the inquiry began. What arrived in its first
// tick may have been sent before.
func (q Inquiry) heard(p *replica.PeerStatus, since time.Duration) bool {
	return p.SeenNS >= 0 && time.Duration(p.SeenNS) <= since-q.tick
}

// answered reports whether there is nothing more to wait for; since is how long ago the inquiry
// began.
func (q Inquiry) answered(st *replica.Status, since time.Duration) bool {
	return st.Role != replica.RoleLeader || !slices.ContainsFunc(st.Peers, func(p replica.PeerStatus) bool { return p.Active && !q.heard(&p, since) })
}

// Known returns what is known of a group now: members that were not heard of since the inquiry
// began are not active.
func (q Inquiry) Known(m Member) replica.Status {
	st := m.Status()
	return q.without(st, time.Since(q.began))
}

func (q Inquiry) without(st replica.Status, since time.Duration) replica.Status {
	st.Peers = slices.Clone(st.Peers)
	for i := range st.Peers {
		if p := &st.Peers[i]; !q.heard(p, since) {
			p.Active, p.InSync = false, false
		}
	}
	return st
}
