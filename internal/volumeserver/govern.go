package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/peerreport"
	"holdfast/internal/replica"
	"holdfast/internal/wait"
)

// governEvery is how often the leader of a volume looks whether everything is as it should be.
const governEvery = 500 * time.Millisecond

// govern does what the leader of a volume has to do beside serving: it publishes what is
// configured, brings the group to the members that it should have, and gives the lead to a node
// that should have it.
func (s *Server) govern(ctx context.Context, term uint64) {
	s.center.Begin()
	stable := map[uint64]time.Time{}
	for ctx.Err() == nil {
		if s.replica.Serving() {
			if err := s.governOnce(ctx, term, stable); err != nil && ctx.Err() == nil {
				s.log.Info("the volume is not yet as it is configured; trying on", "err", err)
			}
		}
		select {
		case <-s.changed:
		case <-wait.Beat(governEvery):
		case <-ctx.Done():
		}
	}
}

func (s *Server) governOnce(ctx context.Context, term uint64, stable map[uint64]time.Time) error {
	state := s.host.State()
	v := state.VolumeByID(s.number)
	if v == nil {
		return nil // it is being deleted
	}
	err := errors.Join(s.publishExports(term), s.publishLimit(), s.publishVersion(), s.publishBudget())
	if v.OnGroup() {
		s.placement.Store(&cluster.Placement{Why: fmt.Sprintf("it is on the storage of group %s: `holdfast group show %[1]s`", v.Spec.Group)})
		return err
	}
	if wait, aside := s.stepAside(v); wait {
		return errors.Join(err, aside)
	}
	if err := errors.Join(err, s.fitMembers(ctx, state, v)); err != nil {
		return err
	}
	return s.place(state, v, stable)
}

// fitMembers brings the raft group to the members that the cluster has decided on.
func (s *Server) fitMembers(ctx context.Context, state *cluster.State, v *cluster.Volume) error {
	st := s.replica.Status()
	have := slices.Sorted(slices.Values(st.Voters))
	want := v.MemberIDs()
	if slices.Equal(have, want) && !st.Joint && len(st.Learners) == 0 {
		if len(v.Former) == 0 {
			return nil
		}
		_, err := s.host.Do(ctx, "volume "+s.name, cluster.Command{MembersDone: &cluster.MembersDone{Volume: v.ID, Members: v.Members, Changes: v.Changes}})
		return err
	}
	if !slices.Equal(have, want) {
		want = s.membersWithSpace(ctx, &st, want)
	}
	if s.changing != nil && s.changing.goesOn(want) {
		return nil
	}
	if slices.Equal(have, want) && !st.Joint && len(st.Learners) == 0 {
		return nil // those that are to come have no room yet
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	s.changing = &memberChange{want: want, cancel: cancel, done: done}
	s.work.Go(func() {
		defer close(done)
		defer cancel()
		s.log.Info("the volume's members change", "from", s.names(have), "to", s.names(want))
		if err := s.replica.SetMembers(ctx, want); err != nil && ctx.Err() == nil {
			s.log.Info("the volume's members are not yet as they should be; trying on", "err", err)
		}
		s.kick()
	})
	return nil
}

// memberChange is a change of the group's members that is being done, and may take long.
type memberChange struct {
	want   []replica.MemberID
	cancel context.CancelFunc
	done   chan struct{}
}

// goesOn reports whether it is still being done. If want is another by now, it is ended, and
// whoever leads goes on to that from where the group is.
func (m *memberChange) goesOn(want []replica.MemberID) bool {
	select {
	case <-m.done:
		return false
	default:
	}
	if !slices.Equal(m.want, want) {
		m.cancel()
	}
	return true
}

// place gives the lead to another node, if the cluster's rules say so.
func (s *Server) place(state *cluster.State, v *cluster.Volume, stable map[uint64]time.Time) error {
	now := time.Now()
	o := cluster.Observed{Leader: s.node.Number, Stable: stable, Now: now, Reaches: map[uint64]int{s.node.Number: s.reaches(v)}}
	able := map[uint64]bool{}
	for _, p := range s.replica.Status().Peers {
		if r, ok := peerreport.Decode(p.Report); ok && p.Active && r.Reaches > 0 {
			o.Reaches[p.ID.Node()] = int(r.Reaches - 1)
		}
		if s.monitor.CanServe(&p) {
			node := p.ID.Node()
			able[node] = true
			o.Able = append(o.Able, node)
			if _, ok := stable[node]; !ok {
				stable[node] = now
			}
		}
	}
	for id := range stable {
		if !able[id] {
			delete(stable, id)
		}
	}
	p := state.Place(v.Resource(), o)
	s.placement.Store(&p)
	if p.Leader == 0 {
		return s.moveToCenter(state, v, &o)
	}
	return s.move(p.Leader, p.Why)
}

// moveTimeout bounds how long it is tried to give the lead to another node.
const moveTimeout = 3 * time.Second

// move transfers the lead and tells everybody why.
func (s *Server) move(to uint64, why string) error {
	// Not the leadership's context, which ends on the way.
	limited, cancel := context.WithTimeout(s.ctx, moveTimeout)
	defer cancel()
	began := time.Now()
	if err := s.replica.Transfer(limited, to); err != nil {
		return fmt.Errorf("move to node %s, because %s: %w", s.nodeName(to), why, err)
	}
	s.noteMove(s.nodeName(to), time.Since(began), why)
	return nil
}

// noteMove writes an event about a move, in the background: this leadership is over.
func (s *Server) noteMove(to string, took time.Duration, why string) {
	note := cluster.Event{Kind: cluster.EventMove, Volume: s.name, Node: to, Text: fmt.Sprintf("moved here from %s in %v: %s", s.node.Name, took.Round(time.Millisecond), why)}
	s.host.Run(func(ctx context.Context) {
		if _, err := s.host.Do(ctx, s.node.Name, cluster.Command{Note: &note}); err != nil {
			s.log.Info("a move could not be written down", "err", err)
		}
	})
}
