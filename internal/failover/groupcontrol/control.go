// Package groupcontrol has failover groups run where they should, as long as its node leads the
// cluster.
package groupcontrol

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// Controller is what the cluster's leader does for failover groups: it says who may run what, and
// finds out who should. It does nothing where the leader is elsewhere.
type Controller struct {
	cfg Config
	// due has Run look at once, while a group is between two nodes and its clients wait.
	due chan struct{}
	// hanging brings the nodes that say that storage hangs there.
	hanging chan uint64

	mu      sync.Mutex
	term    uint64 // that the arbiter is of
	arbiter failover.Arbiter
	off     uint64                    // see TurnedOff
	down    map[string]*clock.Lasting // the groups that do not run although they should
}

// Config is what a controller works with.
type Config struct {
	Self    uint64 // this node's number
	Name    string // and name
	Cluster Cluster
	Peers   Peers
	// Needing names the volumes and groups that could not go on without a node.
	Needing func(ctx context.Context, node string) []string
	Clock   clock.System
	Log     *slog.Logger
}

// Cluster is the cluster's own group at this node.
type Cluster interface {
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Leader returns the number of the node that leads the cluster, or 0.
	Leader() uint64
	// ServingTerm returns the term in which this node decides, 0 if it does not.
	ServingTerm() uint64
	// Propose executes a command, on the leader.
	Propose(ctx context.Context, cmd cluster.Command) (cluster.Result, error)
}

// Peers are the other nodes.
type Peers interface {
	// Client returns a client of a node's API that speaks for somebody.
	Client(node uint64, by string) (*api.Client, error)
	// Addresses are their IP addresses, as far as they are known.
	Addresses() []netip.Addr
}

// New returns the controller of a node.
func New(c Config) *Controller {
	return &Controller{cfg: c, due: make(chan struct{}, 1), hanging: make(chan uint64, 1)}
}

func (c *Controller) hurry() {
	select {
	case c.due <- struct{}{}:
	default:
	}
}

// errElsewhere: the cluster's leader is another node.
var errElsewhere = api.Errorf(http.StatusServiceUnavailable, "the cluster has no leader at the moment, who could say what may run")

// judge calls f with the arbiter of this node's leadership, if there is one. What f has found holds
// only if there is no error.
func (c *Controller) judge(f func(a *failover.Arbiter, s *cluster.State, now time.Duration)) error {
	term := c.cfg.Cluster.ServingTerm()
	if term == 0 {
		return errElsewhere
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
		return errElsewhere
	}
	return nil
}

// TurnedOff takes note that the other one of two nodes was off since it was heard of last, which
// was found out while there was no leader. 0 says that it is back.
func (c *Controller) TurnedOff(node uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.off = node
}

// RunGroups implements api.Backend.
func (c *Controller) RunGroups(ctx context.Context, node uint64, report failover.Report) (failover.Answer, error) {
	var answer failover.Answer
	from := node
	if from == 0 {
		from = c.cfg.Self
	}
	err := c.judge(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		if from == c.off {
			c.off = 0
		}
		answer = a.Ask(s, from, now, report)
	})
	if err == nil && slices.ContainsFunc(report.Groups, func(g failover.GroupReport) bool { return g.State == failover.Ended }) {
		c.hurry()
	}
	if err == nil && report.Hangs() {
		select {
		case c.hanging <- from:
		default: // it says so again
		}
	}
	if err == nil || node != 0 {
		answer.Peers = nil
		if node == 0 {
			answer.Peers = c.cfg.Peers.Addresses()
		}
		return answer, err
	}
	leader := c.cfg.Cluster.Leader()
	if leader == 0 || leader == c.cfg.Self {
		return answer, err
	}
	peer, err := c.cfg.Peers.Client(leader, "")
	if err != nil {
		return answer, err
	}
	if answer, err = peer.RunGroups(ctx, report); err != nil {
		return failover.Answer{}, err
	}
	answer, err = ownDefinitions(c.cfg.Cluster.State(), &report, answer)
	answer.Peers = c.cfg.Peers.Addresses()
	return answer, err
}

const (
	// interval is how often the leader looks whether a failover group should be elsewhere.
	interval = 200 * time.Millisecond
	// commandTimeout bounds how long one change may take.
	commandTimeout = 5 * time.Second
)

// Run has failover groups run where they should, until ctx ends.
func (c *Controller) Run(ctx context.Context) {
	var weighing sync.WaitGroup
	weighing.Go(func() { c.weigh(ctx) })
	defer weighing.Wait()
	for ctx.Err() == nil {
		select {
		case <-wait.Beat(interval):
		case <-c.due:
		case <-ctx.Done():
			return
		}
		if s := c.cfg.Cluster.State(); len(s.Failover) == 0 {
			continue
		}
		var commands []cluster.Command
		if err := c.judge(func(a *failover.Arbiter, s *cluster.State, now time.Duration) { commands = a.Plan(s, now, time.Now()) }); err != nil {
			continue
		}
		for _, cmd := range commands {
			cmd.By = "cluster"
			limited, cancel := context.WithTimeout(ctx, commandTimeout)
			r, err := c.cfg.Cluster.Propose(limited, cmd)
			cancel()
			if err = errors.Join(err, r.Err()); err != nil && ctx.Err() == nil {
				c.cfg.Log.Info("a failover group could not be given on; trying on", "err", err)
			}
			if err == nil && cmd.GroupEnded != nil {
				c.hurry()
			}
		}
	}
}

// weigh tells the arbiter what it would cost to reset machines whose storage hangs, until ctx ends.
// All nodes are asked for that, and groups must not wait for their answers.
func (c *Controller) weigh(ctx context.Context) {
	for {
		select {
		case node := <-c.hanging:
			by := c.cfg.Needing(ctx, c.cfg.Cluster.State().NodeName(node))
			// The next leader finds out for itself.
			_ = c.judge(func(a *failover.Arbiter, _ *cluster.State, _ time.Duration) { a.Needed(node, by) })
		case <-ctx.Done():
			return
		}
	}
}

// MayConfirm says why a person cannot be right who says that a failover group runs nowhere.
func (c *Controller) MayConfirm(e *cluster.GroupEnded) error {
	var refused error
	err := c.judge(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		if !a.Confirm(s, e.Name, e.Epoch, now) {
			g := s.FailoverGroup(e.Name)
			refused = api.Errorf(http.StatusConflict, "node %s answered a moment ago, and may run %s: `holdfast group move %s` stops it there", s.NodeName(g.Holder), e.Name, e.Name)
		}
	})
	return errors.Join(refused, err)
}

// Status says how the failover groups are. Only the cluster's leader knows more than who has them.
func (c *Controller) Status(state *cluster.State) []api.GroupStatus {
	all := make([]api.GroupStatus, len(state.Failover))
	for i := range state.Failover {
		all[i] = groupStatus(state, &state.Failover[i])
	}
	if len(all) == 0 {
		return nil
	}
	err := c.judge(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		seen := a.Seen(s, now, time.Now())
		plans := s.PlanGroups(seen)
		all = all[:0]
		for i := range s.Failover {
			g := &s.Failover[i]
			st := groupStatus(s, g)
			st.Plan, st.Stuck = plans[i].Why, plans[i].Stuck
			if st.Guard == api.GuardFencing {
				if st.Fencing = a.FenceProblem(g.Holder); st.Fencing != "" {
					st.Guard = guardWithoutFencing(g)
				}
			}
			if st.Guard == api.GuardPerson {
				st.Unguarded = a.Unguarded(g.Holder)
			}
			for _, n := range s.AbleFor(g, seen) {
				st.Able = append(st.Able, s.NodeName(n))
				if why := a.FenceProblem(n); why != "" && n != g.Holder {
					st.Unfenceable = append(st.Unfenceable, api.GroupFailure{Node: s.NodeName(n), Why: why})
				}
			}
			said, known := a.Report(g.Holder, g.Spec.Name, g.Epoch)
			st.State, st.Problem = groupState(g, seen.SilentFor(g.Holder) > s.HoldTime()/2, said, known), said.Problem
			if said.Hangs && st.Stuck {
				st.Problem = st.Plan
			}
			st.Failures, st.Obstacles = failures(s, g, said, seen.Now), s.Obstacles(g, seen)
			st.Down = c.lasting(g.Spec.Name).Note(said.Hangs || st.State != api.GroupRuns && st.State != api.GroupOff)
			all = append(all, st)
		}
	})
	if err != nil {
		for i := range all {
			all[i].State = api.GroupsUnknown
		}
	}
	return all
}

// failures lists those of a group that still count; said is what its holder reports.
func failures(s *cluster.State, g *cluster.FailoverGroup, said failover.GroupReport, now time.Time) []api.GroupFailure {
	var all []api.GroupFailure
	for _, f := range g.Failures {
		if f.Counts(now) {
			all = append(all, api.GroupFailure{Node: s.NodeName(f.Node), Why: f.Why})
		}
	}
	if said.Restarted != "" {
		all = append(all, api.GroupFailure{Node: s.NodeName(g.Holder), Why: said.Restarted})
	}
	return all
}

func (c *Controller) lasting(name string) *clock.Lasting {
	if c.down == nil {
		c.down = make(map[string]*clock.Lasting)
	}
	if c.down[name] == nil {
		c.down[name] = new(clock.Lasting)
	}
	return c.down[name]
}

func groupStatus(s *cluster.State, g *cluster.FailoverGroup) api.GroupStatus {
	st := api.GroupStatus{Name: g.Spec.Name, State: api.GroupsUnknown, Since: g.Since, Guard: guardWithoutFencing(g), Resources: []string{}}
	if g.Holder != 0 {
		st.Node = s.NodeName(g.Holder)
	}
	if n := s.Node(g.Holder); n != nil && n.Fence.TurnsOff() && st.Guard != api.GuardShared {
		st.Guard = api.GuardFencing
	}
	for i := range s.Nodes {
		if s.MayRun(g, s.Nodes[i].Number) {
			st.Nodes = append(st.Nodes, s.Nodes[i].Name)
		}
	}
	for i := range g.Spec.Resources {
		st.Resources = append(st.Resources, g.Spec.Resources[i].String())
	}
	for i := range g.Spec.Monitors {
		st.Monitors = append(st.Monitors, g.Spec.Monitors[i].String())
	}
	return st
}

// guardWithoutFencing is what counts where no fencing device can be used.
func guardWithoutFencing(g *cluster.FailoverGroup) api.Guard {
	switch {
	case g.Spec.Storage == config.StorageShared:
		return api.GuardShared
	case g.Spec.MayRunTwice:
		return api.GuardNone
	case g.Holder == 0:
		return "" // it depends on the machine that gets the group
	case g.Reset == 0:
		return api.GuardPerson
	}
	return api.GuardWatchdog
}

func groupState(g *cluster.FailoverGroup, silent bool, said failover.GroupReport, known bool) api.GroupState {
	switch {
	case g.Holder == 0 && g.Spec.Stopped:
		return api.GroupOff
	case g.Holder == 0:
		return api.GroupWaits
	case silent:
		return api.GroupSilent
	case g.Ending, known && said.State == failover.Stopping, known && said.State == failover.Ended:
		return api.GroupStops
	case known && said.State == failover.Running:
		return api.GroupRuns
	}
	return api.GroupStarts
}

// ExplainGroup implements api.Backend.
func (c *Controller) ExplainGroup(ctx context.Context, name string, without []string) (api.GroupExplanation, error) {
	x := api.GroupExplanation{Without: without, Events: []cluster.Event{}}
	state := c.cfg.Cluster.State()
	g := state.FailoverGroup(name)
	if g == nil {
		return x, api.Errorf(http.StatusNotFound, "there is no failover group %q; `holdfast group list` shows those there are", name)
	}
	for _, w := range without {
		if state.NodeNamed(w) == nil {
			return x, api.Errorf(http.StatusNotFound, "there is no node %q", w)
		}
	}
	err := c.judge(func(a *failover.Arbiter, s *cluster.State, now time.Duration) {
		if len(without) > 0 {
			x.Then = s.Foresee(name, a.Seen(s, now, time.Now()), without)
		}
	})
	if leader := c.cfg.Cluster.Leader(); err != nil && leader != 0 && leader != c.cfg.Self && !api.PassedOn(ctx) {
		peer, err := c.cfg.Peers.Client(leader, c.cfg.Name)
		if err != nil {
			return x, err
		}
		return peer.ExplainGroup(ctx, name, without)
	}
	if err != nil {
		return x, err
	}
	all := c.Status(state)
	if i := slices.IndexFunc(all, func(s api.GroupStatus) bool { return s.Name == name }); i >= 0 {
		x.Status = all[i]
	}
	for _, e := range state.Events {
		if e.Group == name {
			x.Events = append(x.Events, e)
		}
	}
	return x, nil
}
