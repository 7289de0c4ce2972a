package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// maxVolumes limits the number of Raft groups in a cluster.
const maxVolumes = 256

func (c *change) addVolume(a *AddVolume) error {
	if c.state.Volume(a.Spec.Name) != nil {
		return refuse(CodeConflict, "volume %s already exists", a.Spec.Name)
	}
	if err := c.state.checkVolume(&a.Spec); err != nil {
		return err
	}
	return c.createVolume(a)
}

// createVolume adds a volume whose configuration has been validated.
func (c *change) createVolume(a *AddVolume) error {
	if c.state.FailoverGroup(a.Spec.Name) != nil {
		return refuse(CodeConflict, "a failover group named %s already exists; choose a different name for the volume", a.Spec.Name)
	}
	if a.Spec.Adopt != "" {
		return refuse(CodeConflict, "volume %s is to be made of the files in %s; run `holdfast switch -f FILE` on the machine that has them, or remove `adopt` to create an empty volume", a.Spec.Name, a.Spec.Adopt)
	}
	if a.Spec.NeedsSwitch() {
		return errCopying(&a.Spec)
	}
	if len(c.state.Volumes) >= maxVolumes {
		return refuse(CodeConflict, "the cluster already has the maximum of %d volumes", len(c.state.Volumes))
	}
	v := Volume{ID: c.state.NextVolume, Handle: c.state.NextVolume, Spec: a.Spec, Created: c.cmd.Time, Restored: a.Restored}
	v.Members = c.state.wantMembers(v.Resource())
	if a.Restored != "" {
		if c.state.handleTaken(a.Handle) {
			return refuse(CodeConflict, "another volume has taken file handle number %d in the meantime; run the restore again", a.Handle)
		}
		if n := c.state.Node(a.On); n != nil && !n.HasDisk(v.Spec.Disk) {
			return errNoDisk(&v, "node "+n.Name+" has no")
		}
		if err := CheckEncryption(&v.Spec, c.state.Node(a.On)); err != nil {
			return err
		}
		v.Handle = a.Handle
		v.Members = []uint64{a.On}
	}
	where := c.state.names(v.Members)
	if v.OnGroup() {
		v.Members = []uint64{}
		where = "the storage of group " + v.Spec.Group
	} else if err := CheckEncryption(&v.Spec, c.state.candidates(&v)...); len(v.Members) == 0 && err != nil {
		return err
	} else if len(v.Members) == 0 && v.Spec.Disk != "" {
		return errNoDisk(&v, "no available node has a")
	} else if len(v.Members) == 0 {
		return refuse(CodeConflict, "no data node is available to hold volume %s", a.Spec.Name)
	}
	v.First = v.MemberIDs()
	c.state.NextVolume = max(c.state.NextVolume, v.Handle) + 1
	c.state.Revision++
	c.state.Volumes = append(c.state.Volumes, v)
	c.result.Number = uint64(v.ID)
	c.event(event.Config, "", v.Spec.Name, "was created on %s", where)
	return nil
}

// handleTaken reports whether a file handle number is already in use.
func (s *State) handleTaken(handle uint32) bool {
	return handle == 0 || slices.ContainsFunc(s.Volumes, func(v Volume) bool { return v.Handle == handle })
}

// names lists nodes for messages.
func (s *State) names(numbers []uint64) string {
	var names []string
	for _, n := range numbers {
		names = append(names, s.NodeName(n))
	}
	return strings.Join(names, ", ")
}

// checkVolume validates a volume's configuration against the rest of the cluster. Package config
// has already validated it in isolation.
func (s *State) checkVolume(spec *config.VolumeSpec) error {
	if err := s.checkNames(spec); err != nil {
		return err
	}
	return s.checkCollisions(spec)
}

// checkNames checks the names in a volume's configuration.
func (s *State) checkNames(spec *config.VolumeSpec) error {
	if err := CheckName("volume", spec.Name); err != nil {
		return err
	}
	for _, name := range slices.Concat(spec.Nodes, spec.Prefer) {
		n := s.NodeNamed(name)
		switch {
		case n == nil:
			return cause.Missing("node", name,
				"volume %s: node %q not found; the nodes are %s", spec.Name, name, s.nodeList())
		case n.Role != RoleData:
			return refuse(CodeInvalid, "volume %s: node %s is a witness and stores no data", spec.Name, name)
		}
	}
	return nil
}

// checkCollisions checks that nothing else uses a volume's addresses.
func (s *State) checkCollisions(spec *config.VolumeSpec) error {
	addrs := spec.MountAddrs()
	for i := range s.Volumes {
		other := &s.Volumes[i].Spec
		if other.Name == spec.Name {
			continue
		}
		for _, o := range other.MountAddrs() {
			if slices.Contains(addrs, o) {
				return refuse(CodeConflict, "volume %s already uses the address %s; each volume needs its own address", other.Name, o)
			}
		}
		if spec.NodePort != 0 && other.NodePort == spec.NodePort {
			return refuse(CodeConflict, "volume %s already uses node port %d", other.Name, spec.NodePort)
		}
	}
	if g := s.groupAt(addrs, addressLender(spec)); g != "" {
		return refuse(CodeConflict, "volume %s: failover group %s already uses that address", spec.Name, g)
	}
	for i := range s.Nodes {
		peer, err := netip.ParseAddrPort(s.Nodes[i].Peer)
		own := func(addr netip.AddrPort) bool { return peer.Addr() == addr.Addr() }
		if err == nil && spec.Address.Floats() && slices.ContainsFunc(addrs, own) {
			return refuse(CodeConflict, "volume %s: %s is the address of node %s; a volume needs a floating address", spec.Name, peer.Addr(), s.Nodes[i].Name)
		}
	}
	return nil
}

func (c *change) setVolume(set *SetVolume) error {
	if set.Base != 0 && set.Base != c.state.Revision {
		return refuse(CodeConflict, "the configuration was changed concurrently; review it and try again")
	}
	v := c.state.Volume(set.Spec.Name)
	if v == nil {
		return notFound("volume", set.Spec.Name, c.state.volumeList())
	}
	if err := c.state.checkVolume(&set.Spec); err != nil {
		return err
	}
	return c.changeVolume(v, &set.Spec, set.Best)
}

// volumeList names the volumes, for messages.
func (s *State) volumeList() string {
	var names []string
	for i := range s.Volumes {
		names = append(names, s.Volumes[i].Spec.Name)
	}
	if len(names) == 0 {
		return "; the cluster has no volumes yet, create one with `holdfast volume create`"
	}
	return "; the volumes are " + strings.Join(names, ", ")
}

func errCopying(v *config.VolumeSpec) error {
	return refuse(CodeConflict, "volume %s gets its files from %s with `holdfast switch copy -f FILE`, and then its address with `holdfast switch -f FILE`", v.Name, v.CopyFrom)
}

// changeVolume replaces v's configuration if it differs. The event text comes from
// Command.Description, because nodes on different releases would word it differently.
func (c *change) changeVolume(v *Volume, spec *config.VolumeSpec, best Rankings) error {
	next := *spec
	next.Adopt = "" // it has no effect on an existing volume
	if next.NeedsSwitch() && v.Spec.Parked() {
		return errCopying(spec)
	} else if next.NeedsSwitch() {
		next.CopyFrom = ""
	}
	if config.Same(&v.Spec, &next) {
		return nil
	}
	v.Spec = next
	c.state.Revision++
	text := c.cmd.Description
	if text == "" {
		text = "was reconfigured"
	}
	c.event(event.Config, "", spec.Name, "%s", text)
	if ranked := best[spec.Name]; len(ranked) > 0 {
		if want := c.state.MembersKeeping(v, ranked); len(want) > 0 && !slices.Equal(want, v.Members) {
			return c.setMembers(&SetMembers{Volume: v.ID, Was: v.Members, Members: want, Why: c.state.membershipReason(v.Resource(), want)})
		}
	}
	return nil
}

func (c *change) removeVolume(name string) error {
	v := c.state.Volume(name)
	if v == nil {
		return notFound("volume", name, c.state.volumeList())
	}
	c.state.Volumes = slices.DeleteFunc(c.state.Volumes, func(v Volume) bool { return v.Spec.Name == name })
	c.state.Revision++
	c.event(event.Config, "", name, "was deleted along with its data")
	return nil
}

func (c *change) applySpec(a *ApplySpec) error {
	if a.Base != c.state.Revision {
		return refuse(CodeConflict, "the configuration was changed concurrently; review `holdfast config diff` and apply again")
	}
	if a.Spec.Cluster != "" && a.Spec.Cluster != c.state.Name {
		return refuse(CodeConflict, "the file is for cluster %q, but this cluster is %q", a.Spec.Cluster, c.state.Name)
	}
	for _, n := range a.Spec.Nodes {
		if err := c.setNode(&SetNode{Name: n.Name, Zone: &n.Zone, SecondPeer: &n.SecondPeer, Fence: &n.Fence}); err != nil {
			return err
		}
	}
	wanted := map[string]bool{}
	for i := range a.Spec.Volumes {
		wanted[a.Spec.Volumes[i].Name] = true
	}
	for _, v := range slices.Clone(c.state.Volumes) {
		if wanted[v.Spec.Name] {
			continue
		}
		if !a.Delete {
			return refuse(CodeConflict, "volume %s is not in the file; to delete it along with its data, apply with --delete", v.Spec.Name)
		}
		if err := c.removeVolume(v.Spec.Name); err != nil {
			return err
		}
	}
	for i := range a.Spec.Volumes {
		if err := c.applyVolume(&a.Spec.Volumes[i], a.Best); err != nil {
			return err
		}
	}
	// Volumes may have swapped addresses, so collisions can only be checked now.
	for i := range c.state.Volumes {
		if err := c.state.checkVolume(&c.state.Volumes[i].Spec); err != nil {
			return err
		}
	}
	c.applyChannels(a.Spec.Notify)
	return c.applyGroups(a)
}

// applyVolume creates or updates a volume for applySpec, which checks for collisions afterward.
func (c *change) applyVolume(spec *config.VolumeSpec, best Rankings) error {
	if v := c.state.Volume(spec.Name); v != nil {
		return c.changeVolume(v, spec, best)
	}
	if err := c.state.checkNames(spec); err != nil {
		return err
	}
	return c.createVolume(&AddVolume{Spec: *spec})
}

func (c *change) setMembers(set *SetMembers) error {
	v := c.state.VolumeByID(set.Volume)
	if v == nil {
		return refuse(CodeNotFound, "volume %d no longer exists", set.Volume)
	}
	if !slices.Equal(v.Members, set.Was) {
		return refuse(CodeConflict, "the members of volume %s have changed in the meantime", v.Spec.Name)
	}
	if v.OnGroup() {
		return refuse(CodeInvalid, "volume %s is on the storage of group %s, so no node holds a copy", v.Spec.Name, v.Spec.Group)
	}
	if len(set.Members) == 0 {
		return refuse(CodeInvalid, "a volume requires at least one member")
	}
	for _, n := range set.Members {
		if c.state.Node(n) == nil {
			return refuse(CodeNotFound, "node %s not found", formatNumber(n))
		}
	}
	from := c.state.names(v.Members)
	v.setMembers(set.Members)
	why := set.Why
	if why != "" {
		why = ": " + why
	}
	c.event(event.Member, "", v.Spec.Name, "is moving to %s (was on %s)%s", c.state.names(v.Members), from, why)
	return nil
}

func (c *change) membersDone(d *MembersDone) error {
	v := c.state.VolumeByID(d.Volume)
	if v == nil || !slices.Equal(v.Members, d.Members) || v.Changes != d.Changes {
		return refuse(CodeConflict, "the members have changed in the meantime")
	}
	if len(v.Former) == 0 {
		return nil
	}
	c.event(event.Member, "", v.Spec.Name, "%s", fmt.Sprintf("is now on %s; its copy on %s can be dropped", c.state.names(v.Members), c.state.names(v.Former)))
	parts := maps.Clone(v.Generations)
	for _, n := range v.Former {
		delete(parts, n)
	}
	v.Generations = parts
	v.Former = nil
	return nil
}

func (c *change) rebuildCopy(r *RebuildCopy) error {
	v := c.state.Volume(r.Volume)
	if v == nil {
		return notFound("volume", r.Volume, c.state.volumeList())
	}
	n := c.state.NodeNamed(r.Node)
	switch {
	case n == nil:
		return notFound("node", r.Node, "; the nodes are "+c.state.nodeList())
	case v.OnGroup():
		return refuse(CodeConflict, "the storage of group %s holds the only copy of volume %s", v.Spec.Group, v.Spec.Name)
	case n.Role != RoleData || !slices.Contains(v.ReplicaNodes(), n.Number):
		return refuse(CodeConflict, "node %s has no copy of volume %s, which is on %s", n.Name, v.Spec.Name, c.state.names(v.DataMembers()))
	case slices.Equal(v.DataMembers(), []uint64{n.Number}):
		return refuse(CodeConflict, "node %s holds the only copy of volume %s", n.Name, v.Spec.Name)
	case (r.Automatic && len(v.Former) > 0) || len(v.Rebuild) > 0: // a wrong copy holds up a move
		return refuse(CodeConflict, "the copies of volume %s are moving; wait until `holdfast status` shows that they are in sync", v.Spec.Name)
	case r.Automatic && !v.RecentRebuild(n.Number, c.cmd.Time).IsZero():
		return refuse(CodeConflict, "the copy of volume %s on node %s was already rebuilt automatically within the last week; check its disk", v.Spec.Name, n.Name)
	}
	if r.Automatic {
		rebuilt := map[uint64]time.Time{n.Number: c.cmd.Time}
		for node := range v.Rebuilt {
			if at := v.RecentRebuild(node, c.cmd.Time); !at.IsZero() {
				rebuilt[node] = at
			}
		}
		v.Rebuilt = rebuilt
	}
	v.Rebuild = []uint64{n.Number}
	v.Discard = r.Discard
	why := r.Why
	if why == "" {
		why = "requested by an administrator"
	}
	c.event(event.Member, n.Name, v.Spec.Name, "is rebuilding its copy on node %s: %s", n.Name, why)
	return nil
}

func (c *change) copyDropped(d *CopyDropped) error {
	v := c.state.VolumeByID(d.Volume)
	if v == nil || slices.Contains(v.ReplicaNodes(), d.Node) {
		return refuse(CodeConflict, "node %s has not released the volume", c.state.NodeName(d.Node))
	}
	returned := func(n uint64) bool { return n == d.Node }
	v.Rebuild, v.Excluded = slices.DeleteFunc(slices.Clone(v.Rebuild), returned), slices.DeleteFunc(slices.Clone(v.Excluded), returned)
	return nil
}
