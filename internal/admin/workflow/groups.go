package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
)

// groupTimeout is how long an operation waits for a group. Some services are slow to start.
const groupTimeout = 10 * time.Minute

// stuckAfter is how long a group must appear stuck before a waiting command fails. The delay gives
// services that have just started time to report in.
const stuckAfter = 5 * time.Second

// Groups implements the operations on failover groups.
type Groups struct{ Env }

// Routes returns the routes of the operations.
func (w Groups) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpCreateGroup, w.Create),
		apiserver.HandleNamed(api.OpGroup, w.Get),
		apiserver.HandleNamed(api.OpUpdateGroup, w.Update),
		apiserver.HandleNamed(api.OpDeleteGroup, w.Delete),
		apiserver.HandleNamed(api.OpMoveGroup, w.Move),
		apiserver.HandleNamed(api.OpRetryGroup, w.Retry),
		apiserver.HandleNamed(api.OpRecoverGroup, w.Recover),
	}
}

// Get returns a group's status, optionally after waiting until it is running, off or unmanaged.
func (w Groups) Get(ctx context.Context, name string, options api.GroupOptions) (api.GroupStatus, error) {
	switch options.Wait {
	case api.GroupRunning:
		return w.awaitRunning(ctx, name, "" /* any node */)
	case api.GroupOff:
		return w.awaitOff(ctx, name)
	case api.GroupUnmanaged:
		return w.awaitUnmanaged(ctx, name)
	case "":
		status := w.status(ctx)
		if group := status.GroupNamed(name); group != nil {
			return *group, nil
		}
		names := namesOf(status.Groups, func(g api.GroupStatus) string { return g.Name })
		return api.GroupStatus{}, api.NotFound("failover group", name, names)
	}
	return api.GroupStatus{}, invalid("cannot wait for the state %q: use %s, %s or %s",
		options.Wait, api.GroupRunning, api.GroupOff, api.GroupUnmanaged)
}

// Create creates a group.
func (w Groups) Create(ctx context.Context, request api.GroupRequest) (api.Change, error) {
	cmd := cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: request.Spec}}
	if request.DryRun {
		return w.dryRun(ctx, 0 /* any revision */, cmd)
	}
	return w.do(ctx, cmd)
}

// Update replaces a group's configuration.
func (w Groups) Update(ctx context.Context, name string, request api.GroupRequest) (api.Change, error) {
	if request.Spec.Name != name {
		return api.Change{}, invalid("group %s cannot be renamed to %q", name, request.Spec.Name)
	}
	state, _, err := w.group(ctx, name)
	if err != nil {
		return api.Change{}, err
	}

	cmd := cluster.Command{SetGroup: &cluster.SetGroup{Base: request.Base, Spec: request.Spec}}
	if request.DryRun {
		return w.dryRun(ctx, request.Base, cmd)
	}

	change, err := w.doAt(ctx, request.Base, cmd)
	if err != nil {
		return change, err
	}
	change.Changes = cluster.ChangesOf(state, &cmd)
	return change, nil
}

// Delete stops a group, and deletes it once it has stopped.
func (w Groups) Delete(ctx context.Context, name string, _ api.None) (api.Change, error) {
	return w.do(ctx, cluster.Command{RemoveGroup: &cluster.RemoveGroup{Name: name}})
}

// Retry makes the nodes on which a group has failed eligible again.
func (w Groups) Retry(ctx context.Context, name string, _ api.None) (api.Change, error) {
	return w.do(ctx, cluster.Command{ClearGroupFailures: &cluster.ClearGroupFailures{Name: name}})
}

// Recover lets a group start with incomplete data.
func (w Groups) Recover(ctx context.Context, name string, request api.GroupRecoverRequest) (api.Change, error) {
	state, group, err := w.group(ctx, name)
	if err != nil {
		return api.Change{}, err
	}

	namesNode := request.On != ""
	exactlyOne := request.RolledBack != namesNode
	if !exactlyOne {
		return api.Change{}, invalid("specify either --on or --rolled-back")
	}

	set := &cluster.SetCopies{Name: name, Epoch: group.Epoch, RolledBack: request.RolledBack}
	if namesNode {
		node := state.NodeNamed(request.On)
		if node == nil || !mayBeOutdated(state, group, node) {
			return api.Change{}, invalid(
				"node %q is not known to have an outdated copy: specify a node that does with --on", request.On)
		}
		set.Accept = node.Number
	}
	return w.do(ctx, cluster.Command{SetCopies: set})
}

// mayBeOutdated reports whether a node's copy of a group's data is outdated, or is not proven to be
// current.
func mayBeOutdated(state *cluster.State, group *cluster.FailoverGroup, node *cluster.Node) bool {
	if isBehind(group, node) {
		return true
	}
	return group.Unproven() && state.MayRun(group, node.Number)
}

// isBehind reports whether a node's copy of a group's data is known to be outdated.
func isBehind(group *cluster.FailoverGroup, node *cluster.Node) bool {
	return slices.ContainsFunc(group.Behind, func(b cluster.OutdatedCopy) bool { return b.Node == node.Number })
}

// Move moves a group to another node, and waits until it is running there.
func (w Groups) Move(ctx context.Context, name string, request api.MoveRequest) (api.GroupStatus, error) {
	state, group, err := w.group(ctx, name)
	if err != nil {
		return api.GroupStatus{}, err
	}

	status := w.status(ctx)
	target := cmp.Or(request.To, bestNode(status, name))
	if target == "" {
		return api.GroupStatus{}, conflict(
			"no other node is able to run group %s now: `holdfast explain %[1]s` shows why", name)
	}
	node := state.NodeNamed(target)
	if node == nil || !state.MayRun(group, node.Number) {
		return api.GroupStatus{}, conflict("group %s may not run on node %q", name, target)
	}

	if !needsMove(group, node) {
		if err := w.awaitUndecided(ctx); err != nil {
			return api.GroupStatus{}, err
		}
		if _, group, err = w.group(ctx, name); err != nil {
			return api.GroupStatus{}, err
		}
	}

	if needsMove(group, node) {
		if err := checkTarget(status, group, node); err != nil {
			return api.GroupStatus{}, err
		}
		end := &cluster.EndGroup{Name: name, Next: node.Number, Why: "it is moving to node " + target}
		if _, err := w.do(ctx, cluster.Command{EndGroup: end}); err != nil {
			return api.GroupStatus{}, err
		}
	}
	return w.awaitRunning(ctx, name, target)
}

// needsMove reports whether it takes a command to have a group run on the target. An unmanaged
// group always gets one, so that the caller sees the cluster's refusal.
func needsMove(group *cluster.FailoverGroup, target *cluster.Node) bool {
	leaving := group.Ending && group.Next != 0 && group.Next != target.Number
	return group.Holder != target.Number || leaving || group.Unmanaged
}

// bestNode returns the best node for a group other than its current node, or "" if there is none.
// That is the first of the group's eligible nodes that is neither in standby nor being removed.
func bestNode(status *api.Status, name string) string {
	group := status.GroupNamed(name)
	if group == nil {
		return ""
	}

	for _, node := range group.EligibleNodes {
		if node != group.Node && !redundancy.InStandbyOrLeaving(status, node) {
			return node
		}
	}
	return ""
}

// checkTarget returns an error if the target node cannot run the group, because the move would then
// only restart the group on its current node.
func checkTarget(status *api.Status, group *cluster.FailoverGroup, target *cluster.Node) error {
	if isBehind(group, target) {
		return conflict("the data on node %s is missing the latest writes, so group %s stays where it is: "+
			"see `holdfast explain %[2]s`", target.Name, group.Spec.Name)
	}

	silent := slices.ContainsFunc(status.Nodes, func(n api.NodeStatus) bool {
		return n.Name == target.Name && n.State == api.NodeSilent
	})
	if silent {
		return conflict("node %s is not responding, so group %s stays where it is: see `holdfast status`",
			target.Name, group.Spec.Name)
	}
	return nil
}

// awaitGroup calls poll with the named group's status until poll returns "" or an error, for at
// most groupTimeout. As in Env.await, any other text says what poll is waiting for. awaitGroup
// returns the last status. want names the awaited state in the error for a timeout. A missing group
// is an error unless want is GroupOff, in which case poll gets nil.
func (w Groups) awaitGroup(
	ctx context.Context, name string, want api.GroupState, poll func(group *api.GroupStatus) (string, error),
) (last api.GroupStatus, err error) {
	ctx, cancel := withTimeout(ctx, groupTimeout, "group %s is not %s after %v", name, want, groupTimeout)
	defer cancel()

	err = w.await(ctx, func(status *api.Status) (string, error) {
		group := status.GroupNamed(name)
		switch {
		case group != nil:
			last = *group
		case want == api.GroupOff:
			// A group that has been deleted counts as off.
			last = api.GroupStatus{Name: name, State: api.GroupOff}
		default:
			return "", api.ErrorFrom(cause.Missing("failover group", name,
				"failover group %q not found", name))
		}
		return poll(group)
	})
	return last, err
}

// awaitRunning waits until a group is running on the target node, or on any node if target is "".
// It also waits until the group's addresses are published.
func (w Groups) awaitRunning(ctx context.Context, name, target string) (api.GroupStatus, error) {
	began := time.Now()
	firstSeenRunning := sync.OnceValue(time.Now)

	return w.awaitGroup(ctx, name, api.GroupRunning, func(group *api.GroupStatus) (string, error) {
		onTarget := target == "" || group.Node == target
		if group.State == api.GroupRunning && onTarget {
			// The time for publishing its addresses counts from when the group began to run.
			began = firstSeenRunning()
			subject := "group " + name + " is running on node " + group.Node
			return pendingPublication(subject, began, group.Publications...)
		}

		// A move clears earlier failures, so one on the target is new.
		for _, failure := range group.Failures {
			if failure.Node == target && group.Node != target {
				return "", conflict(
					"group %s has failed on node %s: %s; `holdfast explain %[1]s` shows where it is now",
					name, target, failure.Why)
			}
		}

		if group.State == api.GroupRunning && w.staysOn(ctx, name, group.Node) {
			return "", conflict(
				"group %s is running on node %s, not on node %s: `holdfast explain %[1]s` shows why",
				name, group.Node, target)
		}

		if group.Stuck && time.Since(began) > stuckAfter {
			return "", conflict("group %s is not running: %s", name, cmp.Or(group.Problem, group.Plan))
		}
		return groupProgress(group), nil
	})
}

// staysOn reports whether a group is known to be assigned to the node, with no move still to come.
func (w Groups) staysOn(ctx context.Context, name, node string) bool {
	state, group, err := w.group(ctx, name)
	if err != nil {
		return false
	}

	movePending := group.Next != 0
	return !movePending && state.NodeName(group.Holder) == node
}

// awaitUnmanaged waits until a group's holder has stopped monitoring it.
func (w Groups) awaitUnmanaged(ctx context.Context, name string) (api.GroupStatus, error) {
	return w.awaitGroup(ctx, name, api.GroupUnmanaged, func(group *api.GroupStatus) (string, error) {
		switch group.State {
		case api.GroupSilent:
			return "", conflict("node %s is not responding, so it may still manage group %s", group.Node, name)
		case api.GroupUnmanaged:
			return "", nil
		}
		return "waiting until group " + name + " is no longer monitored", nil
	})
}

// groupProgress describes the progress of a group that an operation is waiting for. The group's
// plan only explains its placement, so it is not shown while all goes well.
func groupProgress(group *api.GroupStatus) string {
	if group.Problem == "" && !group.Stuck {
		switch group.State {
		case api.GroupStarting, api.GroupStopping:
			return fmt.Sprintf("group %s is %s on node %s", group.Name, group.State, group.Node)
		case api.GroupRunning:
			return fmt.Sprintf("group %s is still running on node %s", group.Name, group.Node)
		}
	}
	return fmt.Sprintf("group %s: %s", group.Name, cmp.Or(group.Problem, group.Plan, string(group.State)))
}

// awaitOff waits until a group that is being stopped or deleted is not running on any node.
func (w Groups) awaitOff(ctx context.Context, name string) (api.GroupStatus, error) {
	began := time.Now()
	return w.awaitGroup(ctx, name, api.GroupOff, func(group *api.GroupStatus) (string, error) {
		settled := time.Since(began) > stuckAfter
		return pendingGroupStop(group, settled)
	})
}

// pendingGroupStop describes what a group is waiting for, or returns "" if it has stopped
// everywhere or group is nil. A stuck group is an error only if settled is set, which means that
// the caller has waited long enough to trust group.Stuck.
func pendingGroupStop(group *api.GroupStatus, settled bool) (string, error) {
	if group == nil || group.State == api.GroupOff {
		return "", nil
	}
	if group.Stuck && settled {
		return "", conflict("group %s may still be running: %s",
			group.Name, cmp.Or(group.Problem, group.Plan, string(group.State)))
	}
	return groupProgress(group), nil
}
