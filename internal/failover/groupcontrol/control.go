// Package groupcontrol assigns failover groups to nodes. It is active only on the cluster's leader.
package groupcontrol

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/failoverapi"
)

// Controller is the cluster leader's side of failover groups. It grants leases and decides where
// each group should run. It does nothing on other nodes.
type Controller struct {
	cfg Config
	// due wakes Run early when a group is moving between nodes, because its clients are waiting.
	due chan struct{}
	// hanging receives the nodes that report hung storage.
	hanging chan uint64
	// inspections hands inspections to the runner.
	inspections chan failover.Inspection
	inspecting  atomic.Bool // the runner has accepted one and has not returned its result

	mu      sync.Mutex
	term    uint64 // the arbiter's term
	arbiter failover.Arbiter
	off     uint64              // see TurnedOff
	running map[string]sighting // by group
	// inspected maps the IDs of the inspections in progress to the channels for their results.
	inspected map[uint64]chan []api.Finding
	down      map[string]*clock.Condition // the groups that should be running but are not
}

// Config holds a controller's dependencies.
type Config struct {
	Self     uint64 // this node's number
	Name     string // this node's name
	Cluster  Cluster
	Peers    Peers
	Timeline Timeline
	// Dependents returns the volumes and groups that could not continue without a node.
	Dependents func(ctx context.Context, node string) []string
	Clock      clock.Clock
	Log        *slog.Logger
}

// Cluster is this node's member of the cluster's Raft group.
type Cluster interface {
	// State returns this node's view of the cluster state.
	State() *cluster.State
	// Leader returns the number of the node that leads the cluster, or 0.
	Leader() uint64
	// ReportedLeader is like Leader, but also knows of a leader that has no link to this node.
	ReportedLeader() uint64
	// ServingTerm returns the term in which this node is serving as leader, or 0 if it is not.
	ServingTerm() uint64
	// Propose executes a command on the leader.
	Propose(ctx context.Context, cmd cluster.Command) (cluster.Result, error)
}

// Peers provides access to the other nodes.
type Peers interface {
	// Client returns a client for a node's API that acts on behalf of the user named in by.
	Client(node uint64, by string) (*peerapi.Client, error)
	// Addresses returns the known IP addresses of the other nodes.
	Addresses() []netip.Addr
}

// New returns the controller of a node.
func New(c Config) *Controller {
	return &Controller{cfg: c, running: make(map[string]sighting), due: make(chan struct{}, 1), hanging: make(chan uint64, 1), inspections: make(chan failover.Inspection), inspected: make(map[uint64]chan []api.Finding)}
}

// errNotLeader means that this node is not the cluster's leader.
var errNotLeader = api.Errorf(http.StatusServiceUnavailable, "the cluster currently has no leader to decide where groups may run")

// withArbiter calls f with the arbiter of the current term if this node is the leader. The results
// of f are valid only if withArbiter returns nil.
func (c *Controller) withArbiter(f func(a *failover.Arbiter, s *cluster.State, now time.Duration)) error {
	term := c.cfg.Cluster.ServingTerm()
	if term == 0 {
		return errNotLeader
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Duration(c.cfg.Clock.MonotonicNS())
	if c.term != term {
		c.term = term
		c.arbiter.Begin(term, now)
	}
	if c.off != 0 {
		c.arbiter.TurnedOff(c.off, now)
	}
	f(&c.arbiter, c.cfg.Cluster.State(), now)
	if c.cfg.Cluster.ServingTerm() != term {
		return errNotLeader
	}
	return nil
}

// TurnedOff records that the other node of a pair was found, while there was no leader, to have
// been powered off since its last contact. Passing 0 means that the node is back.
func (c *Controller) TurnedOff(node uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.off = node
}

// Routes returns the routes of the controller.
func (c *Controller) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(failoverapi.OpLease, func(ctx context.Context, r failover.Report) (failover.Answer, error) {
			return c.RunGroups(ctx, apiserver.CallerOf(ctx).Node, r)
		}),
		apiserver.Handle(failoverapi.OpInspect, func(ctx context.Context, spec config.Spec) ([]api.Finding, error) {
			return c.InspectHere(ctx, &spec), nil
		}),
		apiserver.Handle(failoverapi.OpNextInspection, func(ctx context.Context, last failover.Inspected) (failover.Inspection, error) {
			return c.NextInspection(ctx, last), nil
		}),
	}
}

// RunGroups implements failoverapi.OpLease. node is the machine's node ID, or 0 for this node.
func (c *Controller) RunGroups(ctx context.Context, node uint64, report failover.Report) (failover.Answer, error) {
	var answer failover.Answer
	from := node
	if from == 0 {
		from = c.cfg.Self
	}
	err := c.withArbiter(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		if from == c.off {
			c.off = 0
		}
		answer = a.Ask(s, from, now, report)
		if c.noteRunning(s, from, &report, now) {
			wait.Notify(c.due)
		}
	})
	if err == nil && slices.ContainsFunc(report.Groups, func(g failover.GroupReport) bool { return g.State == failover.Ended }) {
		wait.Notify(c.due)
	}
	if err == nil && report.Hangs() {
		select {
		case c.hanging <- from:
		default: // the node will report it again
		}
	}
	if err == nil || node != 0 {
		answer.Peers = nil
		if node == 0 {
			answer.Peers = c.cfg.Peers.Addresses()
		}
		return answer, err
	}
	leader := c.cfg.Cluster.ReportedLeader()
	if leader == 0 || leader == c.cfg.Self {
		return answer, err
	}
	peer, err := c.cfg.Peers.Client(leader, "")
	if err != nil {
		return answer, err
	}
	report.Detached = c.cfg.Cluster.Leader() == 0
	if answer, err = failoverapi.OpLease.Call(ctx, peer.Conn, report); err != nil {
		return failover.Answer{}, err
	}
	answer, err = ownDefinitions(c.cfg.Cluster.State(), &report, answer)
	answer.Peers = c.cfg.Peers.Addresses()
	return answer, err
}

const (
	// interval is how often the leader checks whether a failover group should move.
	interval = 200 * time.Millisecond
	// commandTimeout limits how long one change may take.
	commandTimeout = 5 * time.Second
)

// Run assigns the failover groups to nodes until ctx is canceled.
func (c *Controller) Run(ctx context.Context) {
	var assessing sync.WaitGroup
	assessing.Go(func() { c.assessResets(ctx) })
	defer assessing.Wait()
	for ctx.Err() == nil {
		if !wait.AtMost(ctx, wait.UntilBeat(interval), c.due) {
			return
		}
		if s := c.cfg.Cluster.State(); len(s.Failover) == 0 {
			continue
		}
		var commands []cluster.Command
		if err := c.withArbiter(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
			commands = append(c.arrivals(s), a.Plan(s, now, time.Now())...)
		}); err != nil {
			continue
		}
		for _, cmd := range commands {
			cmd.By = cluster.ByCluster
			if cmd.GroupEnded != nil {
				c.measureEnd(cmd.GroupEnded)
			}
			limited, cancel := context.WithTimeout(ctx, commandTimeout)
			r, err := c.cfg.Cluster.Propose(limited, cmd)
			cancel()
			err = errors.Join(err, r.Err())
			if err != nil && ctx.Err() == nil {
				c.cfg.Log.Info("failed to update a failover group's assignment; retrying", "err", err)
			}
			if err == nil && cmd.GroupEnded != nil {
				wait.Notify(c.due)
			}
		}
	}
}

// assessResets determines what depends on each machine whose storage hangs and passes the result to
// the arbiter, until ctx is canceled. It runs separately from Run because it must query all nodes,
// and other groups must not wait for the responses.
func (c *Controller) assessResets(ctx context.Context) {
	for {
		select {
		case node := <-c.hanging:
			by := c.cfg.Dependents(ctx, c.cfg.Cluster.State().NodeName(node))
			// The next leader does its own assessment.
			_ = c.withArbiter(func(a *failover.Arbiter, _ *cluster.State, _ time.Duration) { a.SetDependents(node, by) })
		case <-ctx.Done():
			return
		}
	}
}

// MayConfirm checks an administrator's statement that a failover group has stopped, and returns an
// error if the statement is implausible. It adds the outage's duration to the statement.
func (c *Controller) MayConfirm(e *cluster.GroupEnded) error {
	var refused error
	err := c.withArbiter(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		if !a.Confirm(s, e.Name, e.Epoch, now) {
			g := s.FailoverGroup(e.Name)
			refused = api.Errorf(http.StatusConflict, "node %s responded a moment ago and may be running %s; use `holdfast move %s` to stop the group there", s.NodeName(g.Holder), e.Name, e.Name)
		}
	})
	c.measureEnd(e)
	return errors.Join(refused, err)
}

// Status returns the status of the failover groups. On nodes other than the cluster's leader, the
// status shows each group's holder but not its state.
func (c *Controller) Status(state *cluster.State) []api.GroupStatus {
	all := make([]api.GroupStatus, len(state.Failover))
	for i := range state.Failover {
		all[i] = groupStatus(state, &state.Failover[i])
	}
	if len(all) == 0 {
		return nil
	}
	err := c.withArbiter(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		seen := a.Observe(s, now, time.Now())
		plans := s.PlanGroups(seen)
		all = all[:0]
		for i := range s.Failover {
			g := &s.Failover[i]
			st := groupStatus(s, g)
			st.Plan = plans[i].Why
			st.Stuck = plans[i].Stuck
			if st.Guard == api.GuardFencing {
				st.FencingProblem = a.FenceProblem(g.Holder)
				if st.FencingProblem != "" {
					st.Guard = guardWithoutFencing(g)
				}
			}
			if st.Guard == api.GuardManual {
				st.WatchdogProblem = a.WatchdogProblem(g.Holder)
			}
			for _, n := range s.EligibleNodes(g, seen) {
				st.EligibleNodes = append(st.EligibleNodes, s.NodeName(n))
				if why := a.FenceProblem(n); why != "" && n != g.Holder {
					st.UnfenceableNodes = append(st.UnfenceableNodes, api.GroupFailure{Node: s.NodeName(n), Why: why})
				}
			}
			said, known := a.Report(g.Holder, g.Spec.Name, g.Epoch)
			st.State = groupState(g, seen.SilentFor(g.Holder) > s.BaseLease()/2, said, known)
			st.Problem = said.Problem
			st.Publications = said.Publications
			if said.Hangs && st.Stuck {
				st.Problem = st.Plan
			}
			st.Failures, st.Obstacles = failures(s, g, said, seen.Now), s.Obstacles(g, seen)
			st.DownFor = c.downCondition(g.Spec.Name).Observe(!g.Unmanaged && (said.Hangs || (st.State != api.GroupRunning && st.State != api.GroupOff)))
			st.DRBD = drbdStatus(a, s, g, seen)
			all = append(all, st)
		}
	})
	if err != nil {
		for i := range all {
			all[i].State = api.GroupUnknown
		}
	}
	return all
}

// drbdStatus lists the copies of a group's DRBD resources.
func drbdStatus(a *failover.Arbiter, s *cluster.State, g *cluster.FailoverGroup, seen *cluster.Runners) []api.DRBDStatus {
	var all []api.DRBDStatus
	for _, name := range g.Spec.DRBDResources() {
		for _, node := range s.GroupNodes(g.Spec.Name) {
			if d, ok := a.DRBD(node, name); ok && seen.SilentFor(node) <= s.BaseLease()/2 {
				d.Node = s.NodeName(node)
				all = append(all, d)
			}
		}
	}
	return all
}

// failures lists a group's unexpired failures. said is the holder's report.
func failures(s *cluster.State, g *cluster.FailoverGroup, said failover.GroupReport, now time.Time) []api.GroupFailure {
	var all []api.GroupFailure
	for _, f := range g.Failures {
		if f.Active(now) {
			all = append(all, api.GroupFailure{Node: s.NodeName(f.Node), Why: f.Why})
		}
	}
	if said.RestartReason != "" {
		all = append(all, api.GroupFailure{Node: s.NodeName(g.Holder), Why: said.RestartReason})
	}
	return all
}

func (c *Controller) downCondition(name string) *clock.Condition {
	if c.down == nil {
		c.down = make(map[string]*clock.Condition)
	}
	if c.down[name] == nil {
		c.down[name] = new(clock.Condition)
	}
	return c.down[name]
}

func groupStatus(s *cluster.State, g *cluster.FailoverGroup) api.GroupStatus {
	st := api.GroupStatus{Name: g.Spec.Name, State: api.GroupUnknown, Since: g.Since, Guard: guardWithoutFencing(g), Resources: []string{}}
	if g.Holder != 0 {
		st.Node = s.NodeName(g.Holder)
	}
	if n := s.Node(g.Holder); n != nil && n.Fence.PowersOff() && st.Guard != api.GuardShared {
		st.Guard = api.GuardFencing
	}
	for i := range s.Nodes {
		if s.MayRun(g, s.Nodes[i].Number) {
			st.Nodes = append(st.Nodes, s.Nodes[i].Name)
		}
	}
	for i := range g.Spec.Resources {
		st.Resources = append(st.Resources, g.Spec.ResourceName(i))
	}
	for i := range g.Spec.Monitors {
		st.Monitors = append(st.Monitors, g.Spec.MonitorName(i))
	}
	return st
}

// guardWithoutFencing returns the guard that applies when no fencing device can be used.
func guardWithoutFencing(g *cluster.FailoverGroup) api.Guard {
	switch {
	case g.Spec.Storage == config.StorageShared:
		return api.GuardShared
	case g.Spec.MayRunTwice:
		return api.GuardNone
	case g.Holder == 0:
		return "" // it depends on the machine that gets the group
	case g.WatchdogTimeout == 0:
		return api.GuardManual
	}
	return api.GuardWatchdog
}

func groupState(g *cluster.FailoverGroup, silent bool, said failover.GroupReport, known bool) api.GroupState {
	switch {
	case g.Unmanaged && (g.Holder == 0 || (!silent && said.Unmanaged && (said.State == failover.Running || (said.State == failover.Stopping && said.Problem != "")) && (said.List == g.ListRevision || !g.Spec.Unmanaged))):
		return api.GroupUnmanaged
	case g.Holder == 0 && g.Spec.Stopped:
		return api.GroupOff
	case g.Holder == 0:
		return api.GroupWaiting
	case silent:
		return api.GroupSilent
	case g.Ending && !g.Unmanaged, known && said.State == failover.Stopping, known && said.State == failover.Ended:
		return api.GroupStopping
	case known && said.State == failover.Running && !said.Unmanaged:
		return api.GroupRunning
	}
	return api.GroupStarting
}
