package report

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
)

// WhatIf predicts what happens if the given nodes fail at once. Like Safety, it does not count on a
// replica that is far behind.
func WhatIf(s *api.Status, without []string) api.WhatIf {
	l := loss{s, without}
	w := api.WhatIf{Without: without, Volumes: []api.Outcome{}, Groups: []api.Outcome{}}
	for i := range s.Volumes {
		o := l.volume(&s.Volumes[i])
		o.Name = s.Volumes[i].Name
		w.Volumes = append(w.Volumes, o)
	}
	for i := range s.Groups {
		o := l.group(&s.Groups[i])
		o.Name = s.Groups[i].Name
		w.Groups = append(w.Groups, o)
	}
	return w
}

// Tolerance returns how many more failures the cluster can take. It returns nil if nothing is
// running, or if the state of a volume or group is unknown or down.
func Tolerance(s *api.Status) *api.Tolerance {
	now := WhatIf(s, nil)
	all := slices.Concat(now.Volumes, now.Groups)
	if s.Verdict.Severity == api.SeverityDown || slices.ContainsFunc(all, func(o api.Outcome) bool { return o.Fate != api.FateUnaffected }) {
		return nil
	}
	var names []string
	zones := map[string][]string{}
	for _, n := range s.Nodes {
		names = append(names, n.Name)
		zones[n.Zone] = append(zones[n.Zone], n.Name)
	}
	if !stops(s, names) {
		return nil
	}
	t := &api.Tolerance{Zone: len(zones) > 1 && zones[""] == nil}
	for !anyStops(s, nil, names, t.Nodes+1) {
		t.Nodes++
	}
	for _, nodes := range zones {
		t.Zone = t.Zone && !stops(s, nodes)
	}
	return t
}

// anyStops reports whether something stops without the lost nodes and some count of the others.
func anyStops(s *api.Status, lost, others []string, count int) bool {
	if count == 0 {
		return stops(s, lost)
	}
	for i, name := range others {
		if anyStops(s, append(lost, name), others[i+1:], count-1) {
			return true
		}
	}
	return false
}

func stops(s *api.Status, lost []string) bool {
	l := loss{s, lost}
	return slices.ContainsFunc(s.Volumes, func(v api.VolumeStatus) bool { return l.volume(&v).Fate == api.FateStops }) ||
		slices.ContainsFunc(s.Groups, func(g api.GroupStatus) bool { return l.group(&g).Fate == api.FateStops })
}

// loss is a cluster with some nodes assumed to have failed.
type loss struct {
	*api.Status
	nodes []string
}

func (l loss) has(node string) bool { return slices.Contains(l.nodes, node) }

// alone reports whether one node of a pair survives and can continue without the other.
func (l loss) alone() bool {
	return l.Quorum.Pair && slices.ContainsFunc(l.Nodes, func(n api.NodeStatus) bool {
		return !l.has(n.Name) && responds(n.State) && !slices.ContainsFunc(n.Faults, func(f api.Fault) bool { return f.Kind == api.FaultPairUnready })
	})
}

func responds(s api.NodeState) bool { return s == api.NodeSelf || s == api.NodeAnswers }

func outcome(fate api.Fate, text string) api.Outcome { return api.Outcome{Fate: fate, Text: text} }

var unaffected = outcome(api.FateUnaffected, "is not affected")

func (l loss) volume(v *api.VolumeStatus) api.Outcome {
	if !v.Serving || v.Down {
		return outcome(api.FateUnknown, "is not known to be served now")
	}
	if g := l.GroupOf(v); g != nil {
		return l.group(g)
	}
	voters, votes, hit := 0, 0, false
	var copies, successors []string
	for i := range v.Replicas {
		r := &v.Replicas[i]
		if r.Learner {
			continue
		}
		voters++
		switch {
		case !counts(r):
		case l.has(r.Node):
			hit = true
		case r.Witness:
			votes++
		case !v.OneCopy || r.Node == v.Leader:
			votes++
			copies = append(copies, r.Node)
			if !unable(r) {
				successors = append(successors, r.Node)
			}
		}
	}
	fenced := votes <= voters/2
	switch {
	case !hit:
		return unaffected
	case len(copies) == 0:
		return outcome(api.FateStops, "stops until a node returns, because no other node has its newest data")
	case fenced && !l.alone():
		return outcome(api.FateStops, "stops until a node returns, because too few nodes are left for a majority")
	case !l.has(v.Leader) && fenced:
		return outcome(api.FateContinues, "pauses until node "+v.Leader+" has fenced the other node, and continues with one copy")
	case !l.has(v.Leader):
		return outcome(api.FateContinues, "continues on node "+v.Leader+copiesLeft(copies))
	}
	if f := v.FaultAt(api.FaultNoSuccessor, v.Leader); f != nil || len(successors) == 0 {
		why := Objections(v)
		if f != nil {
			why = f.Detail
		}
		return outcome(api.FateStops, "stops, because no other node can serve it: "+why)
	}
	when := ""
	if fenced {
		when = " after fencing"
	}
	return api.Outcome{Fate: api.FateMoves, To: successors, Text: "moves to node " + either(successors) + when + copiesLeft(copies)}
}

func copiesLeft(nodes []string) string {
	if len(nodes) == 1 {
		return ", with its only copy"
	}
	return ", with copies on " + api.List(nodes)
}

// either joins alternatives: "a", "a or b", "a, b or c".
func either(names []string) string {
	return strings.Replace(api.List(names), " and ", " or ", 1) // node names have no spaces
}

func (l loss) group(g *api.GroupStatus) api.Outcome {
	votes := 0
	for _, v := range l.Quorum.Voters {
		if responds(v.State) && !l.has(v.Node) {
			votes++
		}
	}
	successors := slices.DeleteFunc(slices.Clone(g.EligibleNodes), func(n string) bool { return l.has(n) || n == g.Node })
	switch {
	case g.State == api.GroupOff, g.State == api.GroupUnmanaged && !l.has(g.Node):
		return unaffected
	case g.State == api.GroupUnmanaged:
		return outcome(api.FateStops, "stops, because its group is unmanaged")
	case g.State != api.GroupRunning:
		return outcome(api.FateUnknown, "is not known to be running now")
	case votes < l.Quorum.Majority && !l.alone():
		return outcome(api.FateStops, "stops until a node returns, because too few nodes are left for a majority")
	case !l.has(g.Node) && slices.ContainsFunc(g.EligibleNodes, l.has):
		return outcome(api.FateContinues, "continues on node "+g.Node)
	case !l.has(g.Node):
		return unaffected
	case len(successors) == 0:
		return outcome(api.FateStops, "stops, because no other node can run it")
	case g.Guard == api.GuardManual, g.Guard == api.GuardFencing && g.FencingProblem != "":
		return outcome(api.FateStops, "stops until an administrator confirms that node "+g.Node+" is off: "+cmp.Or(g.FencingProblem, g.WatchdogProblem, "it has no watchdog"))
	}
	when := map[api.Guard]string{api.GuardWatchdog: " once the watchdog has reset node " + g.Node, api.GuardFencing: " after fencing"}[g.Guard]
	return api.Outcome{Fate: api.FateMoves, To: successors, Text: "moves to node " + either(successors) + when}
}
