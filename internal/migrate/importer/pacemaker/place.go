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

// parseScore parses a number or a spelling of INFINITY. It limits numbers to the range of scores.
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
// run all of the members. members holds indexes into t.units. A location that cannot be translated
// asks for a decision, and does not count.
func (t *translation) scores(group *importer.Group, members []int) (scores map[string]int, nodes []string) {
	scores = map[string]int{}
	locatedUnits := map[string][]int{} // for each node, the units with a location on it
	for _, n := range t.nodes {
		nodes = append(nodes, n.name)
	}

	definesNodes := len(t.nodes) > 0
	ping := slices.IndexFunc(t.primitives, func(p primitive) bool { return p.isPing() })
	for _, location := range t.locations {
		units := t.unitsOf[location.resource]
		if !slices.ContainsFunc(units, func(u int) bool { return slices.Contains(members, u) }) {
			continue
		}

		location.Use()
		location.attrs.Omit(map[string]string{"resource-discovery": "only the nodes of a group check its resources"})
		if strings.HasPrefix(location.id, "cli-") {
			group.Note(location.Position, "%v was left behind by a manual move. "+
				"It is still in effect, so it was imported; check that you want this placement", location.Token)
		}

		score, ok := parseScore(location.score)
		switch {
		case location.usesRule && ping >= 0:
			location.Ask("this rule cannot be translated. If it tests the result of %s, %s. "+
				"Otherwise list the preferred nodes (prefer) or the allowed nodes (nodes)",
				t.primitives[ping].id, t.primitives[ping].pingAdvice())
		case location.usesRule:
			location.Ask(
				"this rule cannot be translated; list the preferred nodes (prefer) or the allowed nodes (nodes)")
		case !ok:
			location.Ask("invalid score %q", location.score)
		case !oneOf(location.role, "", "started", "master", "promoted"):
			location.Ask("role %q is not supported; a location applies to the whole group", location.role)
		case definesNodes && !slices.Contains(nodes, location.node):
			location.Ask("node %q is not defined", location.node)
		case score < 0 && score > -infinity:
			location.Ask("finite negative scores are not supported; prefer the other nodes instead")
		case score < 0 && !definesNodes:
			location.Ask("the group must not run on %s; list the allowed nodes (nodes)", location.node)
		default:
			// A ban on the promoted role, or on what is colocated with it, leaves the other
			// instance running.
			stopsCopy := oneOf(location.role, "", "started") && slices.ContainsFunc(units, t.isPromotable)
			keptReplicating := slices.ContainsFunc(members, t.isPromotable) && !stopsCopy
			if banned := score < 0; banned && keptReplicating {
				location.Ask("Pacemaker kept replicating to %s, but a node that may not run a group gets no copy of "+
					"its data either. To keep that copy, add the node to the group's nodes and put it in standby",
					location.node)
			}

			scores[location.node] = addScores(scores[location.node], score)
			locatedUnits[location.node] = append(locatedUnits[location.node], units...)
			// If the source defines no nodes, the locations are all that names them.
			if !definesNodes && !slices.Contains(nodes, location.node) {
				nodes = append(nodes, location.node)
			}
		}
	}

	nodes = slices.DeleteFunc(nodes, func(node string) bool {
		lacksLocation := func(member int) bool { return !slices.Contains(locatedUnits[node], member) }
		notOptedIn := t.optIn && slices.ContainsFunc(members, lacksLocation)
		return scores[node] < 0 || notOptedIn
	})
	return scores, nodes
}

func (t *translation) isPromotable(u int) bool { return t.units[u].promotable }

// place sets a group's allowed nodes, preferred nodes and failback policy. The stickiness argument
// is the total stickiness of the group's members.
func (t *translation) place(group *importer.Group, members []int, stickiness int) {
	scores, nodes := t.scores(group, members)
	allowsUnnamedNodes := len(t.nodes) == 0 && !t.optIn
	if allowsUnnamedNodes {
		nodes = append(nodes, "") // stands for the nodes that the source does not name
	} else {
		group.Spec.Nodes = slices.Clone(nodes)
	}
	if len(nodes) == 0 {
		group.Held = true // an empty list would allow all nodes
		group.Ask(group.Position,
			"the location constraints allow no node to run the whole group; list the allowed nodes (nodes)")
	}

	// Pacemaker moves a group back to a better node only if that node's score beats the current
	// node's score plus the stickiness. The outcome can differ for each pair of nodes.
	slices.SortStableFunc(nodes, func(a, b string) int { return scores[b] - scores[a] })
	var returns, stays bool
	for i, better := range nodes {
		preferred := scores[better] > 0
		if preferred {
			group.Spec.Prefer = append(group.Spec.Prefer, better)
		}
		for _, worse := range nodes[i+1:] {
			if scores[better] > addScores(scores[worse], stickiness) {
				returns = true
			} else if preferred {
				stays = true
			}
		}
	}

	if returns {
		group.Spec.Failback.Policy = config.FailbackAuto
	}
	if returns && stays {
		group.Ask(group.Position, "under Pacemaker, the group failed back to a preferred node from some nodes but "+
			"not from others. In Holdfast it always fails back, or never if you remove the failback setting")
	}
}
