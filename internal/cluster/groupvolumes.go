package cluster

import (
	"fmt"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/event"
)

// A volume on the storage of a failover group (config.VolumeSpec.Group) has no members, because no
// node holds a replica of it. The group's holder serves it.

// VolumeBegun reports that a volume's files exist on its group's storage. Clients are not served
// until this command is applied. From then on, missing files mean that the wrong storage is
// mounted, not that the volume is new.
type VolumeBegun struct {
	Volume uint32 `json:"volume"`
	Epoch  uint64 `json:"epoch"` // the epoch in which the reporting node holds the group
}

// VolumeLeft converts a volume on a group's storage into a replicated volume. The volume gets its
// own Raft group, which starts from a copy that the group's holder has created in its data
// directory.
type VolumeLeft struct {
	Volume uint32 `json:"volume"`
	// Epoch and Beginnings are the values of FailoverGroup.Epoch and Volume.Beginnings when the
	// copy was completed. If either has changed since, the copy may be missing client writes.
	Epoch      uint64 `json:"epoch"`
	Beginnings uint64 `json:"beginnings"`
	Restored   string `json:"restored"` // names the copy
	Copies     int    `json:"copies"`
}

// OnGroup reports whether the volume is on the storage of a failover group.
func (v *Volume) OnGroup() bool { return v.Spec.Group != "" }

// Servers returns the nodes that currently have a volume's data and can therefore serve it.
func (s *State) Servers(v *Volume) []uint64 {
	if g := s.FailoverGroup(v.Spec.Group); g != nil && g.Holder != 0 {
		return []uint64{g.Holder}
	}
	return v.DataMembers()
}

// GroupNodes returns the nodes that may run the named failover group, or nil if it does not exist.
func (s *State) GroupNodes(name string) []uint64 {
	if g := s.FailoverGroup(name); g != nil {
		return s.groupResource(g).Members
	}
	return nil
}

// heldVolume returns the volume with the given ID. It fails unless the volume's failover group has
// a holder and is still in the given epoch.
func (c *change) heldVolume(id uint32, epoch uint64) (*Volume, error) {
	v := c.state.VolumeByID(id)
	if v == nil {
		return nil, refuse(CodeNotFound, "volume %d no longer exists", id)
	}
	if g := c.state.FailoverGroup(v.Spec.Group); g == nil || g.Holder == 0 || g.Epoch != epoch {
		return nil, refuse(CodeConflict, "the group of volume %s has moved in the meantime", v.Spec.Name)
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
		return refuse(CodeConflict, "volume %s has been served again in the meantime", v.Spec.Name)
	}
	if c.state.groupAt(v.Spec.MountAddrs()) != "" {
		return refuse(CodeConflict, "volume %s listens on an address of its group, which would not follow a replicated volume; give it its own address first", v.Spec.Name)
	}
	g := c.state.FailoverGroup(v.Spec.Group)
	*v = Volume{ID: c.state.NextVolume, Handle: v.Handle, Spec: v.Spec, Keys: v.Keys, Created: v.Created, Restored: l.Restored, FormerStamp: v.Stamp(), LockedUntil: v.LockedUntil}
	v.Spec.Group = ""
	v.Spec.Copies = l.Copies
	v.Members = []uint64{g.Holder}
	v.First = v.MemberIDs()
	c.state.NextVolume++
	c.state.Revision++
	c.event(event.Config, c.state.NodeName(g.Holder), v.Spec.Name, "was moved from the storage of group %s to the local disk of node %s", g.Spec.Name, c.state.NodeName(g.Holder))
	return nil
}

// markRolledBack records that a group's storage may have been rolled back.
func (c *change) markRolledBack(g *FailoverGroup) {
	if g.Spec.VolumesDir() == "" {
		return
	}
	c.state.Epochs++
	for i := range c.state.Volumes {
		if v := &c.state.Volumes[i]; v.Spec.Group == g.Spec.Name && v.Begun {
			v.RollbackMark = c.state.Epochs
			c.event(event.Member, "", v.Spec.Name, "may be missing the most recent writes, so clients must reopen their files")
		}
	}
	// Forget the deleted volumes so that their files are not cleaned up. The rollback may have
	// restored the files of a released volume and removed the plain directory that it was released
	// to.
	c.state.Deleted = nil
}

// checkGroupVolumes rejects any change that would leave a volume without its storage.
func (c *change) checkGroupVolumes(before *State) error {
	for i := range c.state.Volumes {
		v := &c.state.Volumes[i]
		name, group := v.Spec.Name, v.Spec.Group
		was := before.VolumeByID(v.ID)
		g := c.state.FailoverGroup(group)
		switch {
		case was != nil && was.OnGroup() && group == "":
			return refuse(CodeInvalid, "volume %s is on the storage of group %s; use `holdfast volume replicate %[1]s` to move it to the nodes' local disks", name, was.Spec.Group)
		case was != nil && was.Spec.Group != group:
			return refuse(CodeInvalid, "the storage of volume %s cannot be changed; to move the volume, back it up and restore it on the other storage", name)
		case was != nil && g != nil && g.Spec.VolumesDir() != before.FailoverGroup(group).Spec.VolumesDir():
			return refuse(CodeInvalid, "volume %s is stored in %s; keep that directory among the resources of group %s (--volumes), or release or delete the volume first", name, before.FailoverGroup(group).Spec.VolumesDir(), group)
		case group == "", g != nil && !g.Deleted && g.Spec.VolumesDir() != "":
		case was != nil:
			return refuse(CodeInvalid, "volume %s is stored in the volumes directory of group %s; keep that directory among the group's resources (--volumes), or release or delete the volume first", name, group)
		case g == nil || g.Deleted:
			return cause.Missing("failover group", group,
				"volume %s: failover group %q not found; `holdfast group list` shows the existing groups", name, group)
		default:
			return refuse(CodeInvalid, "volume %s: group %s has no volumes directory; specify its resources again, with --volumes DIR after the file system (`holdfast group set --help`)", name, group)
		}
	}
	return nil
}

// Stamp returns a string that uniquely identifies a volume. The name and ID are not enough, because
// a cluster that was recovered from an older state can reuse them while a group's storage still
// holds the original volume.
func (v *Volume) Stamp() string {
	return fmt.Sprintf("%s-%d %d", v.Spec.Name, v.ID, v.Created.UnixMilli())
}

// maxDeleted limits the length of State.Deleted. If a volume drops off the list before its files
// are cleaned up, the files remain on the storage.
const maxDeleted = 256

// recordDeleted records the volumes that a change has deleted from group storage.
func (c *change) recordDeleted(before *State) {
	for i := range before.Volumes {
		v := &before.Volumes[i]
		if v.OnGroup() && c.state.VolumeByID(v.ID) == nil && c.cmd.VolumeLeft == nil {
			c.state.Deleted = append(slices.Clip(c.state.Deleted), v.Stamp())
		}
	}
	c.state.Deleted = c.state.Deleted[max(0, len(c.state.Deleted)-maxDeleted):]
}
