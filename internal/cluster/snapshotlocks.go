package cluster

import (
	"slices"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
)

// MaxLockYears limits how long a lock may last. It catches mistyped dates, because a lock cannot be
// shortened.
const MaxLockYears = 30

// SetLock records Volume.LockedUntil. It follows a request for a lock, and the volume's leader
// keeps it up to date.
type SetLock struct {
	Volume uint32    `json:"volume"`
	Until  time.Time `json:"until,omitzero"`
	// Extend means that LockedUntil may only move forward, because another request may have set a
	// later time than Until.
	Extend bool `json:"extend,omitempty"`
}

func (c *change) setLock(set *SetLock) error {
	volume := c.state.VolumeByID(set.Volume)
	if volume == nil {
		return refuse(CodeNotFound, "volume %d no longer exists", set.Volume)
	}

	if !set.Extend || set.Until.After(volume.LockedUntil) {
		volume.LockedUntil = set.Until
	}
	return nil
}

// LockEnd returns when the last lock of the volume's snapshots and schedules ends, or the zero
// time.
func (v *Volume) LockEnd() time.Time {
	// The dates have the form 2027-06-30, so the greatest string is the latest date.
	var last config.SnapshotSchedule
	for i := range v.Spec.Exports {
		last.LockedUntil = max(last.LockedUntil, v.Spec.Exports[i].Snapshots.LockedUntil)
	}

	if last.LockedUntil != "" && last.LockEnd().After(v.LockedUntil) {
		return last.LockEnd()
	}
	return v.LockedUntil
}

// checkLocks rejects any change that would get around the lock of a snapshot or a schedule. A lock
// counts until Command.Agreed has passed it, whatever Command.Time says.
func (c *change) checkLocks(before *State) error {
	// A remote command is checked even if it leaves the configuration as it is, because it may add
	// a join token.
	if c.state.Revision == before.Revision && !c.cmd.Remote {
		return nil
	}

	for i := range before.Volumes {
		old := &before.Volumes[i]
		end := old.LockEnd()
		if !end.After(c.cmd.Agreed) {
			continue
		}

		// A volume keeps its handle when it gets a new Raft group, but not its ID.
		volume := lists.Find(c.state.Volumes, func(v *Volume) bool { return v.Handle == old.Handle })
		if volume == nil && c.cmd.Recover != nil {
			// The volume's copies are lost; see CheckRemoteRecovery.
			continue
		}
		if volume == nil {
			return refuse(CodeLocked,
				"volume %s cannot be deleted, because it has snapshots or a schedule that are locked until %s",
				old.Spec.Name, end.UTC().Format(time.RFC3339))
		}

		if err := c.checkSchedules(&old.Spec, &volume.Spec); err != nil {
			return err
		}
		if what := c.threatToCopies(before, &old.Spec, &volume.Spec); what != "" && c.cmd.Remote {
			return old.refuseRemote(what)
		}
	}

	if what := c.threatToNodes(before); what != "" && c.cmd.Remote {
		if err := before.checkRemoteControl(what, c.cmd.Agreed); err != nil {
			return err
		}
	}
	return c.checkLockDates()
}

// refuseRemote returns the refusal of a remote caller's command that endangers the volume's locked
// snapshots. what describes the command, such as "a recovery".
func (v *Volume) refuseRemote(what string) error {
	return refuse(CodeLocked, "volume %s has locks until %s, and %s could be used to destroy its copies; "+
		"run the command as root on a data node, without --node",
		v.Spec.Name, v.LockEnd().UTC().Format(time.RFC3339), what)
}

// CheckRemoteRecovery refuses a recovery by a remote caller if any lock lasts beyond agreed (see
// Command.Agreed). The check cannot wait until the command is applied, because a node that
// continues alone has abandoned the others by then.
func (s *State) CheckRemoteRecovery(agreed time.Time) error {
	locked := lists.Find(s.Volumes, func(v *Volume) bool { return v.LockEnd().After(agreed) })
	if locked != nil {
		return locked.refuseRemote("a recovery")
	}
	return s.checkRemoteControl("a recovery", agreed)
}

// CheckRemoteDiskLoss refuses to let a remote caller give up a disk of the volume by force, if a
// lock lasts beyond agreed (see Command.Agreed).
func (v *Volume) CheckRemoteDiskLoss(agreed time.Time) error {
	if v.LockEnd().After(agreed) {
		return v.refuseRemote("giving up a disk by force")
	}
	return nil
}

// CheckTokenUse refuses a join token that a remote caller has made, if any lock lasts beyond agreed
// (see Command.Agreed). Such a token is recognized by having an issuer.
func (s *State) CheckTokenUse(id string, agreed time.Time) error {
	token := s.Token(id)
	if token == nil || token.Issuer == "" {
		return nil
	}

	locked := lists.Find(s.Volumes, func(v *Volume) bool { return v.LockEnd().After(agreed) })
	if locked == nil {
		return s.checkRemoteControl("a join token that was made remotely", agreed)
	}
	return refuse(CodeLocked,
		"volume %s has locks until %s, so token %s, which was made remotely, admits no node; "+
			"create another as root on a data node, without --node",
		locked.Spec.Name, locked.LockEnd().UTC().Format(time.RFC3339), id)
}

// checkSchedules rejects a change that removes or weakens a snapshot schedule that is still locked.
func (c *change) checkSchedules(oldSpec, newSpec *config.VolumeSpec) error {
	newSchedules := map[string]config.SnapshotSchedule{}
	for i := range newSpec.Exports {
		if export := &newSpec.Exports[i]; export.Snapshots.LockedUntil != "" {
			newSchedules[export.Path] = export.Snapshots
		}
	}

	for i := range oldSpec.Exports {
		export := &oldSpec.Exports[i]
		locked := export.Snapshots.LockedUntil != "" && export.Snapshots.LockEnd().After(c.cmd.Agreed)
		if locked && !newSchedules[export.Path].Covers(export.Snapshots) {
			return refuse(CodeLocked, "the snapshot schedule of %s in volume %s is locked; "+
				"until %s, the export must stay and keep at least %s",
				export.Path, oldSpec.Name, export.Snapshots.LockedUntil, export.Snapshots)
		}
	}
	return nil
}

// checkLockDates rejects a command that locks a schedule for more than MaxLockYears.
func (c *change) checkLockDates() error {
	latest := c.cmd.Time.AddDate(MaxLockYears, 0, 0)
	for _, export := range c.cmd.exports() {
		if export.Snapshots.LockEnd().After(latest) {
			return refuse(CodeInvalid, "the schedule of %s would be locked until %s, but the limit is %d years",
				export.Path, export.Snapshots.LockedUntil, MaxLockYears)
		}
	}
	return nil
}

// exports returns the exports that the command configures.
func (c *Command) exports() (all []config.Export) {
	switch {
	case c.SetExport != nil && c.SetExport.Export != nil:
		return []config.Export{*c.SetExport.Export}
	case c.AddVolume != nil:
		return c.AddVolume.Spec.Exports
	case c.SetVolume != nil:
		return c.SetVolume.Spec.Exports
	case c.ApplySpec != nil:
		for i := range c.ApplySpec.Spec.Volumes {
			all = append(all, c.ApplySpec.Spec.Volumes[i].Exports...)
		}
	}
	return all
}

// threatToCopies names what the command does that gives its sender control of the nodes, or takes
// copies away from a volume. It returns "" if there is no such thing. before is the state without
// the command, and oldSpec and newSpec are the volume's configuration without and with it.
func (c *change) threatToCopies(before *State, oldSpec, newSpec *config.VolumeSpec) string {
	keepsFewer := newSpec.Copies < oldSpec.Copies || newSpec.Group != oldSpec.Group
	if keepsFewer {
		return "keeping fewer copies"
	}
	return c.threatToNodes(before)
}

// threatToNodes is like threatToCopies, but only for control of the nodes.
func (c *change) threatToNodes(before *State) string {
	newGroup := func(g FailoverGroup) bool {
		old := before.FailoverGroup(g.Spec.Name)
		return old == nil || !config.Same(&old.Spec, &g.Spec)
	}
	newAgent := func(v Volume) bool {
		if v.Spec.Address.Agent == "" {
			return false
		}
		old := before.VolumeByID(v.ID)
		return old == nil || !old.Spec.Address.Equal(&v.Spec.Address)
	}
	newFence := func(n Node) bool {
		old := before.Node(n.Number)
		return old != nil && !old.Fence.Equal(n.Fence)
	}

	switch {
	case c.cmd.AddToken != nil || c.cmd.RemoveNode != nil:
		return "adding or removing a node"
	case slices.ContainsFunc(c.state.Failover, newGroup) ||
		slices.ContainsFunc(c.state.Volumes, newAgent) ||
		slices.ContainsFunc(c.state.Nodes, newFence):
		return "a change to the programs that root runs"
	}
	return ""
}
