package volumeserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"holdfast/internal/api"
	"holdfast/internal/cluster"
	"holdfast/internal/peerreport"
	"holdfast/internal/replica"
	"holdfast/internal/servecheck"
	"holdfast/internal/wait"
)

// Transfer gives the lead to the node of that name, or to the best if it is empty.
func (s *Server) Transfer(ctx context.Context, to string) (api.TransferResult, error) {
	state := s.host.State()
	none := api.TransferResult{}
	var number uint64
	if to != "" {
		target := state.NodeNamed(to)
		v := state.VolumeByID(s.number)
		switch {
		case target == nil:
			return none, api.Errorf(http.StatusNotFound, "there is no node %q; volume %s is on %v", to, s.name, s.members(v))
		case target.Role == cluster.RoleWitness:
			return none, api.Errorf(http.StatusBadRequest, "node %s is a witness: it keeps no data and cannot serve", to)
		case v == nil || !slices.Contains(v.Members, target.Number):
			return none, api.Errorf(http.StatusConflict, "node %s keeps no copy of volume %s, which is on %v", to, s.name, s.members(v))
		case target.Number == s.node.Number:
			return api.TransferResult{Volume: s.name, From: to, To: to}, nil
		case target.Standby || target.Leaving:
			return none, api.Errorf(http.StatusConflict, "node %s is in standby or about to be removed, and would hand volume %s over at once: `holdfast unstandby %s` first", to, s.name, to)
		}
		number = target.Number
		// That clients did not reach it a while ago may be mended, and a poor disk may do: whoever
		// names it knows.
		if o := s.monitor.Against(s.obstaclesAt(number)) &^ (peerreport.ObstaclesPast | peerreport.ObstaclesDisk); o != 0 {
			return none, api.Errorf(http.StatusConflict, "node %s could not serve volume %s: %s", to, s.name, s.hindrance(ctx, target, o))
		}
	}
	s.recallDelegations(ctx)
	began := time.Now()
	if err := transferLead(ctx, s.replica, s.node.Number, number); err != nil {
		if errors.Is(err, replica.ErrNoSuccessor) {
			return none, api.Errorf(http.StatusConflict, "volume %s stays on node %s: %s", s.name, s.node.Name, s.whyNone(state, number))
		}
		return none, fmt.Errorf("volume %s: %w", s.name, err)
	}
	took := time.Since(began)
	leader := s.nodeName(s.replica.Status().Leader.Node())
	s.noteMove(leader, took, "as told")
	return api.TransferResult{Volume: s.name, From: s.node.Name, To: leader, Seconds: took.Seconds()}, nil
}

// members names the nodes that keep a volume's data.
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

// transferLead transfers the lead from node self to a node, or to the best if it is 0. If the
// successor is too slow there is an election, which it may win after all, and which self may win as
// well: then the move is tried again.
func transferLead(ctx context.Context, r transferring, self, to uint64) error {
	for try := 1; ; try++ {
		err := r.Transfer(ctx, to)
		if !errors.Is(err, replica.ErrNotTakenOver) {
			return err
		}
		switch leader := elected(ctx, r, self); {
		case leader != self && leader != 0 && (to == 0 || leader == to):
			return nil
		case leader != self || try == moveTries:
			return err
		}
	}
}

const (
	// electionPatience is how long a leader is waited for, and electionPoll how often it is looked
	// for.
	electionPatience = 10 * time.Second
	electionPoll     = 20 * time.Millisecond
)

// elected waits for a leader, which must be ready to hand over if it is self, and returns it; 0 if
// there is none in time.
func elected(ctx context.Context, r transferring, self uint64) uint64 {
	limited, cancel := context.WithTimeout(ctx, electionPatience)
	defer cancel()
	for ; limited.Err() == nil; wait.Pause(limited, electionPoll) {
		leader := r.Status().Leader.Node()
		if leader != 0 && (leader != self || r.Serving()) {
			return leader
		}
	}
	return 0
}

// moveTries is how often a move is tried whose successor was too slow, as on a busy machine.
const moveTries = 3

// transferring is what is asked of a volume's replica that is to hand its lead over; a member is
// one.
type transferring interface {
	Transfer(ctx context.Context, node uint64) error
	Status() replica.Status
	Serving() bool
}

// whyNone says why no other node takes the volume over, or why the one with that number does not.
func (s *Server) whyNone(state *cluster.State, number uint64) string {
	var why []string
	peers := s.replica.Status().Peers
	for i := range peers {
		if m := state.Node(peers[i].ID.Node()); m != nil && m.Role == cluster.RoleData && (number == 0 || number == m.Number) {
			why = append(why, s.whyNot(m, &peers[i]))
		}
	}
	return cmp.Or(strings.Join(why, "; "), "no other node keeps a copy of it")
}

func (s *Server) whyNot(m *cluster.Node, p *replica.PeerStatus) string {
	o := s.monitor.Against(peerreport.ObstaclesOf(p))
	switch {
	case !p.Active:
		return "node " + m.Name + " does not answer"
	case !p.InSync:
		return "the copy on node " + m.Name + " is not in sync: wait until `holdfast status` shows that it is"
	case m.Standby || m.Leaving:
		return "node " + m.Name + " is in standby, or about to be removed"
	case o == 0:
		return "node " + m.Name + " is not able to take it over just now: try again in a moment"
	}
	text := o.Describe(m.Name, s.spec.Load().Mounts()[0])
	if o&^(peerreport.ObstaclesPast|peerreport.ObstaclesDisk) == 0 {
		text += " (it takes the volume all the same if it is named: `holdfast move " + s.name + " --to " + m.Name + "`)"
	}
	return text
}

// hindrance says why another node cannot serve the volume: in its own words if it answers, for it
// knows more.
func (s *Server) hindrance(ctx context.Context, at *cluster.Node, o peerreport.Obstacles) string {
	spec := s.spec.Load()
	limited, cancel := context.WithTimeout(ctx, servecheck.Timeout)
	defer cancel()
	var texts []string
	if c, err := s.host.Peer(at.Number); err == nil {
		all, _ := c.CanServe(limited, *spec, true)
		for _, n := range all {
			for _, p := range n.Problems {
				texts = append(texts, p.Detail)
			}
		}
	}
	return cmp.Or(strings.Join(texts, "; "), o.Describe(at.Name, spec.Mounts()[0]))
}
