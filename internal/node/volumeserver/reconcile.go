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

// reconcileInterval is how often a volume's leader checks that the volume matches its
// configuration.
const reconcileInterval = 500 * time.Millisecond

// publishSetting names the settings that take effect through the volume's log.
const publishSetting = "the newest configuration"

// reconcile performs the leader's duties other than serving. It publishes the configuration and
// adjusts the group's membership.
func (s *Server) reconcile(ctx context.Context, term uint64) {
	defer s.problems.Forget(publishSetting)
	for ctx.Err() == nil {
		if s.replica.Serving() {
			if err := s.reconcileOnce(ctx, term); err != nil && ctx.Err() == nil {
				s.log.Info("failed to apply the volume's configuration; retrying", "err", err)
			}
		}
		select {
		case <-s.changed:
		case <-wait.Beat(reconcileInterval):
		case <-ctx.Done():
		}
	}
}

func (s *Server) reconcileOnce(ctx context.Context, term uint64) error {
	state := s.host.State()
	v := state.VolumeByID(s.number)
	if v == nil {
		return nil // it is being deleted
	}
	err := errors.Join(s.publishExports(term), s.publishLimit(), s.publishVersion(), s.publishBudget())
	s.problems.Note(api.FaultNotInEffect, publishSetting, err)
	// A replica that is to be rebuilt must not be the source of other replicas, so leave the change
	// to the next leader.
	if v.OnGroup() || slices.Contains(v.Rebuild, s.node.Number) {
		return nil
	}
	return s.reconcileMembers(ctx, state, v)
}

// reconcileMembers adjusts the Raft group to the membership that the cluster has decided on.
func (s *Server) reconcileMembers(ctx context.Context, state *cluster.State, v *cluster.Volume) error {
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
	if s.changing != nil && s.changing.inProgress(want) {
		return nil
	}
	if slices.Equal(have, want) && !st.Joint && len(st.Learners) == 0 {
		return nil // the new members have no space yet
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	s.changing = &memberChange{want: want, cancel: cancel, done: done}
	s.work.Go(func() {
		defer close(done)
		defer cancel()
		s.log.Info("the volume's members change", "from", s.names(have), "to", s.names(want))
		if err := s.replica.SetMembers(ctx, want); err != nil && ctx.Err() == nil {
			s.log.Info("failed to change the volume's members; retrying", "err", err)
		}
		s.kick()
	})
	return nil
}

// memberChange is a membership change in progress, which may take a long time.
type memberChange struct {
	want   []replica.MemberID
	cancel context.CancelFunc
	done   chan struct{}
}

// inProgress reports whether the change is still running. If want has changed, it cancels the
// change, and the leader continues from the group's current membership.
func (m *memberChange) inProgress(want []replica.MemberID) bool {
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
