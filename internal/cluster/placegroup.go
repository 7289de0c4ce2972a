package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
)

// Runners holds the cluster leader's observations of the failover group runners. Each node has one
// runner.
type Runners struct {
	// Now is the wall-clock time, which is used to expire failures.
	Now time.Time
	// Nodes holds the runners that have ever reported, keyed by node number.
	Nodes map[uint64]Runner
	// UnknownSilence is the value of Runner.Silence that applies to nodes with no entry in Nodes.
	UnknownSilence time.Duration
	// Off holds the nodes that were powered off since they last reported. Fencing describes the
	// progress of fencing for other nodes.
	Off           map[uint64]bool
	FenceProgress map[uint64]string
	// FenceProblems maps a node to the reason why no other node can use its fencing device, if such
	// a problem is known.
	FenceProblems map[uint64]string
}

// Runner holds the observations of one runner.
type Runner struct {
	// Silence is a lower bound on the time since the runner's lease was last renewed.
	Silence time.Duration
	// Problem explains why the runner cannot run any group, and is empty if the runner is healthy.
	// Since is when the runner last became healthy.
	Problem string
	Since   time.Time
	// Detached means that the runner can keep its groups, but not start any.
	Detached bool
	// WatchdogTimeout is the timeout after which the runner's watchdog resets the machine, or 0 if
	// there is no watchdog.
	WatchdogTimeout time.Duration
	// Ended holds the groups that were assigned to the runner and have since stopped, keyed by
	// name.
	Ended map[string]RunResult
	// Probes holds the runner's probe results for groups that it does not hold, keyed by name.
	Probes map[string]ProbeResult
	// HungEpochs lists the epochs of the groups whose storage is hung on the node. If there are
	// any, NeededBy names the volumes and groups that could not continue without the node.
	HungEpochs []uint64
	NeededBy   []string
}

// ProbeResult describes the resources of a failover group that are active on a node that does not
// hold the group.
type ProbeResult struct {
	List            uint64 // the list revision that was probed
	ActiveResources string // the active resources; empty if there are none
	First           int    // the index of the first active resource in the list
	Problem         string // why they cannot be stopped
	Obstacle        string // why the group cannot run on the node
}

// RunResult describes how a run of a failover group ended.
type RunResult struct {
	Epoch   uint64
	Failure string
}

// GroupPlan is the next action for a failover group, and the reason.
type GroupPlan struct {
	Command *Command // nil means no action
	Why     string
	// Stuck means that the situation will not resolve automatically any time soon.
	Stuck bool
}

// holdMargin allows for clock drift and for operations in flight.
const holdMargin = time.Second

// BaseLease returns the shortest lease for failover groups, measured from when a node requests the
// lease. It must be long enough to outlast several leader elections. It lets a group survive a
// stall of config.MinHoldTime.
func (s *State) BaseLease() time.Duration {
	const least, elections = 6 * time.Second, 12
	return max(least, elections*time.Duration(s.Timing.Tick)*time.Duration(s.Timing.Election))
}

// Extension returns how much longer than State.BaseLease the group's lease lasts.
func (g *FailoverGroup) Extension() time.Duration { return max(0, g.HoldTime-config.MinHoldTime) }

// Lease returns the duration of a group's lease.
func (s *State) Lease(g *FailoverGroup) time.Duration { return s.BaseLease() + g.Extension() }

// LongestExtension returns the longest Extension of any group that has a holder.
func (s *State) LongestExtension() time.Duration {
	var longest time.Duration
	for i := range s.Failover {
		if g := &s.Failover[i]; g.Holder != 0 {
			longest = max(longest, g.Extension())
		}
	}
	return longest
}

// Expiry returns how long after the holder's last lease renewal the group is certain to have
// stopped. It returns false if waiting alone can never guarantee that.
func (s *State) Expiry(g *FailoverGroup) (time.Duration, bool) {
	wait := s.Lease(g)
	if g.Unmanaged || ((g.Found || (!g.Shared && g.WatchdogTimeout == 0)) && !g.Spec.MayRunTwice) {
		return 0, false
	}
	if !g.Shared {
		wait += g.WatchdogTimeout
	}
	return wait + wait/50 + holdMargin, true
}

// PlanGroups returns the next action for each failover group. It is a pure function of the state
// and the observations, so it can also answer what-if questions.
func (s *State) PlanGroups(r *Runners) []GroupPlan {
	plans := make([]GroupPlan, len(s.Failover))
	for i := range s.Failover {
		g := &s.Failover[i]
		plans[i] = s.planGroup(g, r)
		if c := plans[i].Command; c != nil && c.GroupEnded != nil && g.hangs(r) {
			c.GroupEnded.Failure = "the group's storage hung"
		}
	}
	return plans
}

// enableRunner is the command that starts the failover group runner on a machine.
const enableRunner = "systemctl enable --now holdfast-groups"

func (r *Runners) node(number uint64) Runner {
	if n, ok := r.Nodes[number]; ok {
		return n
	}
	return Runner{Silence: r.UnknownSilence, Problem: "holdfast-groups.service has not reported from that node"}
}

func (s *State) planGroup(g *FailoverGroup, r *Runners) GroupPlan {
	name := g.Spec.Name
	if g.Holder == 0 && g.Unmanaged {
		return s.planUnmanaged(g, r)
	}
	if g.Holder == 0 {
		return s.planAssignment(g, r)
	}
	holder := r.node(g.Holder)
	on := s.HolderName(g)
	if ended, ok := holder.Ended[name]; ok && ended.Epoch == g.Epoch {
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingStopped, Failure: ended.Failure}}, Why: "the group has stopped on node " + on}
	}
	if r.Off[g.Holder] {
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingFenced}}, Why: fmt.Sprintf("node %s was fenced", on)}
	}
	if g.Unmanaged {
		return s.planUnmanaged(g, r)
	}
	if holder.Silence > s.Lease(g) {
		wait, sure := s.Expiry(g)
		fencing := r.FenceProgress[g.Holder]
		if fencing != "" {
			fencing = "; " + fencing
		}
		switch {
		case !sure:
			unguarded := "has no watchdog"
			if g.Found {
				unguarded = "may not know that it has to stop the group"
			}
			return GroupPlan{Stuck: true, Why: fmt.Sprintf("node %s is not responding and %s, so %s may still be running there%s. Once you are certain that the node is powered off, run `holdfast node confirm-off %s`", on, unguarded, name, fencing, on)}
		case holder.Silence <= wait && g.hangs(r):
			return s.planHanging(g, r)
		case holder.Silence <= wait:
			return GroupPlan{Why: fmt.Sprintf("node %s is not responding; %s will be considered stopped there in %v%s", on, name, (wait - holder.Silence).Round(time.Second), fencing)}
		}
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingExpired}}, Why: fmt.Sprintf("node %s can no longer be running the group because its lease has expired", on)}
	}
	if g.hangs(r) {
		return s.planHanging(g, r)
	}
	if g.Ending {
		return GroupPlan{Why: "the group is stopping on node " + on}
	}
	if g.Spec.Stopped {
		return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: name, Epoch: g.Epoch, Why: "a stop was requested"}}, Why: "a stop was requested"}
	}
	if holder.Silence > s.BaseLease()/2 {
		return GroupPlan{Why: fmt.Sprintf("node %s is not responding; the group stays there for its hold time of %v", on, g.HoldTime)}
	}
	stable := map[uint64]time.Time{}
	able, _ := s.eligibleRunners(g, r)
	for _, n := range able {
		stable[n] = r.Nodes[n].Since
	}
	p := s.Place(s.groupResource(g), Observation{Leader: g.Holder, Eligible: able, EligibleSince: stable, Now: r.Now})
	if p.Leader == 0 {
		return GroupPlan{Why: p.Why}
	}
	return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: name, Epoch: g.Epoch, Next: p.Leader, Why: p.Why}}, Why: p.Why}
}

// planUnmanaged returns the plan for an unmanaged group. Before a holder takes control again, the
// other nodes must have probed the group, or the holder might start what is running there. For a
// group without a holder, planAssignment does that.
func (s *State) planUnmanaged(g *FailoverGroup, r *Runners) GroupPlan {
	if g.Spec.Unmanaged {
		return GroupPlan{Stuck: true, Why: "the group is unmanaged; run `holdfast group set " + g.Spec.Name + " --unmanaged=false` to end that"}
	}
	if g.Holder != 0 {
		if _, p := s.checkStray(g, r); p != nil {
			return *p
		}
	}
	return GroupPlan{Command: &Command{ManageGroup: &ManageGroup{Name: g.Spec.Name, List: g.ListRevision}}, Why: "the group is being managed again"}
}

// planAssignment finds a node for an unassigned group.
func (s *State) planAssignment(g *FailoverGroup, r *Runners) GroupPlan {
	if g.Spec.Stopped {
		return GroupPlan{Why: "the group is configured to be stopped; run `holdfast group start " + g.Spec.Name + "` to start it"}
	}
	able, problems := s.eligibleRunners(g, r)
	if len(able) == 0 {
		return GroupPlan{Stuck: true, Why: "no node can run the group: " + strings.Join(problems, "; ")}
	}
	there, p := s.checkStray(g, r)
	if p != nil {
		return *p
	}
	if there != 0 && !slices.Contains(able, there) && g.Spec.Storage != config.StorageShared && !g.Spec.MayRunTwice {
		return GroupPlan{Stuck: true, Why: fmt.Sprintf("some of the group's resources are active on node %s, which cannot run the group; stop them manually, or fix the following: %s", s.NodeName(there), strings.Join(problems, "; "))}
	}
	resource := s.groupResource(g)
	cost := func(number uint64) int {
		n := s.Node(number)
		away := 0
		if n.Standby || n.Leaving {
			away = 1
		}
		if number == g.Next {
			return -1 + 2*away
		}
		return away
	}
	best := slices.MinFunc(able, func(a, b uint64) int {
		return cmp.Or(cmp.Compare(cost(a), cost(b)), cmp.Compare(s.rank(resource, a), s.rank(resource, b)), cmp.Compare(s.groupsOn(a), s.groupsOn(b)), cmp.Compare(a, b))
	})
	why := "the node is eligible to run the group"
	if s.rank(resource, best) < len(g.Spec.Prefer) {
		why = "the node has the highest preference among the eligible nodes"
	}
	if best == g.Next {
		why = "the node was selected as the target"
	}
	if slices.Contains(able, there) {
		best = there
		why = "the group is already active there"
	}
	return GroupPlan{Command: &Command{AssignGroup: &AssignGroup{Name: g.Spec.Name, Epoch: g.Epoch, List: g.ListRevision, Node: best, WatchdogTimeout: r.Nodes[best].WatchdogTimeout, Found: best == there, Why: why}}, Why: "assigning the group to node " + s.NodeName(best) + ": " + why}
}

// checkStray checks for active resources of an unassigned group, which an administrator or the boot
// process may have started. It returns the node that may adopt them, or 0 if none are active. If
// the group cannot be assigned yet, it returns a plan with the reason.
func (s *State) checkStray(g *FailoverGroup, r *Runners) (there uint64, wait *GroupPlan) {
	name := g.Spec.Name
	untried := g.AssignedRevision != g.ListRevision
	there = s.AdoptingNode(g, r)
	for _, number := range s.groupResource(g).Members {
		n := r.node(number)
		node := s.NodeName(number)
		found, looked := n.Probes[name]
		looked = looked && found.List == g.ListRevision
		runs := looked && found.ActiveResources != "" && number != there
		silent := n.Silence > s.BaseLease()/2 || n.Problem != ""
		switch {
		case number == g.Holder, g.Spec.MayRunTwice, silent && (g.Spec.Storage == config.StorageShared || (!untried && !runs)):
		case silent:
			return 0, &GroupPlan{Stuck: n.Silence > s.BaseLease(), Why: fmt.Sprintf("node %s has not reported whether any of the group's resources, such as its file system, are active there. On %s, run `%s`, or exclude that node with `holdfast group set %s --nodes NAMES`", node, node, enableRunner, name)}
		case untried && !looked:
			return 0, &GroupPlan{Why: fmt.Sprintf("node %s is probing whether the group is already active there", node)}
		case runs && g.Unmanaged:
			return 0, &GroupPlan{Stuck: true, Why: fmt.Sprintf("the group stays unmanaged because node %s holds it but some of its resources are active on node %s (%s); stop them there", s.HolderName(g), node, found.ActiveResources)}
		case runs:
			return 0, &GroupPlan{Stuck: found.Problem != "", Why: strings.TrimSuffix(fmt.Sprintf("node %s must first stop the group's resources that are active there (%s): %s", node, found.ActiveResources, found.Problem), ": ")}
		}
	}
	return there, nil
}

// AdoptingNode returns the node that may adopt the already active resources of an unassigned group,
// or 0 if none are active. If several nodes have active resources, it chooses the node whose
// resource comes first in the group's list, because the later resources depend on that resource.
func (s *State) AdoptingNode(g *FailoverGroup, r *Runners) uint64 {
	best, first := uint64(0), 0
	if g.Holder != 0 || g.Unmanaged || g.AssignedRevision == g.ListRevision {
		return 0
	}
	for _, number := range s.groupResource(g).Members {
		found, ok := r.node(number).Probes[g.Spec.Name]
		if ok && found.List == g.ListRevision && found.ActiveResources != "" && (best == 0 || found.First < first) {
			best, first = number, found.First
		}
	}
	return best
}

// EligibleNodes returns the nodes that could run a failover group now, best first.
func (s *State) EligibleNodes(g *FailoverGroup, r *Runners) []uint64 {
	able, _ := s.eligibleRunners(g, r)
	return s.Ranked(s.groupResource(g), able)
}

// Obstacles returns an explanation for each of a failover group's allowed nodes that cannot run it
// now.
func (s *State) Obstacles(g *FailoverGroup, r *Runners) []string {
	_, problems := s.eligibleRunners(g, r)
	return problems
}

// groupsOn counts the failover groups that a node holds.
func (s *State) groupsOn(number uint64) int {
	count := 0
	for i := range s.Failover {
		if s.Failover[i].Holder == number {
			count++
		}
	}
	return count
}

// eligibleRunners returns the nodes that could run a group now, sorted by number, and explains why
// each of the other allowed nodes cannot.
func (s *State) eligibleRunners(g *FailoverGroup, r *Runners) (able []uint64, problems []string) {
	var unheard []string
	for _, number := range s.groupResource(g).Members {
		n := r.node(number)
		name := s.NodeName(number)
		_, heard := r.Nodes[number]
		failure := slices.IndexFunc(g.Failures, func(f GroupFailure) bool { return f.Node == number && f.Active(r.Now) })
		switch {
		case !heard:
			unheard = append(unheard, name)
		case n.Problem != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, n.Problem))
		case n.Silence > s.BaseLease()/2:
			problems = append(problems, fmt.Sprintf("node %s is not responding", name))
		case n.Detached && number != g.Holder:
			problems = append(problems, fmt.Sprintf("node %s has no link to the cluster's leader", name))
		case g.isBehind(number):
			problems = append(problems, fmt.Sprintf("the data on node %s is outdated; it resynchronizes when that node reaches the node with the latest data. If the latest data is permanently lost, run `holdfast recover %s --on %s`", name, g.Spec.Name, name))
		case number != g.Holder && n.Probes[g.Spec.Name].Obstacle != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, n.Probes[g.Spec.Name].Obstacle))
		case failure >= 0:
			f := &g.Failures[failure]
			problems = append(problems, fmt.Sprintf("the group failed on node %s and will be retried there in %v, or immediately with `holdfast group retry %s` (%s)", name, f.Time.Add(failureTimeout).Sub(r.Now).Round(time.Second), g.Spec.Name, f.Why))
		default:
			able = append(able, number)
		}
	}
	if len(unheard) > 0 {
		problems = append(problems, fmt.Sprintf("no report has arrived from %s, where the machine is down or holdfast-groups.service is not running (`%s`)", strings.Join(unheard, " and "), enableRunner))
	}
	return able, problems
}

// MayRun reports whether a failover group may be assigned to a node.
func (s *State) MayRun(g *FailoverGroup, node uint64) bool {
	return slices.Contains(s.groupResource(g).Members, node)
}

// groupResource returns a failover group as a Resource for Place. Its members are the nodes that
// may run the group.
func (s *State) groupResource(g *FailoverGroup) *Resource {
	var members []uint64
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Role == RoleData && g.Spec.Allows(n.Name) {
			members = append(members, n.Number)
		}
	}
	slices.Sort(members)
	return &Resource{Group: &Group{Members: members, LastLeader: g.Holder}, Name: g.Spec.Name, Nodes: g.Spec.Nodes, Prefer: g.Spec.Prefer, Failback: g.Spec.Failback}
}

// SilentFor returns a lower bound on the time since a node's lease was last renewed.
func (r *Runners) SilentFor(number uint64) time.Duration { return r.node(number).Silence }
