package cluster

import (
	"slices"
	"strings"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// Recover restarts volumes from a single node's replicas after they have permanently lost a
// majority of their members. It requires an administrator's decision. Each volume gets a new Raft
// group, which the replicas of the old group cannot join.
type Recover struct {
	On uint64 `json:"on"` // the node whose replicas are used
	// Volumes lists the IDs of the volumes' Raft groups.
	Volumes []uint32 `json:"volumes,omitempty"`
	// Whole lists the volumes whose replica is known to contain every acknowledged write.
	Whole []uint32 `json:"whole,omitempty"`
	// Alone removes all other nodes from the cluster. It is set when the cluster's Raft group has
	// also lost its majority. Volumes that have no replica on the surviving node are abandoned.
	Alone bool `json:"alone,omitempty"`
}

// recover gives each requested volume a new Raft group on the node request.On. With request.Alone,
// it also removes all other nodes from the cluster.
func (c *change) recover(request *Recover) error {
	node := c.state.Node(request.On)
	if node == nil || node.Role != RoleData {
		return refuse(CodeConflict, "data node %s not found", formatNumber(request.On))
	}
	for _, id := range request.Volumes {
		volume := c.state.VolumeByID(id)
		if volume == nil || !slices.Contains(volume.ReplicaNodes(), request.On) {
			return refuse(CodeConflict,
				"node %s no longer holds a copy of volume %d; check `holdfast status` and try again", node.Name, id)
		}
	}

	c.state.Revision++
	for _, id := range request.Volumes {
		c.recoverVolume(c.state.VolumeByID(id), request.On, slices.Contains(request.Whole, id))
	}
	if request.Alone {
		c.abandonOthers(request.On)
	}
	return nil
}

// recoverVolume gives a volume a new Raft group that starts from one node's replica. whole means
// that the replica is known to be complete.
func (c *change) recoverVolume(volume *Volume, survivor uint64, whole bool) {
	formerMembers := c.state.joinNodeNames(volume.Members)
	// The other data nodes must set their old replicas aside before they can get new ones.
	excluded := append(slices.Clone(volume.Excluded), volume.ReplicaNodes()...)
	volume.Excluded = slices.DeleteFunc(excluded, func(number uint64) bool {
		return number == survivor || durable.IsWitness(number) || c.state.Node(number) == nil
	})
	volume.FormerGroups = append(slices.Clone(volume.FormerGroups), volume.ID)
	volume.Whole = whole

	// The new Raft group starts with the survivor as its only member, and with none of the old
	// group's history. Handle stays the same.
	volume.ID = c.state.NextVolume
	c.state.NextVolume++
	volume.First = []transport.MemberID{transport.MemberID(survivor)}
	volume.Members = []uint64{survivor}
	volume.Former = nil
	volume.Generations = nil
	volume.Changes = 0
	volume.Rebuild = nil
	volume.Restored = ""
	volume.LastTerm = 0

	outcome := "changes that only other nodes had are lost, and clients must reopen their files"
	severity := event.Critical
	if whole {
		severity = event.Warning
		outcome = "the copy contains all acknowledged changes"
	}
	node := c.state.NodeName(survivor)
	c.event(event.Member, node, volume.Spec.Name, "was recovered from the copy on node %s alone (was on %s): %s",
		node, formerMembers, outcome)
	setSeverity(c, severity)
}

// abandonOthers removes all nodes from the cluster except the one with the given number. It also
// removes the join tokens, and the replicated volumes that still depend on other nodes.
func (c *change) abandonOthers(number uint64) {
	survivorName := c.state.NodeName(number)
	var names []string
	for _, node := range slices.Clone(c.state.Nodes) {
		if node.Number == number {
			continue
		}
		names = append(names, node.Name)
		c.renameInNodeLists(node.Name, "") // removes it from the volumes' and groups' lists of nodes
		c.addRevoked(Revocation{
			Node: node.Number,
			Name: node.Name,
			Peer: node.Peer,
			Why:  "the cluster was recovered on node " + survivorName + ", without node " + node.Name,
			Time: c.cmd.Time,
		})
	}
	c.state.Nodes = slices.DeleteFunc(c.state.Nodes, func(n Node) bool { return n.Number != number })

	// If the survivor was being removed or replaced, that is canceled.
	survivor := c.state.Node(number)
	survivor.Leaving = false
	survivor.Lost = false
	survivor.ReplacedBy = 0

	c.state.Tokens = nil
	c.event(event.Cluster, survivorName, noVolume,
		"the cluster continues with node %s alone. These nodes were abandoned and can only rejoin with empty data "+
			"directories: %s", survivorName, strings.Join(names, ", "))
	setSeverity(c, event.Critical)
	for i := range c.state.Volumes {
		c.state.Volumes[i].Excluded = nil // those nodes no longer exist
	}

	// If the other nodes are only partitioned away, they still have a majority and keep granting
	// each other leases, so no watchdog stops their failover groups. Clear the watchdog timeout so
	// that an administrator must confirm that these groups have stopped.
	for i := range c.state.Failover {
		group := &c.state.Failover[i]
		if group.Holder != number {
			group.WatchdogTimeout = 0
		}

		// The other nodes may also have marked this node's copy as outdated and continued to write.
		replicates := func(r config.GroupResource) bool { return r.DRBD != "" || r.Promotable }
		if slices.ContainsFunc(group.Spec.Resources, replicates) {
			c.markRolledBack(group)
		}
	}

	c.abandonVolumes(number)
	c.dropDanglingReferrals()
}

// abandonVolumes removes the replicated volumes that are not on the surviving node alone.
func (c *change) abandonVolumes(survivor uint64) {
	for _, volume := range slices.Clone(c.state.Volumes) {
		if volume.OnGroup() || slices.Equal(volume.ReplicaNodes(), []uint64{survivor}) {
			continue
		}

		c.state.Volumes = slices.DeleteFunc(c.state.Volumes, func(v Volume) bool { return v.ID == volume.ID })
		c.state.Abandoned = append(slices.Clone(c.state.Abandoned), volume.ID)
		c.event(event.Config, noNode, volume.Spec.Name, "was abandoned: node %s has no usable copy",
			c.state.NodeName(survivor))
		setSeverity(c, event.Critical)
	}
}

// dropDanglingReferrals removes the exports that refer to a volume or an export that no longer
// exists. Otherwise checkReferrals would refuse the recovery, or all later changes.
func (c *change) dropDanglingReferrals() {
	volumes := c.state.volumeSpecs()
	for i := range c.state.Volumes {
		spec := &c.state.Volumes[i].Spec
		for _, export := range slices.Clone(spec.Exports) {
			if export.Refer == "" || spec.CanFollow(&export, volumes) {
				continue
			}

			samePath := func(other config.Export) bool { return other.Path == export.Path }
			spec.Exports = slices.DeleteFunc(slices.Clone(spec.Exports), samePath)
			c.event(event.Config, noNode, spec.Name, "no longer exports %s, which referred to %s",
				export.Path, export.Refer)
			setSeverity(c, event.Warning)
		}
	}
}

// RecoveredFrom returns the volume that was recovered from the given former Raft group, or nil.
func (s *State) RecoveredFrom(group uint32) *Volume {
	return lists.Find(s.Volumes, func(v *Volume) bool { return slices.Contains(v.FormerGroups, group) })
}
