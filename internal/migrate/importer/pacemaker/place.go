package pacemaker

import (
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

// infinity is Pacemaker's INFINITY score, which makes a constraint mandatory.
const infinity = 1000000

func parseScore(text string) (score int, ok bool) {
	if sign := infinitySign(text); sign != 0 {
		return sign * infinity, true
	}
	score, err := strconv.Atoi(text)
	return min(max(score, -infinity), infinity), err == nil
}

// addScores adds scores as Pacemaker does: -INFINITY beats INFINITY, which beats any finite score.
func addScores(a, b int) int {
	switch {
	case min(a, b) == -infinity:
		return -infinity
	case max(a, b) == infinity:
		return infinity
	}
	return min(max(a+b, -infinity), infinity)
}

// stickiness returns the score that a unit adds to its current node.
func (u *unit) stickiness() int {
	if u.promotable || u.cloned {
		return 0 // a clone adds the same score to every node
	}
	score, _ := parseScore(u.inherited("resource-stickiness").Use())
	return score
}

// scores sums the location scores of a group's members by node. It also returns the nodes that may
// run all of the members.
func (t *translation) scores(g *importer.Group, members []int) (scores map[string]int, nodes []string) {
	scores = map[string]int{}
	named := map[string][]int{} // for each node, the units that have a location constraint on it
	for _, n := range t.nodes {
		nodes = append(nodes, n.name)
	}
	ping := slices.IndexFunc(t.primitives, func(p primitive) bool { return p.isPing() })
	for _, l := range t.locations {
		if !slices.ContainsFunc(t.unitsOf[l.resource], func(u int) bool { return slices.Contains(members, u) }) {
			continue
		}
		l.Use()
		l.attrs.Omit(map[string]string{"resource-discovery": "only the nodes of a group check its resources"})
		if strings.HasPrefix(l.id, "cli-") {
			g.Note(l.Position, "%v was left behind by a manual move. It is still in effect, so it was imported; check that you want this placement", l.Token)
		}
		switch score, ok := parseScore(l.score); {
		case l.rule && ping >= 0:
			l.Ask("this rule cannot be translated. If it tests the result of %s, %s. Otherwise list the preferred nodes (prefer) or the allowed nodes (nodes)", t.primitives[ping].id, t.primitives[ping].pingAdvice())
		case l.rule:
			l.Ask("this rule cannot be translated; list the preferred nodes (prefer) or the allowed nodes (nodes)")
		case !ok:
			l.Ask("invalid score %q", l.score)
		case !oneOf(l.role, "", "started", "master", "promoted"):
			l.Ask("role %q is not supported; a location applies to the whole group", l.role)
		case len(t.nodes) > 0 && !slices.Contains(nodes, l.node):
			l.Ask("node %q is not defined", l.node)
		case score < 0 && score > -infinity:
			l.Ask("finite negative scores are not supported; prefer the other nodes instead")
		case score < 0 && len(t.nodes) == 0:
			l.Ask("the group must not run on %s; list the allowed nodes (nodes)", l.node)
		default:
			// A ban on the promoted role, or on what is colocated with it, leaves the other
			// instance running.
			stopsCopy := oneOf(l.role, "", "started") && slices.ContainsFunc(t.unitsOf[l.resource], t.isPromotable)
			if score < 0 && !stopsCopy && slices.ContainsFunc(members, t.isPromotable) {
				l.Ask("Pacemaker kept replicating to %s, but a node that may not run a group gets no copy of its data either. To keep that copy, add the node to the group's nodes and put it in standby", l.node)
			}
			scores[l.node], named[l.node] = addScores(scores[l.node], score), append(named[l.node], t.unitsOf[l.resource]...)
			if len(t.nodes) == 0 && !slices.Contains(nodes, l.node) {
				nodes = append(nodes, l.node)
			}
		}
	}
	return scores, slices.DeleteFunc(nodes, func(n string) bool {
		return scores[n] < 0 || (t.optIn && slices.ContainsFunc(members, func(u int) bool { return !slices.Contains(named[n], u) }))
	})
}

func (t *translation) isPromotable(u int) bool { return t.units[u].promotable }

// place sets a group's allowed nodes, preferred nodes and failback policy. The stickiness argument
// is the total stickiness of the group's members.
func (t *translation) place(g *importer.Group, members []int, stickiness int) {
	scores, nodes := t.scores(g, members)
	if len(t.nodes) == 0 && !t.optIn {
		nodes = append(nodes, "") // stands for the nodes that the source does not name
	} else if g.Spec.Nodes = slices.Clone(nodes); len(nodes) == 0 {
		g.Held = true // an empty list would allow all nodes
		g.Ask(g.Position, "the location constraints allow no node to run the whole group; list the allowed nodes (nodes)")
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return scores[b] - scores[a] })
	returns, stays := false, false
	for i, better := range nodes {
		if scores[better] > 0 {
			g.Spec.Prefer = append(g.Spec.Prefer, better)
		}
		for _, worse := range nodes[i+1:] {
			moves := scores[better] > addScores(scores[worse], stickiness)
			returns = returns || moves
			stays = stays || (!moves && scores[better] > 0)
		}
	}
	if returns {
		g.Spec.Failback.Policy = config.FailbackAuto
	}
	if returns && stays {
		g.Ask(g.Position, "under Pacemaker, the group failed back to a preferred node from some nodes but not from others. In Holdfast it always fails back, or never if you remove the failback setting")
	}
}
