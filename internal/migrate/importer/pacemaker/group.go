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

// groups combines the resources that are always colocated into groups, in start order.
func (t *translation) groups() {
	t.unitsOf = map[string][]int{}
	t.before = map[[2]int]bool{}
	for i := range t.primitives {
		if p := &t.primitives[i]; t.define(p.Token, p.id) && p.class != "stonith" {
			t.unitsOf[p.id] = []int{len(t.units)}
			t.units = append(t.units, unit{primitive: p, group: len(t.units), scopes: []importer.Tokens{p.meta}})
		}
	}
	for _, clones := range []bool{false, true} { // a clone may contain a group
		for i := range t.sets {
			if k := &t.sets[i]; k.clone == clones && t.define(k.Token, k.id) {
				t.set(k)
			}
		}
	}
	for i := range t.units {
		t.units[i].scopes = append(t.units[i].scopes, t.defaults)
		checkMeta(t.units[i].meta)
	}
	checkMeta(t.defaults)
	for _, c := range t.colocations {
		t.colocate(c)
	}
	for _, o := range t.orders {
		t.order(o)
	}
	for _, l := range t.locations {
		if units, ok := t.unitsOf[l.resource]; !ok {
			l.Ask("resource %q is not defined", l.resource)
		} else if len(units) == 0 {
			l.Omit("any other node can use a node's fencing device")
		}
	}
	done := map[int]bool{}
	for _, u := range t.units {
		if !done[u.group] {
			done[u.group] = true
			t.group(u.group)
		}
	}
}

// define claims the definition of a resource, and reports whether its ID is valid and new.
func (t *translation) define(statement *importer.Token, id string) bool {
	if _, taken := t.unitsOf[id]; taken || id == "" {
		statement.Ask("omitted, because its name is missing or already in use")
		return false
	}
	statement.Use()
	t.unitsOf[id] = nil
	return true
}

// join puts two units into one group.
func (t *translation) join(a, b int) {
	from := t.units[b].group
	to := t.units[a].group
	for i := range t.units {
		if t.units[i].group == from {
			t.units[i].group = to
		}
	}
}

// set applies a Pacemaker group or clone to its members.
func (t *translation) set(k *set) {
	promotable := k.clone && k.meta.Find("promotable").Bool(k.promotable)
	if len(k.members) == 0 || (k.clone && len(k.members) > 1) {
		k.Ask("a clone needs exactly one member, and a group at least one")
	}
	var all []int
	for _, m := range k.members {
		units, ok := t.unitsOf[m]
		if !ok || m == k.id {
			k.Ask("resource %q is not defined", m)
		}
		for _, u := range units {
			if len(all) > 0 && !k.clone {
				t.join(all[0], u)
				t.before[[2]int{all[len(all)-1], u}] = true
			}
			x := &t.units[u]
			x.promotable, x.cloned, x.scopes = x.promotable || promotable, x.cloned || (k.clone && !promotable), append(x.scopes, k.meta)
			if !slices.Contains(all, u) {
				all = append(all, u)
			}
		}
	}
	t.unitsOf[k.id] = all
	checkMeta(k.meta)
	if k.clone {
		checkCloneMeta(k.meta, !slices.ContainsFunc(all, func(u int) bool { return t.units[u].kind != "drbd" }))
	}
}

// resolve claims a constraint and returns the units of each of its members. It leaves out clones,
// which run on all nodes and tie nothing together (see dependence), fencing devices, and members
// that are not defined.
func (t *translation) resolve(c constraint) (units [][]int, qualifiers []string) {
	c.Use()
	for _, m := range c.members {
		of, ok := t.unitsOf[m.id]
		switch {
		case !ok:
			c.Ask("resource %q is not defined", m.id)
		case len(of) == 0:
			t.s.Omitted = append(t.s.Omitted, importer.Omission{
				Name: m.id + " in " + c.Name,
				Why:  "a fencing device needs no start, and any other node can use it",
			})
		case !t.units[of[0]].cloned:
			units = append(units, of)
			qualifiers = append(qualifiers, m.qualifier)
		}
	}
	if len(c.members) == 0 {
		c.Ask("this constraint names no resources")
	}
	return units, qualifiers
}

// ifValue claims those of the settings that have the given name and one of the given values.
func ifValue(settings importer.Tokens, name string, values ...string) {
	for _, t := range settings {
		if t.Name == name && (oneOf(t.Value, values...) || oneOf(booleanWord(t.Value), values...)) {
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

func (t *translation) colocate(c constraint) {
	units, roles := t.resolve(c)
	ifValue(c.attrs, "sequential", "true")
	switch score, _ := parseScore(c.score); {
	case score == -infinity:
		c.Ask("anti-colocation is not supported; make the groups prefer different nodes")
		return
	case score < infinity:
		c.Ask("only colocations with the score INFINITY are supported; merge the groups, or make them prefer the same node")
		return
	}
	t.colocateWithClones(c)
	for i, of := range units {
		if promotable := t.units[of[0]].promotable; (promotable && !oneOf(roles[i], "master", "promoted")) || (!promotable && !oneOf(roles[i], "", "started")) {
			c.Ask("role %q is not supported; the resources of a group run together, where its promotable resources are promoted", cmp.Or(roles[i], "Started"))
		}
		for _, u := range of {
			t.join(units[0][0], u)
		}
	}
}

func (t *translation) order(o constraint) {
	units, actions := t.resolve(o)
	ifValue(o.attrs, "symmetrical", "true")
	ifValue(o.attrs, "require-all", "true")
	ifValue(o.attrs, "sequential", "true", "false") // starting one after another satisfies both
	if score, ok := parseScore(o.score); score < 0 || (!ok && !oneOf(o.score, "", "optional", "serialize")) {
		o.Ask("invalid kind or score %q", o.score)
	} else if o.score != "" && score == 0 && len(units) > 1 {
		t.s.Note(o.Position, "%v is now mandatory: when a resource restarts, so do those after it", o.Token)
	}
	t.orderWithClones(o)
	for i, of := range units {
		if !oneOf(actions[i], "", "start", "promote") {
			o.Ask("action %q is not supported; resources start in order, and stop in reverse order", actions[i])
			return
		}
		if i == 0 {
			continue
		}
		for _, a := range units[i-1] {
			for _, b := range of {
				t.before[[2]int{a, b}] = true
				if t.units[a].group != t.units[b].group {
					o.Ask("groups start independently of each other; merge the groups if one depends on the other")
				}
			}
		}
	}
}

// startOrder returns the units of a group in start order, and reports whether that satisfies all
// constraints. Where the order is free, promotable units come first, since they are usually
// storage, and the others keep their source order.
func (t *translation) startOrder(group int) (order []int, ok bool) {
	var left []int
	for _, promotable := range []bool{true, false} {
		for k, u := range t.units {
			if u.group == group && u.promotable == promotable {
				left = append(left, k)
			}
		}
	}
	for ok = true; len(left) > 0; {
		next := slices.IndexFunc(left, func(k int) bool {
			return !slices.ContainsFunc(left, func(o int) bool { return o != k && t.before[[2]int{o, k}] })
		})
		ok, next = ok && next >= 0, max(next, 0)
		order = append(order, left[next])
		left = slices.Delete(left, next, next+1)
	}
	return order, ok
}

func (t *translation) group(number int) {
	members, ordered := t.startOrder(number)
	first := t.units[members[0]]
	g := importer.Group{Position: first.Position, Spec: config.NewGroup("")}
	if !ordered {
		g.Held = true
		g.Ask(g.Position, "the groups and ordering constraints of these resources contradict each other; put the resources in the correct order")
	}
	stickiness := 0
	var stopped, unmanaged []string
	for _, m := range members {
		u := &t.units[m]
		stickiness = addScores(stickiness, u.stickiness())
		if oneOf(u.inherited("target-role").Use(), "stopped") {
			stopped = append(stopped, u.id)
		}
		if t.maintenance || !u.inherited("is-managed").Bool(true) || u.inherited("maintenance").Bool(false) {
			unmanaged = append(unmanaged, u.id)
		}
		g.Resources = append(g.Resources, t.resource(u))
	}
	g.Spec.Stopped = len(stopped) > 0
	if g.Spec.Stopped && len(stopped) < len(members) {
		g.Ask(g.Position, "only %s had the role Stopped, but Holdfast stops the whole group; remove what should not run, and the setting `stopped`", strings.Join(stopped, ", "))
	}
	g.Spec.Unmanaged = len(unmanaged) > 0
	if g.Spec.Unmanaged && len(unmanaged) < len(members) {
		g.Ask(g.Position, "only %s was unmanaged, but in Holdfast that applies to the whole group", strings.Join(unmanaged, ", "))
	}
	g.Prerequisites = t.prerequisites(members)
	t.place(&g, members, stickiness)
	name, size := first.id, 0
	for _, k := range t.sets {
		of := t.unitsOf[k.id]
		switch {
		case len(of) == 0 || !slices.Contains(members, of[0]):
		case k.clone:
			limit := k.meta.Find("clone-max")
			if n, err := strconv.Atoi(limit.Use()); err != nil || n < max(len(g.Spec.Nodes), 2) {
				limit.Ask("Holdfast runs this resource on all nodes of the group; list only the nodes that can run it (nodes)")
			}
		case len(of) > size:
			name, size = k.id, len(of)
		}
	}
	g.Spec.Name = t.s.NewName(name)
	t.s.Groups = append(t.s.Groups, g)
}
