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
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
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
	// A failed verification is repeated after retirePause plus retireRest times its duration.
	retirePause = 5 * time.Second
	retireRest  = 4
)

// retirement is the verification for one change of the members, in one term.
type retirement struct {
	changes     uint32
	rebuilds    int
	preliminary bool // the new members have yet to join
	cancel      context.CancelFunc
	verified    atomic.Bool
	waitsFor    atomic.Pointer[string]
}

// retiring returns the former members whose replicas will be deleted rather than set aside.
func retiring(state *cluster.State, v *cluster.Volume) []uint64 {
	return slices.DeleteFunc(slices.Clone(v.Former), func(node uint64) bool {
		return state.Node(node) == nil || durable.IsWitness(node) || (slices.Contains(v.Rebuild, node) && !v.Discard)
	})
}

// isGivenUp reports whether a retiring replica is of use only as long as it responds.
func isGivenUp(state *cluster.State, v *cluster.Volume, node uint64) bool {
	return state.Node(node).Lost || slices.Contains(v.Rebuild, node)
}

// worthWaiting reports whether a retiring replica may still have something to give.
func (rc *reconciler) worthWaiting(ctx context.Context, v *cluster.Volume) bool {
	state := rc.host.State()
	return slices.ContainsFunc(retiring(state, v), func(node uint64) bool { return !isGivenUp(state, v, node) || rc.suppliesBlocks(ctx, node) })
}

// newcomers counts the replicas that have no vote yet.
func newcomers(v *cluster.Volume, st *core.Status) (count int) {
	for _, node := range v.DataMembers() {
		if !slices.Contains(st.Voters, v.MemberID(node)) {
			count++
		}
	}
	return count
}

// checksFirst reports whether a check must precede the change of the Raft group.
func (rc *reconciler) checksFirst(state *cluster.State, v *cluster.Volume, st *core.Status) bool {
	votes := func(node uint64) bool { return slices.Contains(st.Voters, v.MemberID(node)) }
	added := newcomers(v, st)
	if st.Joint || len(v.Rebuild) > 0 || (added > 0 && (len(v.DataMembers())-added > 1 || len(st.Voters) == 1 || len(st.Learners) > 0)) {
		return false
	}
	return slices.ContainsFunc(retiring(state, v), func(node uint64) bool { return votes(node) && rc.isWorking(st, node) })
}

// isWorking reports whether a member responds and has all file data.
func (rc *reconciler) isWorking(st *core.Status, node uint64) bool {
	if node == rc.node.Number {
		return !rc.healer.Incomplete()
	}
	return slices.ContainsFunc(st.Peers, func(p core.PeerStatus) bool { return p.ID.Node() == node && p.Active && !p.Incomplete })
}

// mayRetire reports whether the former members can be given up. If not, it starts to find out.
func (rc *reconciler) mayRetire(ctx context.Context, state *cluster.State, v *cluster.Volume, preliminary bool) bool {
	if len(retiring(state, v)) == 0 {
		return true
	} else if r := rc.retirement.Load(); r != nil {
		return r.verified.Load()
	}
	ctx, cancel := context.WithCancel(ctx)
	r := &retirement{changes: v.Changes, rebuilds: len(v.Rebuild), preliminary: preliminary, cancel: cancel}
	rc.retirement.Store(r)
	rc.work.Go(func() {
		defer rc.problems.Forget(retireSetting)
		for ctx.Err() == nil && rc.worthWaiting(ctx, v) {
			pause := reconcileInterval
			text := rc.obstacle(ctx, v, preliminary)
			if text == "" {
				began := time.Now()
				if text = rc.verify(ctx, v, preliminary); text == "" {
					break
				}
				pause = retirePause + retireRest*time.Since(began)
			}
			r.waitsFor.Store(new("no copy is removed yet, because " + text))
			wait.Pause(ctx, pause)
		}
		r.verified.Store(ctx.Err() == nil)
		r.waitsFor.Store(nil)
		rc.kick()
	})
	return false
}

// verify checks the remaining replicas. It says why they cannot be relied on, or returns "".
func (rc *reconciler) verify(ctx context.Context, v *cluster.Volume, preliminary bool) string {
	res, err := rc.checker.check(ctx)
	if err != nil {
		return err.Error()
	}
	remaining := []string{rc.node.Name} // the source of new replicas
	if len(v.Rebuild) > 0 {
		// A replica that differs stays, and cannot be named as wrong until this rebuild has ended.
		for i := range res.Replicas {
			if r := &res.Replicas[i]; r.Digest != res.Replicas[0].Digest {
				r.Digest = ""
			}
		}
	} else if !preliminary {
		remaining = nil
		for _, node := range v.DataMembers() {
			remaining = append(remaining, rc.nodeName(node))
		}
	}
	again, err := judgeRemaining(&res, remaining)
	rc.problems.Note(api.FaultNotInEffect, retireSetting, err)
	if err != nil {
		return err.Error()
	}
	return cmp.Or(again, rc.obstacle(ctx, v, preliminary))
}

// endRetirement cancels the verification, if there is one.
func (rc *reconciler) endRetirement() {
	if r := rc.retirement.Swap(nil); r != nil {
		r.cancel()
	}
}

// obstacle says why a check would prove nothing now, or returns "".
func (rc *reconciler) obstacle(ctx context.Context, v *cluster.Volume, preliminary bool) string {
	if preliminary {
		return ""
	}
	st := rc.replica.Status()
	for _, node := range v.DataMembers() {
		if !rc.isWorking(&st, node) {
			return fmt.Sprintf("node %s is not responding, or is still receiving its copy", rc.nodeName(node))
		}
	}
	if text := rc.featureObstacle(ctx, v); text != "" {
		return text
	}
	if len(rc.healer.Status().Lost) == 0 {
		return ""
	}
	state := rc.host.State()
	for _, node := range retiring(state, v) {
		if !isGivenUp(state, v, node) && !rc.suppliesBlocks(ctx, node) {
			return rc.describeNeeded(node)
		}
	}
	return ""
}

// featureObstacle says why a feature still needs a retiring replica, or returns "".
func (rc *reconciler) featureObstacle(ctx context.Context, v *cluster.Volume) string {
	state := rc.host.State()
	return rc.features.prepareRetirement(ctx, feature.Retirement{
		Remaining: v.DataMembers(),
		Leaving:   retiring(state, v),
		GivenUp:   func(node uint64) bool { return isGivenUp(state, v, node) },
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

func (rc *reconciler) suppliesBlocks(ctx context.Context, node uint64) bool {
	if node == rc.node.Number {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()
	c, err := rc.host.Peer(node)
	if err != nil {
		return false
	}
	body, err := c.Blocks(ctx, rc.number, nil)
	return err == nil && body.Close() == nil
}

// judgeRemaining returns an error if a check has found that a remaining replica may be worse than
// another, and else a reason to check again, if there is one.
func judgeRemaining(res *api.CheckResult, remaining []string) (again string, _ error) {
	remedy := "run `holdfast volume check " + res.Volume + " --repair`"
	if len(remaining) == 1 {
		remedy = "keep another copy with `holdfast volume set " + res.Volume + " --nodes NAMES`"
	}
	for _, r := range res.Replicas {
		switch {
		case !slices.Contains(remaining, r.Node):
			continue
		case r.Damaged:
			return "", fmt.Errorf("the copy on node %s, which would remain, is damaged: %s", r.Node, remedy)
		case r.Digest == "":
			return "node " + r.Node + " " + r.Error, nil
		}
		for _, o := range res.Replicas {
			switch {
			case o.Digest == "":
			case o.Digest != r.Digest && len(remaining) == 1: // a leaving replica cannot take over
				return "", fmt.Errorf("the copies on nodes %s and %s differ: undo the change with `holdfast volume set %s --nodes NAMES`, and name the wrong one with `holdfast volume check %[3]s --repair --wrong NODE`", r.Node, o.Node, res.Volume)
			case o.Digest != r.Digest:
				return "", fmt.Errorf("the copies on nodes %s and %s differ: name the wrong one with `holdfast volume check %s --repair --wrong NODE`", r.Node, o.Node, res.Volume)
			case r.LostBytes > 0 && o.LostBytes == 0:
				again = fmt.Sprintf("node %s has yet to repair its copy from node %s", r.Node, o.Node)
			}
		}
	}
	return again, nil
}
