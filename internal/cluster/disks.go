package cluster

import "slices"

// maxDisks limits the number of named disks of a node.
const maxDisks = 64

// HasDisk reports whether new replicas can be stored on the node's disk with the given name. The
// empty name stands for the data directory.
func (n *Node) HasDisk(name string) bool { return name == "" || slices.Contains(n.Disks, name) }

// setDisks records the usable disks of a node.
func (c *change) setDisks(n *Node, disks []string) error {
	if len(disks) > maxDisks || len(disks) > 0 && n.Role != RoleData {
		return refuse(CodeInvalid, "a data node can have up to %d named disks, and a witness none", maxDisks)
	}
	for _, name := range disks {
		if err := CheckName("disk", name); err != nil {
			return err
		}
	}
	n.Disks = slices.Clone(disks)
	return nil
}

// checkDisks rejects any change that moves a volume to another disk, or that places a replica on a
// node without the volume's disk.
func (c *change) checkDisks(before *State) error {
	for i := range c.state.Volumes {
		v := &c.state.Volumes[i]
		was := before.VolumeByID(v.ID)
		switch {
		case was != nil && was.Spec.Disk != v.Spec.Disk:
			return refuse(CodeInvalid, "the disk of volume %s cannot be changed; to move the volume, back it up and restore it on the other disk", v.Spec.Name)
		case v.Spec.Disk == "", c.cmd.AddVolume == nil && c.cmd.SetVolume == nil && c.cmd.ApplySpec == nil:
			continue // a replacement node inherits its place in Nodes before it reports its disks
		}
		for _, name := range v.Spec.Nodes {
			n := c.state.NodeNamed(name)
			if n == nil || was != nil && (slices.Contains(was.Spec.Nodes, name) || slices.Contains(was.Members, n.Number)) {
				continue
			}
			if !n.HasDisk(v.Spec.Disk) {
				return errNoDisk(v, "node "+name+" has no")
			}
		}
	}
	return nil
}

func errNoDisk(v *Volume, subject string) error {
	return refuse(CodeConflict, "volume %s: %s working disk named %s; add it under `disks` in the node's configuration file and restart the node (`holdfast status` lists the disks)",
		v.Spec.Name, subject, v.Spec.Disk)
}

// unmetDisk reports a volume that lacks replicas because nodes lack its disk.
func (s *State) unmetDisk(v *Volume) []UnmetSetting {
	if v.Spec.Disk == "" || len(v.DataMembers()) >= v.Spec.Copies {
		return nil
	}
	var without []uint64
	for i := range s.Nodes {
		if n := &s.Nodes[i]; s.mayHoldReplica(v.Resource(), n) && !n.HasDisk(v.Spec.Disk) && !slices.Contains(v.Members, n.Number) {
			without = append(without, n.Number)
		}
	}
	if len(without) == 0 {
		return nil
	}
	return []UnmetSetting{{"the number of copies", "there is no working disk named " + v.Spec.Disk + " on " + s.names(without) + "; add it under `disks` in the node's configuration file and restart the node"}}
}
