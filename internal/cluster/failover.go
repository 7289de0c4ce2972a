package cluster

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// FailoverGroup is a group of resources that one node holds at a time. A node becomes the Holder
// through AssignGroup and remains the holder until GroupEnded reports that the group has stopped
// there. In between, no other node may start the group, regardless of what happens to the holder.
type FailoverGroup struct {
	Spec config.GroupSpec `json:"spec"`
	// ListRevision is the revision at which the resource list or Spec.Unmanaged last changed.
	// AssignedRevision is the ListRevision at the last assignment. If they differ, resources may be
	// running on any node, because an administrator may have started them.
	ListRevision     uint64 `json:"list"`
	AssignedRevision uint64 `json:"given,omitempty"`
	// Holder is the node that holds the group, or 0 if the group is unassigned. Epoch is the unique
	// number of the last assignment, or 0 if there has been none; it is unrelated to a volume's
	// epoch. Since is when the holder was assigned.
	Holder uint64    `json:"holder,omitempty"`
	Epoch  uint64    `json:"epoch,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	// WatchdogTimeout is the timeout of the holder's watchdog, which resets the machine unless it
	// is fed in time. It is 0 if there is no watchdog.
	WatchdogTimeout time.Duration `json:"reset_ns,omitempty"`
	// Shared records that the group's storage was configured for concurrent access when the holder
	// was assigned. Later configuration changes do not affect it.
	Shared bool `json:"shared,omitempty"`
	// HoldTime is the longest hold time that was configured since the holder was assigned. It never
	// falls during an assignment, because the holder may still have a lease of the old length.
	HoldTime time.Duration `json:"hold_ns,omitempty"`
	// Found means that the group was already running on the holder when it was assigned, or was
	// unmanaged there, and that the holder has not acknowledged the change yet. Such a holder would
	// neither stop the group in time nor be reset by its watchdog.
	Found bool `json:"found,omitempty"`
	// Unmanaged means that nodes leave the group's resources as they are. It is set together with
	// Spec.Unmanaged, but stays set until ManageGroup, because an administrator may have started
	// the resources on other nodes in the meantime.
	Unmanaged bool `json:"unmanaged,omitempty"`
	// Ending means that the holder must stop the group. Next is the node that should run it
	// afterward, or 0 for the best node.
	Ending bool   `json:"ending,omitempty"`
	Next   uint64 `json:"next,omitempty"`
	// Departure is the report of a move whose next holder has not started the group yet. Its Epoch
	// is 0 until there is such a holder. It is immutable.
	Departure *Report `json:"departure,omitempty"`
	// Failures holds the most recent failure on each node.
	Failures []GroupFailure `json:"failures,omitempty"`
	// Retries is the number of times that an administrator has cleared the failures. A change
	// signals the holder to reset its restart count.
	Retries uint64 `json:"retries,omitempty"`
	// Behind lists the outdated copies of the group's data, in the order in which they were marked
	// as outdated. A copy is marked before the holder writes any data that the copy will miss. The
	// group must not start on a marked copy.
	Behind []OutdatedCopy `json:"behind,omitempty"`
	// Deleted means that the group is removed from the state once it has no holder.
	Deleted bool `json:"deleted,omitempty"`
}

// IsAssigned reports whether a node holds the group.
func (g *FailoverGroup) IsAssigned() bool {
	return g.Holder != 0
}

// OutdatedCopy records that a node's copy of a failover group's data is outdated. Mark is a
// sequence number that increases with each such record.
type OutdatedCopy struct {
	Node uint64 `json:"node"`
	Mark uint64 `json:"mark"`
}

// LastMark returns the most recent OutdatedCopy.Mark, or 0 if no copy is outdated.
func (g *FailoverGroup) LastMark() uint64 {
	if len(g.Behind) == 0 {
		return 0
	}
	return g.Behind[len(g.Behind)-1].Mark
}

// Unproven reports whether the group's data is replicated by DRBD, and the cluster does not know
// which copy is current: it has never assigned the group, and no administrator has chosen a copy.
func (g *FailoverGroup) Unproven() bool {
	return g.Epoch == 0 && len(g.Behind) == 0 && len(g.Spec.DRBDResources()) > 0
}

// isBehind reports whether a node's copy of the group's data is marked as outdated.
func (g *FailoverGroup) isBehind(node uint64) bool {
	return slices.ContainsFunc(g.Behind, func(c OutdatedCopy) bool { return c.Node == node })
}

// GroupFailure records why a node could not run a failover group.
type GroupFailure struct {
	Node uint64    `json:"node"`
	Time time.Time `json:"time"`
	Why  string    `json:"why"`
}

// Active reports whether the failure still bans the group from its node. A failure far in the
// future does not, so that setting the clock back cannot prolong the ban indefinitely.
func (f *GroupFailure) Active(now time.Time) bool { return now.Sub(f.Time).Abs() < failureTimeout }

// SetGroup creates a failover group or replaces its configuration. A running group is restarted if
// its resources change.
type SetGroup struct {
	Base uint64           `json:"base,omitempty"` // see SetVolume.Base
	New  bool             `json:"new,omitempty"`
	Spec config.GroupSpec `json:"spec"`
}

// RemoveGroup stops and deletes a failover group.
type RemoveGroup struct {
	Name string `json:"name"`
}

// AssignGroup assigns an unassigned failover group to a node.
type AssignGroup struct {
	Name            string        `json:"name"`
	Epoch           uint64        `json:"epoch"` // the group's previous epoch
	List            uint64        `json:"list"`  // the list revision that was probed
	Node            uint64        `json:"node"`
	WatchdogTimeout time.Duration `json:"reset_ns,omitempty"`
	Why             string        `json:"why,omitempty"`
	// Found sets FailoverGroup.Found. If Acknowledged is set, the command only clears that flag for
	// the assignment identified by Epoch and List.
	Found        bool `json:"found,omitempty"`
	Acknowledged bool `json:"heard,omitempty"`
}

// ManageGroup returns an unmanaged group to its holder's control, after all other nodes have found
// none of its resources active.
type ManageGroup struct {
	Name string `json:"name"`
	List uint64 `json:"list"` // the list revision that was probed
}

// EndGroup asks the holder of a failover group to stop it, so that Next can take over.
type EndGroup struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch,omitempty"` // 0 means any epoch
	Next  uint64 `json:"next,omitempty"`
	Why   string `json:"why,omitempty"`
	// Failing means that the group has not been serving for an unknown time, and Why is the cause.
	Failing bool `json:"failing,omitempty"`
}

// GroupEnded reports that a failover group is no longer running on any node.
type GroupEnded struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	How   Ending `json:"how"`
	// Failure explains why the holder could not run the group. It is empty if the holder was asked
	// to stop.
	Failure string `json:"failure,omitempty"`
	// Down is the time since the group was last known to run, or a lower bound if AtLeast is set.
	Down    time.Duration `json:"down_ns,omitempty"`
	AtLeast bool          `json:"at_least,omitempty"`
}

// Ending specifies how the cluster knows that a holder no longer runs its group.
type Ending string

// The values of Ending.
const (
	EndingStopped   Ending = "stopped"   // the holder reported it
	EndingExpired   Ending = "expired"   // the holder's lease has expired, and so has its watchdog if one is required
	EndingFenced    Ending = "fenced"    // the holder was powered off
	EndingConfirmed Ending = "confirmed" // an administrator confirmed it
)

// SetCopies records which copies of a failover group's data are up to date. One of Behind,
// CaughtUp, Accept and RolledBack is set.
type SetCopies struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	// Behind is a node whose copy no longer receives writes. By is the reporting node, which must
	// be the group's holder.
	Behind uint64 `json:"behind,omitempty"`
	By     uint64 `json:"by,omitempty"`
	// CaughtUp is a mark (see OutdatedCopy). All copies with this mark or a lower mark have caught
	// up.
	CaughtUp uint64 `json:"whole,omitempty"`
	// Accept is a node whose outdated copy an administrator has accepted, or whose copy an
	// unproven group is to start with. The writes that it missed are lost.
	Accept uint64 `json:"accept,omitempty"`
	// RolledBack means that an administrator has rolled all copies back to an earlier state, such
	// as a snapshot.
	RolledBack bool `json:"set_back,omitempty"`
}

// ClearGroupFailures clears the failures of a failover group, so that it is retried immediately.
type ClearGroupFailures struct {
	Name string `json:"name"`
}

const (
	// failureTimeout is how long a group is banned from a node on which it failed.
	failureTimeout = 10 * time.Minute
	// maxFailureBytes limits the length of a stored failure reason.
	maxFailureBytes = 1 << 10
)

// FailoverGroup returns the failover group with the given name, or nil.
func (s *State) FailoverGroup(name string) *FailoverGroup {
	return lists.Find(s.Failover, func(g *FailoverGroup) bool { return g.Spec.Name == name })
}

func (c *change) clearGroupFailures(name string) error {
	group, err := c.group(name)
	if err != nil {
		return err
	}

	group.Failures = nil
	group.Retries++
	c.groupEvent(event.Config, noNode, group, "had its failures cleared and may run on any of its nodes again")
	return nil
}

// group looks up the failover group that a command names.
func (c *change) group(name string) (*FailoverGroup, error) {
	if group := c.state.FailoverGroup(name); group != nil {
		return group, nil
	}
	return nil, notFound("failover group", name, "; `holdfast group list` shows the existing groups")
}

// groupEvent records an event about a failover group.
func (c *change) groupEvent(kind event.Kind, node string, group *FailoverGroup, format string, args ...any) {
	c.event(kind, node, noVolume, format, args...)
	c.state.Events[len(c.state.Events)-1].Group = group.Spec.Name
}

// setGroup creates a failover group if set.New is true, and otherwise updates an existing one.
func (c *change) setGroup(set *SetGroup) error {
	if c.isStale(set.Base) {
		return refuse(CodeConflict, "the configuration was changed concurrently; review it and try again")
	}

	group := c.state.FailoverGroup(set.Spec.Name)
	switch {
	case set.New && group != nil:
		return refuse(CodeConflict, "failover group %s already exists", set.Spec.Name)
	case !set.New && group == nil:
		_, err := c.group(set.Spec.Name) // for its "not found" refusal
		return err
	}
	return c.putGroup(&set.Spec)
}

// putGroup creates or updates a failover group.
func (c *change) putGroup(spec *config.GroupSpec) error {
	if err := c.state.checkGroup(spec); err != nil {
		return err
	}

	group := c.state.FailoverGroup(spec.Name)
	switch {
	case group == nil && len(c.state.Failover) >= config.MaxGroups:
		return refuse(CodeConflict, "the cluster already has the maximum of %d failover groups", len(c.state.Failover))
	case group == nil:
		c.state.Revision++
		c.state.Failover = append(c.state.Failover, FailoverGroup{
			Spec:         *spec,
			ListRevision: c.state.Revision,
			Unmanaged:    spec.Unmanaged,
		})
		c.groupEvent(event.Config, noNode, &c.state.Failover[len(c.state.Failover)-1], "was created")
		attachEdit(c, "groups["+spec.Name+"]")
		return nil
	case group.Deleted:
		return refuse(CodeConflict, "failover group %s is being deleted; try again after it has stopped", spec.Name)
	}

	sameResources := group.Spec.Same(spec)
	sameMonitors := slices.Equal(group.Spec.Monitors, spec.Monitors)
	if group.Spec.Equal(spec) {
		return nil
	}

	c.state.Revision++
	if group.Spec.Unmanaged != spec.Unmanaged {
		// group.Unmanaged is set even if the setting is being turned off. Only ManageGroup clears
		// it, after the nodes have probed the group under the new list revision.
		group.ListRevision = c.state.Revision
		group.Unmanaged = true
	}
	group.Spec = *spec
	// The holder may still have a lease of the old length, so a shorter time cannot apply yet.
	group.HoldTime = max(group.HoldTime, spec.Hold())
	if spec.Stopped || spec.Unmanaged {
		group.Departure = nil // the downtime is intended
	}
	c.groupEvent(event.Config, noNode, group, "%s", cmp.Or(c.cmd.Description, "was reconfigured"))
	attachEdit(c, "groups["+spec.Name+"]")

	if !sameMonitors {
		group.Failures = nil // a monitor may have been misconfigured
	}
	if sameResources {
		return nil
	}

	// The group restarts on its holder with the new resources. The recorded failures are forgotten,
	// because they were failures of the old resources.
	group.ListRevision = c.state.Revision
	group.Failures = nil
	if group.IsAssigned() && !group.Ending {
		group.Ending = true
		group.Next = group.Holder
		c.planDeparture(group, "its resources were changed")
	}
	return nil
}

// checkGroup validates the names and addresses that a failover group uses.
func (s *State) checkGroup(spec *config.GroupSpec) error {
	if err := CheckName("failover group", spec.Name); err != nil {
		return err
	}
	if s.Volume(spec.Name) != nil {
		return refuse(CodeConflict, "a volume named %s already exists; choose a different name for the failover group",
			spec.Name)
	}

	for _, name := range slices.Concat(spec.Nodes, spec.Prefer) {
		if n := s.NodeNamed(name); n == nil || n.Role != RoleData {
			return cause.Missing("node", name,
				"failover group %s: data node %q not found; the nodes are %s", spec.Name, name, s.nodeList())
		}
	}
	return s.checkGroupAddresses(spec)
}

// checkGroupAddresses checks that nothing else uses a failover group's addresses, because every
// node that does not hold the group removes them from its interfaces.
func (s *State) checkGroupAddresses(spec *config.GroupSpec) error {
	for _, addr := range spec.Addresses() {
		if node := nodeWithAddress(s, addr); node != nil {
			return refuse(CodeConflict,
				"failover group %s: %s is the address of node %s; a group needs a floating address",
				spec.Name, addr, node.Name)
		}

		for i := range s.Volumes {
			volume := &s.Volumes[i].Spec
			sameAddr := func(mount netip.AddrPort) bool { return mount.Addr() == addr }
			if addressLender(volume) != spec.Name && slices.ContainsFunc(volume.MountAddrs(), sameAddr) {
				return refuse(CodeConflict, "failover group %s: volume %s already uses the address %s",
					spec.Name, volume.Name, addr)
			}
		}

		for i := range s.Failover {
			if other := &s.Failover[i].Spec; other.Name != spec.Name && slices.Contains(other.Addresses(), addr) {
				return refuse(CodeConflict, "failover group %s: group %s already uses the address %s",
					spec.Name, other.Name, addr)
			}
		}
	}
	return nil
}

// addressLender returns the name of the group on whose addresses a volume may listen, or "". The
// volume must always run on that group's node, and leave it to the group to move the addresses.
func addressLender(spec *config.VolumeSpec) string {
	if spec.Address.Floats() {
		return ""
	}
	return spec.Group
}

// groupAt returns the name of the failover group that uses one of addrs, or "". It ignores the
// groups named in except.
func (s *State) groupAt(addrs []netip.AddrPort, except ...string) string {
	for i := range s.Failover {
		group := &s.Failover[i].Spec
		own := group.Addresses()
		isOwn := func(addr netip.AddrPort) bool { return slices.Contains(own, addr.Addr()) }
		if !slices.Contains(except, group.Name) && slices.ContainsFunc(addrs, isOwn) {
			return group.Name
		}
	}
	return ""
}

// removeGroup marks a failover group as deleted. If it has a holder, it stays in the state until it
// has stopped there.
func (c *change) removeGroup(name string) error {
	group, err := c.group(name)
	if err != nil || group.Deleted {
		return err
	}
	if group.Unmanaged && group.IsAssigned() {
		return errUnmanaged(group)
	}

	c.state.Revision++
	c.groupEvent(event.Config, noNode, group, "was deleted")
	attachEdit(c, "groups["+name+"]")
	group.Deleted = true
	group.Ending = true
	c.dropDeletedGroups()
	return nil
}

func errUnmanaged(group *FailoverGroup) error {
	return refuse(CodeConflict,
		"failover group %s is unmanaged; first run `holdfast group set %[1]s --unmanaged=false`", group.Spec.Name)
}

// manageGroup puts a group under the cluster's control again, after an administrator has turned off
// Spec.Unmanaged. It fails if the group's list revision has changed since the request was planned.
func (c *change) manageGroup(request *ManageGroup) error {
	group, err := c.group(request.Name)
	if err != nil {
		return err
	}
	awaitsManagement := group.Unmanaged && !group.Spec.Unmanaged
	probesCurrent := group.ListRevision == request.List
	if !awaitsManagement || !probesCurrent {
		return refuse(CodeConflict, "failover group %s was changed concurrently", request.Name)
	}

	if group.IsAssigned() {
		// The holder obeys no lease until it has learned of this change; see FailoverGroup.Found.
		group.Found = true
		group.AssignedRevision = group.ListRevision
	} else {
		// The nodes must probe again, now that they may start the resources that run on every node
		// of the group. A new list revision invalidates their earlier probes.
		c.state.Revision++
		group.ListRevision = c.state.Revision
	}

	group.Unmanaged = false
	c.groupEvent(event.Member, noNode, group, "is managed again")
	return nil
}

// dropDeletedGroups removes the deleted failover groups that have no holder.
func (c *change) dropDeletedGroups() {
	c.state.Failover = slices.DeleteFunc(c.state.Failover, func(g FailoverGroup) bool {
		return g.Deleted && !g.IsAssigned()
	})
}

// applyGroups updates the failover groups to match a specification.
func (c *change) applyGroups(request *ApplySpec) error {
	// The list is cloned because removeGroup may delete from it.
	for _, group := range slices.Clone(c.state.Failover) {
		if group.Deleted || request.Spec.Group(group.Spec.Name) != nil {
			continue
		}
		if !request.Delete {
			return refuse(CodeConflict,
				"failover group %s is not in the file; to stop and delete it, apply with --delete", group.Spec.Name)
		}
		if err := c.removeGroup(group.Spec.Name); err != nil {
			return err
		}
	}

	for i := range request.Spec.Groups {
		if err := c.putGroup(&request.Spec.Groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// assignGroup gives an unassigned group to a node, in a new epoch. With request.Acknowledged, it
// only records that the holder knows of an earlier assignment.
func (c *change) assignGroup(request *AssignGroup) error {
	group, err := c.group(request.Name)
	if err != nil {
		return err
	}
	asPlanned := group.Epoch == request.Epoch && group.ListRevision == request.List

	if request.Acknowledged {
		if group.Found && asPlanned {
			group.acknowledge(request.WatchdogTimeout)
		}
		return nil
	}

	assignable := !group.IsAssigned() && !group.Deleted && !group.Unmanaged
	switch {
	case !assignable || !asPlanned:
		return refuse(CodeConflict, "failover group %s was assigned or changed concurrently", request.Name)
	case c.state.Node(request.Node) == nil:
		return refuse(CodeNotFound, "node %s not found", formatNumber(request.Node))
	case group.isBehind(request.Node) && !request.Found: // the copy was marked after the plan was made
		return refuse(CodeConflict, "node %s has outdated data of failover group %s",
			c.state.NodeName(request.Node), request.Name)
	}

	if group.Unproven() {
		// The other copies count as outdated from the start, because the holder may fail before it
		// has compared them with its own.
		group.Behind = c.markOtherCopies(group, request.Node)
	}

	c.state.Epochs++
	group.Epoch = c.state.Epochs
	group.AssignedRevision = group.ListRevision
	group.Shared = group.Spec.Storage == config.StorageShared
	group.Found = request.Found
	group.HoldTime = group.Spec.Hold()
	group.Holder = request.Node
	group.Since = c.cmd.Time
	group.WatchdogTimeout = request.WatchdogTimeout
	group.Ending = false
	group.Next = 0

	holder := c.state.NodeName(request.Node)
	c.groupEvent(event.Move, holder, group, "was assigned to node %s%s", holder, because(request.Why))
	c.recordArrival(group)
	return nil
}

// acknowledge records that the holder knows of its assignment. watchdogTimeout is that of the
// holder's current watchdog. It can differ from the recorded one after a reboot, so the weaker
// guarantee is kept: the longer timeout, or no watchdog at all.
func (g *FailoverGroup) acknowledge(watchdogTimeout time.Duration) {
	g.Found = false

	// A timeout of 0 means no watchdog, which is the weakest guarantee of all.
	weaker := watchdogTimeout == 0 || watchdogTimeout > g.WatchdogTimeout
	if g.WatchdogTimeout != 0 && weaker {
		g.WatchdogTimeout = watchdogTimeout
	}
}

// forgetFailure removes the record of the group's failure on a node. It copies the list, which
// earlier states share.
func (g *FailoverGroup) forgetFailure(node uint64) {
	g.Failures = slices.DeleteFunc(slices.Clone(g.Failures), func(f GroupFailure) bool { return f.Node == node })
}

// because formats a reason for appending to a sentence.
func because(why string) string {
	if why == "" {
		return ""
	}
	return ": " + why
}

// endGroup tells a group's holder to stop it, and records which node should run it next.
func (c *change) endGroup(request *EndGroup) error {
	group, err := c.group(request.Name)
	switch {
	case err != nil:
		return err
	case request.Epoch != 0 && request.Epoch != group.Epoch:
		return refuse(CodeConflict, "failover group %s has since been assigned to another node", request.Name)
	case request.Next != 0 && c.state.Node(request.Next) == nil:
		return refuse(CodeNotFound, "node %s not found", formatNumber(request.Next))
	case group.Deleted:
		return refuse(CodeConflict, "failover group %s is being deleted", request.Name)
	case group.Unmanaged:
		return errUnmanaged(group)
	}

	group.Next = request.Next
	if request.Next != 0 {
		// A recent failure would ban the group from the node that it is being sent to.
		group.forgetFailure(request.Next)
	}
	if !group.IsAssigned() || group.Ending {
		return nil
	}

	group.Ending = true
	if request.Failing {
		group.Departure = &Report{Failover: event.Failover{Cause: clip(request.Why), AtLeast: true}}
	} else {
		c.planDeparture(group, request.Why)
	}

	holder := c.state.NodeName(group.Holder)
	c.groupEvent(event.Member, holder, group, "is stopping on node %s%s", holder, because(request.Why))
	if request.Failing {
		setSeverity(c, event.Warning)
	}
	return nil
}

// setCopies updates the list of a group's outdated copies. Only a holder whose own copy is current
// may mark another copy as outdated.
func (c *change) setCopies(request *SetCopies) error {
	group, err := c.group(request.Name)
	if err != nil {
		return err
	}

	fromHolder := group.IsAssigned() && group.Holder == request.By
	mayMark := fromHolder && request.Behind != request.By
	switch {
	case group.Epoch != request.Epoch:
		return refuse(CodeConflict, "failover group %s has since been assigned to another node", request.Name)
	case request.RolledBack && group.IsAssigned():
		return refuse(CodeConflict, "failover group %s is running; stop it first with `holdfast group stop %[1]s`",
			request.Name)
	case request.Behind != 0 && !mayMark:
		return refuse(CodeDenied, "node %s does not hold failover group %s and must not write",
			c.state.NodeName(request.By), request.Name)
	case request.Behind != 0 && group.isBehind(request.By):
		return refuse(CodeDenied, "node %s has outdated data for failover group %s",
			c.state.NodeName(request.By), request.Name)
	}

	// The request's unset fields are 0, which matches no node and no mark.
	behind := slices.DeleteFunc(slices.Clone(group.Behind), func(outdated OutdatedCopy) bool {
		markedAgain := outdated.Node == request.Behind
		accepted := outdated.Node == request.Accept
		caughtUp := outdated.Mark <= request.CaughtUp
		return markedAgain || accepted || caughtUp
	})

	switch {
	case request.Behind != 0:
		c.state.Epochs++
		behind = append(behind, OutdatedCopy{Node: request.Behind, Mark: c.state.Epochs})
		node := c.state.NodeName(request.Behind)
		c.groupEvent(event.Member, node, group,
			"has outdated data on node %s, which no longer receives the writes of node %s",
			node, c.state.NodeName(request.By))
		setSeverity(c, event.Warning)
	case request.Accept != 0 && group.isBehind(request.Accept):
		node := c.state.NodeName(request.Accept)
		c.groupEvent(event.Member, node, group, "may start on node %s even though the data there is outdated", node)
		setSeverity(c, event.Warning)
		c.markRolledBack(group)
	case request.Accept != 0 && group.Unproven():
		behind = c.markOtherCopies(group, request.Accept)
		node := c.state.NodeName(request.Accept)
		c.groupEvent(event.Member, node, group, "may start on node %s, whose data an administrator has chosen", node)
	case request.RolledBack:
		c.groupEvent(event.Member, noNode, group, "had its storage rolled back")
		setSeverity(c, event.Warning)
		c.markRolledBack(group)
	case request.CaughtUp != 0 && len(behind) < len(group.Behind):
		c.groupEvent(event.Member, noNode, group, "has up-to-date data on all nodes again")
	}

	group.Behind = behind
	return nil
}

// markOtherCopies returns a value for FailoverGroup.Behind in which every node's copy of the
// group's data is outdated, except for the given node's. It draws a new mark from State.Epochs for
// each copy.
func (c *change) markOtherCopies(group *FailoverGroup, except uint64) (marks []OutdatedCopy) {
	for _, node := range c.state.groupResource(group).Members {
		if node != except {
			c.state.Epochs++
			marks = append(marks, OutdatedCopy{Node: node, Mark: c.state.Epochs})
		}
	}
	return marks
}

// groupEnded releases a group from its holder, so that it can be assigned again.
func (c *change) groupEnded(ended *GroupEnded) error {
	group, err := c.group(ended.Name)
	switch {
	case err != nil:
		return err
	case !group.IsAssigned() || group.Epoch != ended.Epoch:
		return refuse(CodeConflict, "failover group %s has already stopped", ended.Name)
	}

	node := c.state.NodeName(group.Holder)
	var text string
	switch ended.How {
	case EndingStopped:
		text = "has stopped on node " + node
	case EndingExpired:
		text = "is no longer running on node " + node + " (the node's lease expired)"
	case EndingFenced:
		text = "is no longer running on node " + node + " (the node was fenced)"
	case EndingConfirmed:
		text = "is no longer running on node " + node + " (confirmed by an administrator)"
	default:
		return refuse(CodeInvalid, "invalid stop reason %q for a failover group", ended.How)
	}
	stoppedUnasked := ended.How == EndingStopped && !group.Ending
	if stoppedUnasked && ended.Failure == "" {
		text += " because that node lost contact with the cluster for longer than the hold time, " +
			"or its holdfast-groups.service was stopped"
	}

	if ended.Failure != "" {
		text += " after a failure: " + ended.Failure
		why := ended.Failure[:min(len(ended.Failure), maxFailureBytes)]
		if c.state.Version >= clusterversion.WholeFailureText {
			// A part of a character would not survive a snapshot of the state unchanged.
			why = strings.ToValidUTF8(why, "")
		}
		group.forgetFailure(group.Holder)
		group.Failures = append(group.Failures, GroupFailure{Node: group.Holder, Time: c.cmd.Time, Why: why})
	}
	c.groupEvent(event.Member, node, group, "%s", text)
	if ended.How != EndingStopped || stoppedUnasked || ended.Failure != "" {
		setSeverity(c, event.Warning)
	}
	c.recordDeparture(group, ended)

	group.Holder = 0
	group.Since = time.Time{}
	group.WatchdogTimeout = 0
	group.Ending = false
	c.dropDeletedGroups()
	return nil
}
