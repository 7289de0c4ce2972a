package cluster

import (
	"fmt"
	"slices"
)

// A volume on the storage of a failover group (config.VolumeSpec.Group) has no members: no node
// keeps it. Whoever has the group serves it.

// VolumeBegun says that a volume has files on the storage of its group. No client is served before.
// From then on, storage without them is the wrong one, and not that of a new volume.
type VolumeBegun struct {
	Volume uint32 `json:"volume"`
	Epoch  uint64 `json:"epoch"` // in which the node that says so has the group
}

// OnGroup reports whether the volume is on the storage of a failover group.
func (v *Volume) OnGroup() bool { return v.Spec.Group != "" }

// Servers are the nodes that have a volume's data now, so that one of them can serve it.
func (s *State) Servers(v *Volume) []uint64 {
	if g := s.FailoverGroup(v.Spec.Group); g != nil && g.Holder != 0 {
		return []uint64{g.Holder}
	}
	return v.DataMembers()
}

// GroupNodes are the nodes that may run the failover group of that name, if there is one.
func (s *State) GroupNodes(name string) []uint64 {
	if g := s.FailoverGroup(name); g != nil {
		return s.groupResource(g).Members
	}
	return nil
}

func (c *change) volumeBegun(b *VolumeBegun) error {
	v := c.VolumeByID(b.Volume)
	if v == nil {
		return refuse(CodeNotFound, "there is no volume %d any more", b.Volume)
	}
	if g := c.FailoverGroup(v.Spec.Group); g == nil || g.Holder == 0 || g.Epoch != b.Epoch {
		return refuse(CodeConflict, "the group of volume %s has moved meanwhile", v.Spec.Name)
	}
	v.Begun = true
	return nil
}

// checkGroupVolumes refuses a change, whichever it is, that leaves a volume without its storage.
func (c *change) checkGroupVolumes(before *State) error {
	for i := range c.Volumes {
		v := &c.Volumes[i]
		name, group := v.Spec.Name, v.Spec.Group
		was, g := before.VolumeByID(v.ID), c.FailoverGroup(group)
		switch {
		case was != nil && was.Spec.Group != group:
			return refuse(CodeInvalid, "volume %s stays on the storage where it was made: to have it elsewhere, back it up and restore it there", name)
		case was != nil && g != nil && g.Spec.VolumesFolder() != before.FailoverGroup(group).Spec.VolumesFolder():
			return refuse(CodeInvalid, "volume %s is in %s: keep that on the list of group %s (--volumes), or release or delete the volume first", name, before.FailoverGroup(group).Spec.VolumesFolder(), group)
		case group == "", g != nil && !g.Deleted && g.Spec.VolumesFolder() != "":
		case was != nil:
			return refuse(CodeInvalid, "volume %s is in the folder for volumes of group %s: keep that on the group's list (--volumes), or release or delete the volume first", name, group)
		case g == nil || g.Deleted:
			return refuse(CodeNotFound, "volume %s: there is no failover group %q; `holdfast group list` shows those there are", name, group)
		default:
			return refuse(CodeInvalid, "volume %s: group %s has no folder for volumes: name its resources again, with --volumes FOLDER after the file system (`holdfast group set --help`)", name, group)
		}
	}
	return nil
}

// Stamp tells a volume from all others. Name and number do not: a cluster that was recovered from
// an older state gives them out again, while a group's storage still has the first volume.
func (v *Volume) Stamp() string {
	return fmt.Sprintf("%s-%d %d", v.Spec.Name, v.ID, v.Created.UnixMilli())
}

// maxDeleted bounds State.Deleted. The files of a volume that drops out too early are kept.
const maxDeleted = 256

// noteDeleted remembers which volumes a change has deleted from the storage of groups.
func (c *change) noteDeleted(before *State) {
	for i := range before.Volumes {
		if v := &before.Volumes[i]; v.OnGroup() && c.VolumeByID(v.ID) == nil {
			c.Deleted = append(slices.Clip(c.Deleted), v.Stamp())
		}
	}
	c.Deleted = c.Deleted[max(0, len(c.Deleted)-maxDeleted):]
}
