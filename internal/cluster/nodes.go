package cluster

import (
	"crypto/subtle"
	"net"
	"net/netip"
	"slices"
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
)

// nodeList returns the names of all nodes, for messages.
func (s *State) nodeList() string {
	var names []string
	for i := range s.Nodes {
		names = append(names, s.Nodes[i].Name)
	}
	return strings.Join(names, ", ")
}

func (c *change) addNode(a *AddNode) error {
	t := c.state.Token(a.Token)
	if t == nil {
		return refuse(CodeDenied, "unknown token: it was already used, was removed, or belongs to another cluster. Create a new token with `holdfast node add` on a cluster node")
	}
	if subtle.ConstantTimeCompare(t.Hash, a.Hash) != 1 {
		return refuse(CodeDenied, "the token's secret is wrong; make sure to copy the whole token")
	}
	if !t.Expires.After(c.cmd.Time) {
		return refuse(CodeDenied, "the token expired at %s; create a new token with `holdfast node add`", t.Expires.UTC().Format("2006-01-02 15:04:05 MST"))
	}
	if c.state.Version >= clusterversion.TokensObeyLocks {
		if err := c.state.CheckTokenUse(t.ID, c.cmd.Agreed); err != nil {
			return err
		}
	}
	n := a.Node
	if err := CheckName("node", n.Name); err != nil {
		return err
	}
	old := c.state.NodeNamed(n.Name)
	if t.Replaces != "" && (old == nil || old.Name == t.Replaces) {
		old = nil // a replacement may reuse the name of the node that it replaces
	}
	if old != nil {
		return refuse(CodeConflict, "node %s already exists; join under another name (--name), or with a token from `holdfast node replace %s`", n.Name, n.Name)
	}
	if other := c.state.nodeAt(n.Peer); other != nil && other.Name != t.Replaces {
		return refuse(CodeConflict, "node %s already uses the address %s", other.Name, n.Peer)
	}
	switch {
	case len(c.state.Nodes) >= MaxNodes:
		return refuse(CodeConflict, "the cluster already has the maximum of %d nodes", len(c.state.Nodes))
	case n.MaxVersion < c.state.Version:
		return refuse(CodeConflict, "the cluster version is %d, but this release only supports versions up to %d; install the release that the other nodes run", c.state.Version, n.MaxVersion)
	case t.Role == RoleWitness && t.Replaces == "" && c.state.witness() != nil:
		return refuse(CodeConflict, "node %s is already the witness; a cluster can have only one", c.state.witness().Name)
	}
	n.Number = c.state.NextNode
	n.Role = t.Role
	n.Joined = c.cmd.Time
	n.Standby = false
	n.Leaving = false
	n.Lost = false
	n.ReplacedBy = 0
	c.state.NextNode++
	if n.Role == RoleWitness {
		n.Number |= durable.WitnessBit
	}
	if t.Replaces != "" {
		c.replaceNode(t.Replaces, &n)
	}
	c.state.Nodes = append(c.state.Nodes, n)
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool { return t.ID == a.Token })
	c.state.Revision++
	c.result.Number = n.Number
	c.event(event.Node, n.Name, "", "joined as node %s (%s) at %s", formatNumber(n.Number), n.Role, n.Peer)
	return nil
}

// replaceNode makes n the replacement of the named node.
func (c *change) replaceNode(name string, n *Node) {
	old := c.state.NodeNamed(name)
	if old == nil {
		return // it was removed in the meantime
	}
	old.Leaving = true
	old.Lost = true
	old.ReplacedBy = n.Number
	if n.Zone == "" {
		n.Zone = old.Zone
	}
	if n.Name == old.Name {
		old.Name += "-" + formatNumber(old.Number)
	}
	c.rename(name, n.Name)
	c.event(event.Node, old.Name, "", "is being replaced by %s", n.Name)
}

// nodeAt returns the node with the given peer address, or nil.
func (s *State) nodeAt(peer string) *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Peer == peer && !n.Leaving })
}

// witness returns the witness that is not being removed, or nil.
func (s *State) witness() *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Role == RoleWitness && !n.Leaving })
}

func (c *change) reportNode(r *ReportNode) error {
	n := c.state.Node(r.Number)
	if n == nil {
		return refuse(CodeNotFound, "node %s no longer exists", formatNumber(r.Number))
	}
	if r.MaxVersion != 0 && r.MaxVersion < c.state.Version {
		return refuse(CodeConflict, "the cluster version is %d, but this release only supports versions up to %d; a node cannot be downgraded to this release", c.state.Version, r.MaxVersion)
	}
	// Reject the address of a volume or group. If a node claimed such an address, every later
	// change to that volume or group would fail the collision check.
	if at, err := netip.ParseAddrPort(r.Peer); err == nil && (c.state.HasFloatingAddress(at.Addr()) || c.state.groupAt([]netip.AddrPort{at}) != "") {
		return refuse(CodeConflict, "%s belongs to a volume or a failover group; node %s needs its own address", at.Addr(), n.Name)
	}
	if r.Peer != "" && r.Peer != n.Peer {
		c.event(event.Node, n.Name, "", "changed its address to %s (was %s)", r.Peer, n.Peer)
		n.Peer = r.Peer
	}
	if r.Release != "" && r.Release != n.Release {
		if n.Release != "" {
			c.event(event.Node, n.Name, "", "now runs release %s (was %s)", r.Release, n.Release)
		}
		n.Release = r.Release
	}
	if r.MaxVersion != 0 {
		n.MaxVersion = r.MaxVersion
	}
	if r.Serial != "" && r.Serial != n.Serial {
		n.Serial = r.Serial
		n.Expires = r.Expires
	}
	if r.Disks != nil {
		return c.setDisks(n, *r.Disks, r.Encrypted)
	}
	return nil
}

func (c *change) setNode(set *SetNode) error {
	n := c.state.NodeNamed(set.Name)
	if n == nil {
		return notFound("node", set.Name, "; the nodes are "+c.state.nodeList())
	}
	if set.Standby != nil && *set.Standby != n.Standby {
		n.Standby = *set.Standby
		n.StandbyBy = ""
		c.state.Revision++
		if n.Standby {
			n.StandbyBy = c.cmd.By
			c.event(event.Node, n.Name, "", "is in standby: it keeps its copies, but leads only when no other node can")
		} else {
			c.event(event.Node, n.Name, "", "is no longer in standby")
		}
	}
	if set.Zone != nil && *set.Zone != n.Zone {
		n.Zone = *set.Zone
		c.state.Revision++
		c.event(event.Config, n.Name, "", "is now in zone %q", n.Zone)
	}
	if set.SecondPeer != nil && *set.SecondPeer != n.SecondPeer {
		n.SecondPeer = *set.SecondPeer
		c.state.Revision++
		if n.SecondPeer == "" {
			c.event(event.Config, n.Name, "", "no longer has a second address")
		} else {
			c.event(event.Config, n.Name, "", "can also be reached at %s", n.SecondAddress())
		}
	}
	if set.Fence != nil && !set.Fence.Equal(n.Fence) {
		n.Fence = *set.Fence
		c.state.Revision++
		if n.Fence.IsZero() {
			c.event(event.Config, n.Name, "", "no longer has a fencing device")
		} else {
			c.event(event.Config, n.Name, "", "can be fenced by %s", n.Fence)
		}
	}
	return nil
}

func (c *change) removeNode(r *RemoveNode) error {
	n := c.state.NodeNamed(r.Name)
	if n == nil {
		return notFound("node", r.Name, "; the nodes are "+c.state.nodeList())
	}
	if r.Lost && !n.Lost {
		n.Lost = true
		c.state.Revision++
	}
	if n.Leaving {
		return nil
	}
	if c.state.dataNodes() == 1 && n.Role == RoleData {
		return refuse(CodeConflict, "node %s is the only data node; to destroy the cluster, stop the node and delete its data directory", n.Name)
	}
	n.Leaving = true
	if err := c.checkStranded(n); err != nil {
		return err
	}
	if !r.Force {
		if err := c.checkRedundancy(n); err != nil {
			return err
		}
	}
	c.rename(n.Name, "")
	c.state.Revision++
	c.event(event.Node, n.Name, "", "is being removed")
	return nil
}

// checkStranded returns an error if the departing node n is the only node allowed to hold a volume
// or run a failover group, because the removal could then never finish. It also returns an error if
// a volume would be left with an unsupported number of replicas.
func (c *change) checkStranded(n *Node) error {
	for i := range c.state.Failover {
		if g := &c.state.Failover[i]; len(g.Spec.Nodes) == 1 && g.Spec.Nodes[0] == n.Name && !g.Deleted {
			return refuse(CodeConflict, "failover group %s is restricted to node %s, so the node cannot be removed; first allow other nodes to run the group (`holdfast group set %s --nodes NAMES`), or delete it", g.Spec.Name, n.Name, g.Spec.Name)
		}
	}
	for i := range c.state.Volumes {
		v := &c.state.Volumes[i]
		if left := len(v.Spec.Nodes) - 1; left == 4 && slices.Contains(v.Spec.Nodes, n.Name) {
			return refuse(CodeConflict, "volume %s is restricted to five nodes (%s), and four copies are not supported; first choose the nodes that should hold it without node %s (`holdfast volume set %s --nodes NAMES`, or `--nodes ''` for any)",
				v.Spec.Name, strings.Join(v.Spec.Nodes, ", "), n.Name, v.Spec.Name)
		}
		if !slices.Contains(v.Members, n.Number) || durable.IsWitness(n.Number) || len(c.state.wantMembers(v.Resource())) > 0 {
			continue
		}

		for _, other := range c.state.candidates(v) {
			if !other.HasDisk(v.Spec.Disk) {
				return errNoDisk(v, "node "+other.Name+" could take over from node "+n.Name+", but has no")
			}
		}

		name := v.Spec.Name
		if len(v.Spec.Nodes) > 0 {
			return refuse(CodeConflict, "volume %s is restricted to %s, so node %s cannot be removed; first allow other nodes to hold the volume (`holdfast volume set %s --nodes NAMES`, or `--nodes ''` for any), or delete it",
				name, strings.Join(v.Spec.Nodes, ", "), n.Name, name)
		}
		return refuse(CodeConflict, "no other node can hold volume %s, so node %s cannot be removed; add a data node first (`holdfast node add`), or delete the volume", name, n.Name)
	}
	return nil
}

// rename replaces a node name in the configuration of all volumes and failover groups, or removes
// the name if the new name is empty. It never removes the last name from a list of allowed nodes,
// because an empty list means all nodes. For a volume with such a list, it also sets Copies to the
// list's length.
func (c *change) rename(from, to string) {
	for i := range c.state.Volumes {
		spec := &c.state.Volumes[i].Spec
		if left := replaceName(spec.Nodes, from, to); len(left) > 0 {
			spec.Nodes = left
			spec.Copies = len(left)
		}
		spec.Prefer = replaceName(spec.Prefer, from, to)
		if len(spec.Prefer) == 0 && spec.Failback.Policy == config.FailbackAuto {
			spec.Failback.Policy = config.FailbackManual // no preferred node is left to fail back to
		}
	}
	for i := range c.state.Failover {
		spec := &c.state.Failover[i].Spec
		if left := replaceName(spec.Nodes, from, to); len(left) > 0 {
			spec.Nodes = left
		}
		spec.Prefer = replaceName(spec.Prefer, from, to)
		if len(spec.Prefer) == 0 && spec.Failback.Policy == config.FailbackAuto {
			spec.Failback.Policy = config.FailbackManual // no preferred node is left to fail back to
		}
	}
}

// replaceName returns names with from replaced by to, or with from removed if to is empty.
func replaceName(names []string, from, to string) []string {
	if !slices.Contains(names, from) {
		return names
	}
	var left []string
	for _, name := range names {
		if name == from {
			name = to
		}
		if name != "" && !slices.Contains(left, name) {
			left = append(left, name)
		}
	}
	return left
}

// checkRedundancy returns an error if removing n would leave volumes with fewer replicas, or unable
// to survive another failure.
func (c *change) checkRedundancy(n *Node) error {
	var hurt []string
	var pinned *config.VolumeSpec
	for i := range c.state.Volumes {
		v := &c.state.Volumes[i]
		if !slices.Contains(v.Members, n.Number) {
			continue
		}
		if want := c.state.wantMembers(v.Resource()); len(want) < len(v.Members) {
			hurt = append(hurt, v.Spec.Name)
			if slices.Contains(v.Spec.Nodes, n.Name) && pinned == nil {
				pinned = &v.Spec
			}
		}
	}
	if pinned != nil {
		return refuse(CodeConflict, "no node can replace node %s for volume %s, which is restricted to %s and would tolerate fewer failures; first allow other nodes to hold it (`holdfast volume set %s --nodes NAMES`, "+
			"or `--nodes ''` for any), or use --force, which removes the node from that list", n.Name, pinned.Name, strings.Join(pinned.Nodes, ", "), pinned.Name)
	}
	if len(hurt) == 0 {
		return nil
	}
	return refuse(CodeConflict, "no node can replace node %s for %s, which would tolerate fewer failures; add a node first (`holdfast node add`), or use --force",
		n.Name, strings.Join(hurt, ", "))
}

// dataNodes counts the data nodes that are not being removed.
func (s *State) dataNodes() int {
	count := 0
	for i := range s.Nodes {
		if s.Nodes[i].Role == RoleData && !s.Nodes[i].Leaving {
			count++
		}
	}
	return count
}

func (c *change) forgetNode(f *ForgetNode) error {
	n := c.state.Node(f.Number)
	if n == nil {
		return nil
	}
	if !n.Leaving {
		return refuse(CodeConflict, "node %s is not being removed", n.Name)
	}
	for i := range c.state.Volumes {
		if slices.Contains(c.state.Volumes[i].ReplicaNodes(), f.Number) {
			return refuse(CodeConflict, "node %s still holds a copy of volume %s", n.Name, c.state.Volumes[i].Spec.Name)
		}
	}
	for i := range c.state.Failover {
		if g := &c.state.Failover[i]; g.Holder == f.Number {
			return refuse(CodeConflict, "node %s still holds failover group %s", n.Name, g.Spec.Name)
		}
	}
	name := n.Name
	c.addRevoked(Revocation{Node: f.Number, Why: "node " + name + " was removed", Time: c.cmd.Time})
	c.state.Nodes = slices.DeleteFunc(c.state.Nodes, func(n Node) bool { return n.Number == f.Number })
	c.state.Revision++
	c.event(event.Node, name, "", "was removed; its certificate is no longer accepted")
	return nil
}

// maxNameBytes is the maximum length of a DNS label.
const maxNameBytes = 63

// CheckName validates a name that is used in file names, metrics and messages. The first argument
// is the kind of object, such as "node", for the error message.
func CheckName(kind, name string) error {
	ok := name != "" && len(name) <= maxNameBytes
	for i, r := range name {
		letter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || r == '_'
		ok = ok && (letter || (i > 0 && (r == '-' || r == '.')))
	}
	if !ok {
		return refuse(CodeInvalid, "invalid name %q: a %s name must have 1 to %d letters, digits, hyphens, underscores or periods, and start with a letter, digit or underscore", name, kind, maxNameBytes)
	}
	return nil
}

// SecondAddress returns SecondPeer as HOST:PORT, or "" if the node has no second address.
func (n *Node) SecondAddress() string {
	if _, _, err := net.SplitHostPort(n.SecondPeer); err == nil || n.SecondPeer == "" {
		return n.SecondPeer
	}
	_, port, _ := net.SplitHostPort(n.Peer)
	return net.JoinHostPort(n.SecondPeer, port)
}
