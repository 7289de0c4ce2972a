package importer

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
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
	// Prerequisites lists the clones without which the group did not start.
	Prerequisites []Prerequisite
	// Held means that the whole group is commented out until an administrator decides.
	Held bool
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

	guessedLength bool // the source does not give the prefix length of the address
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

// Address configures r as an IP address. The bits argument is a prefix length or a netmask. All
// arguments but the first may be empty.
func (r *Resource) Address(ip, bits, device, broadcast string) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		r.RawText = "{address: " + ip + "}"
		r.Held = true
		r.Ask("%q is not an IP address; replace it with the real address and its prefix length, such as 10.0.0.50/24, and import the file again", ip)
		return
	}
	length := 24
	if addr.Is6() {
		length = 64
	}
	if p, err := netip.ParsePrefix(network(ip + "/" + bits)); err == nil {
		length = p.Bits()
	} else if r.guessedLength = bits == ""; !r.guessedLength {
		r.Ask("%q is neither a prefix length nor a netmask; check that /%d is correct", bits, length)
	}
	p := netip.PrefixFrom(addr, length)
	r.Spec.Address = config.Prefix(p)
	r.Spec.Device = device
	switch last, _ := netip.ParseAddr(broadcast); {
	case broadcast == "":
	case p.Contains(last) && !p.Contains(last.Next()):
		r.Omit("broadcast="+broadcast, "it follows from the prefix length")
	default:
		r.Ask("broadcast address %s was not imported; Holdfast cannot set one", broadcast)
	}
}

// completeAddresses takes the prefix lengths that the sources do not give from the addresses that
// the administrator has specified. It returns those that no group has.
func (s *Setup) completeAddresses(given []config.Prefix) (unused []config.Prefix) {
	unused = slices.Clone(given)
	for i := range s.Groups {
		for k := range s.Groups[i].Resources {
			r := &s.Groups[i].Resources[k]
			own := netip.Prefix(r.Spec.Address)
			at := slices.IndexFunc(unused, func(p config.Prefix) bool { return netip.Prefix(p).Addr() == own.Addr() })
			switch {
			case at >= 0:
				r.Spec.Address = unused[at]
				unused = slices.Delete(unused, at, at+1)
			case r.guessedLength:
				r.Ask("/%d is a guess, because the old cluster manager detected the prefix length; check it, and import again with --address %v", own.Bits(), own)
			}
		}
	}
	return unused
}

// Membership is what a cluster manager knows about its nodes.
type Membership struct {
	Position Position
	Nodes    []string
	// Silence is how long a node may be silent before it counts as lost. 0 means unknown.
	Silence time.Duration
	// SilenceAt is the line that sets Silence.
	SilenceAt Position
}

// applyMembership gives all groups the cluster's nodes and timing.
func (s *Setup) applyMembership() {
	m := s.Membership
	if m == nil {
		if s.Manager.Timing != "" && len(s.Groups) > 0 {
			g := &s.Groups[0]
			g.Note(g.Position, "groups survive a stall of %v (hold_time). To keep the old timeout, import %s too", config.Duration(config.DefaultHoldTime), s.Manager.Timing)
		}
		return
	}
	if len(s.Groups) == 0 {
		s.Ask(m.Position, "the settings of this file apply to groups; import it together with the configuration of the resources")
	}
	hold := min(max((m.Silence+time.Second-1).Truncate(time.Second), config.MinHoldTime), config.MaxHoldTime)
	if m.Silence > hold {
		s.Ask(m.SilenceAt, "a node could be silent for %v, but the longest hold_time is %v", m.Silence, config.Duration(hold))
	}
	for i := range s.Groups {
		g := &s.Groups[i]
		if m.Silence > 0 {
			g.Spec.HoldTime = config.Duration(hold)
		}
		if len(g.Spec.Nodes) == 0 && !g.Held {
			g.Spec.Nodes = slices.Clone(m.Nodes)
		}
	}
}

// addNode adds a node, or adds its settings to an entry that does not have them yet.
func (s *Setup) addNode(n Node) {
	for i := range s.Nodes {
		o := &s.Nodes[i]
		if o.Spec.Name != n.Spec.Name || (!o.Spec.Fence.IsZero() && !n.Spec.Fence.IsZero()) || (o.Spec.SecondPeer != "" && n.Spec.SecondPeer != "") {
			continue
		}
		if o.Spec.Fence.IsZero() {
			o.Spec.Fence = n.Spec.Fence
		}
		o.Spec.SecondPeer = cmp.Or(o.Spec.SecondPeer, n.Spec.SecondPeer)
		o.Remarks = append(o.Remarks, n.Remarks...)
		return
	}
	s.Nodes = append(s.Nodes, n)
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
		at--
		if at >= 0 {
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
