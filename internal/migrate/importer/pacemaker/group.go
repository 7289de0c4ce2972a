package pacemaker

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

// unit is a primitive together with the properties that it inherits from its Pacemaker groups and
// clones.
type unit struct {
	*primitive
	promotable bool
	cloned     bool              // it runs on all nodes at the same time
	group      int               // units with the same number are colocated
	scopes     []importer.Tokens // the meta-attributes that apply to it, innermost first
}

// inherited returns the meta-attribute that is in effect for u, or nil.
func (u *unit) inherited(name string) *importer.Token {
	for _, scope := range u.scopes {
		if t := scope.Find(name); t != nil {
			return t
		}
	}
	return nil
}

// translateGroups combines the resources that are always colocated into groups, in start order.
func (t *translation) translateGroups() {
	t.unitsOf = map[string][]int{}
	t.startsBefore = map[[2]int]bool{}
	t.defineUnits()

	for _, c := range t.colocations {
		t.colocate(c)
	}
	for _, o := range t.orders {
		t.order(o)
	}

	// addGroup handles the locations of units. A defined resource without units is a fencing
	// device.
	for _, l := range t.locations {
		if units, ok := t.unitsOf[l.resource]; !ok {
			l.Ask("resource %q is not defined", l.resource)
		} else if isFencingDevice := len(units) == 0; isFencingDevice {
			l.Omit("any other node can use a node's fencing device")
		}
	}

	done := map[int]bool{}
	for _, u := range t.units {
		if !done[u.group] {
			done[u.group] = true
			t.addGroup(u.group)
		}
	}
}

// defineUnits makes a unit of each primitive that is not a fencing device, and applies Pacemaker's
// groups, clones and defaults to the units.
func (t *translation) defineUnits() {
	for i := range t.primitives {
		p := &t.primitives[i]
		isNew := t.define(p.Token, p.id)
		if isNew && p.class != "stonith" {
			index := len(t.units)
			t.unitsOf[p.id] = []int{index}
			t.units = append(t.units, unit{primitive: p, group: index, scopes: []importer.Tokens{p.meta}})
		}
	}

	// Groups come first, because a clone may contain a group.
	for i := range t.sets {
		if !t.sets[i].isClone {
			t.defineSet(&t.sets[i])
		}
	}
	for i := range t.sets {
		if t.sets[i].isClone {
			t.defineSet(&t.sets[i])
		}
	}

	for i := range t.units {
		t.units[i].scopes = append(t.units[i].scopes, t.defaults)
		checkMeta(t.units[i].meta)
	}
	checkMeta(t.defaults)
}

// defineSet defines and applies a group or clone, unless its ID is taken.
func (t *translation) defineSet(set *set) {
	if isNew := t.define(set.Token, set.id); isNew {
		t.applySet(set)
	}
}

// define claims the definition of a resource, and reports whether its ID is valid and new.
func (t *translation) define(statement *importer.Token, id string) bool {
	if _, taken := t.unitsOf[id]; taken || id == "" {
		statement.Ask("omitted, because its name is missing or already in use")
		return false
	}
	statement.Use()
	t.unitsOf[id] = nil // takes the ID; the caller adds any units
	return true
}

// join merges the group of unit b into the group of unit a. Both are indexes into t.units.
func (t *translation) join(a, b int) {
	from := t.units[b].group
	to := t.units[a].group
	for i := range t.units {
		if t.units[i].group == from {
			t.units[i].group = to
		}
	}
}

// applySet applies a Pacemaker group or clone to its members.
func (t *translation) applySet(set *set) {
	promotable := set.isClone && set.meta.Find("promotable").Bool(set.promotable)
	cloned := set.isClone && !promotable
	hasTooMany := set.isClone && len(set.members) > 1
	if len(set.members) == 0 || hasTooMany {
		set.Ask("a clone needs exactly one member, and a group at least one")
	}

	var all []int
	for _, id := range set.members {
		units, ok := t.unitsOf[id]
		if !ok || id == set.id {
			set.Ask("resource %q is not defined", id)
		}
		for _, index := range units {
			// The members of a group run together, and start one after another.
			if len(all) > 0 && !set.isClone {
				t.join(all[0], index)
				previous := all[len(all)-1]
				t.startsBefore[[2]int{previous, index}] = true
			}

			unit := &t.units[index]
			unit.promotable = unit.promotable || promotable
			unit.cloned = unit.cloned || cloned
			unit.scopes = append(unit.scopes, set.meta)
			if !slices.Contains(all, index) {
				all = append(all, index)
			}
		}
	}

	t.unitsOf[set.id] = all
	checkMeta(set.meta)
	if set.isClone {
		onlyDRBD := !slices.ContainsFunc(all, func(index int) bool { return t.units[index].kind != "drbd" })
		checkCloneMeta(set.meta, onlyDRBD)
	} else {
		groupDefaults.claim(set.meta)
	}
}

// resolve claims a constraint and returns the units of each of its members. It leaves out clones,
// which run on all nodes and tie nothing together (see dependence), fencing devices, and members
// that are not defined. qualifiers has the role or action of each member that is returned.
func (t *translation) resolve(constraint constraint) (units [][]int, qualifiers []string) {
	constraint.Use()
	for _, member := range constraint.members {
		memberUnits, defined := t.unitsOf[member.id]
		isFencingDevice := defined && len(memberUnits) == 0
		switch {
		case !defined:
			constraint.Ask("resource %q is not defined", member.id)
		case isFencingDevice:
			t.setup.Omitted = append(t.setup.Omitted, importer.Omission{
				Name: member.id + " in " + constraint.Name,
				Why:  "a fencing device needs no start, and any other node can use it",
			})
		case !t.units[memberUnits[0]].cloned:
			units = append(units, memberUnits)
			qualifiers = append(qualifiers, member.qualifier)
		}
	}

	if len(constraint.members) == 0 {
		constraint.Ask("this constraint names no resources")
	}
	return units, qualifiers
}

// claimIfValue marks the settings with the given name as translated if they have one of the given
// values. A setting with another value stays unclaimed, so the administrator is later asked about
// it.
func claimIfValue(settings importer.Tokens, name string, values ...string) {
	for _, t := range settings {
		hasValue := oneOf(t.Value, values...) || oneOf(booleanWord(t.Value), values...)
		if t.Name == name && hasValue {
			t.Use()
		}
	}
}

// booleanWord returns "true" or "false" for their other spellings, and any other text as it is.
func booleanWord(text string) string {
	switch {
	case oneOf(text, "on", "yes", "y", "1"):
		return "true"
	case oneOf(text, "off", "no", "n", "0"):
		return "false"
	}
	return text
}

// colocate puts the members of a mandatory colocation into one group.
func (t *translation) colocate(colocation constraint) {
	units, roles := t.resolve(colocation)
	claimIfValue(colocation.attrs, "sequential", "true")
	claimIfValue(colocation.attrs, "influence", "true")
	switch score, _ := parseScore(colocation.score); {
	case score == -infinity:
		colocation.Ask("anti-colocation is not supported; make the groups prefer different nodes")
		return
	case score < infinity:
		colocation.Ask("only colocations with the score INFINITY are supported; merge the groups, " +
			"or make them prefer the same node")
		return
	}

	t.colocateWithClones(colocation)
	for i, memberUnits := range units {
		supportedRoles := []string{"", "started"}
		if t.units[memberUnits[0]].promotable {
			supportedRoles = []string{"master", "promoted"}
		}
		if !oneOf(roles[i], supportedRoles...) {
			colocation.Ask("role %q is not supported; the resources of a group run together, "+
				"where its promotable resources are promoted", cmp.Or(roles[i], "Started"))
		}
		for _, u := range memberUnits {
			t.join(units[0][0], u)
		}
	}
}

// order records that each member of an ordering constraint starts before the next.
func (t *translation) order(ordering constraint) {
	units, actions := t.resolve(ordering)
	claimIfValue(ordering.attrs, "symmetrical", "true")
	claimIfValue(ordering.attrs, "require-all", "true")
	claimIfValue(ordering.attrs, "sequential", "true", "false") // starting one after another satisfies both

	// The kinds Optional and Serialize parse as the score 0. No score at all means mandatory.
	score, isScore := parseScore(ordering.score)
	isKnown := isScore || oneOf(ordering.score, "", "optional", "serialize")
	wasOptional := ordering.score != "" && score == 0
	if score < 0 || !isKnown {
		ordering.Ask("invalid kind or score %q", ordering.score)
	} else if wasOptional && len(units) > 1 {
		t.setup.Note(ordering.Position, "%v is now mandatory: when a resource restarts, so do those after it",
			ordering.Token)
	}
	t.orderWithClones(ordering)

	for i, memberUnits := range units {
		if !oneOf(actions[i], "", "start", "promote") {
			ordering.Ask("action %q is not supported; resources start in order, and stop in reverse order", actions[i])
			return
		}
		if i == 0 {
			continue
		}

		for _, earlier := range units[i-1] {
			for _, later := range memberUnits {
				t.startsBefore[[2]int{earlier, later}] = true
				if t.units[earlier].group != t.units[later].group {
					ordering.Ask(
						"groups start independently of each other; merge the groups if one depends on the other")
				}
			}
		}
	}
}

// startOrder returns the units of a group in start order, and reports whether that satisfies all
// constraints. Where the order is free, promotable units come first, since they are usually
// storage, and the others keep their source order.
func (t *translation) startOrder(group int) (order []int, ok bool) {
	var promotable, others []int
	for index, u := range t.units {
		if u.group != group {
			continue
		}
		if u.promotable {
			promotable = append(promotable, index)
		} else {
			others = append(others, index)
		}
	}
	unstarted := slices.Concat(promotable, others)

	canStart := func(candidate int) bool {
		precedes := func(other int) bool { return other != candidate && t.startsBefore[[2]int{other, candidate}] }
		return !slices.ContainsFunc(unstarted, precedes)
	}

	ok = true
	for len(unstarted) > 0 {
		next := slices.IndexFunc(unstarted, canStart)
		if next < 0 {
			// The constraints form a cycle, which starting any unit breaks.
			ok = false
			next = 0
		}
		order = append(order, unstarted[next])
		unstarted = slices.Delete(unstarted, next, next+1)
	}
	return order, ok
}

// addGroup adds the units with the given group number to the setup, as one group.
func (t *translation) addGroup(number int) {
	members, ordered := t.startOrder(number)
	first := t.units[members[0]]
	group := importer.Group{Position: first.Position, Spec: config.NewGroup("")}
	if !ordered {
		group.Held = true
		group.Ask(group.Position, "the groups and ordering constraints of these resources contradict each other; "+
			"put the resources in the correct order")
	}

	stickiness := 0
	var stopped, unmanaged []string
	for _, index := range members {
		unit := &t.units[index]
		stickiness = addScores(stickiness, unit.stickiness())
		if oneOf(unit.inherited("target-role").Use(), "stopped") {
			stopped = append(stopped, unit.id)
		}
		if t.maintenance || !unit.inherited("is-managed").Bool(true) || unit.inherited("maintenance").Bool(false) {
			unmanaged = append(unmanaged, unit.id)
		}
		group.Resources = append(group.Resources, t.resource(unit))
	}

	group.Spec.Stopped = len(stopped) > 0
	if group.Spec.Stopped && len(stopped) < len(members) {
		group.Ask(group.Position, "only %s had the role Stopped, but Holdfast stops the whole group; "+
			"remove what should not run, and the setting `stopped`", strings.Join(stopped, ", "))
	}
	group.Spec.Unmanaged = len(unmanaged) > 0
	if group.Spec.Unmanaged && len(unmanaged) < len(members) {
		group.Ask(group.Position, "only %s was unmanaged, but in Holdfast that applies to the whole group",
			strings.Join(unmanaged, ", "))
	}

	group.Prerequisites = t.prerequisites(members)
	t.place(&group, members, stickiness)
	t.checkCloneLimits(members, len(group.Spec.Nodes))
	group.Spec.Name = t.setup.NewGroupName(t.groupName(members))
	t.setup.Groups = append(t.setup.Groups, group)
}

// isAmong reports whether a Pacemaker group or clone belongs to the group with the given members.
// members holds indexes into t.units.
func (t *translation) isAmong(set set, members []int) bool {
	units := t.unitsOf[set.id]
	return len(units) > 0 && slices.Contains(members, units[0])
}

// checkCloneLimits asks about the clones in a group that did not run on all of its nodes. members
// holds the group's indexes into t.units, and nodeCount is the number of nodes that may run the
// group.
func (t *translation) checkCloneLimits(members []int, nodeCount int) {
	for _, set := range t.sets {
		if !set.isClone || !t.isAmong(set, members) {
			continue
		}

		// Ask does nothing if the limit is absent. nodeCount is 0 if the source names no nodes, but
		// a cluster has at least two.
		limit := set.meta.Find("clone-max")
		instances, err := strconv.Atoi(limit.Use())
		coversAllNodes := err == nil && instances >= max(nodeCount, 2)
		if !coversAllNodes {
			limit.Ask(
				"Holdfast runs this resource on all nodes of the group; list only the nodes that can run it (nodes)")
		}
	}
}

// groupName returns the ID of the largest Pacemaker group among the members, or else that of the
// first member.
func (t *translation) groupName(members []int) string {
	name := t.units[members[0]].id
	largest := 0
	for _, set := range t.sets {
		size := len(t.unitsOf[set.id])
		if !set.isClone && t.isAmong(set, members) && size > largest {
			name = set.id
			largest = size
		}
	}
	return name
}
