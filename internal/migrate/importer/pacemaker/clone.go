package pacemaker

import (
	"slices"

	"holdfast/internal/migrate/importer"
)

// dependence records that units run only where a clone does. A clone runs on all nodes, so it
// cannot join their group as other colocated resources do.
type dependence struct {
	constraint *importer.Token
	dependents []int
	cloneUnits []int
}

// isClone reports whether a member of a constraint runs on all nodes.
func (t *translation) isClone(m member) bool {
	units := t.unitsOf[m.id]
	return len(units) > 0 && t.units[units[0]].cloned
}

// depend handles a constraint by which the resource dependent needs the resource needed. If needed
// is a Pacemaker clone, which runs on all nodes, it is recorded as a prerequisite of dependent. If
// dependent is such a clone, the administrator is asked for a decision.
func (t *translation) depend(c constraint, dependent, needed member) {
	if t.isClone(dependent) {
		c.Ask("the clone %s depends on %s, but Holdfast does not start clones; "+
			"make the service that replaces the clone wait for it", dependent.id, needed.id)
	}
	if t.isClone(needed) {
		t.dependences = append(t.dependences, dependence{
			constraint: c.Token,
			dependents: t.unitsOf[dependent.id],
			cloneUnits: t.unitsOf[needed.id],
		})
	}
}

// colocateWithClones handles the clones in a mandatory colocation.
func (t *translation) colocateWithClones(colocation constraint) {
	for i, first := range colocation.members {
		if t.isClone(first) && !oneOf(first.qualifier, "", "started") {
			colocation.Ask("role %q is not supported for a clone that is not promotable", first.qualifier)
		}
		for _, second := range colocation.members[i+1:] {
			t.depend(colocation, first, second)

			// In a resource set, the dependence runs the other way. A group gets its monitor in
			// both cases, which is harmless once the clone runs on all nodes.
			if !t.isClone(second) {
				t.depend(colocation, second, first)
			}
		}
	}
}

// orderWithClones handles the clones in an ordering constraint.
func (t *translation) orderWithClones(order constraint) {
	if !slices.ContainsFunc(order.members, t.isClone) {
		return
	}
	score, _ := parseScore(order.score)
	mandatory := score > 0 || order.score == ""
	if !mandatory {
		order.Ask("groups do not wait for clones; if one must, give it a monitor with `always: true`")
		return
	}
	for _, m := range order.members {
		if !oneOf(m.qualifier, "", "start", "promote") {
			order.Ask("action %q is not supported; Holdfast neither starts nor stops clones", m.qualifier)
			return
		}
	}

	for i, earlier := range order.members {
		for _, later := range order.members[i+1:] {
			t.depend(order, later, earlier)
		}
	}
}

// prerequisites returns the clones that the members of a group need, directly or through other
// clones. members holds indexes into t.units.
func (t *translation) prerequisites(members []int) []importer.Prerequisite {
	if t.units[members[0]].cloned {
		return nil // depend has already asked about the constraints of a clone
	}

	// Search breadth first. The clones that are found follow the members in reached.
	reached := slices.Clone(members)
	constraints := map[int]importer.Tokens{} // by the unit that they require
	for next := 0; next < len(reached); next++ {
		for _, d := range t.dependences {
			if !slices.Contains(d.dependents, reached[next]) {
				continue
			}
			for _, needed := range d.cloneUnits {
				reached = appendNew(reached, needed)
				constraints[needed] = appendNew(constraints[needed], d.constraint)
			}
		}
	}

	var all []importer.Prerequisite
	for _, needed := range reached[len(members):] {
		prerequisite := importer.Prerequisite{
			Name:     t.units[needed].id,
			Resource: t.resource(&t.units[needed]),
			Position: constraints[needed][0].Position,
		}
		for _, statement := range constraints[needed] {
			prerequisite.Constraints = append(prerequisite.Constraints, statement.Name)
		}
		all = append(all, prerequisite)
	}
	return all
}

// appendNew appends an element unless the list has it.
func appendNew[S ~[]E, E comparable](list S, element E) S {
	if slices.Contains(list, element) {
		return list
	}
	return append(list, element)
}
