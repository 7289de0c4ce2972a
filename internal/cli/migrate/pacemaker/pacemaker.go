// Package pacemaker reads the configuration of a Pacemaker cluster: either a CIB, as printed by
// `cibadmin --query` and `pcs cluster cib`, or the output of `crm configure show` or `pcs config`.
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

// Source reads all three formats: CIB XML, crm output and pcs output.
type Source struct{}

// Recognizes implements migrate.Source.
func (Source) Recognizes(name string) bool {
	return slices.Contains([]string{".crm", ".cib", ".xml", ".pcs"}, filepath.Ext(name))
}

// Detect reports whether text is in one of these formats, regardless of the file name: XML, pcs
// output, or text that starts with a crm statement.
func Detect(text []byte) bool {
	if strings.HasPrefix(strings.TrimSpace(string(text)), "<") || pcsOutput.Match(text) {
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
	case pcsOutput.Match(text):
		c, err = readPCS(s, name, string(text))
	default:
		c = readCRM(s, name, string(text))
	}
	if err != nil {
		s.Ask(migrate.Position{File: name, Line: 1}, "%v", err)
		return s
	}
	t := &translation{cib: c, s: s}
	t.properties()
	t.fences()
	t.groups()
	if len(s.Groups) == 0 {
		s.Ask(c.at, "this file defines no resources")
	}
	return s
}

// translation converts a Pacemaker configuration into groups.
type translation struct {
	*cib
	s *migrate.Setup
}

// properties adds remarks that explain how the cluster properties map to Holdfast.
func (t *translation) properties() {
	for _, p := range t.cib.properties {
		switch p.Name {
		case "stonith-enabled":
			if !isTrue(p.Value) {
				t.s.Remarks = append(t.s.Remarks, migrate.Remark{Position: t.at, Text: "stonith-enabled=false: nothing prevented two nodes from using the same storage. Holdfast prevents this with a watchdog, so failover takes a few seconds longer. To keep the old behavior, set `may_run_twice: true` on the group"})
			}
		case "no-quorum-policy":
			if p.Value == "ignore" {
				t.s.Remarks = append(t.s.Remarks, migrate.Remark{Position: t.at, Text: "no-quorum-policy=ignore: two nodes alone cannot determine which of them is isolated. Holdfast uses a third vote instead, from a witness on any small machine"})
			}
		case "symmetric-cluster":
			// handled by translation.place
		case "maintenance-mode":
			if isTrue(p.Value) {
				t.s.Ask(t.at, "maintenance-mode=true: Pacemaker is not managing any resources. Holdfast starts every group that does not have `stopped: true`")
			}
		default:
			t.s.Omitted = append(t.s.Omitted, migrate.Omission{Name: p.Name, Why: "it configures Pacemaker itself"})
		}
	}
	for _, n := range t.nodes {
		if n.standby {
			t.s.Ask(n.at, "node %s is in standby; to keep it that way, run `holdfast standby %s`", n.name, n.name)
		}
	}
}

// fences converts Pacemaker's STONITH resources into per-node fencing devices.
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
			t.s.Ask(p.at, "%s does not list the nodes that it fences (pcmk_host_list); configure them with `holdfast node fence`", p.id)
		}
		for _, name := range names {
			t.s.Nodes = append(t.s.Nodes, t.fence(p, name, plugs[name]))
		}
	}
}

func blankOrComma(c rune) bool { return c == ' ' || c == ',' }

func (t *translation) fence(p *primitive, name, plug string) migrate.Node {
	n := migrate.Node{Position: p.at, Spec: config.NodeSpec{Name: name, Fence: config.Fence{Agent: p.kind}}}
	if !n.Spec.Fence.PowersOff() {
		n.Spec.Fence = config.Fence{}
		n.Remarks = append(n.Remarks, migrate.Remark{Position: p.at, NeedsDecision: true, Text: p.kind + " does not power off the node and was omitted. For a SCSI disk, make `reservation: DISK` the first resource of the group; in a two-node cluster, also run `holdfast node fence " + name + " reservation device=DISK`"})
		return n
	}
	for _, x := range p.params {
		if strings.HasPrefix(x.Name, "pcmk_") || (x.Name == "plug" || x.Name == "port") && plug != "" {
			continue
		}
		if strings.Contains(x.Name, "passw") && !strings.HasSuffix(x.Name, "_script") {
			n.Remarks = append(n.Remarks, migrate.Remark{Position: p.at, NeedsDecision: true, Text: "install a program on the nodes that prints the fencing device's password; a password in this file would be readable by all users"})
			x = migrate.Param{Name: x.Name + "_script", Value: "/etc/holdfast/" + p.id + "-password"}
		}
		n.Spec.Fence.With = append(n.Spec.Fence.With, x.Name+"="+x.Value)
	}
	if plug != "" {
		n.Spec.Fence.With = append(n.Spec.Fence.With, "plug="+plug)
	}
	return n
}

// unit is a primitive together with the properties that it inherits from its Pacemaker groups and
// clones.
type unit struct {
	*primitive
	promotable bool
	cloned     bool   // it runs on all nodes at the same time
	group      int    // units with the same number are colocated
	stickiness string // from the innermost enclosing set that defines it
}

// groups combines the resources that are always colocated into groups, in start order.
func (t *translation) groups() {
	var units []unit
	at := map[string][]int{} // maps a resource ID to its units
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
				units[u].cloned = units[u].cloned || k.clone && !k.promotable
				units[u].stickiness = cmp.Or(units[u].stickiness, k.meta.get("resource-stickiness"))
				at[k.id] = append(at[k.id], u)
			}
		}
		if k.clone && !k.promotable {
			t.s.Ask(k.at, "%s is a clone that runs on all nodes; enable its services on each node (`systemctl enable`), outside of the groups", k.id)
		}
	}
	t.colocate(at, join)
	for _, o := range t.orders {
		if o.unsupported {
			t.s.Ask(o.at, "order %s: only constraints between two resources are imported; put the resources in the correct order manually", o.id)
			continue
		}
		for _, a := range at[o.names[0]] {
			for _, b := range at[o.names[1]] {
				if before[[2]int{a, b}] = true; units[a].group != units[b].group && a == at[o.names[0]][0] && b == at[o.names[1]][0] {
					t.s.Ask(o.at, "order %s: groups start independently of each other; merge the two groups if the second depends on the first", o.id)
				}
			}
		}
	}
	for _, members := range startOrder(units, before) {
		t.group(units, members, at)
	}
}

// inner returns the sets that contain only primitives, and outer returns the sets that contain
// other sets.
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
		if c.unsupported { // keep the resources and drop the brackets of resource sets
			c.names = slices.DeleteFunc(c.names, func(name string) bool { return len(at[name]) == 0 })
		}
		switch {
		case c.unsupported && infinitySign(c.score) > 0 && len(c.names) > 0:
			// Join all of these resources. In separate groups, a file system could be mounted on a
			// node that does not have its disk.
			for _, name := range c.names[1:] {
				for _, b := range at[name] {
					join(at[c.names[0]][0], b)
				}
			}
		case c.unsupported:
			t.s.Ask(c.at, "colocation %s: only constraints between two resources are imported; put colocated resources in one group", c.id)
		case infinitySign(c.score) > 0:
			for _, a := range at[c.names[0]] {
				for _, b := range at[c.names[1]] {
					join(a, b)
				}
			}
		case infinitySign(c.score) < 0:
			t.s.Ask(c.at, "colocation %s: anti-colocation is not supported; make the groups prefer different nodes", c.id)
		default:
			t.s.Ask(c.at, "colocation %s: advisory colocation is not supported; merge the groups, or make them prefer the same node", c.id)
		}
	}
}

// startOrder returns the units of each group in start order. Units without an ordering constraint
// keep their source order.
func startOrder(units []unit, before map[[2]int]bool) [][]int {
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
			next = max(next, 0) // if the constraints form a cycle, take the first remaining unit
			order = append(order, left[next])
			left = slices.Delete(left, next, next+1)
		}
		groups = append(groups, order)
	}
	return groups
}

func (t *translation) group(units []unit, members []int, at map[string][]int) {
	first := units[members[0]]
	g := migrate.Group{Position: first.at, Spec: config.NewGroup("")}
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
			g.Ask(units[m].at, "%s is stopped, so Holdfast stops the whole group; remove this resource if the others should run", units[m].id)
		}
		t.meta(&g, units[m].at, units[m].id, units[m].meta)
		g.Resources = append(g.Resources, t.resource(&units[m]))
	}
	t.place(&g, members, at, stickiness)
	g.MoveAddressesLast()
	g.Spec.Name = t.s.NewName(name)
	t.s.Groups = append(t.s.Groups, g)
}

// meta translates the meta-attributes of a resource.
func (t *translation) meta(g *migrate.Group, at migrate.Position, id string, meta pairs) {
	for _, p := range meta {
		switch p.Name {
		case "target-role":
			g.Spec.Stopped = g.Spec.Stopped || p.Value == "Stopped"
		case "is-managed":
			if !isTrue(p.Value) {
				g.Ask(at, "%s is unmanaged; remove it, or Holdfast will start and stop it with the group", id)
			}
		case "promotable", "notify", "interleave", "clone-max", "clone-node-max", "master-max", "master-node-max", "promoted-max", "promoted-node-max", "globally-unique":
			// implied by the resource type
		case "resource-stickiness":
			// handled by translation.place
		default:
			g.Omitted = append(g.Omitted, migrate.Omission{Name: p.Name, Why: "a failed resource is restarted up to twice in ten minutes; after that, the group fails over"})
		}
	}
}

// resource converts a primitive into a group resource.
func (t *translation) resource(u *unit) migrate.Resource {
	r := migrate.Resource{Position: u.at}
	switch u.class {
	case "ocf":
		if r.Agent(u.provider, u.kind, u.params); u.promotable && r.Spec.OCF != "" {
			r.Spec.Promotable = true
		}
	case "systemd", "service", "lsb":
		r.Service(u.kind)
	default:
		r.RawText, r.Held = "{"+u.class+": "+u.kind+"}", true
		r.Ask("%s: resource class %s is not supported; use a systemd service or a program (exec) instead", u.id, u.class)
	}
	var limit time.Duration
	for _, op := range u.ops {
		switch d := parseDuration(op.attrs.get("interval")); op.name {
		case "monitor":
			if d >= time.Second && (r.Spec.Every == 0 || d < time.Duration(r.Spec.Every)) {
				r.Spec.Every = config.Duration(d.Truncate(time.Second))
			}
		case "start", "stop", "promote", "demote":
			limit = max(limit, parseDuration(op.attrs.get("timeout")))
		}
	}
	limit = cmp.Or(limit, parseDuration(t.opDefaults.get("timeout")))
	r.Held, r.Optional = r.Held || u.cloned, u.cloned
	if limit >= time.Second {
		r.Spec.Timeout = config.Duration(limit.Truncate(time.Second))
	}
	if time.Duration(r.Spec.Every) == config.DefaultResourceEvery {
		r.Spec.Every = 0
	}
	return r
}

// parseDuration parses a duration in Pacemaker's format: 20, 20s, 500ms, 2min. It returns 0 if text
// is invalid.
func parseDuration(text string) time.Duration {
	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	n, err := strconv.Atoi(number)
	if err != nil || n < 0 || n > 1<<30 {
		return 0
	}
	unit := map[string]time.Duration{"": time.Second, "s": time.Second, "sec": time.Second, "ms": time.Millisecond, "msec": time.Millisecond, "m": time.Minute, "min": time.Minute, "h": time.Hour, "hr": time.Hour}[text[len(number):]]
	return time.Duration(n) * unit
}
