package failover

import (
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Arbiter answers the machines' lease requests. It runs on the leader of the cluster's Raft group;
// Begin must be called each time a node becomes leader. It is not safe for concurrent use. All
// times come from one monotonic clock.
type Arbiter struct {
	termBeganAt  time.Duration
	lastCallAt   time.Duration // time of the last call
	stallEndedAt time.Duration // when the last stall ended
	nodes        map[uint64]*nodeState
	// endedEpochs maps a group's name to the epoch that this leader has declared ended. No node may
	// run the group in that epoch, even if the cluster state does not reflect that yet.
	endedEpochs map[string]uint64

	// leaseChangedAt is when this leader first saw leaseRevision of cluster.GroupLease.
	leaseRevision  uint64
	leaseChangedAt time.Duration

	// term is this node's leadership term, and ordersIssued counts the fencing orders issued in it.
	term         uint64
	ordersIssued uint64
	fencing      map[uint64]*fencing
	// poweredOffAt maps each machine that was powered off, and has not reported since, to the time
	// of the power-off.
	poweredOffAt map[uint64]time.Duration
}

// nodeState is the arbiter's record of a machine.
type nodeState struct {
	lastGrant       time.Duration // when its lease was last renewed
	report          Report
	ableSince       time.Duration // when it last became able to run groups
	survivedFencing bool          // it still sends requests although it was reported as powered off
	formerBoots     []string      // earlier boot IDs
	// dependents is the list passed to Arbiter.SetDependents. It is valid if dependentsKnown is
	// set.
	dependents      []string
	dependentsKnown bool
}

// maxFormerBoots is the number of earlier boot IDs that are remembered per machine.
const maxFormerBoots = 8

// Begin resets the arbiter at the start of a new leadership term.
func (a *Arbiter) Begin(term uint64, now time.Duration) {
	*a = Arbiter{
		termBeganAt:    now,
		lastCallAt:     now,
		leaseChangedAt: now,
		nodes:          make(map[uint64]*nodeState),
		endedEpochs:    make(map[string]uint64),
		term:           term,
		fencing:        make(map[uint64]*fencing),
		poweredOffAt:   make(map[uint64]time.Duration),
	}
}

// stallThreshold is the gap between calls after which the arbiter assumes that its own node was
// stalled. The node calls Plan more often than this.
const stallThreshold = time.Second

// KeepLeasesAfter is how long neither node of a pair must have had the cluster's leader lease
// before a node may keep its groups running without a leader (LeaseHolder.KeepLeases). By then any
// arbiter on either node detects a stall, so it restarts its timers when it regains the lease.
const KeepLeasesAfter = stallThreshold * 11 / 10 // with a margin of 10%

// detectStall checks whether this node has been stalled since the last call. A stalled node cannot
// receive requests, so the stall does not count toward the time that other machines have been
// silent. If all machines were stalled together, the others still need time to stop their groups.
// To leave the stall out, it moves the start of the term and each machine's last renewal forward by
// the length of the stall.
func (a *Arbiter) detectStall(now time.Duration) {
	if gap := now - a.lastCallAt; gap > stallThreshold {
		a.termBeganAt += gap
		a.stallEndedAt = now
		for _, machine := range a.nodes {
			machine.lastGrant += gap
		}
	}
	a.lastCallAt = now
}

// HandleRequest answers a machine's lease request. After HandleRequest returns and before the
// answer is sent, the caller must verify that it still holds the leader lease. An empty answer
// means that the lease was not renewed.
func (a *Arbiter) HandleRequest(state *cluster.State, node uint64, now time.Duration, report Report) Answer {
	a.detectStall(now)

	machine := a.nodes[node]
	if machine == nil {
		// The previous leader may have renewed the lease until this one began. The placeholder
		// problem makes the first healthy report set ableSince below.
		machine = &nodeState{lastGrant: a.termBeganAt, report: Report{Boot: report.Boot, Problem: "new"}}
		a.nodes[node] = machine
	}

	if slices.Contains(machine.formerBoots, report.Boot) {
		// A request this long after the power-off was not merely delayed: the machine still runs.
		if at, off := a.poweredOffAt[node]; off && now-at > maxRequestDelay {
			machine.survivedFencing = true
			machine.report.Problem = "the node kept running after it was reported as fenced, " +
				"so its fencing device must control a different machine. " +
				"Correct the fencing configuration and reboot the node"
		}
		return Answer{} // a delayed request from before the machine rebooted
	}
	if report.Boot != machine.report.Boot {
		machine.formerBoots = append(machine.formerBoots, machine.report.Boot)
		machine.formerBoots = machine.formerBoots[max(0, len(machine.formerBoots)-maxFormerBoots):]
	}

	hadProblem := machine.report.Problem != ""
	wasSilent := now-machine.lastGrant > state.BaseLease()/2
	wasUnable := hadProblem || wasSilent
	if wasUnable && report.Problem == "" {
		machine.ableSince = now
	}
	machine.report = report

	if a.denyRenewal(state, node, now) {
		return Answer{}
	}

	machine.lastGrant = now
	// The machine may now run its groups again, so a pending fencing result would prove nothing.
	delete(a.fencing, node)
	delete(a.poweredOffAt, node)
	a.handleFenceReports(report.Fences, now)

	return a.answer(state, node, now)
}

// answer builds the answer for a machine whose lease has just been renewed. It also records the
// epochs that the machine has reported as ended.
func (a *Arbiter) answer(state *cluster.State, node uint64, now time.Duration) Answer {
	answer := Answer{For: state.BaseLease(), Fences: a.devices(state, node)}
	var seen *cluster.Runners // computed on first use
	for i := range state.Failover {
		group := &state.Failover[i]
		holds := group.Holder == node
		mayRun := !group.Deleted && state.MayRun(group, node)
		if !holds && !mayRun {
			continue
		}

		if group.Spec.Storage != config.StorageShared {
			answer.Watchdog = true
		}

		if holds {
			if report, ok := a.LastReport(node, group.Spec.Name, group.Epoch); ok && report.State == Ended {
				a.endedEpochs[group.Spec.Name] = group.Epoch
			}
			answer.Groups = append(answer.Groups, a.orderFor(group))
			continue
		}

		if seen == nil {
			seen = a.Observe(state, now, time.Time{} /* wall */)
		}
		adopter := state.AdoptingNode(group, seen)
		adoptedElsewhere := adopter != 0 && adopter != node
		answer.Others = append(answer.Others, Other{
			Spec:      group.Spec,
			List:      group.ListRevision,
			Unproven:  group.Unproven(),
			Unmanaged: group.Unmanaged,
			Held:      group.AssignedRevision == group.ListRevision || adoptedElsewhere,
		})
	}
	return answer
}

// orderFor returns the order for a group's holder.
func (a *Arbiter) orderFor(group *cluster.FailoverGroup) Order {
	return Order{
		Spec:      group.Spec,
		Epoch:     group.Epoch,
		List:      group.ListRevision,
		Extension: group.LeaseExtension(),
		Unmanaged: group.Unmanaged,
		Reset:     group.WatchdogTimeout,
		Behind:    group.LastMark(),
		Retries:   group.Retries,
		Stop:      group.Ending && !group.Unmanaged,
		Over:      a.endedEpochs[group.Spec.Name] == group.Epoch,
	}
}

// Confirm handles an administrator's statement that a group is no longer running on its holder, and
// reports whether the statement is plausible. If it is, the holder may no longer run the group,
// even if the holder comes back in the meantime. epoch is the assignment of the group that the
// statement is about (cluster.FailoverGroup.Epoch).
func (a *Arbiter) Confirm(state *cluster.State, name string, epoch uint64, now time.Duration) bool {
	a.detectStall(now)
	group := state.FailoverGroup(name)
	if group == nil || !group.IsAssigned() || group.Epoch != epoch {
		return true // the state machine itself rejects the stale command
	}

	// A holder whose lease is still valid has responded recently, so it is unlikely to be off.
	if a.Observe(state, now, time.Time{} /* wall */).SilentFor(group.Holder) <= state.Lease(group) {
		return false
	}

	a.endedEpochs[name] = epoch
	return true
}

// Plan returns the commands to propose now. It also issues the orders to fence silent holders,
// which go out with later answers. wall is the wall-clock time.
func (a *Arbiter) Plan(state *cluster.State, now time.Duration, wall time.Time) []cluster.Command {
	a.detectStall(now)
	seen := a.Observe(state, now, wall)
	a.fenceSilentHolders(state, seen, now)

	commands := a.acknowledgments(state)
	for _, plan := range state.PlanGroups(seen) {
		if plan.Command == nil {
			continue
		}

		if ended := plan.Command.GroupEnded; ended != nil {
			// One of two nodes may have kept its groups while this arbiter was stalled (see
			// LeaseHolder.KeepLeases), so the time until they expire counts from the stall's end.
			expiry, _ := state.Expiry(state.FailoverGroup(ended.Name))
			stalledRecently := now-a.stallEndedAt <= expiry
			mayStillRun := len(state.Nodes) == 2 && stalledRecently
			if ended.How == cluster.EndingExpired && mayStillRun {
				continue
			}
			// The holder's lease must not be renewed while the command is in flight.
			a.endedEpochs[ended.Name] = ended.Epoch
		}
		commands = append(commands, *plan.Command)
	}
	return commands
}

// fenceSilentHolders orders the fencing of the machines that have been silent for longer than the
// lease of a group that they hold.
func (a *Arbiter) fenceSilentHolders(state *cluster.State, seen *cluster.Runners, now time.Duration) {
	for i := range state.Failover {
		group := &state.Failover[i]
		holder := state.Node(group.Holder)
		fenceable := holder != nil && holder.Fence.PowersOff()
		if !fenceable || group.Shared || group.Unmanaged {
			continue
		}

		_, off := a.poweredOffAt[group.Holder]
		if !off && seen.SilentFor(group.Holder) > state.Lease(group) {
			a.fence(group.Holder, now, state.BaseLease())
		}
	}
}

// acknowledgments returns the commands that record what the holders have acknowledged: that they
// manage a group, or that the copies of its data have caught up.
func (a *Arbiter) acknowledgments(state *cluster.State) []cluster.Command {
	var commands []cluster.Command
	for i := range state.Failover {
		group := &state.Failover[i]
		report, reported := a.LastReport(group.Holder, group.Spec.Name, group.Epoch)

		// Found means that the group ran on the holder without a lease. The cluster relies on the
		// lease only once the holder reports that it manages the current list of resources.
		managesCurrentList := reported && report.List == group.ListRevision && !report.Unmanaged
		if group.Found && managesCurrentList {
			commands = append(commands, cluster.Command{AssignGroup: &cluster.AssignGroup{
				Name:            group.Spec.Name,
				Epoch:           group.Epoch,
				List:            group.ListRevision,
				WatchdogTimeout: a.nodes[group.Holder].report.Reset,
				Acknowledged:    true,
			}})
		}

		// Each outdated copy has a sequence number, its mark, and CaughtUp covers all marks up to
		// its value. The first mark is the lowest, so it shows whether any copy is covered.
		clearsMark := report.CaughtUp > 0 && len(group.Behind) > 0 && group.Behind[0].Mark <= report.CaughtUp
		if clearsMark {
			copies := &cluster.SetCopies{Name: group.Spec.Name, Epoch: group.Epoch, CaughtUp: report.CaughtUp}
			commands = append(commands, cluster.Command{SetCopies: copies})
		}
	}
	return commands
}

// Observe returns the observations that cluster.State.PlanGroups needs. wall is the wall-clock
// time, which only failback and the expiry of failures depend on.
func (a *Arbiter) Observe(state *cluster.State, now time.Duration, wall time.Time) *cluster.Runners {
	runners := &cluster.Runners{
		Now:            wall,
		Nodes:          make(map[uint64]cluster.Runner),
		UnknownSilence: now - a.termBeganAt,
		Off:            make(map[uint64]bool),
		FenceProgress:  make(map[uint64]string),
		FenceProblems:  make(map[uint64]string),
	}

	for number, machine := range a.nodes {
		runners.Nodes[number] = machine.observe(now, wall)
		if why := a.FenceProblem(number); why != "" {
			runners.FenceProblems[number] = why
		}
	}

	for number := range a.poweredOffAt {
		runners.Off[number] = true
	}

	for number, attempt := range a.fencing {
		switch {
		case attempt.hasOrder():
			runners.FenceProgress[number] = "node " + state.NodeName(attempt.executor) + " is fencing it"
		case attempt.problem != "":
			runners.FenceProgress[number] = "fencing failed: " + attempt.problem
		default:
			runners.FenceProgress[number] = "no node can use its fencing device yet"
		}
	}
	return runners
}

// observe returns the machine's part of Arbiter.Observe.
func (n *nodeState) observe(now time.Duration, wall time.Time) cluster.Runner {
	runner := cluster.Runner{
		Silence:         now - n.lastGrant,
		Problem:         n.report.Problem,
		Detached:        n.report.Detached,
		Since:           wall.Add(n.ableSince - now), // ableSince on the wall clock
		WatchdogTimeout: n.report.Reset,
		Ended:           make(map[string]cluster.RunResult),
		Probes:          make(map[string]cluster.ProbeResult),
	}

	for _, probe := range n.report.Probes {
		runner.Probes[probe.Name] = cluster.ProbeResult{
			List:            probe.List,
			ActiveResources: probe.Runs,
			First:           probe.First,
			Problem:         probe.Problem,
			Obstacle:        probe.UnfitReason,
		}
	}

	for _, group := range n.report.Groups {
		// A hang may get the machine reset, so it counts only once the volumes and groups that
		// depend on the machine are known.
		if group.Hangs && n.dependentsKnown {
			runner.HungEpochs = append(runner.HungEpochs, group.Epoch)
			runner.NeededBy = n.dependents
		}
		if group.State == Ended {
			runner.Ended[group.Name] = cluster.RunResult{Epoch: group.Epoch, Failure: group.Problem}
		}
	}
	return runner
}

// WatchdogProblem returns a node's explanation of why it has no watchdog.
func (a *Arbiter) WatchdogProblem(node uint64) string {
	if machine := a.nodes[node]; machine != nil {
		return machine.report.WatchdogProblem
	}
	return ""
}

// DRBD returns what a node last reported about a DRBD resource.
func (a *Arbiter) DRBD(node uint64, resource string) (api.DRBDStatus, bool) {
	if machine := a.nodes[node]; machine != nil {
		for _, status := range machine.report.DRBD {
			if status.Resource == resource {
				return status, true
			}
		}
	}
	return api.DRBDStatus{}, false
}

// LastReport returns what a node's last lease request said about the named group. It returns false
// unless that request mentioned the given epoch, which identifies one assignment of the group.
func (a *Arbiter) LastReport(node uint64, name string, epoch uint64) (GroupReport, bool) {
	if machine := a.nodes[node]; machine != nil {
		for _, report := range machine.report.Groups {
			if report.Name == name && report.Epoch == epoch {
				return report, true
			}
		}
	}
	return GroupReport{}, false
}
