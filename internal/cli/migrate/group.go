package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"holdfast/internal/cluster/config"
)

// Group is a failover group imported from another cluster manager.
type Group struct {
	Position Position
	// Spec holds everything except the resources.
	Spec      config.GroupSpec
	Resources []Resource
	Remarks   []Remark
	Omitted   []Omission
	// Held means that the whole group is commented out until an administrator decides.
	Held bool

	offer *offer
}

// Resource is a member of a group.
type Resource struct {
	Position Position
	Spec     config.GroupResource
	Remarks  []Remark
	Omitted  []Omission
	// Held means that the resource is commented out until an administrator decides. RawText is the
	// text to write if Spec cannot express the resource.
	Held    bool
	RawText string
	// Optional means that the group can run without the resource, because it is a clone that runs
	// on all nodes.
	Optional bool
}

// Node is the imported configuration of a node.
type Node struct {
	Position Position
	Spec     config.NodeSpec
	Remarks  []Remark
	Held     bool
}

// NewName returns an unused, valid group name that is as close as possible to the suggested name.
func (s *Setup) NewName(like string) string {
	plain := strings.Trim(strings.Map(func(c rune) rune {
		if c < 0x80 && (c == '-' || c == '_' || unicode.IsLetter(c) || unicode.IsDigit(c)) {
			return c
		}
		return '-'
	}, like), "-")
	plain = cmp.Or(plain[:min(len(plain), 50)], "group")
	for i, name := 2, plain; ; i++ {
		if !slices.ContainsFunc(s.Groups, func(g Group) bool { return g.Spec.Name == name }) {
			return name
		}
		name = fmt.Sprintf("%s-%d", plain, i)
	}
}

// Ask adds a remark that asks for a decision.
func (g *Group) Ask(at Position, format string, args ...any) {
	g.Remarks = append(g.Remarks, Remark{at, fmt.Sprintf(format, args...), true})
}

// Note adds an informational remark.
func (g *Group) Note(at Position, format string, args ...any) {
	g.Remarks = append(g.Remarks, Remark{at, fmt.Sprintf(format, args...), false})
}

// Ask adds a remark that asks for a decision.
func (r *Resource) Ask(format string, args ...any) {
	r.Remarks = append(r.Remarks, Remark{r.Position, fmt.Sprintf(format, args...), true})
}

// Note adds an informational remark.
func (r *Resource) Note(format string, args ...any) {
	r.Remarks = append(r.Remarks, Remark{r.Position, fmt.Sprintf(format, args...), false})
}

// Omit records a setting that is omitted, and the reason.
func (r *Resource) Omit(name, why string) { r.Omitted = append(r.Omitted, Omission{name, why}) }

// Address configures r as an IP address. The bits argument is a prefix length or a netmask. If it
// is empty, Address guesses a length and adds a remark that asks for a decision.
func (r *Resource) Address(ip, bits string) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		r.RawText, r.Held = "{address: "+ip+"}", true
		r.Ask("%q is not an IP address; enter the intended address with its prefix length", ip)
		return
	}
	length := 24
	if addr.Is6() {
		length = 64
	}
	if p, err := netip.ParsePrefix(network(ip + "/" + bits)); err == nil {
		length = p.Bits()
	} else {
		r.Ask("no prefix length is given, because the old cluster manager detected it automatically; check that /%d is correct", length)
	}
	r.Spec.Address = config.Prefix(netip.PrefixFrom(addr, length))
}

// MoveAddressesLast moves the addresses after all other resources, so that clients cannot reach a
// service before it has started.
func (g *Group) MoveAddressesLast() {
	isAddress := func(r Resource) int {
		if r.isAgent("nfsnotify") { // nfsnotify sends from the address, so it must start after the address
			return 2
		}
		if r.Spec.Address != (config.Prefix{}) {
			return 1
		}
		return 0
	}
	by := func(a, b Resource) int { return isAddress(a) - isAddress(b) }
	if !slices.IsSortedFunc(g.Resources, by) {
		slices.SortStableFunc(g.Resources, by)
		g.Note(g.Position, "the address now starts last, so that clients cannot reach a service before it has started")
	}
}

// needsDecision reports whether the whole group is waiting for a decision. One held resource is
// enough, because later resources may depend on it, as a file system depends on its disk.
func (g *Group) needsDecision() bool {
	return g.Held || slices.ContainsFunc(g.Resources, func(r Resource) bool { return r.Held && !r.Optional })
}

// spec returns the group's specification without the held resources.
func (g *Group) spec() config.GroupSpec {
	s := g.Spec.Clone()
	s.Resources = nil
	if g.needsDecision() {
		s.Complete()
		return s
	}
	for _, r := range g.Resources {
		if !r.Held {
			s.Resources = append(s.Resources, r.Spec)
		}
	}
	s.Complete()
	return s
}

// checkGroups marks as held (commented out) any groups, resources and nodes that a cluster would
// reject.
func (s *Setup) checkGroups() error {
	for {
		err := s.groupSpec().Validate()
		var wrong config.Errors
		if !errors.As(err, &wrong) {
			return err
		}
		// Handle one error at a time, because commenting out an entry shifts the indexes in the
		// other errors.
		if !slices.ContainsFunc(wrong, s.holdGroup) && !slices.ContainsFunc(wrong, s.holdByName) {
			return err
		}
	}
}

// groupSpec returns a specification that contains only the groups and nodes.
func (s *Setup) groupSpec() *config.Spec {
	spec := &config.Spec{Volumes: []config.VolumeSpec{}}
	for i := range s.Nodes {
		if !s.Nodes[i].Held {
			spec.Nodes = append(spec.Nodes, s.Nodes[i].Spec)
		}
	}
	for i := range s.Groups {
		if g := s.Groups[i].spec(); len(g.Resources) > 0 {
			spec.Groups = append(spec.Groups, g)
		}
	}
	return spec
}

// holdGroup marks as held the group, resource or node that an error refers to, and reports whether
// it found a match.
func (s *Setup) holdGroup(w *config.Error) bool {
	var at, index int
	if n, _ := fmt.Sscanf(w.Key, "nodes[%d]", &at); n == 1 {
		for i := range s.Nodes {
			if n := &s.Nodes[i]; !n.Held {
				if at == 0 {
					n.Held = true
					n.Remarks = append(n.Remarks, Remark{n.Position, w.Message, true})
					return true
				}
				at--
			}
		}
		return false
	}
	if n, _ := fmt.Sscanf(w.Key, "groups[%d].resources[%d]", &at, &index); n == 0 {
		return false
	} else if n == 1 {
		index = -1 // the error refers to the group itself
	}
	for i := range s.Groups {
		g := &s.Groups[i]
		if len(g.spec().Resources) == 0 {
			continue
		}
		if at--; at >= 0 {
			continue
		}
		if index < 0 {
			g.Held = true
			g.Ask(g.Position, "%s", w.Message)
			return true
		}
		for k := range g.Resources {
			if r := &g.Resources[k]; !r.Held {
				if index == 0 {
					r.Held = true
					r.Ask("%s", w.Message)
					return true
				}
				index--
			}
		}
	}
	return false
}

// holdByName is like holdGroup for errors that identify a node or group by name rather than by
// index, such as errors about bytes that YAML cannot represent.
func (s *Setup) holdByName(w *config.Error) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; !n.Held && strings.HasPrefix(w.Key, "nodes["+n.Spec.Name+"]") {
			n.Held = true
			n.Remarks = append(n.Remarks, Remark{n.Position, w.Message, true})
			return true
		}
	}
	for i := range s.Groups {
		if g := &s.Groups[i]; !g.Held && strings.HasPrefix(w.Key, "groups["+g.Spec.Name+"]") {
			g.Held = true
			g.Ask(g.Position, "%s", w.Message)
			return true
		}
	}
	return false
}

// groups writes the groups.
func (w *writer) groups(s *Setup) {
	if len(s.Groups) == 0 {
		return
	}
	w.line("\ngroups:")
	if len(s.groupSpec().Groups) == 0 {
		w.line("  [] # remove this line when you uncomment a group below")
	}
	for i := range s.Groups {
		w.group(&s.Groups[i])
	}
}

func (w *writer) group(g *Group) {
	spec := g.spec()
	off := ""
	if len(spec.Resources) == 0 {
		off = "# "
	}
	w.remarks("  ", g.Remarks)
	w.entry("  "+off, "- name: "+config.Quote(spec.Name), g.Position, g.Omitted)
	add := func(key, value string) {
		if value != "" {
			w.line("  %s  %s: %s", off, key, value)
		}
	}
	list := func(names []string) string {
		if len(names) == 0 {
			return ""
		}
		quoted := make([]string, len(names))
		for i, n := range names {
			quoted[i] = config.Quote(n)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	}
	add("nodes", list(spec.Nodes))
	add("prefer", list(spec.Prefer))
	if spec.Failback.Policy == config.FailbackAuto {
		add("failback", "{policy: auto}")
	}
	if spec.Storage == config.StorageShared {
		add("storage", spec.Storage)
	}
	if spec.Stopped {
		add("stopped", "true")
	}
	w.line("  %s  resources:", off)
	for _, r := range g.Resources {
		w.remarks("      "+off, r.Remarks)
		at := "      " + off
		if r.Held && off == "" {
			at += "# "
		}
		w.entry(at, "- "+cmp.Or(r.RawText, r.Spec.Text()), r.Position, r.Omitted)
	}
	w.offer(g.offer)
}

// nodes writes the nodes section.
func (w *writer) nodes(s *Setup) {
	if len(s.Nodes) == 0 {
		return
	}
	if len(s.groupSpec().Nodes) == 0 {
		w.line("# nodes:")
	} else {
		w.line("nodes:")
	}
	for _, n := range s.Nodes {
		w.remarks("  ", n.Remarks)
		off := ""
		if n.Held {
			off = "# "
		}
		w.entry("  "+off, "- name: "+config.Quote(n.Spec.Name), n.Position, nil)
		if f := n.Spec.Fence; !f.IsZero() {
			with := make([]string, len(f.With))
			for i, p := range f.With {
				with[i] = config.Quote(p)
			}
			line := fmt.Sprintf("fence: {agent: %s, with: [%s]}", config.Quote(f.Agent), strings.Join(with, ", "))
			if off != "" {
				line = printable(line)
			}
			w.line("  %s  %s", off, line)
		}
	}
	w.WriteByte('\n')
}

// groupHead writes the header and instructions for a file that has groups but no exports.
func (w *writer) groupHead(asks int, outage string) {
	w.comment("", "Generated by `holdfast import` from another cluster manager's configuration, for use with `holdfast apply`. Next steps:")
	steps := []string{
		"Create a cluster from these machines plus a third, which can be a small witness (`holdfast init`, `holdfast join`). The node names must match the names in this file.",
		"On all machines, stop and disable the old cluster manager in a way that leaves its resources running. For Pacemaker, run `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.",
		"Start the failover group service on all machines: `systemctl enable --now holdfast-groups`.",
		"Run `holdfast diff -f FILE`, then `holdfast apply -f FILE`. If the cluster already has volumes, add the groups to the output of `holdfast export-config` and apply that file instead.",
	}
	if outage != "" {
		steps = []string{
			steps[0],
			steps[2],
			"Check the file with `holdfast diff -f FILE`. If the cluster already has volumes, add the groups to the output of `holdfast export-config` and use that file instead.",
			"This step starts an outage. " + outage,
			"Immediately run `holdfast apply -f FILE`. The outage ends when `holdfast group list` shows that the groups are running.",
		}
	}
	if asks > 0 {
		steps = append([]string{"Review each item marked \"!\" below: it was not recognized, or it behaves differently in Holdfast. Entries that need a decision are commented out."}, steps...)
	}
	for i, s := range steps {
		w.comment("", "%d. %s", i+1, s)
	}
	w.WriteByte('\n')
}
