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
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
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
	// planNow wakes Run early when a group is moving between nodes, because its clients are
	// waiting.
	planNow chan struct{}
	// hungNodes receives the nodes that report hung storage.
	hungNodes chan uint64
	// inspections hands inspections to the runner.
	inspections chan failover.Inspection
	inspecting  atomic.Bool // the runner has accepted one and has not returned its result

	mu              sync.Mutex
	term            uint64 // the arbiter's term
	arbiter         failover.Arbiter
	poweredOffNode  uint64              // see SetPoweredOff
	lastSeenRunning map[string]sighting // by group
	// inspectionResults maps the IDs of the inspections in progress to the channels for their
	// results.
	inspectionResults map[uint64]chan []api.Finding
	outages           map[string]*clock.Condition // the groups that should be running but are not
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
func New(cfg Config) *Controller {
	return &Controller{
		cfg:               cfg,
		lastSeenRunning:   make(map[string]sighting),
		planNow:           make(chan struct{}, 1),
		hungNodes:         make(chan uint64, 1),
		inspections:       make(chan failover.Inspection),
		inspectionResults: make(map[uint64]chan []api.Finding),
	}
}

// errNotLeader means that this node is not the cluster's leader.
var errNotLeader = api.Errorf(http.StatusServiceUnavailable,
	"the cluster currently has no leader to decide where groups may run")

// withArbiter calls use with the arbiter of the current term if this node is the leader. The
// results of use are valid only if withArbiter returns nil. use runs with c.mu held, and also
// receives the cluster state and the time on the monotonic clock.
func (c *Controller) withArbiter(use func(*failover.Arbiter, *cluster.State, time.Duration)) error {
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
	// The arbiter is told of the powered-off node on each call, because Begin erases that record.
	partnerIsOff := c.poweredOffNode != 0
	if partnerIsOff {
		c.arbiter.RecordPowerOff(c.poweredOffNode, now)
	}

	use(&c.arbiter, c.cfg.Cluster.State(), now)

	// Leadership may have been lost meanwhile, and a successor would not know of a lease granted
	// here.
	if c.cfg.Cluster.ServingTerm() != term {
		return errNotLeader
	}
	return nil
}

// SetPoweredOff records that the other node of a pair was found, while there was no leader, to have
// been powered off since its last contact. Passing 0 means that the node is back.
func (c *Controller) SetPoweredOff(node uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.poweredOffNode = node
}

// Routes returns the routes of the controller.
func (c *Controller) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(failoverapi.OpLease, func(ctx context.Context, r failover.Report) (failover.Answer, error) {
			return c.HandleLeaseRequest(ctx, apiserver.CallerOf(ctx).Node, r)
		}),
		apiserver.Handle(failoverapi.OpInspect, func(ctx context.Context, spec config.Spec) ([]api.Finding, error) {
			return c.InspectHere(ctx, &spec), nil
		}),
		apiserver.Handle(failoverapi.OpNextInspection,
			func(ctx context.Context, last failover.Inspected) (failover.Inspection, error) {
				return c.NextInspection(ctx, last), nil
			}),
	}
}

// HandleLeaseRequest implements failoverapi.OpLease. It answers a machine's lease request, or
// forwards the request to the cluster's leader. node is the number of the node that forwarded the
// request, or 0 if it comes from this node's own machine.
func (c *Controller) HandleLeaseRequest(
	ctx context.Context, node uint64, report failover.Report,
) (failover.Answer, error) {
	forwarded := node != 0
	if forwarded {
		return c.grantLease(node, report) // a request is forwarded only once
	}

	meter := pace.From(ctx)
	if c.cfg.Cluster.State().Version >= clusterversion.AdaptiveTiming {
		report.ElectionTimeout = meter.Timing().ElectionTimeout
	}

	answer, err := c.grantLease(c.cfg.Self, report)
	if err == nil {
		answer.Slack = meter.Slack()
		answer.Peers = c.cfg.Peers.Addresses()
		return answer, nil
	}

	// This node is not the leader, so it forwards its machine's request.
	leader := c.cfg.Cluster.ReportedLeader()
	if leader == 0 || leader == c.cfg.Self {
		return answer, err
	}
	peer, err := c.cfg.Peers.Client(leader, "" /* by */)
	if err != nil {
		return answer, err
	}

	// If this node knows of the leader only through other nodes, it has no link to the leader.
	report.Detached = c.cfg.Cluster.Leader() == 0
	answer, err = failoverapi.OpLease.Call(ctx, peer.Conn, report)
	if err != nil {
		return failover.Answer{}, err
	}

	answer, err = ownDefinitions(c.cfg.Cluster.State(), &report, answer)
	answer.Slack = meter.Slack()
	answer.Peers = c.cfg.Peers.Addresses()
	return answer, err
}

// grantLease answers a machine's lease request, and wakes the loops that must act on its report.
// It fails if this node is not the leader.
func (c *Controller) grantLease(from uint64, report failover.Report) (failover.Answer, error) {
	var answer failover.Answer
	err := c.withArbiter(func(arbiter *failover.Arbiter, state *cluster.State, now time.Duration) {
		if from == c.poweredOffNode {
			c.poweredOffNode = 0 // the node that was powered off is back
		}
		answer = arbiter.HandleRequest(state, from, now, report)
		arrived := c.noteRunning(state, from, &report, now)
		if arrived {
			wait.Notify(c.planNow)
		}
	})
	if err != nil {
		return answer, err
	}

	if slices.ContainsFunc(report.Groups, func(g failover.GroupReport) bool { return g.State == failover.Ended }) {
		wait.Notify(c.planNow)
	}
	if report.Hangs() {
		select {
		case c.hungNodes <- from:
		default: // the node will report it again
		}
	}
	return answer, nil
}

const (
	// planInterval is how often the leader checks whether a failover group should move.
	planInterval = 200 * time.Millisecond
	// commandTimeout limits how long one change may take.
	commandTimeout = 5 * time.Second
)

// Run assigns the failover groups to nodes until ctx is canceled.
func (c *Controller) Run(ctx context.Context) {
	var assessing sync.WaitGroup
	assessing.Go(func() { c.assessResets(ctx) })
	defer assessing.Wait()

	for ctx.Err() == nil {
		if !wait.AtMost(ctx, wait.UntilBeat(planInterval), c.planNow) {
			return
		}
		// A pair derives its delays from the groups' lease, even if it has no groups.
		if state := c.cfg.Cluster.State(); len(state.Failover) == 0 && !state.IsPair() {
			continue
		}

		var commands []cluster.Command
		err := c.withArbiter(func(arbiter *failover.Arbiter, state *cluster.State, now time.Duration) {
			resized := arbiter.PlanLease(state, now, pace.From(ctx).Timing().ElectionTimeout)
			arrived := c.arrivals(state)
			planned := arbiter.Plan(state, now, time.Now())
			commands = slices.Concat(resized, arrived, planned)
		})
		if err != nil {
			continue
		}

		for _, cmd := range commands {
			c.propose(ctx, cmd)
		}
	}
}

// propose executes a planned command. A failure is only logged, because Run plans again.
func (c *Controller) propose(ctx context.Context, cmd cluster.Command) {
	cmd.By = cluster.ByCluster
	if cmd.GroupEnded != nil {
		c.measureEnd(cmd.GroupEnded)
	}

	limited, cancel := context.WithTimeout(ctx, commandTimeout+pace.From(ctx).Slack())
	result, err := c.cfg.Cluster.Propose(limited, cmd)
	cancel()

	err = errors.Join(err, result.Err())
	if err != nil && ctx.Err() == nil {
		c.cfg.Log.Info("failed to update a failover group's assignment; retrying", "err", err)
	}
	if err == nil && cmd.GroupEnded != nil {
		wait.Notify(c.planNow) // the group can now go to its next holder
	}
}

// assessResets determines what depends on each machine whose storage hangs and passes the result to
// the arbiter, until ctx is canceled. It runs separately from Run because it must query all nodes,
// and other groups must not wait for the responses.
func (c *Controller) assessResets(ctx context.Context) {
	for {
		select {
		case node := <-c.hungNodes:
			dependents := c.cfg.Dependents(ctx, c.cfg.Cluster.State().NodeName(node))
			// If this node is no longer the leader, the next leader does its own assessment.
			_ = c.withArbiter(func(arbiter *failover.Arbiter, _ *cluster.State, _ time.Duration) {
				arbiter.SetDependents(node, dependents)
			})
		case <-ctx.Done():
			return
		}
	}
}

// ConfirmEnded handles an administrator's statement that a failover group has stopped, and returns
// an error if the statement is implausible or this node is not the leader. Once the statement is
// accepted, the holder's lease on the group is no longer renewed. The outage's duration is stored
// in ended.
func (c *Controller) ConfirmEnded(ended *cluster.GroupEnded) error {
	var refused error
	err := c.withArbiter(func(arbiter *failover.Arbiter, state *cluster.State, now time.Duration) {
		if !arbiter.Confirm(state, ended.Name, ended.Epoch, now) {
			group := state.FailoverGroup(ended.Name)
			refused = api.Errorf(http.StatusConflict,
				"node %s responded a moment ago and may be running %s; use `holdfast move %s` to stop the group there",
				state.NodeName(group.Holder), ended.Name, ended.Name)
		}
	})

	c.measureEnd(ended)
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

	// On the leader, the list is replaced by a fuller one, made from the state that the arbiter
	// sees.
	err := c.withArbiter(func(arbiter *failover.Arbiter, current *cluster.State, now time.Duration) {
		seen := arbiter.Observe(current, now, time.Now())
		plans := current.PlanGroups(seen)
		all = all[:0]
		for i := range current.Failover {
			group := &current.Failover[i]
			status := groupStatus(current, group)
			status.Plan = plans[i].Why
			status.Stuck = plans[i].Stuck
			addGuardStatus(&status, arbiter, current, group, seen)
			c.addRunStatus(&status, arbiter, current, group, seen)
			all = append(all, status)
		}
	})
	if err != nil {
		for i := range all {
			all[i].State = api.GroupUnknown
		}
	}
	return all
}

// addGuardStatus adds the nodes that could take a group over, and the problems of the fencing
// devices and the watchdog that a takeover relies on. status.Guard must already be set. If it names
// fencing but the holder's device is unusable, it is replaced by the guard that remains.
func addGuardStatus(
	status *api.GroupStatus,
	arbiter *failover.Arbiter,
	state *cluster.State,
	group *cluster.FailoverGroup,
	seen *cluster.Runners,
) {
	if status.Guard == api.GuardFencing {
		status.FencingProblem = arbiter.FenceProblem(group.Holder)
		if status.FencingProblem != "" {
			status.Guard = guardWithoutFencing(group)
		}
	}
	if status.Guard == api.GuardManual {
		status.WatchdogProblem = arbiter.WatchdogProblem(group.Holder)
	}

	for _, node := range state.EligibleNodes(group, seen) {
		name := state.NodeName(node)
		status.EligibleNodes = append(status.EligibleNodes, name)
		if why := arbiter.FenceProblem(node); why != "" && node != group.Holder {
			status.UnfenceableNodes = append(status.UnfenceableNodes, api.GroupFailure{Node: name, Why: why})
		}
	}
}

// addRunStatus adds what the machines have reported about a group. c.mu must be held.
func (c *Controller) addRunStatus(
	status *api.GroupStatus,
	arbiter *failover.Arbiter,
	state *cluster.State,
	group *cluster.FailoverGroup,
	seen *cluster.Runners,
) {
	report, known := arbiter.LastReport(group.Holder, group.Spec.Name, group.Epoch)
	silent := seen.SilentFor(group.Holder) > state.BaseLease()/2
	status.State = groupState(group, silent, report, known)
	status.Publications = report.Publications

	status.Problem = report.Problem
	if report.Hangs && status.Stuck {
		status.Problem = status.Plan // it says why the node is not being reset
	}
	status.Failures = failures(state, group, report, seen.Now)
	status.Obstacles = state.Obstacles(group, seen)

	settled := status.State == api.GroupRunning || status.State == api.GroupOff
	unavailable := report.Hangs || !settled
	status.DownFor = c.downCondition(group.Spec.Name).Observe(unavailable && !group.Unmanaged)

	status.DRBD = drbdStatus(arbiter, state, group, seen)
}

// drbdStatus lists the copies of a group's DRBD resources. It leaves out silent nodes, whose last
// reports are stale.
func drbdStatus(
	arbiter *failover.Arbiter, state *cluster.State, group *cluster.FailoverGroup, seen *cluster.Runners,
) []api.DRBDStatus {
	var all []api.DRBDStatus
	for _, name := range group.Spec.DRBDResources() {
		for _, node := range state.GroupNodes(group.Spec.Name) {
			if status, ok := arbiter.DRBD(node, name); ok && seen.SilentFor(node) <= state.BaseLease()/2 {
				status.Node = state.NodeName(node)
				all = append(all, status)
			}
		}
	}
	return all
}

// failures lists a group's unexpired failures, followed by the reason for a recent restart on its
// holder, if there was one. report comes from that holder.
func failures(
	state *cluster.State, group *cluster.FailoverGroup, report failover.GroupReport, now time.Time,
) []api.GroupFailure {
	var all []api.GroupFailure
	for _, failure := range group.Failures {
		if failure.Active(now) {
			all = append(all, api.GroupFailure{Node: state.NodeName(failure.Node), Why: failure.Why})
		}
	}

	if report.RestartReason != "" {
		all = append(all, api.GroupFailure{Node: state.NodeName(group.Holder), Why: report.RestartReason})
	}
	return all
}

// downCondition returns the condition that times a group's outage. c.mu must be held.
func (c *Controller) downCondition(name string) *clock.Condition {
	if c.outages == nil {
		c.outages = make(map[string]*clock.Condition)
	}
	if c.outages[name] == nil {
		c.outages[name] = new(clock.Condition)
	}
	return c.outages[name]
}

// groupStatus returns the part of a group's status that the cluster state alone determines.
func groupStatus(state *cluster.State, group *cluster.FailoverGroup) api.GroupStatus {
	status := api.GroupStatus{
		Name:      group.Spec.Name,
		State:     api.GroupUnknown,
		Since:     group.Since,
		Guard:     guardWithoutFencing(group),
		Resources: []string{},
	}
	if group.IsAssigned() {
		status.Node = state.NodeName(group.Holder)
	}

	holder := state.Node(group.Holder)
	fenceable := holder != nil && holder.Fence.PowersOff()
	if fenceable && status.Guard != api.GuardShared {
		status.Guard = api.GuardFencing
	}

	for i := range state.Nodes {
		if state.MayRun(group, state.Nodes[i].Number) {
			status.Nodes = append(status.Nodes, state.Nodes[i].Name)
		}
	}

	for i := range group.Spec.Resources {
		status.Resources = append(status.Resources, group.Spec.ResourceName(i))
	}
	for i := range group.Spec.Monitors {
		status.Monitors = append(status.Monitors, group.Spec.MonitorName(i))
	}
	return status
}

// guardWithoutFencing returns the group's guard, which is what makes a takeover safe, for the case
// that no fencing device can be used. Groups that have shared storage or may run twice do not
// depend on the holder's watchdog, so they are checked first.
func guardWithoutFencing(group *cluster.FailoverGroup) api.Guard {
	switch {
	case group.Spec.Storage == config.StorageShared:
		return api.GuardShared
	case group.Spec.MayRunTwice:
		return api.GuardNone
	case !group.IsAssigned():
		return "" // it depends on the machine that gets the group
	case group.WatchdogTimeout == 0:
		return api.GuardManual
	}
	return api.GuardWatchdog
}

// groupState returns the state to display for a group. silent and report describe its holder, and
// known says whether the holder has reported on the current epoch. The first case that applies
// wins, so the silence of a holder overrides its last report.
func groupState(group *cluster.FailoverGroup, silent bool, report failover.GroupReport, known bool) api.GroupState {
	toldToStop := group.Ending && !group.Unmanaged
	stoppingOrEnded := report.State == failover.Stopping || report.State == failover.Ended
	reportsStop := known && stoppingOrEnded

	switch {
	case group.Unmanaged && !group.IsAssigned():
		return api.GroupUnmanaged
	case group.Unmanaged && !silent && holderLeavesAlone(group, report):
		return api.GroupUnmanaged
	case !group.IsAssigned() && group.Spec.Stopped:
		return api.GroupOff
	case !group.IsAssigned():
		return api.GroupWaiting
	case silent:
		return api.GroupSilent
	case toldToStop || reportsStop:
		return api.GroupStopping
	case known && report.State == failover.Running && !report.Unmanaged:
		return api.GroupRunning
	}
	return api.GroupStarting
}

// holderLeavesAlone reports whether the holder of an unmanaged group has received that order, and
// has no start or stop in progress.
func holderLeavesAlone(group *cluster.FailoverGroup, report failover.GroupReport) bool {
	stopFailed := report.State == failover.Stopping && report.Problem != ""
	idle := report.State == failover.Running || stopFailed
	// A report with another list revision is from before the group last became unmanaged.
	awaitsList := group.Spec.Unmanaged && report.List != group.ListRevision
	return report.Unmanaged && idle && !awaitsList
}
