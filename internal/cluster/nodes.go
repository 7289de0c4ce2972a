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

// addNode admits a machine as a new node, and uses up its token.
func (c *change) addNode(request *AddNode) error {
	token := c.state.Token(request.Token)
	if token == nil {
		return refuse(CodeDenied, "unknown token: it was already used, was removed, or belongs to another cluster. "+
			"Create a new token with `holdfast node add` on a cluster node")
	}
	if subtle.ConstantTimeCompare(token.Hash, request.Hash) != 1 {
		return refuse(CodeDenied, "the token's secret is wrong; make sure to copy the whole token")
	}
	if !token.Expires.After(c.cmd.Time) {
		return refuse(CodeDenied, "the token expired at %s; create a new token with `holdfast node add`",
			token.Expires.UTC().Format("2006-01-02 15:04:05 MST"))
	}
	if c.state.Version >= clusterversion.TokensObeyLocks {
		if err := c.state.CheckTokenUse(token.ID, c.cmd.Agreed); err != nil {
			return err
		}
	}
	if token.Issuer != "" && c.state.Version >= clusterversion.Owners {
		c.state.AdmittedRemotely = true
	}

	node := request.Node
	if err := CheckName("node", node.Name); err != nil {
		return err
	}
	reusesName := token.Replaces == node.Name
	if c.state.NodeNamed(node.Name) != nil && !reusesName {
		return refuse(CodeConflict,
			"node %s already exists; join under another name (--name), or with a token from `holdfast node replace %s`",
			node.Name, node.Name)
	}
	if other := c.state.nodeAt(node.Peer); other != nil && other.Name != token.Replaces {
		return refuse(CodeConflict, "node %s already uses the address %s", other.Name, node.Peer)
	}

	switch {
	case !hasRoomForNode(c.state, token.Replaces):
		return refuse(CodeConflict, "the cluster already has the maximum of %d nodes", len(c.state.Nodes))
	case node.MaxVersion < c.state.Version:
		return refuse(CodeConflict, "the cluster version is %d, but this release only supports versions up to %d; "+
			"install the release that the other nodes run", c.state.Version, node.MaxVersion)
	case addsSecondWitness(c.state, token):
		return refuse(CodeConflict, "node %s is already the witness; a cluster can have only one",
			c.state.witness().Name)
	}

	// The cluster decides these fields, whatever the request says.
	node.Number = c.state.NextNode
	node.Role = token.Role
	node.Joined = c.cmd.Time
	node.Generation = c.state.Rotation.Generation
	node.Standby = false
	node.Leaving = false
	node.Lost = false
	node.ReplacedBy = 0
	c.state.NextNode++
	if node.Role == RoleWitness {
		node.Number |= durable.WitnessBit
	}

	if token.Replaces != "" {
		c.replaceNode(token.Replaces, &node)
	}
	c.dropSpareTokens(token.Replaces, node.Name)
	c.state.Nodes = append(c.state.Nodes, node)
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool { return t.ID == request.Token })
	c.state.Revision++
	c.result.Number = node.Number

	c.event(event.Node, node.Name, noVolume, "joined as node %s (%s) at %s",
		formatNumber(node.Number), node.Role, node.Peer)
	return nil
}

// addsSecondWitness reports whether a node that joins with token would be a witness beside another.
func addsSecondWitness(s *State, token *Token) bool {
	witness := s.witness()
	if token.Role != RoleWitness || witness == nil {
		return false
	}
	if s.Version < clusterversion.SpareTokens {
		return token.Replaces == ""
	}
	return token.Replaces != witness.Name
}

// dropSpareTokens removes the tokens that would replace a node with one of the given names, because
// that node has been replaced or its name has passed to another. A token only records the name, and
// would otherwise displace the new node.
func (c *change) dropSpareTokens(names ...string) {
	if c.state.Version < clusterversion.SpareTokens {
		return
	}
	c.state.Tokens = slices.DeleteFunc(c.state.Tokens, func(t Token) bool {
		return t.Replaces != "" && slices.Contains(names, t.Replaces)
	})
}

// hasRoomForNode reports whether another node may join. replaces names the node whose place it
// takes, or is empty.
func hasRoomForNode(s *State, replaces string) bool {
	if s.Version < clusterversion.ReplaceInFullCluster {
		return len(s.Nodes) < MaxNodes
	}

	staying := 0
	for i := range s.Nodes {
		if node := &s.Nodes[i]; !node.Leaving && node.Name != replaces {
			staying++
		}
	}

	// Leaving nodes stay listed until their copies have moved, and lists of nodes are bounded.
	return staying < MaxNodes && len(s.Nodes) < 2*MaxNodes
}

// replaceNode starts the removal of the named node, and gives its place to a replacement.
func (c *change) replaceNode(name string, replacement *Node) {
	old := c.state.NodeNamed(name)
	if old == nil {
		return // it was removed in the meantime
	}

	old.Leaving = true
	old.Lost = true
	old.ReplacedBy = replacement.Number
	if replacement.Zone == "" {
		replacement.Zone = old.Zone
	}
	if replacement.Name == old.Name {
		// Both nodes are listed until the removal is complete, and names must be unique.
		old.Name += "-" + formatNumber(old.Number)
	}

	c.renameInNodeLists(name, replacement.Name)
	if replacement.Name == name && c.state.Version >= clusterversion.FormerNodeEvents {
		c.event(event.Node, old.Name, noVolume, "is the old node %s, and is being replaced by the new one", name)
		return
	}
	c.event(event.Node, old.Name, noVolume, "is being replaced by %s", replacement.Name)
}

// nodeAt returns the node that has the given peer address and is not being removed, or nil.
func (s *State) nodeAt(peer string) *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Peer == peer && !n.Leaving })
}

// witness returns the witness that is not being removed, or nil.
func (s *State) witness() *Node {
	return lists.Find(s.Nodes, func(n *Node) bool { return n.Role == RoleWitness && !n.Leaving })
}

// nodeWithAddress returns the node that other nodes reach at addr, or nil. It cannot see what a
// host name stands for.
func nodeWithAddress(s *State, addr netip.Addr) *Node {
	matches := func(address string) bool {
		peer, err := netip.ParseAddrPort(address)
		return err == nil && peer.Addr() == addr
	}
	checksSecond := s.Version >= clusterversion.OwnSecondPeers
	return lists.Find(s.Nodes, func(node *Node) bool {
		return matches(node.Peer) || (checksSecond && matches(node.SecondAddress()))
	})
}

// CheckNodeAddress rejects the address of a volume or group as a node's peer address. If a node
// claimed it, every later change to that volume or group would fail the collision check.
func CheckNodeAddress(s *State, name, address string) error {
	if peer, err := netip.ParseAddrPort(address); err == nil {
		if s.HasFloatingAddress(peer.Addr()) || s.groupAt([]netip.AddrPort{peer}) != "" {
			return refuse(CodeConflict, "%s belongs to a volume or a failover group; node %s needs its own address",
				peer.Addr(), name)
		}
	}
	return nil
}

// reportNode records what a node says about itself. Zero fields in the report change nothing.
func (c *change) reportNode(report *ReportNode) error {
	node := c.state.Node(report.Number)
	if node == nil {
		return refuse(CodeNotFound, "node %s no longer exists", formatNumber(report.Number))
	}
	if report.MaxVersion != 0 && report.MaxVersion < c.state.Version {
		return refuse(CodeConflict, "the cluster version is %d, but this release only supports versions up to %d; "+
			"a node cannot be downgraded to this release", c.state.Version, report.MaxVersion)
	}

	if err := CheckNodeAddress(c.state, node.Name, report.Peer); err != nil {
		return err
	}

	if report.Peer != "" && report.Peer != node.Peer {
		c.event(event.Node, node.Name, noVolume, "changed its address to %s (was %s)", report.Peer, node.Peer)
		node.Peer = report.Peer
	}
	if report.Release != "" && report.Release != node.Release {
		if node.Release != "" {
			c.event(event.Node, node.Name, noVolume, "now runs release %s (was %s)", report.Release, node.Release)
		}
		node.Release = report.Release
	}

	if report.MaxVersion != 0 {
		node.MaxVersion = report.MaxVersion
	}
	// A report that was overtaken by a rotation must not bring the node's old key back.
	ofCurrentKeys := report.Generation == c.state.Rotation.Generation
	if report.Serial != "" && report.Serial != node.Serial && ofCurrentKeys {
		node.Generation = report.Generation
		node.Serial = report.Serial
		node.Expires = report.Expires
	}
	if report.Disks != nil {
		return c.setDisks(node, *report.Disks, report.Encrypted)
	}
	return nil
}

func (c *change) setNode(set *SetNode) error {
	node := c.state.NodeNamed(set.Name)
	if node == nil {
		return notFound("node", set.Name, "; the nodes are "+c.state.nodeList())
	}

	if set.Standby != nil && *set.Standby != node.Standby {
		node.Standby = *set.Standby
		node.StandbyBy = ""
		c.state.Revision++
		if node.Standby {
			node.StandbyBy = c.cmd.By
			c.event(event.Node, node.Name, noVolume,
				"is in standby: it keeps its copies, but leads only when no other node can")
		} else {
			c.event(event.Node, node.Name, noVolume, "is no longer in standby")
		}
	}

	if set.Zone != nil && *set.Zone != node.Zone {
		node.Zone = *set.Zone
		c.state.Revision++
		c.event(event.Config, node.Name, noVolume, "is now in zone %q", node.Zone)
		attachEdit(c, "nodes["+node.Name+"].zone")
	}

	if set.SecondPeer != nil && *set.SecondPeer != node.SecondPeer {
		node.SecondPeer = *set.SecondPeer
		if c.state.Version >= clusterversion.OwnSecondPeers {
			if err := CheckNodeAddress(c.state, node.Name, node.SecondAddress()); err != nil {
				return err
			}
		}
		c.state.Revision++
		if node.SecondPeer == "" {
			c.event(event.Config, node.Name, noVolume, "no longer has a second address")
		} else {
			c.event(event.Config, node.Name, noVolume, "can also be reached at %s", node.SecondAddress())
		}
		attachEdit(c, "nodes["+node.Name+"].second_peer")
	}

	if set.Fence != nil && !set.Fence.Equal(node.Fence) {
		node.Fence = *set.Fence
		c.state.Revision++
		if node.Fence.IsZero() {
			c.event(event.Config, node.Name, noVolume, "no longer has a fencing device")
		} else {
			c.event(event.Config, node.Name, noVolume, "can be fenced by %s", node.Fence)
		}
		attachEdit(c, "nodes["+node.Name+"].fence")
	}
	return nil
}

// removeNode marks a node as leaving. Plan then moves its replicas, and finally forgets it.
func (c *change) removeNode(request *RemoveNode) error {
	node := c.state.NodeNamed(request.Name)
	if node == nil {
		return notFound("node", request.Name, "; the nodes are "+c.state.nodeList())
	}

	// This comes first, because a node can be declared lost after its removal has begun.
	if request.Lost && !node.Lost {
		node.Lost = true
		c.state.Revision++
	}
	if node.Leaving {
		return nil
	}
	if c.state.dataNodeCount() == 1 && node.Role == RoleData {
		return refuse(CodeConflict,
			"node %s is the only data node; to destroy the cluster, stop the node and delete its data directory",
			node.Name)
	}

	// The checks plan the volumes' members without this node, so it must be marked first.
	node.Leaving = true
	if err := c.checkStranded(node); err != nil {
		return err
	}
	if !request.Force {
		if err := c.checkRedundancy(node); err != nil {
			return err
		}
	}

	c.renameInNodeLists(node.Name, "") // removes it from the volumes' and groups' lists of nodes
	c.state.Revision++
	c.event(event.Node, node.Name, noVolume, "is being removed")
	return nil
}

// checkStranded returns an error if a departing node is the only node allowed to hold a volume
// or run a failover group, because the removal could then never finish. It also returns an error if
// a volume would be left with an unsupported number of replicas.
func (c *change) checkStranded(node *Node) error {
	for i := range c.state.Failover {
		group := &c.state.Failover[i]
		onlyHere := len(group.Spec.Nodes) == 1 && group.Spec.Nodes[0] == node.Name
		if onlyHere && !group.Deleted {
			return refuse(CodeConflict, "failover group %s is restricted to node %s, so the node cannot be removed; "+
				"first allow other nodes to run the group (`holdfast group set %s --nodes NAMES`), or delete it",
				group.Spec.Name, node.Name, group.Spec.Name)
		}
	}

	for i := range c.state.Volumes {
		volume := &c.state.Volumes[i]
		// Each listed node holds a copy. Four is the only unsupported number that a removal can
		// leave, apart from none.
		if len(volume.Spec.Nodes) == 5 && slices.Contains(volume.Spec.Nodes, node.Name) {
			return refuse(CodeConflict, "volume %s is restricted to five nodes (%s), "+
				"and four copies are not supported; first choose the nodes that should hold it without node %s "+
				"(`holdfast volume set %s --nodes NAMES`, or `--nodes ''` for any)",
				volume.Spec.Name, strings.Join(volume.Spec.Nodes, ", "), node.Name, volume.Spec.Name)
		}

		holdsData := slices.Contains(volume.Members, node.Number) && !durable.IsWitness(node.Number)
		stranded := holdsData && len(c.state.wantMembers(volume.Resource())) == 0
		if stranded {
			return errStranded(c.state, volume, node)
		}
	}
	return nil
}

// errStranded explains why no other node can take a volume over from a departing node.
func errStranded(state *State, volume *Volume, node *Node) error {
	for _, other := range state.candidates(volume) {
		if !other.HasDisk(volume.Spec.Disk) {
			return errNoDisk(volume,
				"node "+other.Name+" could take over from node "+node.Name+", but has no working disk")
		}
	}

	name := volume.Spec.Name
	if len(volume.Spec.Nodes) > 0 {
		return refuse(CodeConflict, "volume %s is restricted to %s, so node %s cannot be removed; "+
			"first allow other nodes to hold the volume (`holdfast volume set %s --nodes NAMES`, "+
			"or `--nodes ''` for any), or delete it",
			name, strings.Join(volume.Spec.Nodes, ", "), node.Name, name)
	}
	return refuse(CodeConflict, "no other node can hold volume %s, so node %s cannot be removed; "+
		"add a data node first (`holdfast node add`), or delete the volume", name, node.Name)
}

// renameInNodeLists replaces a node name in the configuration of all volumes and failover groups,
// or removes the name if the new name is empty. It never removes the last name from a list of
// allowed nodes, because an empty list means all nodes. For a volume with such a list, it also sets
// Copies to the list's length.
func (c *change) renameInNodeLists(oldName, newName string) {
	for i := range c.state.Volumes {
		spec := &c.state.Volumes[i].Spec
		if updated := replaceName(spec.Nodes, oldName, newName); len(updated) > 0 {
			spec.Nodes = updated
			spec.Copies = len(updated)
		}
		spec.Prefer = replaceName(spec.Prefer, oldName, newName)
		if len(spec.Prefer) == 0 && spec.Failback.Policy == config.FailbackAuto {
			spec.Failback.Policy = config.FailbackManual // no preferred node is left to fail back to
		}
	}

	for i := range c.state.Failover {
		spec := &c.state.Failover[i].Spec
		if updated := replaceName(spec.Nodes, oldName, newName); len(updated) > 0 {
			spec.Nodes = updated
		}
		spec.Prefer = replaceName(spec.Prefer, oldName, newName)
		if len(spec.Prefer) == 0 && spec.Failback.Policy == config.FailbackAuto {
			spec.Failback.Policy = config.FailbackManual // no preferred node is left to fail back to
		}
	}
}

// replaceName returns names with oldName replaced by newName, or removed if newName is empty.
func replaceName(names []string, oldName, newName string) []string {
	if !slices.Contains(names, oldName) {
		return names
	}

	var updated []string
	for _, name := range names {
		if name == oldName {
			name = newName
		}
		if name != "" && !slices.Contains(updated, name) {
			updated = append(updated, name)
		}
	}
	return updated
}

// checkRedundancy returns an error if removing a node would leave volumes with fewer replicas, or
// unable to survive another failure. The caller must have marked the node as leaving.
func (c *change) checkRedundancy(node *Node) error {
	var weakened []string
	var pinned *config.VolumeSpec // the first weakened volume that lists the node by name
	for i := range c.state.Volumes {
		volume := &c.state.Volumes[i]
		if !slices.Contains(volume.Members, node.Number) {
			continue
		}
		if want := c.state.wantMembers(volume.Resource()); len(want) < len(volume.Members) {
			weakened = append(weakened, volume.Spec.Name)
			if slices.Contains(volume.Spec.Nodes, node.Name) && pinned == nil {
				pinned = &volume.Spec
			}
		}
	}

	if pinned != nil {
		return refuse(CodeConflict,
			"no node can replace node %s for volume %s, which is restricted to %s and would tolerate fewer failures; "+
				"first allow other nodes to hold it (`holdfast volume set %s --nodes NAMES`, "+
				"or `--nodes ''` for any), or use --force, which removes the node from that list",
			node.Name, pinned.Name, strings.Join(pinned.Nodes, ", "), pinned.Name)
	}
	if len(weakened) == 0 {
		return nil
	}
	return refuse(CodeConflict, "no node can replace node %s for %s, which would tolerate fewer failures; "+
		"add a node first (`holdfast node add`), or use --force",
		node.Name, strings.Join(weakened, ", "))
}

// dataNodeCount counts the data nodes that are not being removed.
func (s *State) dataNodeCount() int {
	count := 0
	for i := range s.Nodes {
		if s.Nodes[i].Role == RoleData && !s.Nodes[i].Leaving {
			count++
		}
	}
	return count
}

// forgetNode completes the removal of a node, and revokes its access.
func (c *change) forgetNode(request *ForgetNode) error {
	node := c.state.Node(request.Number)
	if node == nil {
		return nil
	}
	if !node.Leaving {
		return refuse(CodeConflict, "node %s is not being removed", node.Name)
	}

	for i := range c.state.Volumes {
		if slices.Contains(c.state.Volumes[i].ReplicaNodes(), request.Number) {
			return refuse(CodeConflict, "node %s still holds a copy of volume %s",
				node.Name, c.state.Volumes[i].Spec.Name)
		}
	}
	for i := range c.state.Failover {
		if group := &c.state.Failover[i]; group.Holder == request.Number {
			return refuse(CodeConflict, "node %s still holds failover group %s", node.Name, group.Spec.Name)
		}
	}

	name := node.Name
	what := "was removed"
	former, renamed := strings.CutSuffix(name, "-"+formatNumber(node.Number))
	if renamed && node.ReplacedBy != 0 && c.state.Version >= clusterversion.FormerNodeEvents {
		what = "was the old node " + former + ", and was removed now that it has been replaced"
	}

	c.addRevoked(Revocation{Node: request.Number, Why: "node " + name + " was removed", Time: c.cmd.Time})
	c.state.Nodes = slices.DeleteFunc(c.state.Nodes, func(n Node) bool { return n.Number == request.Number })
	c.state.Revision++
	c.event(event.Node, name, noVolume, "%s; its certificate is no longer accepted", what)
	return nil
}

// maxNameBytes is the maximum length of a DNS label.
const maxNameBytes = 63

// CheckName validates a name that is used in file names, metrics and messages. The first argument
// is the kind of object, such as "node", for the error message.
func CheckName(kind, name string) error {
	valid := name != "" && len(name) <= maxNameBytes
	for i, r := range name {
		letter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		digit := r >= '0' && r <= '9'
		mayStart := letter || digit || r == '_'
		mayFollow := i > 0 && (r == '-' || r == '.')
		if !mayStart && !mayFollow {
			valid = false
		}
	}

	if !valid {
		return refuse(CodeInvalid, "invalid name %q: a %s name must have 1 to %d letters, digits, hyphens, "+
			"underscores or periods, and start with a letter, digit or underscore", name, kind, maxNameBytes)
	}
	return nil
}

// SecondAddress returns SecondPeer as HOST:PORT, or "" if the node has no second address.
func (n *Node) SecondAddress() string {
	if _, _, err := net.SplitHostPort(n.SecondPeer); err == nil || n.SecondPeer == "" {
		return n.SecondPeer
	}

	// A second address without a port uses the port of the first.
	_, port, _ := net.SplitHostPort(n.Peer)
	return net.JoinHostPort(n.SecondPeer, port)
}
