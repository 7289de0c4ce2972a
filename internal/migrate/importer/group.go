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

// NewGroupName returns an unused, valid group name that is as close as possible to the suggested
// name.
func (s *Setup) NewGroupName(like string) string {
	const maxLength = 50
	base := strings.Trim(strings.Map(toNameRune, like), "-")
	if len(base) > maxLength {
		base = base[:maxLength]
	}
	if base == "" {
		base = "group"
	}

	name := base
	for i := 2; s.hasGroup(name); i++ {
		name = fmt.Sprintf("%s-%d", base, i)
	}
	return name
}

// toNameRune returns c if a group's name can contain it, and a hyphen otherwise.
func toNameRune(c rune) rune {
	alphanumeric := c <= unicode.MaxASCII && (unicode.IsLetter(c) || unicode.IsDigit(c))
	if alphanumeric || c == '_' {
		return c
	}
	return '-'
}

func (s *Setup) hasGroup(name string) bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool { return g.Spec.Name == name })
}

// Ask adds a remark that asks for a decision.
func (g *Group) Ask(at Position, format string, args ...any) {
	g.Remarks = append(g.Remarks, newQuestion(at, fmt.Sprintf(format, args...)))
}

// Note adds an informational remark.
func (g *Group) Note(at Position, format string, args ...any) {
	g.Remarks = append(g.Remarks, newNote(at, fmt.Sprintf(format, args...)))
}

// Ask adds a remark that asks for a decision.
func (r *Resource) Ask(format string, args ...any) {
	r.Remarks = append(r.Remarks, newQuestion(r.Position, fmt.Sprintf(format, args...)))
}

// Note adds an informational remark.
func (r *Resource) Note(format string, args ...any) {
	r.Remarks = append(r.Remarks, newNote(r.Position, fmt.Sprintf(format, args...)))
}

// Omit records a setting that is omitted, and the reason.
func (r *Resource) Omit(name, why string) {
	r.Omitted = append(r.Omitted, Omission{Name: name, Why: why})
}

// SetAddress configures r as an IP address. The bits argument is a prefix length or a netmask. All
// arguments but the first may be empty.
func (r *Resource) SetAddress(ip, bits, device, broadcast string) {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		r.RawText = "{address: " + ip + "}"
		r.Held = true
		r.Ask("%q is not an IP address; replace it with the real address and its prefix length, "+
			"such as 10.0.0.50/24, and import the file again", ip)
		return
	}

	// Without a usable prefix length, the usual one is a guess. If the source gives none,
	// completeAddresses asks about it, because the administrator may have specified the address.
	length := 24
	if addr.Is6() {
		length = 64
	}
	given, err := netip.ParsePrefix(network(ip + "/" + bits))
	switch {
	case err == nil:
		length = given.Bits()
	case bits == "":
		r.guessedLength = true
	default:
		r.guessedLength = false
		r.Ask("%q is neither a prefix length nor a netmask; check that /%d is correct", bits, length)
	}

	prefix := netip.PrefixFrom(addr, length)
	r.Spec.Address = config.Prefix(prefix)
	r.Spec.Device = device
	if broadcast == "" {
		return
	}

	broadcastAddr, _ := netip.ParseAddr(broadcast) // no prefix contains an invalid address
	isLastOfNetwork := prefix.Contains(broadcastAddr) && !prefix.Contains(broadcastAddr.Next())
	if isLastOfNetwork {
		r.Omit("broadcast="+broadcast, "it follows from the prefix length")
	} else {
		r.Ask("broadcast address %s was not imported; Holdfast cannot set one", broadcast)
	}
}

// completeAddresses takes the prefix lengths that the sources do not give from the addresses that
// the administrator has specified. It returns the given addresses that no group uses.
func (s *Setup) completeAddresses(given []config.Prefix) (unused []config.Prefix) {
	unused = slices.Clone(given)
	for i := range s.Groups {
		for k := range s.Groups[i].Resources {
			resource := &s.Groups[i].Resources[k]
			own := netip.Prefix(resource.Spec.Address)
			match := slices.IndexFunc(unused, func(p config.Prefix) bool {
				return netip.Prefix(p).Addr() == own.Addr()
			})
			switch {
			case match >= 0:
				resource.Spec.Address = unused[match]
				unused = slices.Delete(unused, match, match+1)
			case resource.guessedLength:
				resource.Ask("/%d is a guess, because the old cluster manager detected the prefix length; "+
					"check it, and import again with --address %v", own.Bits(), own)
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
	membership := s.Membership
	if membership == nil {
		if s.Manager.Timing != "" && len(s.Groups) > 0 {
			// The note applies to all groups, so it appears once, above the first.
			group := &s.Groups[0]
			group.Note(group.Position,
				"groups survive a stall of %v (hold_time). To keep the old timeout, import %s too",
				config.Duration(config.DefaultHoldTime), s.Manager.Timing)
		}
		return
	}

	if len(s.Groups) == 0 {
		s.Ask(membership.Position,
			"the settings of this file apply to groups; import it together with the configuration of the resources")
	}

	roundedUp := (membership.Silence + time.Second - 1).Truncate(time.Second)
	hold := min(max(roundedUp, config.MinHoldTime), config.MaxHoldTime)
	if membership.Silence > hold {
		s.Ask(membership.SilenceAt, "a node could be silent for %v, but the longest hold_time is %v",
			membership.Silence, config.Duration(hold))
	}

	for i := range s.Groups {
		group := &s.Groups[i]
		if membership.Silence > 0 {
			group.Spec.HoldTime = config.Duration(hold)
		}
		if len(group.Spec.Nodes) == 0 && !group.Held {
			group.Spec.Nodes = slices.Clone(membership.Nodes)
		}
	}
}

// addNode adds a node, or merges it into an entry of the same name: its fencing device and its
// second link come from different files. Two entries that both have a fencing device, or both a
// second link, stay separate.
func (s *Setup) addNode(node Node) {
	for i := range s.Nodes {
		existing := &s.Nodes[i]
		bothHaveFence := !existing.Spec.Fence.IsZero() && !node.Spec.Fence.IsZero()
		bothHaveSecondPeer := existing.Spec.SecondPeer != "" && node.Spec.SecondPeer != ""
		if existing.Spec.Name != node.Spec.Name || bothHaveFence || bothHaveSecondPeer {
			continue
		}

		if existing.Spec.Fence.IsZero() {
			existing.Spec.Fence = node.Spec.Fence
		}
		existing.Spec.SecondPeer = cmp.Or(existing.Spec.SecondPeer, node.Spec.SecondPeer)
		existing.Remarks = append(existing.Remarks, node.Remarks...)
		return
	}
	s.Nodes = append(s.Nodes, node)
}

// needsDecision reports whether the whole group is waiting for a decision. One held resource is
// enough, because later resources may depend on it, as a file system depends on its disk.
func (g *Group) needsDecision() bool {
	return g.Held || slices.ContainsFunc(g.Resources, blocksGroup)
}

// blocksGroup reports whether a resource that its group needs is waiting for a decision.
func blocksGroup(r Resource) bool {
	return r.Held && !r.Optional
}

// spec returns the group's specification without the held resources. It has no resources at all if
// the whole group needs a decision.
func (g *Group) spec() config.GroupSpec {
	spec := g.Spec.Clone()
	spec.Resources = nil
	if g.needsDecision() {
		spec.Complete()
		return spec
	}

	for _, r := range g.Resources {
		if !r.Held {
			spec.Resources = append(spec.Resources, r.Spec)
		}
	}
	spec.Complete()
	return spec
}

// checkGroups marks as held (commented out) any groups, resources and nodes that a cluster would
// reject. Each round comments out one entry and validates the rest again. It fails if the remaining
// problems refer to no entry.
func (s *Setup) checkGroups() error {
	for {
		err := s.groupSpec().Validate()
		var problems config.Errors
		if !errors.As(err, &problems) {
			return err
		}

		if held := s.holdOneGroupEntry(problems); !held {
			return err
		}
	}
}

// holdOneGroupEntry comments out a group, resource or node that one of the problems refers to, and
// reports whether it found one. Problems that give an entry's index come before those that give its
// name. Only one entry is changed, because that shifts the indexes in the other problems.
func (s *Setup) holdOneGroupEntry(problems config.Errors) bool {
	for _, problem := range problems {
		if held := s.holdByIndex(problem); held {
			return true
		}
	}

	for _, problem := range problems {
		if held := s.holdByName(problem); held {
			return true
		}
	}
	return false
}

// groupSpec returns a specification that contains only the groups and nodes that are not held.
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

// holdByIndex marks as held the group, resource or node that an error refers to, and reports
// whether it found a match.
func (s *Setup) holdByIndex(problem *config.Error) bool {
	var nodeIndex int
	if parsed, _ := fmt.Sscanf(problem.Key, "nodes[%d]", &nodeIndex); parsed == 1 {
		node := nthMatch(s.Nodes, nodeIndex, func(n *Node) bool { return !n.Held })
		if node == nil {
			return false
		}
		node.hold(problem.Message)
		return true
	}

	var groupIndex, resourceIndex int
	parsed, _ := fmt.Sscanf(problem.Key, "groups[%d].resources[%d]", &groupIndex, &resourceIndex)
	if parsed == 0 {
		return false
	}
	group := nthMatch(s.Groups, groupIndex, func(g *Group) bool { return len(g.spec().Resources) > 0 })
	if group == nil {
		return false
	}
	if parsed == 1 { // the error refers to the group itself
		group.hold(problem.Message)
		return true
	}

	resource := nthMatch(group.Resources, resourceIndex, func(r *Resource) bool { return !r.Held })
	if resource == nil {
		return false
	}
	resource.Held = true
	resource.Ask("%s", problem.Message)
	return true
}

// nthMatch returns the entry that has the given index among those that match, or nil. It resolves
// the index in a validation error, which does not count held entries.
func nthMatch[T any](entries []T, index int, matches func(*T) bool) *T {
	for i := range entries {
		if !matches(&entries[i]) {
			continue
		}
		if index == 0 {
			return &entries[i]
		}
		index--
	}
	return nil
}

// hold comments out the node and asks for a decision.
func (n *Node) hold(reason string) {
	n.Held = true
	n.Remarks = append(n.Remarks, newQuestion(n.Position, reason))
}

// hold comments out the group and asks for a decision.
func (g *Group) hold(reason string) {
	g.Held = true
	g.Ask(g.Position, "%s", reason)
}

// holdByName is like holdByIndex for errors that identify a node or group by name rather than by
// index, such as errors about bytes that YAML cannot represent.
func (s *Setup) holdByName(problem *config.Error) bool {
	for i := range s.Nodes {
		if node := &s.Nodes[i]; !node.Held && strings.HasPrefix(problem.Key, "nodes["+node.Spec.Name+"]") {
			node.hold(problem.Message)
			return true
		}
	}

	for i := range s.Groups {
		if group := &s.Groups[i]; !group.Held && strings.HasPrefix(problem.Key, "groups["+group.Spec.Name+"]") {
			group.hold(problem.Message)
			return true
		}
	}
	return false
}
