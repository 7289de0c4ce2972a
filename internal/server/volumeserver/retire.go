package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/feature"
)

// A replica that is in sync may have damage that no read or scrub has found yet. Before a replica
// is deleted, the leader therefore checks those that remain, which repairs their blocks from it.
// If the volume only shrinks, that precedes the change of the Raft group, so that a replica with
// damaged metadata cannot become the only voter. Otherwise it follows, and covers the new members.
// Those come from the leader's replica, so unless two old ones remain, a preliminary check compares
// it with the others while they are still members.

const (
	// retireSetting is the name under which a failed verification is reported.
	retireSetting = "the removal of a copy"
	// A failed verification is repeated after retirePause plus retirePauseFactor times its
	// duration.
	retirePause       = 5 * time.Second
	retirePauseFactor = 4
)

// retirement is the verification for one change of the members, in one term. changes and rebuilds
// identify that change: they are cluster.Volume.Changes and the length of its Rebuild at the start.
// waitsFor holds the status text that says why no replica is removed yet.
type retirement struct {
	changes     uint32
	rebuilds    int
	preliminary bool // the new members have yet to join
	cancel      context.CancelFunc
	verified    atomic.Bool
	passed      atomic.Bool // verified by a check, and not because the former members are given up
	waitsFor    atomic.Pointer[string]
}

// isGivenUp reports whether a retiring replica was declared lost or is to be rebuilt. The leader
// waits for such a replica only as long as it responds.
func isGivenUp(state *cluster.State, vol *cluster.Volume, node uint64) bool {
	return state.Node(node).Lost || slices.Contains(vol.Rebuild, node)
}

// worthWaiting reports whether any retiring replica could still supply blocks for a repair.
func (rc *reconciler) worthWaiting(ctx context.Context, vol *cluster.Volume) bool {
	state := rc.host.State()
	for _, node := range redundancy.Retiring(state, vol) {
		if !isGivenUp(state, vol, node) || rc.suppliesBlocks(ctx, node) {
			return true
		}
	}
	return false
}

// countNewcomers counts the replicas that have no vote yet.
func countNewcomers(vol *cluster.Volume, raft *core.Status) (count int) {
	for _, node := range vol.DataMembers() {
		if !slices.Contains(raft.Voters, vol.MemberID(node)) {
			count++
		}
	}
	return count
}

// checksFirst reports whether a check must precede the change of the Raft group. That is so if a
// working voter is about to be deleted, and either the volume only shrinks, or at most one old
// replica remains to fill the new members. It is not so during a rebuild, or once the change has
// begun.
func (rc *reconciler) checksFirst(state *cluster.State, vol *cluster.Volume, raft *core.Status) bool {
	if raft.Joint || len(vol.Rebuild) > 0 {
		return false
	}

	if added := countNewcomers(vol, raft); added > 0 {
		twoOldRemain := len(vol.DataMembers())-added > 1
		nothingToCompare := len(raft.Voters) == 1
		alreadyJoining := len(raft.Learners) > 0
		if twoOldRemain || nothingToCompare || alreadyJoining {
			return false
		}
	}

	workingVoter := func(node uint64) bool {
		return slices.Contains(raft.Voters, vol.MemberID(node)) && rc.isWorking(raft, node)
	}
	return slices.ContainsFunc(redundancy.Retiring(state, vol), workingVoter)
}

// isWorking reports whether a member responds and has all file data.
func (rc *reconciler) isWorking(raft *core.Status, node uint64) bool {
	if node == rc.node.Number {
		return raft.Complete && !rc.healer.Incomplete() // the healer may know more by now
	}
	return slices.ContainsFunc(raft.Peers, func(p core.PeerStatus) bool {
		return p.ID.Node() == node && p.Complete
	})
}

// isOutdated reports whether a replica has stopped working since it passed the verification, for
// example because it is now being sent a snapshot.
func (rc *reconciler) isOutdated(current *retirement, vol *cluster.Volume, raft *core.Status) bool {
	if current.preliminary || !current.passed.Load() {
		return false
	}
	return slices.ContainsFunc(vol.DataMembers(), func(node uint64) bool { return !rc.isWorking(raft, node) })
}

// mayRetire reports whether the former members can be given up, because the remaining replicas have
// been verified. The first call starts that verification in the background, where it runs until ctx
// is done at most. preliminary means that the new members have yet to join.
func (rc *reconciler) mayRetire(ctx context.Context, state *cluster.State, vol *cluster.Volume, preliminary bool) bool {
	if len(redundancy.Retiring(state, vol)) == 0 {
		return true
	}
	if current := rc.retirement.Load(); current != nil {
		return current.verified.Load()
	}

	ctx, cancel := context.WithCancel(ctx)
	current := &retirement{changes: vol.Changes, rebuilds: len(vol.Rebuild), preliminary: preliminary, cancel: cancel}
	rc.retirement.Store(current)
	rc.work.Go(func() { rc.runRetirement(ctx, vol, current) })
	return false
}

// runRetirement verifies the remaining replicas until they pass, or until no retiring replica could
// supply blocks for a repair. In both cases it sets current.verified. It gives up when ctx is done.
func (rc *reconciler) runRetirement(ctx context.Context, vol *cluster.Volume, current *retirement) {
	defer rc.problems.Forget(retireSetting)

	for ctx.Err() == nil && rc.worthWaiting(ctx, vol) {
		pause := reconcileInterval
		why := rc.obstacle(ctx, vol, current.preliminary)
		if why == "" {
			began := time.Now()
			why = rc.verify(ctx, vol, current.preliminary)
			if why == "" {
				current.passed.Store(true)
				break
			}
			pause = retirePause + retirePauseFactor*time.Since(began)
		}

		current.waitsFor.Store(new("no copy is removed yet, because " + why))
		wait.Pause(ctx, pause)
	}

	current.verified.Store(ctx.Err() == nil)
	current.waitsFor.Store(nil)
	rc.kick()
}

// verify checks the remaining replicas. It says why they cannot be relied on, or returns "".
// preliminary means that the new members have yet to join.
func (rc *reconciler) verify(ctx context.Context, vol *cluster.Volume, preliminary bool) string {
	result, err := rc.checker.check(ctx)
	if err != nil {
		return err.Error()
	}

	// During a rebuild and before new members join, only the leader's replica must pass, because it
	// is the source of the new ones. It comes first in the result.
	remaining := []string{rc.node.Name}
	if len(vol.Rebuild) > 0 {
		// A replica that differs stays, and cannot be named as wrong until this rebuild has ended.
		// Without a digest, JudgeRemaining ignores it.
		for i := range result.Replicas {
			if r := &result.Replicas[i]; r.Digest != result.Replicas[0].Digest {
				r.Digest = ""
			}
		}
	} else if !preliminary {
		remaining = nil
		for _, node := range vol.DataMembers() {
			remaining = append(remaining, rc.nodeName(node))
		}
	}

	again, err := redundancy.JudgeRemaining(&result, remaining)
	rc.problems.SetResult(api.FaultNotInEffect, retireSetting, err)
	if err != nil {
		return err.Error()
	}

	// An obstacle may have arisen during the check.
	obstacle := rc.obstacle(ctx, vol, preliminary)
	return cmp.Or(again, obstacle)
}

// endRetirement cancels the verification, if there is one.
func (rc *reconciler) endRetirement() {
	if r := rc.retirement.Swap(nil); r != nil {
		r.cancel()
	}
}

// obstacle says why a check would prove nothing now, or returns "".
func (rc *reconciler) obstacle(ctx context.Context, vol *cluster.Volume, preliminary bool) string {
	if preliminary {
		// The new members join only after this check, so it cannot wait for them.
		return ""
	}

	raft := rc.replica.Status()
	for _, node := range vol.DataMembers() {
		if !rc.isWorking(&raft, node) {
			return fmt.Sprintf("node %s is not responding, or is still receiving its copy", rc.nodeName(node))
		}
	}
	if text := rc.featureObstacle(ctx, vol); text != "" {
		return text
	}

	// Blocks that are lost here may still exist on a retiring replica that does not answer.
	if len(rc.healer.Status().Lost) == 0 {
		return ""
	}
	state := rc.host.State()
	for _, node := range redundancy.Retiring(state, vol) {
		if !isGivenUp(state, vol, node) && !rc.suppliesBlocks(ctx, node) {
			return rc.describeNeeded(node)
		}
	}
	return ""
}

// featureObstacle says why a feature still needs a retiring replica, or returns "".
func (rc *reconciler) featureObstacle(ctx context.Context, vol *cluster.Volume) string {
	state := rc.host.State()
	return rc.features.prepareRetirement(ctx, feature.Retirement{
		Remaining: vol.DataMembers(),
		Leaving:   redundancy.Retiring(state, vol),
		GivenUp:   func(node uint64) bool { return isGivenUp(state, vol, node) },
		Responds:  rc.suppliesBlocks,
	})
}

// describeNeeded describes a retiring node whose blocks are needed, but which has not supplied
// them. One missed request is no reason to give its data up.
func (rc *reconciler) describeNeeded(node uint64) string {
	name := rc.nodeName(node)
	fact := "node " + name + " may have data that is damaged here: "

	contact := api.NodeStatus{State: api.NodeSilent, AbsentFor: rc.transport.AbsentFor(node)}
	if !contact.Gone() {
		return fact + "start it, or check its disk, its load and its network"
	}
	return fact + "start it or, only if it is permanently lost, give the data up with " +
		fmt.Sprintf("`holdfast node remove %s --force`", name)
}

// suppliesBlocks reports whether a node's replica answers an empty request for blocks.
func (rc *reconciler) suppliesBlocks(ctx context.Context, node uint64) bool {
	if node == rc.node.Number {
		return true
	}

	ctx, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	peer, err := rc.host.Peer(node)
	if err != nil {
		return false
	}
	body, err := peer.Blocks(ctx, rc.number, nil)
	if err != nil {
		return false
	}
	err = body.Close()
	return err == nil
}
