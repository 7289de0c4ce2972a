package failover

import (
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Arbiter answers the machines that ask whether they may run their groups. It is for the leader of
// the cluster's own group; Begin must be called each time that a node becomes that. It is not safe
// for concurrent use. All its times are of one clock that never steps.
type Arbiter struct {
	began time.Duration
	last  time.Duration // when it was asked something last
	woke  time.Duration // when it was deaf last
	nodes map[uint64]*asker
	// over are the epochs that have ended, by the groups' names, as far as this leader has decided
	// so itself: nobody may run them, although the state may not say so yet.
	over map[string]uint64

	// term is that of this node's leadership, and orders counts the fencing orders of it.
	term    uint64
	orders  uint64
	fencing map[uint64]*fencing
	// off are the machines that were turned off and not heard of since, with the time.
	off map[uint64]time.Duration
}

// asker is what is known of a machine.
type asker struct {
	heard  time.Duration // when it got its last permission
	report Report
	able   time.Duration // since when it has been able to run groups
	ghost  bool          // it asks although it was turned off
	former []string      // boots before the present one
	// needed is as Arbiter.Needed has said, if weighed.
	needed  []string
	weighed bool
}

// maxFormer is how many boots of a machine are remembered.
const maxFormer = 8

// Begin forgets everything: this node leads from now on, in a term of its own.
func (a *Arbiter) Begin(term uint64, now time.Duration) {
	*a = Arbiter{
		began: now, last: now, nodes: make(map[uint64]*asker), over: make(map[string]uint64),
		term: term, fencing: make(map[uint64]*fencing), off: make(map[uint64]time.Duration),
	}
}

// deaf is how long nobody may have asked anything before this node takes it that it stood still
// itself: its own question, what to propose, comes more often.
const deaf = time.Second

// Leaderless is how long one of two nodes must not have heard the other before it may let its
// groups run on without a leader (Tenant.Keep). By then an arbiter at either node has been deaf, as
// it had no lease, and counts anew when it has one again.
func Leaderless(lease time.Duration) time.Duration { return (deaf + lease) * 11 / 10 }

// listen takes note that this node is awake. While it was not it could hear nobody, and nobody was
// silent: if all machines stood still together, the others have to stop what they have first.
func (a *Arbiter) listen(now time.Duration) {
	if gap := now - a.last; gap > deaf {
		a.began, a.woke = a.began+gap, now
		for _, n := range a.nodes {
			n.heard += gap
		}
	}
	a.last = now
}

// Ask answers a machine. The caller must make sure that it still leads, under a lease, after Ask
// has returned and before the answer leaves.
func (a *Arbiter) Ask(s *cluster.State, node uint64, now time.Duration, r Report) Answer {
	a.listen(now)
	n := a.nodes[node]
	if n == nil {
		n = &asker{heard: a.began, report: Report{Boot: r.Boot, Problem: "new"}}
		a.nodes[node] = n
	}
	if slices.Contains(n.former, r.Boot) {
		if at, off := a.off[node]; off && now-at > ghostAfter {
			n.ghost, n.report.Problem = true, "it was said to be off, and went on: its fencing device turns another machine off. Set that right, and restart this one"
		}
		return Answer{} // it was under way for longer than the machine took to start again
	}
	if r.Boot != n.report.Boot {
		n.former = append(n.former, n.report.Boot)
		n.former = n.former[max(0, len(n.former)-maxFormer):]
	}
	if r.Problem == "" && (n.report.Problem != "" || now-n.heard > s.HoldTime()/2) {
		n.able = now
	}
	if n.report = r; a.givenUp(s, node, now) {
		return Answer{}
	}
	n.heard = now
	delete(a.fencing, node) // from here on it may run its groups again: that it will be off says nothing
	delete(a.off, node)
	a.fenced(r.Fences, now)
	answer := Answer{For: s.HoldTime(), Fences: a.devices(s, node)}
	var seen *cluster.Runners
	for i := range s.Failover {
		g := &s.Failover[i]
		may := !g.Deleted && s.MayRun(g, node)
		answer.Watchdog = answer.Watchdog || g.Spec.Storage != config.StorageShared && (may || g.Holder == node)
		if g.Holder != node {
			if !may {
				continue
			}
			if seen == nil {
				seen = a.Seen(s, now, time.Time{})
			}
			there := s.Finder(g, seen)
			answer.Others = append(answer.Others, Other{Spec: g.Spec, List: g.List, Held: g.Given == g.List || there != 0 && there != node})
			continue
		}
		if said, ok := a.Report(node, g.Spec.Name, g.Epoch); ok && said.State == Ended {
			a.over[g.Spec.Name] = g.Epoch
		}
		answer.Groups = append(answer.Groups, Order{Spec: g.Spec, Epoch: g.Epoch, Reset: g.Reset, Behind: g.LastMark(), Retries: g.Retries, Stop: g.Ending, Over: a.over[g.Spec.Name] == g.Epoch})
	}
	return answer
}

// Confirm takes a person's word that a group does not run on its holder any more. It reports
// whether that can be true; from then on the holder may not run it, should it come back meanwhile.
func (a *Arbiter) Confirm(s *cluster.State, name string, epoch uint64, now time.Duration) bool {
	a.listen(now)
	g := s.FailoverGroup(name)
	if g == nil || g.Holder == 0 || g.Epoch != epoch {
		return true // that it is too late says the state itself
	}
	if a.Seen(s, now, time.Time{}).SilentFor(g.Holder) <= s.HoldTime() {
		return false
	}
	a.over[name] = epoch
	return true
}

// Plan returns what is to be proposed now. wall is the wall clock.
func (a *Arbiter) Plan(s *cluster.State, now time.Duration, wall time.Time) []cluster.Command {
	a.listen(now)
	var commands []cluster.Command
	seen := a.Seen(s, now, wall)
	for i := range s.Failover {
		g := &s.Failover[i]
		holder := s.Node(g.Holder)
		_, off := a.off[g.Holder]
		if holder != nil && holder.Fence.TurnsOff() && !g.Shared && !off && seen.SilentFor(g.Holder) > s.HoldTime() {
			a.fence(g.Holder, now, s.HoldTime())
		}
	}
	for i := range s.Failover {
		g := &s.Failover[i]
		said, heard := a.Report(g.Holder, g.Spec.Name, g.Epoch)
		if heard && g.Found {
			commands = append(commands, cluster.Command{AssignGroup: &cluster.AssignGroup{Name: g.Spec.Name, Epoch: g.Epoch, Heard: true}})
		}
		if said.Whole > 0 && len(g.Behind) > 0 && g.Behind[0].Mark <= said.Whole {
			commands = append(commands, cluster.Command{SetCopies: &cluster.SetCopies{Name: g.Spec.Name, Epoch: g.Epoch, Whole: said.Whole}})
		}
	}
	for _, p := range s.PlanGroups(seen) {
		if p.Command == nil {
			continue
		}
		if e := p.Command.GroupEnded; e != nil {
			if wait, _ := s.Expiry(s.FailoverGroup(e.Name)); e.How == cluster.EndingExpired && len(s.Nodes) == 2 && now-a.woke <= wait {
				continue // see Leaderless
			}
			a.over[e.Name] = e.Epoch
		}
		commands = append(commands, *p.Command)
	}
	return commands
}

// Seen returns what cluster.State.PlanGroups needs to know.
func (a *Arbiter) Seen(s *cluster.State, now time.Duration, wall time.Time) *cluster.Runners {
	r := &cluster.Runners{Now: wall, Nodes: make(map[uint64]cluster.Runner), Unheard: now - a.began, Off: make(map[uint64]bool), Fencing: make(map[uint64]string), Unfenced: make(map[uint64]string)}
	for number, n := range a.nodes {
		seen := cluster.Runner{Silent: now - n.heard, Problem: n.report.Problem, Since: wall.Add(n.able - now), Reset: n.report.Reset, Ended: make(map[string]cluster.RunEnded), Looked: make(map[string]cluster.RunFound)}
		for _, l := range n.report.Looked {
			seen.Looked[l.Name] = cluster.RunFound{List: l.List, Runs: l.Runs, First: l.First, Problem: l.Problem, Unfit: l.Unfit}
		}
		for _, g := range n.report.Groups {
			if g.Hangs && n.weighed {
				seen.Hanging, seen.Needed = append(seen.Hanging, g.Epoch), n.needed
			}
			if g.State == Ended {
				seen.Ended[g.Name] = cluster.RunEnded{Epoch: g.Epoch, Failure: g.Problem}
			}
		}
		r.Nodes[number] = seen
		if why := a.FenceProblem(number); why != "" {
			r.Unfenced[number] = why
		}
	}
	for number := range a.off {
		r.Off[number] = true
	}
	for number, f := range a.fencing {
		switch {
		case f.order != "":
			r.Fencing[number] = "node " + s.NodeName(f.by) + " is having it turned off"
		case f.problem != "":
			r.Fencing[number] = "its fencing device did not turn it off: " + f.problem
		default:
			r.Fencing[number] = "no node can use its fencing device yet"
		}
	}
	return r
}

// Unguarded is why a node has no watchdog, as it says.
func (a *Arbiter) Unguarded(node uint64) string {
	if n := a.nodes[node]; n != nil {
		return n.report.Unguarded
	}
	return ""
}

// Report returns what a node said of a group, if it has said anything of that epoch.
func (a *Arbiter) Report(node uint64, name string, epoch uint64) (GroupReport, bool) {
	if n := a.nodes[node]; n != nil {
		if i := slices.IndexFunc(n.report.Groups, func(g GroupReport) bool { return g.Name == name && g.Epoch == epoch }); i >= 0 {
			return n.report.Groups[i], true
		}
	}
	return GroupReport{}, false
}
