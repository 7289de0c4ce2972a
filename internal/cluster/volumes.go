package cluster

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// maxVolumes limits the number of Raft groups in a cluster.
const maxVolumes = 256

func (c *change) addVolume(request *AddVolume) error {
	if c.state.Volume(request.Spec.Name) != nil {
		return refuse(CodeConflict, "volume %s already exists", request.Spec.Name)
	}
	if err := c.state.checkVolume(&request.Spec); err != nil {
		return err
	}
	return c.createVolume(request)
}

// createVolume adds a volume whose configuration has been validated.
func (c *change) createVolume(request *AddVolume) error {
	if c.state.FailoverGroup(request.Spec.Name) != nil {
		return refuse(CodeConflict, "a failover group named %s already exists; choose a different name for the volume",
			request.Spec.Name)
	}
	if request.Spec.Adopt != "" {
		return refuse(CodeConflict, "volume %s is to be made of the files in %s; "+
			"run `holdfast switch -f FILE` on the machine that has them, or remove `adopt` to create an empty volume",
			request.Spec.Name, request.Spec.Adopt)
	}
	if request.Spec.NeedsSwitch() {
		return errCopying(&request.Spec)
	}
	if len(c.state.Volumes) >= maxVolumes {
		return refuse(CodeConflict, "the cluster already has the maximum of %d volumes", len(c.state.Volumes))
	}

	volume := Volume{
		ID:       c.state.NextVolume,
		Handle:   c.state.NextVolume,
		Spec:     request.Spec,
		Created:  c.cmd.Time,
		Restored: request.Restored,
	}
	volume.Members = c.state.wantMembers(volume.Resource())
	if request.Restored != "" {
		// A restored volume starts only on the node that has its data. Plan adds the other members.
		if c.state.handleTaken(request.Handle) {
			return refuse(CodeConflict,
				"another volume has taken file handle number %d in the meantime; run the restore again", request.Handle)
		}
		if node := c.state.Node(request.On); node != nil && !node.HasDisk(volume.Spec.Disk) {
			return errNoDisk(&volume, "node "+node.Name+" has no working disk")
		}
		if err := CheckEncryption(&volume.Spec, c.state.Node(request.On)); err != nil {
			return err
		}
		volume.Handle = request.Handle
		volume.Members = []uint64{request.On}
	}

	where := c.state.joinNodeNames(volume.Members)
	if volume.OnGroup() {
		volume.Members = []uint64{}
		where = "the storage of group " + volume.Spec.Group
	} else if len(volume.Members) == 0 {
		return c.errNoMembers(&volume)
	}

	volume.First = volume.MemberIDs()
	// A later volume uses its ID as its handle, so the IDs must skip past a restored handle.
	c.state.NextVolume = max(c.state.NextVolume, volume.Handle) + 1
	c.state.Revision++
	c.state.Volumes = append(c.state.Volumes, volume)
	c.result.Number = uint64(volume.ID)
	c.event(event.Config, noNode, volume.Spec.Name, "was created on %s", where)
	attachEdit(c, "volumes["+volume.Spec.Name+"]")
	return nil
}

// errNoMembers explains why no node can hold a new volume.
func (c *change) errNoMembers(volume *Volume) error {
	if err := CheckEncryption(&volume.Spec, c.state.candidates(volume)...); err != nil {
		return err
	}
	if volume.Spec.Disk != "" {
		return errNoDisk(volume, "no available node has a working disk")
	}
	return refuse(CodeConflict, "no data node is available to hold volume %s", volume.Spec.Name)
}

// handleTaken reports whether a file handle number is unavailable: it is in use, or it is 0, which
// no volume may have.
func (s *State) handleTaken(handle uint32) bool {
	return handle == 0 || slices.ContainsFunc(s.Volumes, func(volume Volume) bool { return volume.Handle == handle })
}

// joinNodeNames lists nodes for messages.
func (s *State) joinNodeNames(numbers []uint64) string {
	var names []string
	for _, number := range numbers {
		names = append(names, s.NodeName(number))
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
		node := s.NodeNamed(name)
		switch {
		case node == nil:
			return cause.Missing("node", name,
				"volume %s: node %q not found; the nodes are %s", spec.Name, name, s.nodeList())
		case node.Role != RoleData:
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
		for _, addr := range other.MountAddrs() {
			if slices.Contains(addrs, addr) {
				return refuse(CodeConflict, "volume %s already uses the address %s; each volume needs its own address",
					other.Name, addr)
			}
		}
		if spec.NodePort != 0 && other.NodePort == spec.NodePort {
			return refuse(CodeConflict, "volume %s already uses node port %d", other.Name, spec.NodePort)
		}
	}

	if group := s.groupAt(addrs, addressLender(spec)); group != "" {
		return refuse(CodeConflict, "volume %s: failover group %s already uses that address", spec.Name, group)
	}

	if !spec.Address.Floats() {
		return nil
	}
	for _, addr := range addrs {
		if node := nodeWithAddress(s, addr.Addr()); node != nil {
			return refuse(CodeConflict, "volume %s: %s is the address of node %s; a volume needs a floating address",
				spec.Name, addr.Addr(), node.Name)
		}
	}
	return nil
}

func (c *change) setVolume(set *SetVolume) error {
	if c.isStale(set.Base) {
		return refuse(CodeConflict, "the configuration was changed concurrently; review it and try again")
	}
	volume := c.state.Volume(set.Spec.Name)
	if volume == nil {
		return notFound("volume", set.Spec.Name, c.state.volumesHint())
	}

	if err := c.state.checkVolume(&set.Spec); err != nil {
		return err
	}
	return c.changeVolume(volume, &set.Spec, set.Best)
}

// volumesHint returns the advice for notFound, which names the existing volumes.
func (s *State) volumesHint() string {
	var names []string
	for i := range s.Volumes {
		names = append(names, s.Volumes[i].Spec.Name)
	}

	if len(names) == 0 {
		return "; the cluster has no volumes yet, create one with `holdfast volume add`"
	}
	return "; the volumes are " + strings.Join(names, ", ")
}

// errCopying returns the refusal of a step that only `holdfast switch` may take for a volume that
// copies its files from another server.
func errCopying(spec *config.VolumeSpec) error {
	return refuse(CodeConflict, "volume %s gets its files from %s with `holdfast switch copy -f FILE`, "+
		"and then its address with `holdfast switch -f FILE`", spec.Name, spec.CopyFrom)
}

// changeVolume replaces a volume's configuration if it differs. The event text comes from
// Command.Description, because nodes on different releases would word it differently. If the volume
// gets fewer copies, best says which ones to keep.
func (c *change) changeVolume(volume *Volume, spec *config.VolumeSpec, best Rankings) error {
	next := *spec
	next.Adopt = "" // it has no effect on an existing volume
	if next.NeedsSwitch() {
		// A parked volume is still being copied, and must not get its address this way. Any other
		// volume has no use for CopyFrom, which the user's file may still contain.
		if volume.Spec.Parked() {
			return errCopying(spec)
		}
		next.CopyFrom = ""
	}
	if config.Same(&volume.Spec, &next) {
		return nil
	}

	volume.Spec = next
	c.state.Revision++
	c.event(event.Config, noNode, spec.Name, "%s", cmp.Or(c.cmd.Description, "was reconfigured"))
	attachEdit(c, "volumes["+spec.Name+"]")

	// The ranking is not part of the state, so the copies to keep are chosen now and not by Plan.
	ranked := best[spec.Name]
	if len(ranked) == 0 {
		return nil
	}
	want := c.state.MembersKeeping(volume, ranked)
	if len(want) == 0 || slices.Equal(want, volume.Members) {
		return nil
	}
	why := c.state.membershipReason(volume.Resource(), want)
	return c.setMembers(&SetMembers{Volume: volume.ID, Was: volume.Members, Members: want, Why: why})
}

func (c *change) removeVolume(name string) error {
	if c.state.Volume(name) == nil {
		return notFound("volume", name, c.state.volumesHint())
	}

	c.state.Volumes = slices.DeleteFunc(c.state.Volumes, func(volume Volume) bool { return volume.Spec.Name == name })
	c.state.Revision++
	c.event(event.Config, noNode, name, "was deleted along with its data")
	attachEdit(c, "volumes["+name+"]")
	return nil
}

// applySpec makes the nodes' settings, the volumes, the channels and the failover groups match a
// whole specification. Unlike other commands, it does not accept a base revision of 0.
func (c *change) applySpec(request *ApplySpec) error {
	if request.Base != c.state.Revision {
		return refuse(CodeConflict,
			"the configuration was changed concurrently; review `holdfast config diff` and apply again")
	}
	if request.Spec.Cluster != "" && request.Spec.Cluster != c.state.Name {
		return refuse(CodeConflict, "the file is for cluster %q, but this cluster is %q",
			request.Spec.Cluster, c.state.Name)
	}

	for _, node := range request.Spec.Nodes {
		set := &SetNode{Name: node.Name, Zone: &node.Zone, SecondPeer: &node.SecondPeer, Fence: &node.Fence}
		if err := c.setNode(set); err != nil {
			return err
		}
	}

	wanted := map[string]bool{}
	for i := range request.Spec.Volumes {
		wanted[request.Spec.Volumes[i].Name] = true
	}
	for _, volume := range slices.Clone(c.state.Volumes) {
		if wanted[volume.Spec.Name] {
			continue
		}
		if !request.Delete {
			return refuse(CodeConflict,
				"volume %s is not in the file; to delete it along with its data, apply with --delete", volume.Spec.Name)
		}
		if err := c.removeVolume(volume.Spec.Name); err != nil {
			return err
		}
	}

	for i := range request.Spec.Volumes {
		if err := c.applyVolume(&request.Spec.Volumes[i], request.Best); err != nil {
			return err
		}
	}

	// Volumes may have swapped addresses, so collisions can only be checked now.
	for i := range c.state.Volumes {
		if err := c.state.checkVolume(&c.state.Volumes[i].Spec); err != nil {
			return err
		}
	}

	c.applyTick(request.Spec.Tick)
	c.applyTimeZone(request.Spec.TimeZone)
	c.applyChannels(request.Spec.Notify)
	return c.applyGroups(request)
}

// applyTick changes the tick, unless the new one is 0.
func (c *change) applyTick(tick config.Duration) {
	if tick == 0 || tick == c.state.Tick {
		return
	}
	c.state.Tick = tick
	c.state.Revision++
	c.event(event.Config, noNode, noVolume, "the tick is now %v", tick)
	attachEdit(c, "tick")

	// The next election is already slower. Shortening the lease is left to the cluster's leader.
	needed := GroupLeaseFor(c.state.TimingInForce(), 0 /* electionTimeout */)
	if needed > c.state.BaseLease() {
		c.resizeGroupLease(needed)
	}
}

// applyTimeZone changes the time zone, unless the new one is empty. Locked schedules allow that,
// because the ends of all locks are instants, and no zone lets a date pass without its snapshot.
func (c *change) applyTimeZone(zone string) {
	if zone == "" || zone == c.state.TimeZone {
		return
	}
	c.state.TimeZone = zone
	c.state.Revision++
	c.event(event.Config, noNode, noVolume, "schedules now follow the time zone %s", zone)
	attachEdit(c, "time_zone")
}

// applyVolume creates or updates a volume for applySpec, which checks for collisions afterward.
func (c *change) applyVolume(spec *config.VolumeSpec, best Rankings) error {
	if volume := c.state.Volume(spec.Name); volume != nil {
		return c.changeVolume(volume, spec, best)
	}
	if err := c.state.checkNames(spec); err != nil {
		return err
	}
	return c.createVolume(&AddVolume{Spec: *spec})
}

// setMembers starts a change of a volume's members, unless they have changed since it was planned.
// The departing nodes stay in Volume.Former until membersDone.
func (c *change) setMembers(set *SetMembers) error {
	volume := c.state.VolumeByID(set.Volume)
	if volume == nil {
		return refuse(CodeNotFound, "volume %d no longer exists", set.Volume)
	}
	if !slices.Equal(volume.Members, set.Was) {
		return refuse(CodeConflict, "the members of volume %s have changed in the meantime", volume.Spec.Name)
	}
	if volume.OnGroup() {
		return refuse(CodeInvalid, "volume %s is on the storage of group %s, so no node holds a copy",
			volume.Spec.Name, volume.Spec.Group)
	}

	if len(set.Members) == 0 {
		return refuse(CodeInvalid, "a volume requires at least one member")
	}
	for _, number := range set.Members {
		if c.state.Node(number) == nil {
			return refuse(CodeNotFound, "node %s not found", formatNumber(number))
		}
	}

	formerMembers := c.state.joinNodeNames(volume.Members)
	volume.setMembers(set.Members)
	c.event(event.Member, noNode, volume.Spec.Name, "is moving to %s (was on %s)%s",
		c.state.joinNodeNames(volume.Members), formerMembers, because(set.Why))
	return nil
}

// membersDone forgets a volume's former members, which its Raft group has now removed.
func (c *change) membersDone(done *MembersDone) error {
	volume := c.state.VolumeByID(done.Volume)
	if volume == nil || !slices.Equal(volume.Members, done.Members) || volume.Changes != done.Changes {
		return refuse(CodeConflict, "the members have changed in the meantime")
	}
	if len(volume.Former) == 0 {
		return nil
	}

	c.event(event.Member, noNode, volume.Spec.Name, "is now on %s; its copy on %s can be dropped",
		c.state.joinNodeNames(volume.Members), c.state.joinNodeNames(volume.Former))

	generations := maps.Clone(volume.Generations)
	for _, number := range volume.Former {
		delete(generations, number)
	}
	volume.Generations = generations
	volume.Former = nil
	return nil
}

// rebuildCopy marks a node's replica for a rebuild. Plan then removes the node from the volume's
// members, and may add it again after copyDropped.
func (c *change) rebuildCopy(request *RebuildCopy) error {
	volume := c.state.Volume(request.Volume)
	if volume == nil {
		return notFound("volume", request.Volume, c.state.volumesHint())
	}

	// An administrator need not wait for a move, because the wrong copy may be what holds it up.
	waitsForMove := request.Automatic && len(volume.Former) > 0
	node := c.state.NodeNamed(request.Node)
	switch {
	case node == nil:
		return notFound("node", request.Node, "; the nodes are "+c.state.nodeList())
	case volume.OnGroup():
		return refuse(CodeConflict, "the storage of group %s holds the only copy of volume %s",
			volume.Spec.Group, volume.Spec.Name)
	case node.Role != RoleData || !slices.Contains(volume.ReplicaNodes(), node.Number):
		return refuse(CodeConflict, "node %s has no copy of volume %s, which is on %s",
			node.Name, volume.Spec.Name, c.state.joinNodeNames(volume.DataMembers()))
	case slices.Equal(volume.DataMembers(), []uint64{node.Number}):
		return refuse(CodeConflict, "node %s holds the only copy of volume %s", node.Name, volume.Spec.Name)
	case waitsForMove || len(volume.Rebuild) > 0:
		return refuse(CodeConflict,
			"the copies of volume %s are moving; wait until `holdfast status` shows that they are in sync",
			volume.Spec.Name)
	case request.Automatic && !volume.RecentRebuild(node.Number, c.cmd.Time).IsZero():
		return refuse(CodeConflict,
			"the copy of volume %s on node %s was already rebuilt automatically within the last week; check its disk",
			volume.Spec.Name, node.Name)
	}

	if request.Automatic {
		// The map is replaced because earlier states share it. Expired entries are left out.
		rebuilt := map[uint64]time.Time{node.Number: c.cmd.Time}
		for number := range volume.Rebuilt {
			if at := volume.RecentRebuild(number, c.cmd.Time); !at.IsZero() {
				rebuilt[number] = at
			}
		}
		volume.Rebuilt = rebuilt
	}

	volume.Rebuild = []uint64{node.Number}
	volume.Discard = request.Discard
	why := cmp.Or(request.Why, "requested by an administrator")
	c.event(event.Member, node.Name, volume.Spec.Name, "is rebuilding its copy on node %s: %s", node.Name, why)
	if request.Automatic {
		setSeverity(c, event.Warning)
	}
	return nil
}

// copyDropped lets a node that has discarded its old replica of a volume receive a new one.
func (c *change) copyDropped(dropped *CopyDropped) error {
	volume := c.state.VolumeByID(dropped.Volume)
	if volume == nil || slices.Contains(volume.ReplicaNodes(), dropped.Node) {
		return refuse(CodeConflict, "node %s has not released the volume", c.state.NodeName(dropped.Node))
	}

	isReporter := func(number uint64) bool { return number == dropped.Node }
	volume.Rebuild = slices.DeleteFunc(slices.Clone(volume.Rebuild), isReporter)
	volume.Excluded = slices.DeleteFunc(slices.Clone(volume.Excluded), isReporter)
	return nil
}
