package pacemaker

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cluster/config"
)

// infinity is the score that leaves no choice.
const infinity = 1000000

func parseScore(text string) (score int, ok bool) {
	if sign := infinite(text); sign != 0 {
		return sign * infinity, true
	}
	score, err := strconv.Atoi(text)
	return min(max(score, -infinity), infinity), err == nil
}

// addScores adds as Pacemaker does: "never" outweighs "always", and that any number.
func addScores(a, b int) int {
	switch {
	case min(a, b) == -infinity:
		return -infinity
	case max(a, b) == infinity:
		return infinity
	}
	return min(max(a+b, -infinity), infinity)
}

// stickiness is the score that a unit gives to the node where it runs.
func (t *translation) stickiness(u *unit) int {
	if u.promotable || u.everywhere {
		return 0 // it gives the same to all
	}
	score, _ := parseScore(cmp.Or(u.meta.get("resource-stickiness"), u.stickiness, t.defaults.get("resource-stickiness")))
	return score
}

// scores sums up the locations of a group's members by node. It also returns the nodes that may run
// all of them.
func (t *translation) scores(g *migrate.Group, members []int, at map[string][]int) (scores map[string]int, nodes []string) {
	scores = map[string]int{}
	named := map[string][]int{} // by node, the units that have a location there
	for _, n := range t.nodes {
		nodes = append(nodes, n.name)
	}
	for _, l := range t.locations {
		if !slices.ContainsFunc(at[l.resource], func(u int) bool { return slices.Contains(members, u) }) {
			continue
		}
		switch score, ok := parseScore(l.score); {
		case strings.HasPrefix(l.id, "cli-"):
			g.LeftOut = append(g.LeftOut, migrate.Word{Name: l.id, Why: "what is left of a move by hand"})
		case l.rule:
			g.Ask(l.at, "location %s: rules are not read; name the nodes that are preferred (prefer), or that may run it (nodes)", l.id)
		case !ok:
			g.Ask(l.at, "location %s: %q is no score", l.id, l.score)
		case score < 0 && score > -infinity:
			g.Ask(l.at, "location %s: a node cannot be disliked; prefer the others", l.id)
		case score < 0 && len(t.nodes) == 0:
			g.Ask(l.at, "location %s: it must not run on %s; name the nodes that may run it (nodes)", l.id, l.node)
		default:
			scores[l.node], named[l.node] = addScores(scores[l.node], score), append(named[l.node], at[l.resource]...)
			if len(t.nodes) == 0 && !slices.Contains(nodes, l.node) {
				nodes = append(nodes, l.node)
			}
		}
	}
	return scores, slices.DeleteFunc(nodes, func(n string) bool {
		return scores[n] < 0 || t.optIn() && slices.ContainsFunc(members, func(u int) bool { return !slices.Contains(named[n], u) })
	})
}

// optIn reports whether resources run only where a location lets them.
func (t *translation) optIn() bool {
	return !isTrue(cmp.Or(t.cib.properties.get("symmetric-cluster"), "true"))
}

// place reads where a group should run. stickiness is that of all its members.
func (t *translation) place(g *migrate.Group, members []int, at map[string][]int, stickiness int) {
	scores, nodes := t.scores(g, members, at)
	if len(t.nodes) == 0 && !t.optIn() {
		nodes = append(nodes, "") // those that the source does not name
	} else if g.Spec.Nodes = slices.Clone(nodes); len(nodes) == 0 {
		g.Held = true // an empty list would let all nodes run it
		g.Ask(g.Place, "the locations let no node run all of it: name those that may (nodes)")
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return scores[b] - scores[a] })
	returns, stays := false, false
	for i, better := range nodes {
		if scores[better] > 0 {
			g.Spec.Prefer = append(g.Spec.Prefer, better)
		}
		for _, worse := range nodes[i+1:] {
			moves := scores[better] > addScores(scores[worse], stickiness)
			returns, stays = returns || moves, stays || !moves && scores[better] > 0
		}
	}
	if returns {
		g.Spec.Failback.Policy = config.FailbackAuto
	}
	if returns && stays {
		g.Ask(g.Place, "it returned to a preferred node from some nodes, and not from others. Here it always does; without failback, never")
	}
}
