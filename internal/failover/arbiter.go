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
	began     time.Duration
	last      time.Duration // time of the last call
	lastStall time.Duration // when the last stall ended
	nodes     map[uint64]*nodeState
	// endedEpochs maps a group's name to the epoch that this leader has declared ended. No node may
	// run the group in that epoch, even if the cluster state does not reflect that yet.
	endedEpochs map[string]uint64

	// term is this node's leadership term, and orders counts the fencing orders issued in it.
	term    uint64
	orders  uint64
	fencing map[uint64]*fencing
	// off maps each machine that was powered off, and has not reported since, to the time of the
	// power-off.
	off map[uint64]time.Duration
}

// nodeState is the arbiter's record of a machine.
type nodeState struct {
	lastGrant   time.Duration // when its lease was last renewed
	report      Report
	ableSince   time.Duration // when it last became able to run groups
	ghost       bool          // it still sends requests although it was reported as powered off
	formerBoots []string      // earlier boot IDs
	// dependents is the list passed to Arbiter.SetDependents. It is valid if assessed is set.
	dependents []string
	assessed   bool
}

// maxFormer is the number of earlier boot IDs that are remembered per machine.
const maxFormer = 8

// Begin resets the arbiter at the start of a new leadership term.
func (a *Arbiter) Begin(term uint64, now time.Duration) {
	*a = Arbiter{
		began: now, last: now, nodes: make(map[uint64]*nodeState), endedEpochs: make(map[string]uint64),
		term: term, fencing: make(map[uint64]*fencing), off: make(map[uint64]time.Duration),
	}
}

// stallThreshold is the gap between calls after which the arbiter assumes that its own node was
// stalled. The node calls Plan more often than this.
const stallThreshold = time.Second

// Leaderless returns how long a node of a pair must have been out of contact with the other node
// before it may keep its groups running without a leader (LeaseHolder.Keep). By then any arbiter on
// either node has been without a leader lease for long enough to detect a stall, so it restarts its
// timers when it regains the lease.
func Leaderless(lease time.Duration) time.Duration { return (stallThreshold + lease) * 11 / 10 }

// detectStall checks whether this node has been stalled since the last call. A stalled node cannot
// receive requests, so the stall does not count toward the time that other machines have been
// silent. If all machines were stalled together, the others still need time to stop their groups.
func (a *Arbiter) detectStall(now time.Duration) {
	if gap := now - a.last; gap > stallThreshold {
		a.began = a.began + gap
		a.lastStall = now
		for _, n := range a.nodes {
			n.lastGrant += gap
		}
	}
	a.last = now
}

// Ask answers a machine's lease request. After Ask returns and before the answer is sent, the
// caller must verify that it still holds the leader lease.
func (a *Arbiter) Ask(s *cluster.State, node uint64, now time.Duration, r Report) Answer {
	a.detectStall(now)
	n := a.nodes[node]
	if n == nil {
		n = &nodeState{lastGrant: a.began, report: Report{Boot: r.Boot, Problem: "new"}}
		a.nodes[node] = n
	}
	if slices.Contains(n.formerBoots, r.Boot) {
		if at, off := a.off[node]; off && now-at > ghostAfter {
			n.ghost = true
			n.report.Problem = "the node kept running after it was reported as fenced, so its fencing device must control a different machine. Correct the fencing configuration and reboot the node"
		}
		return Answer{} // a delayed request from before the machine rebooted
	}
	if r.Boot != n.report.Boot {
		n.formerBoots = append(n.formerBoots, n.report.Boot)
		n.formerBoots = n.formerBoots[max(0, len(n.formerBoots)-maxFormer):]
	}
	if r.Problem == "" && (n.report.Problem != "" || now-n.lastGrant > s.BaseLease()/2) {
		n.ableSince = now
	}
	n.report = r
	if a.denyRenewal(s, node, now) {
		return Answer{}
	}
	n.lastGrant = now
	delete(a.fencing, node) // the machine may now run its groups again, so a pending fencing result would prove nothing
	delete(a.off, node)
	a.handleFenceReports(r.Fences, now)
	answer := Answer{For: s.BaseLease(), Fences: a.devices(s, node)}
	var seen *cluster.Runners
	for i := range s.Failover {
		g := &s.Failover[i]
		may := !g.Deleted && s.MayRun(g, node)
		answer.Watchdog = answer.Watchdog || (g.Spec.Storage != config.StorageShared && (may || g.Holder == node))
		if g.Holder != node {
			if !may {
				continue
			}
			if seen == nil {
				seen = a.Observe(s, now, time.Time{})
			}
			there := s.AdoptingNode(g, seen)
			answer.Others = append(answer.Others, Other{Spec: g.Spec, List: g.ListRevision, Unproven: g.Unproven(), Unmanaged: g.Unmanaged, Held: g.AssignedRevision == g.ListRevision || (there != 0 && there != node)})
			continue
		}
		if said, ok := a.Report(node, g.Spec.Name, g.Epoch); ok && said.State == Ended {
			a.endedEpochs[g.Spec.Name] = g.Epoch
		}
		answer.Groups = append(answer.Groups, Order{
			Spec: g.Spec, Epoch: g.Epoch, List: g.ListRevision, Extension: g.Extension(), Unmanaged: g.Unmanaged, Reset: g.WatchdogTimeout,
			Behind: g.LastMark(), Retries: g.Retries, Stop: g.Ending && !g.Unmanaged, Over: a.endedEpochs[g.Spec.Name] == g.Epoch,
		})
	}
	return answer
}

// Confirm handles an administrator's statement that a group is no longer running on its holder, and
// reports whether the statement is plausible. If it is, the holder may no longer run the group,
// even if the holder comes back in the meantime.
func (a *Arbiter) Confirm(s *cluster.State, name string, epoch uint64, now time.Duration) bool {
	a.detectStall(now)
	g := s.FailoverGroup(name)
	if g == nil || g.Holder == 0 || g.Epoch != epoch {
		return true // the state machine itself rejects the stale command
	}
	if a.Observe(s, now, time.Time{}).SilentFor(g.Holder) <= s.Lease(g) {
		return false
	}
	a.endedEpochs[name] = epoch
	return true
}

// Plan returns the commands to propose now. wall is the wall-clock time.
func (a *Arbiter) Plan(s *cluster.State, now time.Duration, wall time.Time) []cluster.Command {
	a.detectStall(now)
	var commands []cluster.Command
	seen := a.Observe(s, now, wall)
	for i := range s.Failover {
		g := &s.Failover[i]
		holder := s.Node(g.Holder)
		_, off := a.off[g.Holder]
		if holder != nil && holder.Fence.PowersOff() && !g.Shared && !g.Unmanaged && !off && seen.SilentFor(g.Holder) > s.Lease(g) {
			a.fence(g.Holder, now, s.BaseLease())
		}
	}
	for i := range s.Failover {
		g := &s.Failover[i]
		said, heard := a.Report(g.Holder, g.Spec.Name, g.Epoch)
		if heard && g.Found && said.List == g.ListRevision && !said.Unmanaged {
			commands = append(commands, cluster.Command{AssignGroup: &cluster.AssignGroup{Name: g.Spec.Name, Epoch: g.Epoch, List: g.ListRevision, WatchdogTimeout: a.nodes[g.Holder].report.Reset, Acknowledged: true}})
		}
		if said.CaughtUp > 0 && len(g.Behind) > 0 && g.Behind[0].Mark <= said.CaughtUp {
			commands = append(commands, cluster.Command{SetCopies: &cluster.SetCopies{Name: g.Spec.Name, Epoch: g.Epoch, CaughtUp: said.CaughtUp}})
		}
	}
	for _, p := range s.PlanGroups(seen) {
		if p.Command == nil {
			continue
		}
		if e := p.Command.GroupEnded; e != nil {
			if wait, _ := s.Expiry(s.FailoverGroup(e.Name)); e.How == cluster.EndingExpired && len(s.Nodes) == 2 && now-a.lastStall <= wait {
				continue // see Leaderless
			}
			a.endedEpochs[e.Name] = e.Epoch
		}
		commands = append(commands, *p.Command)
	}
	return commands
}

// Observe returns the observations that cluster.State.PlanGroups needs.
func (a *Arbiter) Observe(s *cluster.State, now time.Duration, wall time.Time) *cluster.Runners {
	r := &cluster.Runners{Now: wall, Nodes: make(map[uint64]cluster.Runner), UnknownSilence: now - a.began, Off: make(map[uint64]bool), FenceProgress: make(map[uint64]string), FenceProblems: make(map[uint64]string)}
	for number, n := range a.nodes {
		seen := cluster.Runner{Silence: now - n.lastGrant, Problem: n.report.Problem, Detached: n.report.Detached, Since: wall.Add(n.ableSince - now), WatchdogTimeout: n.report.Reset, Ended: make(map[string]cluster.RunResult), Probes: make(map[string]cluster.ProbeResult)}
		for _, l := range n.report.Probes {
			seen.Probes[l.Name] = cluster.ProbeResult{List: l.List, ActiveResources: l.Runs, First: l.First, Problem: l.Problem, Obstacle: l.UnfitReason}
		}
		for _, g := range n.report.Groups {
			if g.Hangs && n.assessed {
				seen.HungEpochs = append(seen.HungEpochs, g.Epoch)
				seen.NeededBy = n.dependents
			}
			if g.State == Ended {
				seen.Ended[g.Name] = cluster.RunResult{Epoch: g.Epoch, Failure: g.Problem}
			}
		}
		r.Nodes[number] = seen
		if why := a.FenceProblem(number); why != "" {
			r.FenceProblems[number] = why
		}
	}
	for number := range a.off {
		r.Off[number] = true
	}
	for number, f := range a.fencing {
		switch {
		case f.order != "":
			r.FenceProgress[number] = "node " + s.NodeName(f.by) + " is fencing it"
		case f.problem != "":
			r.FenceProgress[number] = "fencing failed: " + f.problem
		default:
			r.FenceProgress[number] = "no node can use its fencing device yet"
		}
	}
	return r
}

// WatchdogProblem returns a node's explanation of why it has no watchdog.
func (a *Arbiter) WatchdogProblem(node uint64) string {
	if n := a.nodes[node]; n != nil {
		return n.report.WatchdogProblem
	}
	return ""
}

// DRBD returns what a node last reported about a DRBD resource.
func (a *Arbiter) DRBD(node uint64, resource string) (api.DRBDStatus, bool) {
	if n := a.nodes[node]; n != nil {
		if i := slices.IndexFunc(n.report.DRBD, func(d api.DRBDStatus) bool { return d.Resource == resource }); i >= 0 {
			return n.report.DRBD[i], true
		}
	}
	return api.DRBDStatus{}, false
}

// Report returns a node's last report on a group, if it has reported on that epoch.
func (a *Arbiter) Report(node uint64, name string, epoch uint64) (GroupReport, bool) {
	if n := a.nodes[node]; n != nil {
		if i := slices.IndexFunc(n.report.Groups, func(g GroupReport) bool { return g.Name == name && g.Epoch == epoch }); i >= 0 {
			return n.report.Groups[i], true
		}
	}
	return GroupReport{}, false
}
