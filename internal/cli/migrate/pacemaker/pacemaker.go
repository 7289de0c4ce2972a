// Package pacemaker reads the configuration of a Pacemaker cluster: a CIB, as `cibadmin --query`
// and `pcs cluster cib` print it, or what `crm configure show` and `pcs config` do.
package pacemaker

import (
	"cmp"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cluster/config"
)

// Source reads all three notations.
type Source struct{}

// Knows implements migrate.Source.
func (Source) Knows(name string) bool {
	return slices.Contains([]string{".crm", ".cib", ".xml", ".pcs"}, filepath.Ext(name))
}

// Wrote reports whether a text is of this kind, whatever its file is called: XML, a listing of
// pcs, or one whose first statement is one of crm's.
func Wrote(text []byte) bool {
	if strings.HasPrefix(strings.TrimSpace(string(text)), "<") || byPCS.Match(text) {
		return true
	}
	all := statements("", string(text))
	return len(all) > 0 && slices.Contains(statementKinds, all[0].words[0])
}

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, _ migrate.Open) *migrate.Setup {
	s := new(migrate.Setup)
	var c *cib
	var err error
	switch {
	case strings.HasPrefix(strings.TrimSpace(string(text)), "<"):
		c, err = readXML(s, name, string(text))
	case byPCS.Match(text):
		c, err = readPCS(s, name, string(text))
	default:
		c = readCRM(s, name, string(text))
	}
	if err != nil {
		s.Ask(migrate.Place{File: name, Line: 1}, "%v", err)
		return s
	}
	t := &translation{cib: c, s: s}
	t.properties()
	t.fences()
	t.groups()
	if len(s.Groups) == 0 {
		s.Ask(c.at, "there are no resources here")
	}
	return s
}

// translation makes groups of a configuration.
type translation struct {
	*cib
	s *migrate.Setup
}

// properties says what the settings of the whole cluster are here.
func (t *translation) properties() {
	for _, p := range t.cib.properties {
		switch p.Name {
		case "stonith-enabled":
			if !isTrue(p.Value) {
				t.s.Remarks = append(t.s.Remarks, migrate.Remark{Place: t.at, Text: "stonith-enabled=false: nothing kept two machines from using the same storage. Here a watchdog does, and a group starts elsewhere some seconds later. `may_run_twice: true` in a group is what was"})
			}
		case "no-quorum-policy":
			if p.Value == "ignore" {
				t.s.Remarks = append(t.s.Remarks, migrate.Remark{Place: t.at, Text: "no-quorum-policy=ignore: two machines alone cannot know which of them is cut off. Here a third one has a vote, a witness on any small machine"})
			}
		case "symmetric-cluster":
			// see place
		case "maintenance-mode":
			if isTrue(p.Value) {
				t.s.Ask(t.at, "maintenance-mode=true: Pacemaker leaves everything alone. Here all groups are started, unless they say `stopped: true`")
			}
		default:
			t.s.LeftOut = append(t.s.LeftOut, migrate.Word{Name: p.Name, Why: "a setting of Pacemaker itself"})
		}
	}
	for _, n := range t.nodes {
		if n.standby {
			t.s.Ask(n.at, "node %s is in standby: `holdfast standby %s`", n.name, n.name)
		}
	}
}

// fences makes fencing devices of nodes from what Pacemaker has as resources.
func (t *translation) fences() {
	for i := range t.primitives {
		p := &t.primitives[i]
		if p.class != "stonith" {
			continue
		}
		names, plugs := strings.FieldsFunc(p.params.get("pcmk_host_list"), blankOrComma), map[string]string{}
		for _, entry := range strings.FieldsFunc(p.params.get("pcmk_host_map"), func(c rune) bool { return c == ';' || c == ' ' }) {
			if host, plug, ok := strings.Cut(entry, ":"); ok {
				plugs[host] = plug
				if !slices.Contains(names, host) {
					names = append(names, host)
				}
			}
		}
		if len(names) == 0 {
			t.s.Ask(p.at, "%s does not say which machines it turns off (pcmk_host_list): `holdfast node fence` does", p.id)
		}
		for _, name := range names {
			t.s.Nodes = append(t.s.Nodes, t.fence(p, name, plugs[name]))
		}
	}
}

func blankOrComma(c rune) bool { return c == ' ' || c == ',' }

func (t *translation) fence(p *primitive, name, plug string) migrate.Node {
	n := migrate.Node{Place: p.at, Spec: config.NodeSpec{Name: name, Fence: config.Fence{Agent: p.kind}}}
	if !n.Spec.Fence.TurnsOff() {
		n.Spec.Fence = config.Fence{}
		n.Remarks = append(n.Remarks, migrate.Remark{Place: p.at, Asks: true, Text: p.kind + " leaves the machine running, and is left out. For a SCSI disk, put `reservation: DISK` first in the group; with two nodes also: `holdfast node fence " + name + " reservation device=DISK`"})
		return n
	}
	for _, x := range p.params {
		if strings.HasPrefix(x.Name, "pcmk_") || (x.Name == "plug" || x.Name == "port") && plug != "" {
			continue
		}
		if strings.Contains(x.Name, "passw") && !strings.HasSuffix(x.Name, "_script") {
			n.Remarks = append(n.Remarks, migrate.Remark{Place: p.at, Asks: true, Text: "put a program on the machines that prints the password of the device: everybody could read it here"})
			x = migrate.Param{Name: x.Name + "_script", Value: "/etc/holdfast/" + p.id + "-password"}
		}
		n.Spec.Fence.With = append(n.Spec.Fence.With, x.Name+"="+x.Value)
	}
	if plug != "" {
		n.Spec.Fence.With = append(n.Spec.Fence.With, "plug="+plug)
	}
	return n
}

// unit is a primitive that is to be in a group, with what it is in there.
type unit struct {
	*primitive
	promotable bool
	everywhere bool   // it runs on all machines at a time
	group      int    // those with the same number run together
	stickiness string // of the innermost set around it that has one
}

// groups puts together what always runs together, in its order.
func (t *translation) groups() {
	var units []unit
	at := map[string][]int{} // the units that a name stands for
	for i := range t.primitives {
		if p := &t.primitives[i]; p.class != "stonith" {
			at[p.id] = []int{len(units)}
			units = append(units, unit{primitive: p, group: len(units)})
		}
	}
	join := func(a, b int) {
		from, to := units[b].group, units[a].group
		for i := range units {
			if units[i].group == from {
				units[i].group = to
			}
		}
	}
	before := map[[2]int]bool{}
	for _, k := range slices.Concat(t.inner(), t.outer()) {
		for i, m := range k.members {
			for _, u := range at[m] {
				for _, w := range at[k.members[max(0, i-1)]] {
					if i > 0 && !k.clone {
						join(w, u)
						before[[2]int{w, u}] = true
					}
				}
				units[u].promotable = units[u].promotable || k.promotable
				units[u].everywhere = units[u].everywhere || k.clone && !k.promotable
				units[u].stickiness = cmp.Or(units[u].stickiness, k.meta.get("resource-stickiness"))
				at[k.id] = append(at[k.id], u)
			}
		}
		if k.clone && !k.promotable {
			t.s.Ask(k.at, "%s runs on all machines at a time: enable what it consists of there (`systemctl enable`), and the groups do without it", k.id)
		}
	}
	t.colocate(at, join)
	for _, o := range t.orders {
		if o.odd {
			t.s.Ask(o.at, "order %s: only two resources are read; put the list into the right order", o.id)
			continue
		}
		for _, a := range at[o.names[0]] {
			for _, b := range at[o.names[1]] {
				if before[[2]int{a, b}] = true; units[a].group != units[b].group && a == at[o.names[0]][0] && b == at[o.names[1]][0] {
					t.s.Ask(o.at, "order %s: groups start independently of each other; make one of them if the second cannot do without the first", o.id)
				}
			}
		}
	}
	for _, members := range sorted(units, before) {
		t.group(units, members, at)
	}
}

// inner are the sets of primitives, and outer those of sets.
func (t *translation) inner() []set { return t.setsOf(false) }
func (t *translation) outer() []set { return t.setsOf(true) }

func (t *translation) setsOf(sets bool) []set {
	var all []set
	for _, k := range t.sets {
		of := slices.ContainsFunc(k.members, func(m string) bool { return slices.ContainsFunc(t.sets, func(o set) bool { return o.id == m }) })
		if of == sets {
			all = append(all, k)
		}
	}
	return all
}

func (t *translation) colocate(at map[string][]int, join func(a, b int)) {
	for _, c := range t.colocations {
		if c.odd { // only the resources, without the brackets of sets
			c.names = slices.DeleteFunc(c.names, func(name string) bool { return len(at[name]) == 0 })
		}
		switch {
		case c.odd && infinite(c.score) > 0 && len(c.names) > 0:
			// Apart, a file system could be mounted where its disk is not.
			for _, name := range c.names[1:] {
				for _, b := range at[name] {
					join(at[c.names[0]][0], b)
				}
			}
		case c.odd:
			t.s.Ask(c.at, "colocation %s: only two resources are read; put what belongs together into one group", c.id)
		case infinite(c.score) > 0:
			for _, a := range at[c.names[0]] {
				for _, b := range at[c.names[1]] {
					join(a, b)
				}
			}
		case infinite(c.score) < 0:
			t.s.Ask(c.at, "colocation %s: groups cannot be kept apart; let them prefer different nodes", c.id)
		default:
			t.s.Ask(c.at, "colocation %s: groups know nothing of each other; make one of them, or let them prefer the same node", c.id)
		}
	}
}

// sorted returns the units of each group in the order in which they start, as they come in the
// source where that says nothing.
func sorted(units []unit, before map[[2]int]bool) [][]int {
	var groups [][]int
	done := map[int]bool{}
	for i := range units {
		if done[units[i].group] {
			continue
		}
		done[units[i].group] = true
		var left, order []int
		for k := range units {
			if units[k].group == units[i].group {
				left = append(left, k)
			}
		}
		for len(left) > 0 {
			next := slices.IndexFunc(left, func(k int) bool {
				return !slices.ContainsFunc(left, func(o int) bool { return o != k && before[[2]int{o, k}] })
			})
			next = max(next, 0) // a circle
			order = append(order, left[next])
			left = slices.Delete(left, next, next+1)
		}
		groups = append(groups, order)
	}
	return groups
}

func (t *translation) group(units []unit, members []int, at map[string][]int) {
	first := units[members[0]]
	g := migrate.Group{Place: first.at, Spec: config.NewGroup("")}
	name, size := first.id, 1
	stickiness := 0
	for _, k := range t.sets {
		if !k.clone && len(at[k.id]) > size && slices.Contains(members, at[k.id][0]) {
			name, size = k.id, len(at[k.id])
		}
		if len(at[k.id]) > 0 && slices.Contains(members, at[k.id][0]) {
			t.meta(&g, k.at, k.id, k.meta)
		}
	}
	for _, m := range members {
		stickiness = addScores(stickiness, t.stickiness(&units[m]))
		if len(members) > 1 && units[m].meta.get("target-role") == "Stopped" {
			g.Ask(units[m].at, "%s is stopped, and so is all of the group here: take it out if the rest should run", units[m].id)
		}
		t.meta(&g, units[m].at, units[m].id, units[m].meta)
		g.Resources = append(g.Resources, t.resource(&units[m]))
	}
	t.place(&g, members, at, stickiness)
	g.Last()
	g.Spec.Name = t.s.NewName(name)
	t.s.Groups = append(t.s.Groups, g)
}

// meta reads how Pacemaker is to treat something.
func (t *translation) meta(g *migrate.Group, at migrate.Place, id string, meta pairs) {
	for _, p := range meta {
		switch p.Name {
		case "target-role":
			g.Spec.Stopped = g.Spec.Stopped || p.Value == "Stopped"
		case "is-managed":
			if !isTrue(p.Value) {
				g.Ask(at, "%s is not managed: take it out, or it is started and stopped with the group", id)
			}
		case "promotable", "notify", "interleave", "clone-max", "clone-node-max", "master-max", "master-node-max", "promoted-max", "promoted-node-max", "globally-unique":
			// that is said by the kind of the resource
		case "resource-stickiness":
			// see place
		default:
			g.LeftOut = append(g.LeftOut, migrate.Word{Name: p.Name, Why: "a resource that fails is started anew twice in ten minutes, then the group moves"})
		}
	}
}

// resource makes an entry of a primitive.
func (t *translation) resource(u *unit) migrate.Resource {
	r := migrate.Resource{Place: u.at}
	switch u.class {
	case "ocf":
		if r.Agent(u.provider, u.kind, u.params); u.promotable && r.Is.OCF != "" {
			r.Is.Promotable = true
		}
	case "systemd", "service", "lsb":
		r.Service(u.kind)
	default:
		r.Was, r.Held = "{"+u.class+": "+u.kind+"}", true
		r.Ask("%s: there are no agents of the class %s here; make it a service of systemd, or a program (exec)", u.id, u.class)
	}
	var limit time.Duration
	for _, op := range u.ops {
		switch d := span(op.attrs.get("interval")); op.name {
		case "monitor":
			if d >= time.Second && (r.Is.Every == 0 || d < time.Duration(r.Is.Every)) {
				r.Is.Every = config.Duration(d.Truncate(time.Second))
			}
		case "start", "stop", "promote", "demote":
			limit = max(limit, span(op.attrs.get("timeout")))
		}
	}
	limit = cmp.Or(limit, span(t.opDefaults.get("timeout")))
	r.Held, r.Apart = r.Held || u.everywhere, u.everywhere
	if limit >= time.Second {
		r.Is.Timeout = config.Duration(limit.Truncate(time.Second))
	}
	if time.Duration(r.Is.Every) == config.DefaultResourceEvery {
		r.Is.Every = 0
	}
	return r
}

// span reads a time as Pacemaker writes them: 20, 20s, 500ms, 2min; 0 if it is none.
func span(text string) time.Duration {
	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	n, err := strconv.Atoi(number)
	if err != nil || n < 0 || n > 1<<30 {
		return 0
	}
	unit := map[string]time.Duration{"": time.Second, "s": time.Second, "sec": time.Second, "ms": time.Millisecond, "msec": time.Millisecond, "m": time.Minute, "min": time.Minute, "h": time.Hour, "hr": time.Hour}[text[len(number):]]
	return time.Duration(n) * unit
}
