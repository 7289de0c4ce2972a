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

// Group is a failover group, as another cluster manager has it.
type Group struct {
	Place Place
	// Spec is all of it but the resources.
	Spec      config.GroupSpec
	Resources []Resource
	Remarks   []Remark
	LeftOut   []Word
	// Held says that all of it is written as a comment, for a person to decide.
	Held bool

	offer *offer
}

// Resource is an entry of a group.
type Resource struct {
	Place   Place
	Is      config.GroupResource
	Remarks []Remark
	LeftOut []Word
	// Held says that it is written as a comment, for a person to decide; Was is what it says then
	// if Is cannot.
	Held bool
	Was  string
	// Apart says that the group can do without it, as it runs on all machines at a time.
	Apart bool
}

// Node is what is known of a machine.
type Node struct {
	Place   Place
	Spec    config.NodeSpec
	Remarks []Remark
	Held    bool
}

// NewName returns a name for a group that none has yet: the one that is given, as far as it can be
// one.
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
func (g *Group) Ask(at Place, format string, args ...any) {
	g.Remarks = append(g.Remarks, Remark{at, fmt.Sprintf(format, args...), true})
}

// Tell adds a remark that only tells.
func (g *Group) Tell(at Place, format string, args ...any) {
	g.Remarks = append(g.Remarks, Remark{at, fmt.Sprintf(format, args...), false})
}

// Ask adds a remark that asks for a decision.
func (r *Resource) Ask(format string, args ...any) {
	r.Remarks = append(r.Remarks, Remark{r.Place, fmt.Sprintf(format, args...), true})
}

// Tell adds a remark that only tells.
func (r *Resource) Tell(format string, args ...any) {
	r.Remarks = append(r.Remarks, Remark{r.Place, fmt.Sprintf(format, args...), false})
}

// Leave adds a word that is left out.
func (r *Resource) Leave(name, why string) { r.LeftOut = append(r.LeftOut, Word{name, why}) }

// Address makes an address of a resource. bits is the length of its network's prefix, or a netmask;
// where there is none it has to be asked for.
func (r *Resource) Address(ip, bits string) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		r.Was, r.Held = "{address: "+ip+"}", true
		r.Ask("%q is no IP address: write the one that is meant, with the length of its network's prefix", ip)
		return
	}
	length := 24
	if addr.Is6() {
		length = 64
	}
	if p, err := netip.ParsePrefix(network(ip + "/" + bits)); err == nil {
		length = p.Bits()
	} else {
		r.Ask("the length of the network's prefix is not given: it was found out by itself; /%d is a guess", length)
	}
	r.Is.Address = config.Prefix(netip.PrefixFrom(addr, length))
}

// Last puts the addresses behind all else, so that nobody meets a service that is not there yet.
func (g *Group) Last() {
	isAddress := func(r Resource) int {
		if r.isAgent("nfsnotify") { // it sends from the address
			return 2
		}
		if r.Is.Address != (config.Prefix{}) {
			return 1
		}
		return 0
	}
	by := func(a, b Resource) int { return isAddress(a) - isAddress(b) }
	if !slices.IsSortedFunc(g.Resources, by) {
		slices.SortStableFunc(g.Resources, by)
		g.Tell(g.Place, "the address comes last now, so that nobody meets a service that is not there yet")
	}
}

// waits reports whether all of a group waits for a decision: it does if any of its resources does,
// as what comes after that may need it, such as a file system its disk.
func (g *Group) waits() bool {
	return g.Held || slices.ContainsFunc(g.Resources, func(r Resource) bool { return r.Held && !r.Apart })
}

// spec is the group with those resources that are not held back.
func (g *Group) spec() config.GroupSpec {
	s := g.Spec.Clone()
	s.Resources = nil
	if g.waits() {
		s.Complete()
		return s
	}
	for _, r := range g.Resources {
		if !r.Held {
			s.Resources = append(s.Resources, r.Is)
		}
	}
	s.Complete()
	return s
}

// checkGroups holds back what a cluster would refuse of groups and nodes.
func (s *Setup) checkGroups() error {
	for {
		err := s.groupSpec().Validate()
		var wrong config.Errors
		if !errors.As(err, &wrong) {
			return err
		}
		// One at a time, as the others count what is held back then.
		if !slices.ContainsFunc(wrong, s.holdGroup) && !slices.ContainsFunc(wrong, s.holdNamed) {
			return err
		}
	}
}

// groupSpec is a specification with nothing but the groups and the nodes.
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

// holdGroup holds back the resource or the node that an error is about, and reports whether there
// is one.
func (s *Setup) holdGroup(w *config.Error) bool {
	var at, index int
	if n, _ := fmt.Sscanf(w.Key, "nodes[%d]", &at); n == 1 {
		for i := range s.Nodes {
			if n := &s.Nodes[i]; !n.Held {
				if at == 0 {
					n.Held = true
					n.Remarks = append(n.Remarks, Remark{n.Place, w.Message, true})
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
		index = -1 // it is about the group itself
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
			g.Ask(g.Place, "%s", w.Message)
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

// holdNamed is holdGroup for errors that name a node or a group instead of counting, as those do
// about bytes that YAML cannot keep.
func (s *Setup) holdNamed(w *config.Error) bool {
	for i := range s.Nodes {
		if n := &s.Nodes[i]; !n.Held && strings.HasPrefix(w.Key, "nodes["+n.Spec.Name+"]") {
			n.Held = true
			n.Remarks = append(n.Remarks, Remark{n.Place, w.Message, true})
			return true
		}
	}
	for i := range s.Groups {
		if g := &s.Groups[i]; !g.Held && strings.HasPrefix(w.Key, "groups["+g.Spec.Name+"]") {
			g.Held = true
			g.Ask(g.Place, "%s", w.Message)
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
		w.line("  [] # take this line away with the first # below")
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
	w.entry("  "+off, "- name: "+config.Quote(spec.Name), g.Place, g.LeftOut)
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
		w.entry(at, "- "+cmp.Or(r.Was, r.Is.Text()), r.Place, r.LeftOut)
	}
	w.offer(g.offer)
}

// nodes writes what is known of the machines.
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
		w.entry("  "+off, "- name: "+config.Quote(n.Spec.Name), n.Place, nil)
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

// groupHead says what the file is, and what to do with it, where it has groups and no exports.
func (w *writer) groupHead(asks int, outage string) {
	w.comment("", "For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:")
	steps := []string{
		"Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.",
		"Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.",
		"Start the second service on all machines: `systemctl enable --now holdfast-groups`.",
		"`holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.",
	}
	if outage != "" {
		steps = []string{
			steps[0],
			steps[2],
			"`holdfast diff -f FILE` shows whether the file is right. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.",
			"AN OUTAGE BEGINS: " + outage,
			"At once: `holdfast apply -f FILE`. The outage ends when `holdfast group list` says that the groups run.",
		}
	}
	if asks > 0 {
		steps = append([]string{"Decide what has a \"!\" below: it was not understood, or is not as it was. What waits for that is behind a #."}, steps...)
	}
	for i, s := range steps {
		w.comment("", "%d. %s", i+1, s)
	}
	w.WriteByte('\n')
}
