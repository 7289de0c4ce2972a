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
	"holdfast/internal/admin/report"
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
func (w Groups) Get(ctx context.Context, name string, o api.GroupOptions) (api.GroupStatus, error) {
	switch o.Wait {
	case api.GroupRunning:
		return w.awaitRunning(ctx, name, "")
	case api.GroupOff:
		return w.awaitOff(ctx, name)
	case api.GroupUnmanaged:
		return w.awaitUnmanaged(ctx, name)
	case "":
		s := w.status(ctx)
		if g := s.GroupNamed(name); g != nil {
			return *g, nil
		}
		return api.GroupStatus{}, api.NotFound("failover group", name, namesOf(s.Groups, func(g api.GroupStatus) string { return g.Name }))
	}
	return api.GroupStatus{}, invalid("cannot wait for the state %q: use %s, %s or %s", o.Wait, api.GroupRunning, api.GroupOff, api.GroupUnmanaged)
}

// Create creates a group.
func (w Groups) Create(ctx context.Context, q api.GroupRequest) (api.Change, error) {
	return w.do(ctx, cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: q.Spec}})
}

// Update replaces a group's configuration.
func (w Groups) Update(ctx context.Context, name string, q api.GroupRequest) (api.Change, error) {
	if q.Spec.Name != name {
		return api.Change{}, invalid("group %s cannot be renamed to %q", name, q.Spec.Name)
	}
	if _, _, err := w.group(ctx, name); err != nil {
		return api.Change{}, err
	}
	return w.doAt(ctx, q.Base, cluster.Command{SetGroup: &cluster.SetGroup{Base: q.Base, Spec: q.Spec}})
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
func (w Groups) Recover(ctx context.Context, name string, q api.GroupRecoverRequest) (api.Change, error) {
	s, g, err := w.group(ctx, name)
	if err != nil {
		return api.Change{}, err
	}
	set := &cluster.SetCopies{Name: name, Epoch: g.Epoch, RolledBack: q.RolledBack}
	switch n := s.NodeNamed(q.On); {
	case q.RolledBack == (q.On != ""):
		return api.Change{}, invalid("specify either --on or --rolled-back")
	case q.RolledBack:
	case n == nil || (!isBehind(g, n) && !(g.Unproven() && s.MayRun(g, n.Number))):
		return api.Change{}, invalid("node %q is not known to have an outdated copy: specify a node that does with --on", q.On)
	default:
		set.Accept = n.Number
	}
	return w.do(ctx, cluster.Command{SetCopies: set})
}

func isBehind(g *cluster.FailoverGroup, n *cluster.Node) bool {
	return slices.ContainsFunc(g.Behind, func(b cluster.OutdatedCopy) bool { return b.Node == n.Number })
}

// Move moves a group to another node, and waits until it is running there.
func (w Groups) Move(ctx context.Context, name string, q api.MoveRequest) (api.GroupStatus, error) {
	state, g, err := w.group(ctx, name)
	if err != nil {
		return api.GroupStatus{}, err
	}
	s := w.status(ctx)
	to := cmp.Or(q.To, bestNode(s, name))
	switch n := state.NodeNamed(to); {
	case to == "":
		err = conflict("no other node is able to run group %s now: `holdfast explain %[1]s` shows why", name)
	case n == nil || !state.MayRun(g, n.Number):
		err = conflict("group %s may not run on node %q", name, to)
	case g.Holder != n.Number || g.Unmanaged:
		if err = checkTarget(s, g, n); err == nil {
			_, err = w.do(ctx, cluster.Command{EndGroup: &cluster.EndGroup{Name: name, Next: n.Number, Why: "it is moving to node " + to}})
		}
	}
	if err != nil {
		return api.GroupStatus{}, err
	}
	return w.awaitRunning(ctx, name, to)
}

// bestNode returns the best node for a group other than its current node, or "" if there is none.
func bestNode(s *api.Status, name string) string {
	if g := s.GroupNamed(name); g != nil {
		for _, n := range g.EligibleNodes {
			if n != g.Node && !report.InStandby(s, n) {
				return n
			}
		}
	}
	return ""
}

// checkTarget returns an error if the target node cannot run the group, because the move would then
// only restart the group on its current node.
func checkTarget(s *api.Status, g *cluster.FailoverGroup, to *cluster.Node) error {
	if isBehind(g, to) {
		return conflict("the data on node %s is missing the latest writes, so group %s stays where it is: see `holdfast explain %[2]s`", to.Name, g.Spec.Name)
	}
	if slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == to.Name && n.State == api.NodeSilent }) {
		return conflict("node %s is not responding, so group %s stays where it is: see `holdfast status`", to.Name, g.Spec.Name)
	}
	return nil
}

// awaitGroup is Env.await for a group that is to reach a state. It returns the last status.
func (w Groups) awaitGroup(ctx context.Context, name string, want api.GroupState, poll func(g *api.GroupStatus) (string, error)) (last api.GroupStatus, err error) {
	ctx, cancel := withTimeout(ctx, groupTimeout, "group %s is not %s after %v", name, want, groupTimeout)
	defer cancel()
	err = w.await(ctx, func(s *api.Status) (string, error) {
		g := s.GroupNamed(name)
		if g == nil && want != api.GroupOff {
			return "", api.ErrorFrom(cause.Missing("failover group", name,
				"failover group %q not found", name))
		}
		last = *cmp.Or(g, &api.GroupStatus{Name: name, State: api.GroupOff})
		return poll(g)
	})
	return last, err
}

// awaitRunning waits until a group is running, on the node on if that is set.
func (w Groups) awaitRunning(ctx context.Context, name, on string) (api.GroupStatus, error) {
	began := time.Now()
	running := sync.OnceValue(time.Now)
	return w.awaitGroup(ctx, name, api.GroupRunning, func(g *api.GroupStatus) (string, error) {
		if g.State == api.GroupRunning && (on == "" || g.Node == on) {
			began = running()
			return awaitPublished("group "+name+" is running on node "+g.Node, began, g.Publications...)
		}
		for _, f := range g.Failures { // a move clears earlier failures
			if f.Node == on && g.Node != on {
				return "", conflict("group %s has failed on node %s: %s; `holdfast explain %[1]s` shows where it is now", name, on, f.Why)
			}
		}
		if g.State == api.GroupRunning {
			// The cluster ends a move by assigning the group, if need be to another node.
			if state, now, err := w.group(ctx, name); err == nil && now.Next == 0 && state.NodeName(now.Holder) == g.Node {
				return "", conflict("group %s is running on node %s, not on node %s: `holdfast explain %[1]s` shows why", name, g.Node, on)
			}
		}
		if g.Stuck && time.Since(began) > stuckAfter {
			return "", conflict("group %s is not running: %s", name, cmp.Or(g.Problem, g.Plan))
		}
		return groupProgress(g), nil
	})
}

// awaitUnmanaged waits until a group's holder has stopped monitoring it.
func (w Groups) awaitUnmanaged(ctx context.Context, name string) (api.GroupStatus, error) {
	return w.awaitGroup(ctx, name, api.GroupUnmanaged, func(g *api.GroupStatus) (string, error) {
		switch {
		case g.State == api.GroupSilent:
			return "", conflict("node %s is not responding, so it may still manage group %s", g.Node, name)
		case g.State == api.GroupUnmanaged:
			return "", nil
		}
		return "waiting until group " + name + " is no longer monitored", nil
	})
}

// groupProgress describes the progress of a group that an operation is waiting for. The group's
// plan only explains its placement, so it is not shown while all goes well.
func groupProgress(g *api.GroupStatus) string {
	switch {
	case g.Problem != "" || g.Stuck:
	case g.State == api.GroupStarting, g.State == api.GroupStopping:
		return fmt.Sprintf("group %s is %s on node %s", g.Name, g.State, g.Node)
	case g.State == api.GroupRunning:
		return fmt.Sprintf("group %s is still running on node %s", g.Name, g.Node)
	}
	return fmt.Sprintf("group %s: %s", g.Name, cmp.Or(g.Problem, g.Plan, string(g.State)))
}

// awaitOff waits until a group that is being stopped or deleted is not running on any node.
func (w Groups) awaitOff(ctx context.Context, name string) (api.GroupStatus, error) {
	began := time.Now()
	return w.awaitGroup(ctx, name, api.GroupOff, func(g *api.GroupStatus) (string, error) {
		return groupEnded(g, time.Since(began) > stuckAfter)
	})
}

// groupEnded describes what a group is waiting for, or returns "" if it has stopped everywhere or g
// is nil. It returns an error if the group is stuck and its status has had time to settle.
func groupEnded(g *api.GroupStatus, settled bool) (string, error) {
	if g == nil || g.State == api.GroupOff {
		return "", nil
	}
	if g.Stuck && settled {
		return "", conflict("group %s may still be running: %s", g.Name, cmp.Or(g.Problem, g.Plan, string(g.State)))
	}
	return groupProgress(g), nil
}
