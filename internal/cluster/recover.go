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

func (c *change) recover(r *Recover) error {
	n := c.state.Node(r.On)
	switch {
	case n == nil || n.Role != RoleData:
		return refuse(CodeConflict, "data node %s not found", formatNumber(r.On))
	}
	for _, id := range r.Volumes {
		v := c.state.VolumeByID(id)
		if v == nil || !slices.Contains(v.ReplicaNodes(), r.On) {
			return refuse(CodeConflict, "node %s no longer holds a copy of volume %d; check `holdfast status` and try again", n.Name, id)
		}
	}
	c.state.Revision++
	for _, id := range r.Volumes {
		c.recoverVolume(c.state.VolumeByID(id), r.On, slices.Contains(r.Whole, id))
	}
	if r.Alone {
		c.abandonOthers(r.On)
	}
	return nil
}

// recoverVolume gives a volume a new Raft group that starts from one node's replica. whole means
// that the replica is known to be complete.
func (c *change) recoverVolume(v *Volume, on uint64, whole bool) {
	from := c.state.names(v.Members)
	v.Excluded = slices.DeleteFunc(append(slices.Clone(v.Excluded), v.ReplicaNodes()...), func(n uint64) bool { return n == on || durable.IsWitness(n) || c.state.Node(n) == nil })
	v.FormerGroups = append(slices.Clone(v.FormerGroups), v.ID)
	v.Whole = whole
	v.ID = c.state.NextVolume
	c.state.NextVolume++
	v.First = []transport.MemberID{transport.MemberID(on)}
	v.Members = []uint64{on}
	v.Former = nil
	v.Generations = nil
	v.Changes = 0
	v.Rebuild = nil
	v.Restored = ""
	v.LastTerm = 0
	has := "changes that only other nodes had are lost, and clients must reopen their files"
	if whole {
		has = "the copy contains all acknowledged changes"
	}
	c.event(event.Member, c.state.NodeName(on), v.Spec.Name, "was recovered from the copy on node %s alone (was on %s): %s", c.state.NodeName(on), from, has)
}

// abandonOthers removes all other nodes from the cluster, along with the volumes that only they
// hold.
func (c *change) abandonOthers(on uint64) {
	self := c.state.NodeName(on)
	var names []string
	for _, n := range slices.Clone(c.state.Nodes) {
		if n.Number == on {
			continue
		}
		names = append(names, n.Name)
		c.rename(n.Name, "")
		c.addRevoked(Revocation{
			Node: n.Number, Name: n.Name, Peer: n.Peer, Why: "the cluster was recovered on node " + self + ", without node " + n.Name, Time: c.cmd.Time,
		})
	}
	c.state.Nodes = slices.DeleteFunc(c.state.Nodes, func(n Node) bool { return n.Number != on })
	survivor := c.state.Node(on)
	survivor.Leaving = false
	survivor.Lost = false
	survivor.ReplacedBy = 0
	c.state.Tokens = nil
	c.event(event.Cluster, self, "", "the cluster continues with node %s alone. These nodes were abandoned and can only rejoin with empty data directories: %s", self, strings.Join(names, ", "))
	for i := range c.state.Volumes {
		c.state.Volumes[i].Excluded = nil
	}
	// If the other nodes are only partitioned away, they still have a majority and keep granting
	// each other leases, so no watchdog stops their failover groups. Clear the watchdog timeout so
	// that an administrator must confirm that these groups have stopped.
	for i := range c.state.Failover {
		g := &c.state.Failover[i]
		if g.Holder != on {
			g.WatchdogTimeout = 0
		}
		// The other nodes may also have marked this node's copy as outdated and continued to write.
		if slices.ContainsFunc(g.Spec.Resources, func(r config.GroupResource) bool { return r.DRBD != "" || r.Promotable }) {
			c.markRolledBack(g)
		}
	}
	for _, v := range slices.Clone(c.state.Volumes) {
		if v.OnGroup() || slices.Equal(v.ReplicaNodes(), []uint64{on}) {
			continue
		}
		c.state.Volumes = slices.DeleteFunc(c.state.Volumes, func(o Volume) bool { return o.ID == v.ID })
		c.state.Abandoned = append(slices.Clone(c.state.Abandoned), v.ID)
		c.event(event.Config, "", v.Spec.Name, "was abandoned: node %s has no usable copy", self)
	}
	for i := range c.state.Volumes {
		spec := &c.state.Volumes[i].Spec
		for _, e := range slices.Clone(spec.Exports) {
			if to, _ := e.Target(); to != "" && c.state.Volume(to) == nil {
				spec.Exports = slices.DeleteFunc(slices.Clone(spec.Exports), func(o config.Export) bool { return o.Path == e.Path })
				c.event(event.Config, "", spec.Name, "no longer exports %s, which referred to %s", e.Path, e.Refer)
			}
		}
	}
}

// RecoveredFrom returns the volume that was recovered from the given former Raft group, or nil.
func (s *State) RecoveredFrom(group uint32) *Volume {
	return lists.Find(s.Volumes, func(v *Volume) bool { return slices.Contains(v.FormerGroups, group) })
}
