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

// VolumeLeft makes a replicated volume of one on the storage of a group. It gets a raft group of
// its own, which begins with a copy that the group's holder has made in its data folder.
type VolumeLeft struct {
	Volume uint32 `json:"volume"`
	// Epoch and Beginnings are those of when the copy was complete. If either has changed, clients
	// may have written since.
	Epoch      uint64 `json:"epoch"`
	Beginnings uint64 `json:"beginnings"`
	Restored   string `json:"restored"` // names the copy
	Copies     int    `json:"copies"`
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

// heldVolume returns a volume whose group is held in that epoch.
func (c *change) heldVolume(id uint32, epoch uint64) (*Volume, error) {
	v := c.VolumeByID(id)
	if v == nil {
		return nil, refuse(CodeNotFound, "there is no volume %d any more", id)
	}
	if g := c.FailoverGroup(v.Spec.Group); g == nil || g.Holder == 0 || g.Epoch != epoch {
		return nil, refuse(CodeConflict, "the group of volume %s has moved meanwhile", v.Spec.Name)
	}
	return v, nil
}

func (c *change) volumeBegun(b *VolumeBegun) error {
	v, err := c.heldVolume(b.Volume, b.Epoch)
	if err != nil {
		return err
	}
	v.Begun = true
	v.Beginnings++
	return nil
}

func (c *change) volumeLeft(l *VolumeLeft) error {
	v, err := c.heldVolume(l.Volume, l.Epoch)
	if err != nil {
		return err
	}
	if v.Beginnings != l.Beginnings {
		return refuse(CodeConflict, "volume %s was served again meanwhile", v.Spec.Name)
	}
	g := c.FailoverGroup(v.Spec.Group)
	*v = Volume{ID: c.NextVolume, Handle: v.Handle, Spec: v.Spec, Created: v.Created, Restored: l.Restored, Left: v.Stamp()}
	v.Spec.Group, v.Spec.Copies, v.Members = "", l.Copies, []uint64{g.Holder}
	v.First = v.MemberIDs()
	c.NextVolume++
	c.Revision++
	c.event(EventConfig, c.NodeName(g.Holder), v.Spec.Name, "has left the storage of group %s, for the own disk of node %s", g.Spec.Name, c.NodeName(g.Holder))
	return nil
}

// setBack notes that a group's storage may have gone back in time.
func (c *change) setBack(g *FailoverGroup) {
	if g.Spec.VolumesFolder() == "" {
		return
	}
	c.Epochs++
	for i := range c.Volumes {
		if v := &c.Volumes[i]; v.Spec.Group == g.Spec.Name && v.Begun {
			v.SetBack = c.Epochs
			c.event(EventMember, "", v.Spec.Name, "may lack what was written last, so clients have to open their files anew")
		}
	}
	// A volume that was released may be back, and its plain folder gone: it must not be deleted.
	c.Deleted = nil
}

// checkGroupVolumes refuses a change, whichever it is, that leaves a volume without its storage.
func (c *change) checkGroupVolumes(before *State) error {
	for i := range c.Volumes {
		v := &c.Volumes[i]
		name, group := v.Spec.Name, v.Spec.Group
		was, g := before.VolumeByID(v.ID), c.FailoverGroup(group)
		switch {
		case was != nil && was.OnGroup() && group == "":
			return refuse(CodeInvalid, "volume %s is on the storage of group %s: `holdfast volume replicate %[1]s` moves it to the nodes' own disks", name, was.Spec.Group)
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
		v := &before.Volumes[i]
		if v.OnGroup() && c.VolumeByID(v.ID) == nil && c.cmd.VolumeLeft == nil {
			c.Deleted = append(slices.Clip(c.Deleted), v.Stamp())
		}
	}
	c.Deleted = c.Deleted[max(0, len(c.Deleted)-maxDeleted):]
}
