package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
)

// Runners is what the cluster's leader sees of those that run failover groups, one on each node.
type Runners struct {
	// Now is the wall clock, by which failures are forgotten.
	Now time.Time
	// Nodes are those that were ever heard of, by their numbers.
	Nodes map[uint64]Runner
	// Unheard is how long a node that is not among Nodes has certainly got no permission.
	Unheard time.Duration
	// Off are those whose machines were turned off since they were heard of last, and Fencing says
	// how far that is with others.
	Off     map[uint64]bool
	Fencing map[uint64]string
	// Unfenced says why no other node can use the fencing device of one, for those of which that is
	// known.
	Unfenced map[uint64]string
}

// Runner is what is seen of one.
type Runner struct {
	// Silent is for how long it has certainly got no permission.
	Silent time.Duration
	// Problem is why it cannot run anything, empty if it can; Since is since when it can.
	Problem string
	Since   time.Time
	// Reset is after what time its watchdog resets the machine; 0: there is none.
	Reset time.Duration
	// Ended are the groups that it was given and does not run any more, by their names.
	Ended map[string]RunEnded
	// Looked says what runs there of groups that it does not have, by their names, as far as it has
	// looked.
	Looked map[string]RunFound
	// Hanging are the epochs of the groups whose storage hangs there. If there are any, Needed
	// names the volumes and groups that could not go on without the machine.
	Hanging []uint64
	Needed  []string
}

// RunFound is what runs of a failover group on a node that does not have it.
type RunFound struct {
	List    uint64 // that it has looked for
	Runs    string // the resources; empty if none does
	First   int    // the place of the first of them on the list
	Problem string // why they cannot be stopped
	Unfit   string // why the group could not run there
}

// RunEnded is how a run of a failover group has ended.
type RunEnded struct {
	Epoch   uint64
	Failure string
}

// GroupPlan is what should be done with a failover group now, and why.
type GroupPlan struct {
	Command *Command // nil: nothing
	Why     string
	// Stuck: nothing will change by itself for long.
	Stuck bool
}

// holdMargin is for clocks that do not run alike, and for what is under way.
const holdMargin = time.Second

// HoldTime is for how long a node may run its failover groups after it has asked whether it may. It
// must outlast several elections.
func (s *State) HoldTime() time.Duration {
	const least, elections = 6 * time.Second, 12
	return max(least, elections*time.Duration(s.Timing.Tick)*time.Duration(s.Timing.Election))
}

// Expiry is how long a holder must have got no permission until its group certainly runs no more;
// false if no time does.
func (s *State) Expiry(g *FailoverGroup) (time.Duration, bool) {
	wait := s.HoldTime()
	if !g.Shared {
		if (g.Reset == 0 || g.Found) && !g.Spec.MayRunTwice {
			return 0, false
		}
		wait += g.Reset
	}
	return wait + wait/50 + holdMargin, true
}

// PlanGroups says what is to be done with each failover group. It is a function of the state and of
// what is seen, and so says as well what would be done if that were something else.
func (s *State) PlanGroups(r *Runners) []GroupPlan {
	plans := make([]GroupPlan, len(s.Failover))
	for i := range s.Failover {
		g := &s.Failover[i]
		plans[i] = s.planGroup(g, r)
		if c := plans[i].Command; c != nil && c.GroupEnded != nil && g.hangs(r) {
			c.GroupEnded.Failure = "its storage hung"
		}
	}
	return plans
}

// enableRunner starts what runs failover groups on a machine.
const enableRunner = "systemctl enable --now holdfast-groups"

func (r *Runners) node(number uint64) Runner {
	if n, ok := r.Nodes[number]; ok {
		return n
	}
	return Runner{Silent: r.Unheard, Problem: "nothing is heard of holdfast-groups.service there"}
}

func (s *State) planGroup(g *FailoverGroup, r *Runners) GroupPlan {
	name := g.Spec.Name
	if g.Holder == 0 {
		return s.giveGroup(g, r)
	}
	holder, on := r.node(g.Holder), s.NodeName(g.Holder)
	if ended, ok := holder.Ended[name]; ok && ended.Epoch == g.Epoch {
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingStopped, Failure: ended.Failure}}, Why: "it has stopped on node " + on}
	}
	if r.Off[g.Holder] {
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingFenced}}, Why: fmt.Sprintf("node %s was turned off", on)}
	}
	if holder.Silent > s.HoldTime() {
		wait, sure := s.Expiry(g)
		fencing := r.Fencing[g.Holder]
		if fencing != "" {
			fencing = "; " + fencing
		}
		switch {
		case !sure:
			unguarded := "has no watchdog"
			if g.Found {
				unguarded = "may not have heard that it has the group"
			}
			return GroupPlan{Stuck: true, Why: fmt.Sprintf("node %s does not answer, and %s: nobody can know whether %s still runs there%s. When that machine is certainly off: `holdfast group confirm-stopped %s --off %s`", on, unguarded, name, fencing, name, on)}
		case holder.Silent <= wait && g.hangs(r):
			return s.planHanging(g, r)
		case holder.Silent <= wait:
			return GroupPlan{Why: fmt.Sprintf("node %s does not answer: it must have stopped %s in %v%s", on, name, (wait - holder.Silent).Round(time.Second), fencing)}
		}
		return GroupPlan{Command: &Command{GroupEnded: &GroupEnded{Name: name, Epoch: g.Epoch, How: EndingExpired}}, Why: fmt.Sprintf("node %s cannot run it any more: its time is up", on)}
	}
	if g.hangs(r) {
		return s.planHanging(g, r)
	}
	if g.Ending {
		return GroupPlan{Why: "it is being stopped on node " + on}
	}
	if g.Spec.Stopped {
		return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: name, Epoch: g.Epoch, Why: "it is to be stopped"}}, Why: "it is to be stopped"}
	}
	stable := map[uint64]time.Time{}
	able, _ := s.ableRunners(g, r)
	for _, n := range able {
		stable[n] = r.Nodes[n].Since
	}
	p := s.Place(s.groupResource(g), Observed{Leader: g.Holder, Able: able, Stable: stable, Now: r.Now})
	if p.Leader == 0 {
		return GroupPlan{Why: p.Why}
	}
	return GroupPlan{Command: &Command{EndGroup: &EndGroup{Name: name, Epoch: g.Epoch, Next: p.Leader, Why: p.Why}}, Why: p.Why}
}

// giveGroup finds a node for a group that nobody has.
func (s *State) giveGroup(g *FailoverGroup, r *Runners) GroupPlan {
	if g.Spec.Stopped {
		return GroupPlan{Why: "it is stopped, as configured; `holdfast group start " + g.Spec.Name + "` starts it"}
	}
	able, problems := s.ableRunners(g, r)
	if len(able) == 0 {
		return GroupPlan{Stuck: true, Why: "no node can run it: " + strings.Join(problems, "; ")}
	}
	there, p := s.stray(g, r)
	if p != nil {
		return *p
	}
	if there != 0 && !slices.Contains(able, there) && g.Spec.Storage != config.StorageShared && !g.Spec.MayRunTwice {
		return GroupPlan{Stuck: true, Why: fmt.Sprintf("something of it runs on node %s, which cannot have it: stop that by hand, or mend this: %s", s.NodeName(there), strings.Join(problems, "; "))}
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
	why := "it is able to run it"
	if s.rank(resource, best) < len(g.Spec.Prefer) {
		why = "it is the most preferred one that is able to"
	}
	if best == g.Next {
		why = "it was meant to have it next"
	}
	if slices.Contains(able, there) {
		best, why = there, "it runs there already"
	}
	return GroupPlan{Command: &Command{AssignGroup: &AssignGroup{Name: g.Spec.Name, Epoch: g.Epoch, List: g.List, Node: best, Reset: r.Nodes[best].Reset, Found: best == there, Why: why}}, Why: "it goes to node " + s.NodeName(best) + ": " + why}
}

// stray finds out what runs of a group that nobody has: people have started it, or the machine has
// when it booted. It returns the node that may continue with that, 0 if nothing runs anywhere; or
// why the group cannot be given to any node yet.
func (s *State) stray(g *FailoverGroup, r *Runners) (there uint64, wait *GroupPlan) {
	name, untried := g.Spec.Name, g.Given != g.List
	there = s.Finder(g, r)
	for _, number := range s.groupResource(g).Members {
		n, node := r.node(number), s.NodeName(number)
		found, looked := n.Looked[name]
		looked = looked && found.List == g.List
		runs := looked && found.Runs != "" && number != there
		silent := n.Silent > s.HoldTime()/2 || n.Problem != ""
		switch {
		case g.Spec.MayRunTwice, silent && (g.Spec.Storage == config.StorageShared || !untried && !runs):
		case silent:
			return 0, &GroupPlan{Stuck: n.Silent > s.HoldTime(), Why: fmt.Sprintf("node %s does not say whether something of it runs there, such as its file system: on %s: `%s`, or say which nodes may run it, without that one: `holdfast group set %s --nodes NAMES`", node, node, enableRunner, name)}
		case untried && !looked:
			return 0, &GroupPlan{Why: fmt.Sprintf("node %s looks whether it runs there already", node)}
		case runs:
			return 0, &GroupPlan{Stuck: found.Problem != "", Why: strings.TrimSuffix(fmt.Sprintf("node %s has to stop what runs of it there, %s: %s", node, found.Runs, found.Problem), ": ")}
		}
	}
	return there, nil
}

// Finder is the node that may continue with what runs of a group although nobody has that yet: the
// one where the first of its resources runs, as that is what the others need; 0 if nothing runs.
func (s *State) Finder(g *FailoverGroup, r *Runners) uint64 {
	best, first := uint64(0), 0
	if g.Holder != 0 || g.Given == g.List {
		return 0
	}
	for _, number := range s.groupResource(g).Members {
		found, ok := r.node(number).Looked[g.Spec.Name]
		if ok && found.List == g.List && found.Runs != "" && (best == 0 || found.First < first) {
			best, first = number, found.First
		}
	}
	return best
}

// AbleFor are the nodes that could run a failover group now, best first.
func (s *State) AbleFor(g *FailoverGroup, r *Runners) []uint64 {
	able, _ := s.ableRunners(g, r)
	return s.Ranked(s.groupResource(g), able)
}

// Obstacles says why the other nodes of a failover group could not.
func (s *State) Obstacles(g *FailoverGroup, r *Runners) []string {
	_, problems := s.ableRunners(g, r)
	return problems
}

// groupsOn counts the failover groups of a node.
func (s *State) groupsOn(number uint64) int {
	count := 0
	for i := range s.Failover {
		if s.Failover[i].Holder == number {
			count++
		}
	}
	return count
}

// ableRunners are the nodes that could run a group now, sorted, and why others could not.
func (s *State) ableRunners(g *FailoverGroup, r *Runners) (able []uint64, problems []string) {
	var unheard []string
	for _, number := range s.groupResource(g).Members {
		n, name := r.node(number), s.NodeName(number)
		_, heard := r.Nodes[number]
		failure := slices.IndexFunc(g.Failures, func(f GroupFailure) bool { return f.Node == number && f.Counts(r.Now) })
		switch {
		case !heard:
			unheard = append(unheard, name)
		case n.Problem != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, n.Problem))
		case n.Silent > s.HoldTime()/2:
			problems = append(problems, fmt.Sprintf("node %s does not answer", name))
		case g.isBehind(number):
			problems = append(problems, fmt.Sprintf("the data on node %s lacks what was written last; it is made complete when it reaches the node that has it. If that is lost for good: `holdfast group accept-loss %s --on %s`", name, g.Spec.Name, name))
		case number != g.Holder && n.Looked[g.Spec.Name].Unfit != "":
			problems = append(problems, fmt.Sprintf("node %s: %s", name, n.Looked[g.Spec.Name].Unfit))
		case failure >= 0:
			f := &g.Failures[failure]
			problems = append(problems, fmt.Sprintf("it failed on node %s, which is tried again in %v, or with `holdfast group retry %s` at once (%s)", name, f.Time.Add(failureLife).Sub(r.Now).Round(time.Second), g.Spec.Name, f.Why))
		default:
			able = append(able, number)
		}
	}
	if len(unheard) > 0 {
		problems = append(problems, fmt.Sprintf("nothing is heard of holdfast-groups.service; on %s: `%s`", strings.Join(unheard, " and "), enableRunner))
	}
	return able, problems
}

// MayRun reports whether a failover group may be given to a node.
func (s *State) MayRun(g *FailoverGroup, node uint64) bool {
	return slices.Contains(s.groupResource(g).Members, node)
}

// groupResource returns a failover group as Place sees it: its members are the nodes that may run
// it.
func (s *State) groupResource(g *FailoverGroup) *Resource {
	var members []uint64
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Role == RoleData && (len(g.Spec.Nodes) == 0 || slices.Contains(g.Spec.Nodes, n.Name)) {
			members = append(members, n.Number)
		}
	}
	slices.Sort(members)
	return &Resource{Group: &Group{Members: members, Led: g.Holder}, Name: g.Spec.Name, Nodes: g.Spec.Nodes, Prefer: g.Spec.Prefer, Failback: g.Spec.Failback}
}

// SilentFor is for how long a node has certainly got no permission.
func (r *Runners) SilentFor(number uint64) time.Duration { return r.node(number).Silent }

// runs reports whether there is a node but one that can run something.
func (s *State) runs(r *Runners, but uint64) bool {
	for number, n := range r.Nodes {
		if number != but && n.Silent <= s.HoldTime()/2 && n.Problem == "" {
			return true
		}
	}
	return false
}

// Foresee says what would happen to a failover group if nodes were lost now, step by step. It goes
// through what the leader would do, as if each holder did what it is told.
func (s *State) Foresee(name string, r *Runners, without []string) []string {
	next := s.clone()
	seen := Runners{Now: r.Now, Unheard: r.Unheard, Nodes: maps.Clone(r.Nodes)}
	var steps []string
	g := next.FailoverGroup(name)
	for _, w := range without {
		lost := next.NodeNamed(w)
		if lost == nil {
			continue
		}
		n := seen.Nodes[lost.Number]
		n.Silent, n.Problem = next.HoldTime()+holdMargin, ""
		wait, sure := next.Expiry(g)
		if why := r.Unfenced[lost.Number]; why != "" && lost.Fence.TurnsOff() && g.Holder == lost.Number && !g.Shared {
			steps = append(steps, fmt.Sprintf("no other node can use the fencing device of node %s: %s", w, why))
		}
		switch {
		case g.Holder != lost.Number:
		case lost.Fence.TurnsOff() && !g.Shared && r.Unfenced[lost.Number] == "" && next.runs(&seen, lost.Number):
			steps = append(steps, fmt.Sprintf("after %v without an answer another node has the machine of node %s turned off", next.HoldTime(), w))
			seen.Off = map[uint64]bool{lost.Number: true}
		case sure:
			steps = append(steps, fmt.Sprintf("after %v without an answer node %s has certainly stopped it", wait.Round(time.Second), w))
			n.Silent = wait + holdMargin
		}
		seen.Nodes[lost.Number] = n
	}
	const most = 8 // more steps than any movement has
	for range most {
		p := next.planGroup(g, &seen)
		if p.Command == nil {
			return append(steps, p.Why)
		}
		switch cmd := p.Command; {
		case cmd.AssignGroup != nil:
			steps = append(steps, fmt.Sprintf("it starts on node %s: %s", next.NodeName(cmd.AssignGroup.Node), p.Why))
			return steps
		case cmd.EndGroup != nil:
			steps = append(steps, "it stops on node "+next.NodeName(g.Holder)+": "+p.Why)
			g.Holder, g.Next = 0, cmd.EndGroup.Next
		default:
			g.Holder = 0
		}
	}
	return steps
}
