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

// Servers returns the nodes that currently have a volume's data and can therefore serve it. For a
// volume on a failover group's storage, that is only the group's holder, if it has one.
func (s *State) Servers(volume *Volume) []uint64 {
	if group := s.FailoverGroup(volume.Spec.Group); group != nil && group.IsAssigned() {
		return []uint64{group.Holder}
	}
	return volume.DataMembers()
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
	volume := c.state.VolumeByID(id)
	if volume == nil {
		return nil, refuse(CodeNotFound, "volume %d no longer exists", id)
	}

	group := c.state.FailoverGroup(volume.Spec.Group)
	heldInEpoch := group != nil && group.IsAssigned() && group.Epoch == epoch
	if !heldInEpoch {
		return nil, refuse(CodeConflict, "the group of volume %s has moved in the meantime", volume.Spec.Name)
	}
	return volume, nil
}

// volumeBegun records that a volume has files on its group's storage. It also counts these
// commands, so that volumeLeft can tell whether the volume was served again after it was copied.
func (c *change) volumeBegun(request *VolumeBegun) error {
	volume, err := c.heldVolume(request.Volume, request.Epoch)
	if err != nil {
		return err
	}

	volume.Begun = true
	volume.Beginnings++
	return nil
}

// volumeLeft turns a volume on a group's storage into a replicated one; see VolumeLeft.
func (c *change) volumeLeft(request *VolumeLeft) error {
	volume, err := c.heldVolume(request.Volume, request.Epoch)
	if err != nil {
		return err
	}
	if volume.Beginnings != request.Beginnings {
		return refuse(CodeConflict, "volume %s has been served again in the meantime", volume.Spec.Name)
	}
	if c.state.groupAt(volume.Spec.MountAddrs()) != "" {
		return refuse(CodeConflict, "volume %s listens on an address of its group, "+
			"which would not follow a replicated volume; give it its own address first", volume.Spec.Name)
	}

	// The new Raft group needs a new ID. The handle stays, so that clients' file handles remain
	// valid.
	group := c.state.FailoverGroup(volume.Spec.Group)
	*volume = Volume{
		ID:          c.state.NextVolume,
		Handle:      volume.Handle,
		Spec:        volume.Spec,
		Keys:        volume.Keys,
		Created:     volume.Created,
		Restored:    request.Restored,
		FormerStamp: volume.Stamp(),
		LockedUntil: volume.LockedUntil,
	}
	volume.Spec.Group = ""
	volume.Spec.Copies = request.Copies
	volume.Members = []uint64{group.Holder}
	volume.First = volume.MemberIDs()
	c.state.NextVolume++
	c.state.Revision++

	holder := c.state.NodeName(group.Holder)
	c.event(event.Config, holder, volume.Spec.Name,
		"was moved from the storage of group %s to the local disk of node %s", group.Spec.Name, holder)
	attachEdit(c, "volumes["+volume.Spec.Name+"]")
	return nil
}

// markRolledBack records that a group's storage may have been rolled back. Each volume with files
// on that storage then starts a new epoch when it is next opened.
func (c *change) markRolledBack(group *FailoverGroup) {
	if group.Spec.VolumesDir() == "" {
		return
	}

	c.state.Epochs++ // yields a mark that has never been used
	for i := range c.state.Volumes {
		if volume := &c.state.Volumes[i]; volume.Spec.Group == group.Spec.Name && volume.Begun {
			volume.RollbackMark = c.state.Epochs
			c.event(event.Member, noNode, volume.Spec.Name,
				"may be missing the most recent writes, so clients must reopen their files")
			setSeverity(c, event.Critical)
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
		if err := c.checkStorage(before, &c.state.Volumes[i]); err != nil {
			return err
		}
	}
	return nil
}

// checkStorage checks that a volume is on the same storage as before the change, and that its
// failover group, if it has one, provides a volumes directory.
func (c *change) checkStorage(before *State, volume *Volume) error {
	name := volume.Spec.Name
	groupName := volume.Spec.Group
	group := c.state.FailoverGroup(groupName)
	old := before.VolumeByID(volume.ID)

	if old != nil && old.OnGroup() && groupName == "" {
		return refuse(CodeInvalid, "volume %s is on the storage of group %s; "+
			"use `holdfast volume replicate %[1]s` to move it to the nodes' local disks", name, old.Spec.Group)
	}
	if old != nil && old.Spec.Group != groupName {
		return refuse(CodeInvalid, "volume %s cannot move to group %s, because a group's storage "+
			"takes no part in replication; create a volume there, and send it the exports with "+
			"`holdfast mirror set --to-volume` while clients work", name, groupName)
	}
	if old != nil && group != nil {
		oldDir := before.FailoverGroup(groupName).Spec.VolumesDir()
		if group.Spec.VolumesDir() != oldDir {
			return refuse(CodeInvalid, "volume %s is stored in %s; keep that directory among the resources of group "+
				"%s (--volumes), or release or delete the volume first", name, oldDir, groupName)
		}
	}
	if groupName == "" {
		return nil
	}

	groupExists := group != nil && !group.Deleted
	switch {
	case groupExists && group.Spec.VolumesDir() != "":
		return nil
	case old != nil:
		return refuse(CodeInvalid, "volume %s is stored in the volumes directory of group %s; "+
			"keep that directory among the group's resources (--volumes), or release or delete the volume first",
			name, groupName)
	case !groupExists:
		return cause.Missing("failover group", groupName,
			"volume %s: failover group %q not found; `holdfast group list` shows the existing groups", name, groupName)
	default:
		return refuse(CodeInvalid, "volume %s: group %s has no volumes directory; specify its resources again, "+
			"with --volumes DIR after the file system (`holdfast group set --help`)", name, groupName)
	}
}

// Stamp returns a string that uniquely identifies a volume. The name and ID are not enough, because
// a cluster that was recovered from an older state can reuse them while a group's storage still
// holds the original volume.
func (v *Volume) Stamp() string {
	return fmt.Sprintf("%s-%d %d", v.Spec.Name, v.ID, v.Created.UnixMilli())
}

// maxDeletedVolumes limits the length of State.Deleted. If a volume drops off the list before its
// files are cleaned up, the files remain on the storage.
const maxDeletedVolumes = 256

// recordDeleted records the volumes that a change has deleted from group storage.
func (c *change) recordDeleted(before *State) {
	for i := range before.Volumes {
		volume := &before.Volumes[i]
		if !volume.OnGroup() {
			continue
		}

		// VolumeLeft also makes an ID disappear, but the volume continues under a new one.
		deleted := c.state.VolumeByID(volume.ID) == nil && c.cmd.VolumeLeft == nil
		if deleted {
			c.state.Deleted = append(slices.Clip(c.state.Deleted), volume.Stamp())
		}
	}

	if excess := len(c.state.Deleted) - maxDeletedVolumes; excess > 0 {
		c.state.Deleted = c.state.Deleted[excess:]
	}
}
