package volumeserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// governEvery is how often the leader of a volume looks whether everything is as it should be.
const governEvery = 500 * time.Millisecond

// publishSetting names the settings that take effect through the volume's log.
const publishSetting = "the newest configuration"

// govern does what the leader of a volume has to do beside serving: it publishes what is
// configured, and brings the group to the members that it should have.
func (s *Server) govern(ctx context.Context, term uint64) {
	defer s.problems.Forget(publishSetting)
	for ctx.Err() == nil {
		if s.replica.Serving() {
			if err := s.governOnce(ctx, term); err != nil && ctx.Err() == nil {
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

func (s *Server) governOnce(ctx context.Context, term uint64) error {
	state := s.host.State()
	v := state.VolumeByID(s.number)
	if v == nil {
		return nil // it is being deleted
	}
	err := errors.Join(s.publishExports(term), s.publishLimit(), s.publishVersion(), s.publishBudget())
	s.problems.Note(api.FaultNotInEffect, publishSetting, err)
	// A copy that is to be rebuilt must not be the source of others: the next leader goes on.
	if v.OnGroup() || slices.Contains(v.Rebuild, s.node.Number) {
		return nil
	}
	return s.fitMembers(ctx, state, v)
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
