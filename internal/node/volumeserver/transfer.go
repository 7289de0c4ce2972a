package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/placement"
	"holdfast/internal/node/servecheck"
	"holdfast/internal/raft/replica"
)

// Transfer moves leadership to the named node, or to the best node if the name is empty.
func (s *Server) Transfer(ctx context.Context, to string) (api.TransferResult, error) {
	state := s.host.State()
	none := api.TransferResult{}
	var number uint64
	if to != "" {
		target := state.NodeNamed(to)
		v := state.VolumeByID(s.number)
		switch {
		case target == nil:
			return none, api.Errorf(http.StatusNotFound, "node %q not found; volume %s is on %v", to, s.name, s.members(v))
		case target.Role == cluster.RoleWitness:
			return none, api.Errorf(http.StatusBadRequest, "node %s is a witness: it holds no data and cannot serve", to)
		case v == nil || !slices.Contains(v.Members, target.Number):
			return none, api.Errorf(http.StatusConflict, "node %s holds no copy of volume %s, which is on %v", to, s.name, s.members(v))
		case target.Number == s.node.Number:
			return api.TransferResult{Volume: s.name, From: to, To: to}, nil
		}
		number = target.Number
	}
	d, err := s.placer.request(ctx, number)
	if err != nil {
		return none, fmt.Errorf("volume %s: %w", s.name, err)
	}
	if d.To == 0 {
		return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: %s%s", s.name, s.node.Name, d.Why, s.portOwner(ctx, number))
	}
	s.recallDelegations(ctx)
	began := time.Now()
	switch err := transferLeadership(ctx, s.replica, s.node.Number, d.To, number == 0); {
	case errors.Is(err, replica.ErrNoSuccessor):
		return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: node %s fell behind just now; try again", s.name, s.node.Name, s.nodeName(d.To))
	case err != nil:
		return none, fmt.Errorf("volume %s: %w", s.name, err)
	}
	took := time.Since(began)
	leader := s.nodeName(s.replica.Status().Leader.Node())
	s.recordMove(leader, fmt.Sprintf("moved here from %s in %v: %s", s.node.Name, took.Round(time.Millisecond), d.Why))
	return api.TransferResult{Volume: s.name, From: s.node.Name, To: leader, Seconds: took.Seconds()}, nil
}

// HandOver transfers leadership before the node stops, if this node leads and another node can.
func (s *Server) HandOver(ctx context.Context) {
	f := s.facts()
	if f == nil || !s.replica.Serving() {
		return
	}
	d := placement.BeforeShutdown(f)
	if d.To == 0 {
		s.log.Warn("clients must wait until this node is back or another node can lead", "why", d.Why)
		return
	}
	s.recallDelegations(ctx)
	if err := s.replica.Transfer(ctx, d.To); err != nil {
		s.log.Warn("failed to transfer the volume before stopping; another node takes over when the lease expires", "err", err)
	}
}

// moveTimeout bounds one attempt to transfer leadership.
const moveTimeout = 3 * time.Second

// move carries out a decision of the placer, and records it as an event.
func (s *Server) move(d placement.Decision) error {
	if !d.Urgent() {
		s.recallDelegations(s.ctx)
	}
	// Do not use the leadership's context, which is canceled during the transfer.
	limited, cancel := context.WithTimeout(s.ctx, moveTimeout)
	defer cancel()
	to := s.nodeName(d.To)
	if d.Cause == placement.Frozen || d.Cause == placement.Slow {
		// An orderly transfer would wait for the requests that are stuck.
		if err := s.replica.Resign(limited, d.To, d.Why); err != nil {
			return err
		}
		s.recordMove(to, fmt.Sprintf("moved here from %s, where %s", s.node.Name, d.Why))
		return nil
	}
	began := time.Now()
	err := s.replica.Transfer(limited, d.To)
	if err != nil && d.Cause == placement.Unreachable && s.IsServing() {
		s.log.Warn("graceful leadership transfer failed; stepping down", "err", err)
		again, cancel := context.WithTimeout(s.ctx, moveTimeout)
		defer cancel()
		err = s.replica.Resign(again, d.To, d.Why)
	}
	if err != nil {
		return err
	}
	s.recordMove(to, fmt.Sprintf("moved here from %s in %v: %s", s.node.Name, time.Since(began).Round(time.Millisecond), d.Why))
	return nil
}

// recordMove records an event about a move to the named node, in the background.
func (s *Server) recordMove(to, text string) {
	note := cluster.Event{Kind: cluster.EventMove, Volume: s.name, Node: to, Text: text}
	s.host.Run(func(ctx context.Context) {
		if _, err := s.host.Do(ctx, s.node.Name, cluster.Command{Note: &note}); err != nil {
			s.log.Info("failed to record a move", "err", err)
		}
	})
}

// members lists the nodes that hold a volume's data.
func (s *Server) members(v *cluster.Volume) []string {
	if v == nil {
		return nil
	}
	var names []string
	for _, m := range s.host.State().Servers(v) {
		names = append(names, s.nodeName(m))
	}
	return names
}

// transferLeadership transfers leadership from node self to node to. If the successor is too slow,
// an election follows. The transfer succeeds if the successor wins it or, if anyNode is set, if any
// other node wins. If self wins, the transfer is retried.
func transferLeadership(ctx context.Context, r transferrer, self, to uint64, anyNode bool) error {
	for try := 1; ; try++ {
		err := r.Transfer(ctx, to)
		if !errors.Is(err, replica.ErrNotTakenOver) {
			return err
		}
		switch leader := elected(ctx, r, self); {
		case leader != self && leader != 0 && (anyNode || leader == to):
			return nil
		case leader != self || try == moveTries:
			return err
		}
	}
}

const (
	// electionTimeout is how long to wait for a leader, and electionPoll is how often to check.
	electionTimeout = 10 * time.Second
	electionPoll    = 20 * time.Millisecond
)

// elected waits for a leader and returns it, or 0 on timeout. If the leader is self, it also waits
// until self is ready to transfer.
func elected(ctx context.Context, r transferrer, self uint64) uint64 {
	limited, cancel := context.WithTimeout(ctx, electionTimeout)
	defer cancel()
	for ; limited.Err() == nil; wait.Pause(limited, electionPoll) {
		leader := r.Status().Leader.Node()
		if leader != 0 && (leader != self || r.Serving()) {
			return leader
		}
	}
	return 0
}

// moveTries is the number of attempts for a move whose successor is too slow, as on a busy machine.
const moveTries = 3

// transferrer is the interface that a leadership transfer needs from a volume's replica. Member
// implements it.
type transferrer interface {
	Transfer(ctx context.Context, node uint64) error
	Status() replica.Status
	Serving() bool
}

// portOwner names the program that is using the volume's port on another node, formatted as the end
// of a sentence. It returns "" if the port is free or the node is not responding.
func (s *Server) portOwner(ctx context.Context, node uint64) string {
	f := s.facts()
	if f == nil || f.Other(node) == nil || f.Other(node).Reasons&placement.PortTaken == 0 {
		return ""
	}
	c, err := s.host.Peer(node)
	if err != nil {
		return ""
	}
	limited, cancel := context.WithTimeout(ctx, servecheck.Timeout)
	defer cancel()
	checks, _ := c.CanServe(limited, *s.spec.Load(), true) // the refusal stands without the detail
	for _, check := range checks {
		for _, p := range check.Problems {
			if p.Kind == api.ServePortTaken {
				return "; " + p.Detail
			}
		}
	}
	return ""
}
