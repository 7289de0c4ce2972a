package cluster

import (
	"slices"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/replica"
)

// Recover lets volumes continue, after a person has decided so, with the copy of one node, where
// most of their members are gone for good. Each gets a raft group of its own, which the copies of
// the former one cannot come into.
type Recover struct {
	On uint64 `json:"on"` // the node
	// Volumes are the numbers of the volumes' groups.
	Volumes []uint32 `json:"volumes,omitempty"`
	// Whole are those of them whose copy is known to have all that was ever acknowledged.
	Whole []uint32 `json:"whole,omitempty"`
	// Alone: all other nodes are given up, as the cluster's own group has lost its majority, too.
	// Volumes of which this node has no copy are given up with them.
	Alone bool `json:"alone,omitempty"`
}

func (c *change) recover(r *Recover) error {
	n := c.State.Node(r.On)
	switch {
	case n == nil || n.Role != RoleData:
		return refuse(CodeConflict, "there is no data node %s", formatNumber(r.On))
	}
	for _, id := range r.Volumes {
		v := c.VolumeByID(id)
		if v == nil || !slices.Contains(v.Keepers(), r.On) {
			return refuse(CodeConflict, "node %s keeps no copy of volume %d any more: look at `holdfast status`, and try again", n.Name, id)
		}
	}
	c.Revision++
	for _, id := range r.Volumes {
		c.goOn(c.VolumeByID(id), r.On, slices.Contains(r.Whole, id))
	}
	if r.Alone {
		c.giveUpOthers(r.On)
	}
	return nil
}

// goOn gives a volume a group that begins with a node's copy, which is whole or may not be.
func (c *change) goOn(v *Volume, on uint64, whole bool) {
	from := c.names(v.Members)
	v.Without = slices.DeleteFunc(append(slices.Clone(v.Without), v.Keepers()...), func(n uint64) bool { return n == on || replica.IsWitness(n) || c.State.Node(n) == nil })
	v.Continues, v.Whole = append(slices.Clone(v.Continues), v.ID), whole
	v.ID = c.NextVolume
	c.NextVolume++
	v.First, v.Members, v.Former = []replica.MemberID{replica.MemberID(on)}, []uint64{on}, nil
	v.Parts, v.Changes, v.Rebuild, v.Restored = nil, 0, nil, ""
	has := "what only others had is not in it, and clients have to open their files anew"
	if whole {
		has = "it has all that was acknowledged"
	}
	c.event(EventMember, c.NodeName(on), v.Spec.Name, "goes on with the copy of node %s alone (was on %s): %s", c.NodeName(on), from, has)
}

// giveUpOthers takes all other nodes out of the cluster, and the volumes that only they have.
func (c *change) giveUpOthers(on uint64) {
	self := c.NodeName(on)
	var names []string
	for _, n := range slices.Clone(c.Nodes) {
		if n.Number == on {
			continue
		}
		names = append(names, n.Name)
		c.rename(n.Name, "")
		c.addRevoked(Revocation{
			Node: n.Number, Name: n.Name, Peer: n.Peer, Why: "the cluster was recovered on node " + self + ", without node " + n.Name, Time: c.cmd.Time,
		})
	}
	c.Nodes = slices.DeleteFunc(c.Nodes, func(n Node) bool { return n.Number != on })
	c.State.Node(on).Leaving, c.State.Node(on).ReplacedBy = false, 0
	c.Tokens = nil
	c.event(EventCluster, self, "", "the cluster goes on with node %s alone. Given up, so that they can only join anew, with empty data folders: %s", self, strings.Join(names, ", "))
	for i := range c.Volumes {
		c.Volumes[i].Without = nil
	}
	// If the others are only cut off they have a majority, and let each other run groups: then no
	// watchdog ends those, and only people can know that they do not run.
	for i := range c.Failover {
		g := &c.Failover[i]
		if g.Holder != on {
			g.Reset = 0
		}
		// They may have marked this node's copy as behind, too, and written on.
		if slices.ContainsFunc(g.Spec.Resources, func(r config.GroupResource) bool { return r.DRBD != "" || r.Promotable }) {
			c.setBack(g)
		}
	}
	for _, v := range slices.Clone(c.Volumes) {
		if v.OnGroup() || slices.Equal(v.Keepers(), []uint64{on}) {
			continue
		}
		c.Volumes = slices.DeleteFunc(c.Volumes, func(o Volume) bool { return o.ID == v.ID })
		c.GivenUp = append(slices.Clone(c.GivenUp), v.ID)
		c.event(EventConfig, "", v.Spec.Name, "is given up: node %s has no copy that could go on", self)
	}
}

// Continued returns the volume that goes on from a former group, or nil.
func (s *State) Continued(group uint32) *Volume {
	for i := range s.Volumes {
		if slices.Contains(s.Volumes[i].Continues, group) {
			return &s.Volumes[i]
		}
	}
	return nil
}
