package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/lists"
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
	// Off holds the nodes that were powered off since they last reported. FenceProgress describes
	// the progress of fencing for other nodes.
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
	// Detached means that the runner's node has no link to the cluster's leader. The runner can
	// then keep its groups, but not start any.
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

// BaseLease returns the length of a new lease for failover groups, without a group's extension. It
// is measured from when a node requests the lease, and outlasts the election of a cluster leader.
func (s *State) BaseLease() time.Duration {
	if s.GroupLease.Length != 0 {
		return s.GroupLease.Length
	}
	return GroupLeaseFor(s.Timing, 0 /* electionTimeout */)
}

// LeaseExtension returns how much longer than State.BaseLease the group's lease lasts.
func (g *FailoverGroup) LeaseExtension() time.Duration { return max(0, g.HoldTime-config.MinHoldTime) }

// Lease returns the longest duration that a running lease of the group can have.
func (s *State) Lease(group *FailoverGroup) time.Duration {
	return max(s.BaseLease(), s.GroupLease.Former) + group.LeaseExtension()
}

// LongestExtension returns the longest LeaseExtension of any group that has a holder.
func (s *State) LongestExtension() time.Duration {
	var longest time.Duration
	for i := range s.Failover {
		if g := &s.Failover[i]; g.IsAssigned() {
			longest = max(longest, g.LeaseExtension())
		}
	}
	return longest
}

// Expiry returns how long after the holder's last lease renewal the group is certain to have
// stopped. It returns false if waiting alone can never guarantee that.
func (s *State) Expiry(group *FailoverGroup) (time.Duration, bool) {
	if group.Unmanaged {
		return 0, false
	}

	// A holder may outlast its lease if it has not acknowledged the assignment (Found), or if no
	// watchdog resets it. With MayRunTwice, the administrator has accepted that risk.
	lacksWatchdog := !group.Shared && group.WatchdogTimeout == 0
	mayKeepRunning := group.Found || lacksWatchdog
	if mayKeepRunning && !group.Spec.MayRunTwice {
		return 0, false
	}
	return group.StopsWithin(s.Lease(group)), true
}

// StopsWithin returns how long after the start of a lease of the given length the group has
// stopped, provided that the lease is enforced (see State.Expiry).
func (g *FailoverGroup) StopsWithin(lease time.Duration) time.Duration {
	// On exclusive storage, a holder that fails to stop the group must have been reset too.
	wait := lease
	if !g.Shared {
		wait += g.WatchdogTimeout
	}
	drift := wait / 50 // allows the clocks' rates to differ by 2%
	return wait + drift + holdMargin
}

// PlanGroups returns the next action for each failover group. It is a pure function of the state
// and the observations, so it can also answer what-if questions. The plans are in the order of
// s.Failover.
func (s *State) PlanGroups(runners *Runners) []GroupPlan {
	plans := make([]GroupPlan, len(s.Failover))
	for i := range s.Failover {
		group := &s.Failover[i]
		plans[i] = s.planGroup(group, runners)
		if cmd := plans[i].Command; cmd != nil && cmd.GroupEnded != nil && group.hangs(runners) {
			// Recording a failure bans the group from that node for a while.
			cmd.GroupEnded.Failure = "the group's storage hung"
		}
	}
	return plans
}

// enableRunner is the command that starts the failover group runner on a machine.
const enableRunner = "systemctl enable --now holdfast-groups"

// node returns the observations of a node's runner, or a placeholder if it has never reported.
func (r *Runners) node(number uint64) Runner {
	if n, ok := r.Nodes[number]; ok {
		return n
	}
	return Runner{Silence: r.UnknownSilence, Problem: "holdfast-groups.service has not reported from that node"}
}

// planGroup returns the next action for one failover group. For a group with a holder, the first of
// these that applies decides: proof that the group has stopped, unmanaged mode, an expired lease,
// hung storage, a requested stop, and a silent holder. Only then is a move considered.
func (s *State) planGroup(group *FailoverGroup, runners *Runners) GroupPlan {
	name := group.Spec.Name
	if !group.IsAssigned() && group.Unmanaged {
		return s.planUnmanaged(group, runners)
	}
	if !group.IsAssigned() {
		return s.planAssignment(group, runners)
	}

	holder := runners.node(group.Holder)
	holderName := s.HolderName(group)
	if run, ok := holder.Ended[name]; ok && run.Epoch == group.Epoch {
		ended := &GroupEnded{Name: name, Epoch: group.Epoch, How: EndingStopped, Failure: run.Failure}
		return GroupPlan{Command: &Command{GroupEnded: ended}, Why: "the group has stopped on node " + holderName}
	}
	if runners.Off[group.Holder] {
		ended := &GroupEnded{Name: name, Epoch: group.Epoch, How: EndingFenced}
		return GroupPlan{Command: &Command{GroupEnded: ended}, Why: fmt.Sprintf("node %s was fenced", holderName)}
	}

	switch {
	case group.Unmanaged:
		return s.planUnmanaged(group, runners)
	case holder.Silence > s.Lease(group):
		return s.planExpired(group, runners)
	case group.hangs(runners):
		return s.planHanging(group, runners)
	case group.Ending:
		return GroupPlan{Why: "the group is stopping on node " + holderName}
	case group.Spec.Stopped:
		end := &EndGroup{Name: name, Epoch: group.Epoch, Why: "a stop was requested"}
		return GroupPlan{Command: &Command{EndGroup: end}, Why: end.Why}
	case holder.Silence > s.BaseLease()/2:
		return GroupPlan{
			Why: fmt.Sprintf("node %s is not responding; the group stays there for its hold time of %v",
				holderName, group.HoldTime),
		}
	}
	return s.planMove(group, runners)
}

// planExpired returns the plan for a group whose holder has been silent for longer than its lease.
// The assignment ends only once the group is certain to have stopped.
func (s *State) planExpired(group *FailoverGroup, runners *Runners) GroupPlan {
	name := group.Spec.Name
	holderName := s.HolderName(group)
	fencing := runners.FenceProgress[group.Holder]
	if fencing != "" {
		fencing = "; " + fencing
	}

	expiry, certain := s.Expiry(group)
	if !certain {
		unguarded := "has no watchdog"
		if group.Found {
			unguarded = "may not know that it has to stop the group"
		}
		why := fmt.Sprintf("node %s is not responding and %s, so %s may still be running there%s. "+
			"Once you are certain that the node is powered off, run `holdfast node confirm-off %s`",
			holderName, unguarded, name, fencing, holderName)
		return GroupPlan{Stuck: true, Why: why}
	}

	if silence := runners.SilentFor(group.Holder); silence <= expiry {
		if group.hangs(runners) {
			// The holder seems silent because its lease is no longer renewed; see MustResetHolder.
			return s.planHanging(group, runners)
		}
		remaining := (expiry - silence).Round(time.Second)
		why := fmt.Sprintf("node %s is not responding; %s will be considered stopped there in %v%s",
			holderName, name, remaining, fencing)
		return GroupPlan{Why: why}
	}

	ended := &GroupEnded{Name: name, Epoch: group.Epoch, How: EndingExpired}
	why := fmt.Sprintf("node %s can no longer be running the group because its lease has expired", holderName)
	return GroupPlan{Command: &Command{GroupEnded: ended}, Why: why}
}

// planMove returns the plan for a healthy group, which moves only if Place chooses another node.
func (s *State) planMove(group *FailoverGroup, runners *Runners) GroupPlan {
	eligible, _ := s.eligibleRunners(group, runners)

	// As for a volume, the delay of a failback starts anew with each move. A preferred node that
	// has stayed healthy would otherwise undo a drill or a manual move at once.
	since := map[uint64]time.Time{}
	for _, number := range eligible {
		since[number] = runners.Nodes[number].Since
		if group.Since.After(since[number]) {
			since[number] = group.Since
		}
	}

	observed := Observation{Leader: group.Holder, Eligible: eligible, EligibleSince: since, Now: runners.Now}
	placement := s.Place(s.groupResource(group), observed)
	if placement.Leader == 0 {
		return GroupPlan{Why: placement.Why}
	}

	end := &EndGroup{Name: group.Spec.Name, Epoch: group.Epoch, Next: placement.Leader, Why: placement.Why}
	return GroupPlan{Command: &Command{EndGroup: end}, Why: placement.Why}
}

// planUnmanaged returns the plan for an unmanaged group. Before a holder takes control again, the
// other nodes must have probed the group, or the holder might start what is running there. For a
// group without a holder, planAssignment waits for those probes later.
func (s *State) planUnmanaged(group *FailoverGroup, runners *Runners) GroupPlan {
	if group.Spec.Unmanaged {
		return GroupPlan{
			Stuck: true,
			Why: "the group is unmanaged; run `holdfast group set " + group.Spec.Name +
				" --unmanaged=false` to end that",
		}
	}

	if group.IsAssigned() {
		if _, wait := s.checkStray(group, runners); wait != nil {
			return *wait
		}
	}

	manage := &ManageGroup{Name: group.Spec.Name, List: group.ListRevision}
	return GroupPlan{Command: &Command{ManageGroup: manage}, Why: "the group is being managed again"}
}

// planAssignment finds a node for an unassigned group.
func (s *State) planAssignment(group *FailoverGroup, runners *Runners) GroupPlan {
	if group.Spec.Stopped {
		return GroupPlan{
			Why: "the group is configured to be stopped; run `holdfast group start " + group.Spec.Name +
				"` to start it",
		}
	}

	eligible, problems := s.eligibleRunners(group, runners)
	if len(eligible) == 0 {
		return GroupPlan{Stuck: true, Why: "no node can run the group: " + strings.Join(problems, "; ")}
	}

	// If some of the resources are already active on a node, the group must go there, unless it is
	// safe to run it elsewhere at the same time.
	adopter, wait := s.checkStray(group, runners)
	if wait != nil {
		return *wait
	}
	canAdopt := slices.Contains(eligible, adopter)
	exclusive := group.Spec.Storage != config.StorageShared && !group.Spec.MayRunTwice
	activeOnIneligibleNode := adopter != 0 && !canAdopt
	if activeOnIneligibleNode && exclusive {
		return GroupPlan{
			Stuck: true,
			Why: fmt.Sprintf("some of the group's resources are active on node %s, which cannot run the group; "+
				"stop them manually, or fix the following: %s", s.NodeName(adopter), strings.Join(problems, "; ")),
		}
	}

	best, why := s.bestHolder(group, eligible)
	if canAdopt {
		best = adopter
		why = "the group is already active there"
	}

	assign := &AssignGroup{
		Name:            group.Spec.Name,
		Epoch:           group.Epoch,
		List:            group.ListRevision,
		Node:            best,
		WatchdogTimeout: runners.Nodes[best].WatchdogTimeout,
		Found:           best == adopter,
		Why:             why,
	}
	return GroupPlan{
		Command: &Command{AssignGroup: assign},
		Why:     "assigning the group to node " + s.NodeName(best) + ": " + why,
	}
}

// bestHolder chooses a group's next holder from a list that is not empty, and gives the reason.
func (s *State) bestHolder(group *FailoverGroup, eligible []uint64) (best uint64, why string) {
	// Nodes are compared by these classes first, and lower is better. Ties are broken by the
	// group's preferences, then by the number of groups held, and then by node number.
	const (
		target = iota
		ordinary
		lastResort
	)
	class := func(number uint64) int {
		node := s.Node(number)
		switch {
		case node.Standby || node.Leaving:
			return lastResort
		case number == group.Next:
			return target
		}
		return ordinary
	}

	resource := s.groupResource(group)
	best = slices.MinFunc(eligible, func(a, b uint64) int {
		return cmp.Or(
			cmp.Compare(class(a), class(b)),
			cmp.Compare(s.rank(resource, a), s.rank(resource, b)),
			cmp.Compare(s.groupCountOn(a), s.groupCountOn(b)),
			cmp.Compare(a, b),
		)
	})

	switch {
	case best == group.Next:
		return best, "the node was selected as the target"
	case s.rank(resource, best) < len(group.Spec.Prefer):
		return best, "the node has the highest preference among the eligible nodes"
	}
	return best, "the node is eligible to run the group"
}

// checkStray looks for resources of a group that are active on nodes that do not hold it, where an
// administrator or the boot process may have started them. adopter is the result of AdoptingNode.
// If the group cannot be assigned or managed again yet, wait is a plan that gives the reason.
func (s *State) checkStray(group *FailoverGroup, runners *Runners) (adopter uint64, wait *GroupPlan) {
	name := group.Spec.Name
	needsProbe := group.AssignedRevision != group.ListRevision
	adopter = s.AdoptingNode(group, runners)
	if group.Spec.MayRunTwice {
		return adopter, nil
	}

	for _, number := range s.groupResource(group).Members {
		if number == group.Holder {
			continue
		}

		runner := runners.node(number)
		node := s.NodeName(number)
		probe, reported := runner.Probes[name]
		probed := reported && probe.List == group.ListRevision
		stray := probed && probe.ActiveResources != "" && number != adopter

		// A silent node holds up the group only if it may be using storage that must not be shared.
		silent := runner.Silence > s.BaseLease()/2 || runner.Problem != ""
		mayBeActive := needsProbe || stray
		harmless := group.Spec.Storage == config.StorageShared || !mayBeActive
		if silent && harmless {
			continue
		}

		switch {
		case silent:
			return 0, &GroupPlan{
				Stuck: runner.Silence > s.BaseLease(),
				Why: fmt.Sprintf("node %s has not reported whether any of the group's resources, "+
					"such as its file system, are active there. "+
					"On %s, run `%s`, or exclude that node with `holdfast group set %s --nodes NAMES`",
					node, node, enableRunner, name),
			}
		case needsProbe && !probed:
			return 0, &GroupPlan{Why: fmt.Sprintf("node %s is probing whether the group is already active there", node)}
		case stray && group.Unmanaged:
			return 0, &GroupPlan{
				Stuck: true,
				Why: fmt.Sprintf("the group stays unmanaged because node %s holds it but some of its resources are "+
					"active on node %s (%s); stop them there", s.HolderName(group), node, probe.ActiveResources),
			}
		case stray:
			why := fmt.Sprintf("node %s must first stop the group's resources that are active there (%s): %s",
				node, probe.ActiveResources, probe.Problem)
			return 0, &GroupPlan{Stuck: probe.Problem != "", Why: strings.TrimSuffix(why, ": ")}
		}
	}
	return adopter, nil
}

// AdoptingNode returns the node that may adopt the already active resources of an unassigned group,
// or 0 if none are active. If several nodes have active resources, it chooses the node whose
// resource comes first in the group's list, because the later resources depend on that resource.
func (s *State) AdoptingNode(group *FailoverGroup, runners *Runners) uint64 {
	// Only a group that is new or has changed since its last assignment can be adopted.
	if group.IsAssigned() || group.Unmanaged || group.AssignedRevision == group.ListRevision {
		return 0
	}

	var best uint64
	var firstResource int
	for _, number := range s.groupResource(group).Members {
		probe, ok := runners.node(number).Probes[group.Spec.Name]
		active := ok && probe.List == group.ListRevision && probe.ActiveResources != ""
		if !active {
			continue
		}
		if best == 0 || probe.First < firstResource {
			best = number
			firstResource = probe.First
		}
	}
	return best
}

// EligibleNodes returns the nodes that could run a failover group now, best first.
func (s *State) EligibleNodes(group *FailoverGroup, runners *Runners) []uint64 {
	eligible, _ := s.eligibleRunners(group, runners)
	return s.Ranked(s.groupResource(group), eligible)
}

// Obstacles returns an explanation for each of a failover group's allowed nodes that cannot run it
// now.
func (s *State) Obstacles(group *FailoverGroup, runners *Runners) []string {
	_, problems := s.eligibleRunners(group, runners)
	return problems
}

// groupCountOn counts the failover groups that a node holds.
func (s *State) groupCountOn(number uint64) int {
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
func (s *State) eligibleRunners(group *FailoverGroup, runners *Runners) (eligible []uint64, problems []string) {
	var unheard []string
	for _, number := range s.groupResource(group).Members {
		runner := runners.node(number)
		name := s.NodeName(number)
		_, heard := runners.Nodes[number]
		failure := lists.Find(group.Failures, func(f *GroupFailure) bool {
			return f.Node == number && f.Active(runners.Now)
		})

		switch {
		case !heard:
			unheard = append(unheard, name)
		case runner.Problem != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, runner.Problem))
		case runner.Silence > s.BaseLease()/2:
			problems = append(problems, fmt.Sprintf("node %s is not responding", name))
		case runner.Detached && number != group.Holder:
			problems = append(problems, fmt.Sprintf("node %s has no link to the cluster's leader", name))
		case group.isBehind(number):
			problems = append(problems, fmt.Sprintf("the data on node %s is outdated; "+
				"it resynchronizes when that node reaches the node with the latest data. "+
				"If the latest data is permanently lost, run `holdfast recover %s --on %s`",
				name, group.Spec.Name, name))
		case number != group.Holder && runner.Probes[group.Spec.Name].Obstacle != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, runner.Probes[group.Spec.Name].Obstacle))
		case failure != nil:
			retryIn := failure.Time.Add(failureTimeout).Sub(runners.Now).Round(time.Second)
			problems = append(problems, fmt.Sprintf("the group failed on node %s and will be retried there in %v, "+
				"or immediately with `holdfast group retry %s` (%s)", name, retryIn, group.Spec.Name, failure.Why))
		default:
			eligible = append(eligible, number)
		}
	}

	if len(unheard) > 0 {
		problems = append(problems, fmt.Sprintf("no report has arrived from %s, where the machine is down or "+
			"holdfast-groups.service is not running (`%s`)", strings.Join(unheard, " and "), enableRunner))
	}
	return eligible, problems
}

// MayRun reports whether a failover group may be assigned to a node.
func (s *State) MayRun(group *FailoverGroup, node uint64) bool {
	return slices.Contains(s.groupResource(group).Members, node)
}

// groupResource returns a failover group as a Resource for Place. Its members are the nodes that
// may run the group.
func (s *State) groupResource(group *FailoverGroup) *Resource {
	var members []uint64
	for i := range s.Nodes {
		node := &s.Nodes[i]
		if node.Role == RoleData && group.Spec.Allows(node.Name) {
			members = append(members, node.Number)
		}
	}
	slices.Sort(members)

	return &Resource{
		Group:    &Group{Members: members, LastLeader: group.Holder},
		Name:     group.Spec.Name,
		Nodes:    group.Spec.Nodes,
		Prefer:   group.Spec.Prefer,
		Failback: group.Spec.Failback,
	}
}

// SilentFor returns a lower bound on the time since a node's lease was last renewed.
func (r *Runners) SilentFor(number uint64) time.Duration { return r.node(number).Silence }
