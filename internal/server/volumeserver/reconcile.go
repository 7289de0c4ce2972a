package volumeserver

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/export"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/heal"
	"holdfast/internal/volume"
)

// reconcileInterval is how often a volume's leader checks that the volume matches its
// configuration.
const reconcileInterval = 500 * time.Millisecond

// publishSetting is the name under which a failure to publish the configuration through the
// volume's log is reported.
const publishSetting = "the newest configuration"

// reconciler keeps a volume that this node leads in line with its configuration.
type reconciler struct {
	environment
	volume    *volume.Volume
	nfs4      *nfs4.Program
	replica   *Member
	gate      *gateway.Gateway
	healer    *heal.Healer
	changes   *wait.Changes
	features  *featureSet
	settings  *settings
	exports   *export.Table
	peerSpace *peerSpace
	checker   *checker
	transport *transport.Transport // nil for a volume that never has another member
	// kick wakes the leader's loops, including this reconciler's.
	kick func()
	// changed is signaled when the configuration that the leader must publish may have changed.
	changed chan struct{}

	exportFaults  atomic.Pointer[[]api.Fault]  // the exports that the leader has left out
	matchedTables atomic.Pointer[exportTables] // the tables that were last found to agree
	retirement    atomic.Pointer[retirement]
	// lastChange is the most recently started membership change. Only run uses it.
	lastChange *memberChange
}

// run performs the leader's duties other than serving. It publishes the configuration and
// adjusts the group's membership.
func (rc *reconciler) run(ctx context.Context, term uint64) {
	defer rc.problems.Forget(publishSetting)
	defer rc.endRetirement()

	for ctx.Err() == nil {
		if rc.replica.Serving() {
			if err := rc.once(ctx, term); err != nil && ctx.Err() == nil {
				rc.log.Info("failed to apply the volume's configuration; retrying", "err", err)
			}
		}
		wait.AtMost(ctx, wait.UntilBeat(reconcileInterval), rc.changed)
	}
}

// once is one round of run.
func (rc *reconciler) once(ctx context.Context, term uint64) error {
	state := rc.host.State()
	vol := state.VolumeByID(rc.number)
	if vol == nil {
		return nil // it is being deleted
	}

	// A setting that cannot be published does not hold back the others.
	settingsErr := rc.publishSettings(term)
	exportsErr := rc.publishExports(term)
	limitErr := rc.publishSizeLimit()
	versionErr := rc.publishVersion()
	budgetErr := rc.publishStateLimit()
	rc.problems.SetResult(api.FaultNotInEffect, publishSetting,
		errors.Join(settingsErr, exportsErr, limitErr, versionErr, budgetErr))
	if err := rc.settings.giveBack(ctx); err != nil {
		rc.log.Info("failed to give the volume's settings back to the cluster; retrying", "err", err)
	}

	// A replica that is to be rebuilt must not be the source of other replicas, so leave the change
	// to the next leader.
	if !backing.Of(&vol.Spec).Replicated() || slices.Contains(vol.Rebuild, rc.node.Number) {
		return nil
	}
	return rc.adjustMembers(ctx, state, vol)
}

// adjustMembers adjusts the Raft group to the membership that the cluster has decided on.
func (rc *reconciler) adjustMembers(ctx context.Context, state *cluster.State, vol *cluster.Volume) error {
	raft := rc.replica.Status()
	have := slices.Sorted(slices.Values(raft.Voters))
	want := vol.MemberIDs()
	stable := !raft.Joint && len(raft.Learners) == 0
	// A verification is preliminary while new members have yet to get their votes.
	preliminary := countNewcomers(vol, &raft) > 0

	// The verification before a removal (see retire.go) holds only for the change and the phase for
	// which it was started.
	if current := rc.retirement.Load(); current != nil {
		replanned := current.changes != vol.Changes || current.rebuilds != len(vol.Rebuild)
		phaseEnded := current.preliminary != preliminary || len(redundancy.Retiring(state, vol)) == 0
		if replanned || phaseEnded || rc.isOutdated(current, vol, &raft) {
			rc.endRetirement()
		}
	}

	if stable && slices.Equal(have, want) {
		// The group is as it should be. All that may remain is to give up the former replicas.
		return rc.releaseFormer(ctx, state, vol, &raft)
	}

	if !slices.Equal(have, want) {
		want = rc.peerSpace.membersWithSpace(ctx, &raft, want)
	}
	if rc.lastChange != nil && rc.lastChange.inProgress(want) {
		return nil
	}
	if stable && slices.Equal(have, want) {
		// The new members have no space yet.
		return nil
	}

	if raft.AwaitsReports && len(redundancy.Retiring(state, vol)) > 0 {
		// A working voter would be taken for a failed one, and be removed without a check.
		return nil
	}

	// A verification that has begun is not called off because a node falls silent for a moment.
	verifying := stable && rc.retirement.Load() != nil
	if rc.checksFirst(state, vol, &raft) || verifying {
		if !rc.mayRetire(ctx, state, vol, preliminary) {
			return nil
		}
	}

	// An old cluster state may lack the members that hold the newest copies.
	if err := rc.confirmMembers(ctx, vol); err != nil {
		return err
	}
	rc.startChange(ctx, have, want)
	return nil
}

// confirmMembers returns an error unless the cluster still wants the members of vol.
func (rc *reconciler) confirmMembers(ctx context.Context, vol *cluster.Volume) error {
	confirmed, err := rc.host.Confirm(ctx)
	if err != nil {
		return err
	}

	if current := confirmed.VolumeByID(vol.ID); current == nil || current.Changes != vol.Changes {
		return errors.New("the volume's members have changed again")
	}
	return nil
}

// releaseFormer tells the cluster that a change of the members is done, once the volume can do
// without its former replicas.
func (rc *reconciler) releaseFormer(
	ctx context.Context, state *cluster.State, vol *cluster.Volume, raft *core.Status,
) error {
	if len(vol.Former) == 0 || !raft.SelfSufficient {
		return nil
	}
	preliminary := countNewcomers(vol, raft) > 0
	if !rc.mayRetire(ctx, state, vol, preliminary) {
		return nil
	}

	done := &cluster.MembersDone{Volume: vol.ID, Members: vol.Members, Changes: vol.Changes}
	_, err := rc.host.Do(ctx, "volume "+rc.name, cluster.Command{MembersDone: done})
	return err
}

// startChange changes the group's members in the background.
func (rc *reconciler) startChange(ctx context.Context, have, want []transport.MemberID) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	rc.lastChange = &memberChange{want: want, cancel: cancel, done: done}

	rc.work.Go(func() {
		defer close(done)
		defer cancel()

		rc.log.Info("the volume's members change", "from", rc.names(have), "to", rc.names(want))
		if err := rc.replica.SetMembers(ctx, want); err != nil && ctx.Err() == nil {
			rc.log.Info("failed to change the volume's members; retrying", "err", err)
		}
		rc.kick()
	})
}

// memberChange is a membership change in progress, which may take a long time.
type memberChange struct {
	want   []transport.MemberID
	cancel context.CancelFunc
	done   chan struct{}
}

// inProgress reports whether the change is still running. If want has changed, it cancels the
// change, and the leader continues from the group's current membership.
func (m *memberChange) inProgress(want []transport.MemberID) bool {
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

// names returns the names of members' nodes.
func (rc *reconciler) names(members []transport.MemberID) []string {
	var names []string
	for _, id := range members {
		names = append(names, rc.nodeName(id.Node()))
	}
	return names
}
