package cluster

import (
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/base/cause"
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
	// Holder is the node that holds the group, or 0 if the group is unassigned. Epoch identifies
	// the last assignment, and Since is when the holder was assigned.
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

// Unproven reports whether the cluster knows nothing about the copies of the group's data, because
// it has never run the group.
func (g *FailoverGroup) Unproven() bool {
	return g.Epoch == 0 && len(g.Behind) == 0 && len(g.Spec.DRBDResources()) > 0
}

func (g *FailoverGroup) isBehind(node uint64) bool {
	return slices.ContainsFunc(g.Behind, func(c OutdatedCopy) bool { return c.Node == node })
}

// GroupFailure records why a node could not run a failover group.
type GroupFailure struct {
	Node uint64    `json:"node"`
	Time time.Time `json:"time"`
	Why  string    `json:"why"`
}

// Active reports whether the failure still bans the group from its node.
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
	g, err := c.group(name)
	if err != nil {
		return err
	}
	g.Failures = nil
	g.Retries++
	c.groupEvent(event.Config, "", g, "had its failures cleared and may run on any of its nodes again")
	return nil
}

// group looks up the failover group that a command names.
func (c *change) group(name string) (*FailoverGroup, error) {
	if g := c.state.FailoverGroup(name); g != nil {
		return g, nil
	}
	return nil, notFound("failover group", name, "; `holdfast group list` shows the existing groups")
}

func (c *change) groupEvent(kind event.Kind, node string, g *FailoverGroup, format string, args ...any) {
	c.event(kind, node, "", format, args...)
	c.state.Events[len(c.state.Events)-1].Group = g.Spec.Name
}

func (c *change) setGroup(set *SetGroup) error {
	if set.Base != 0 && set.Base != c.state.Revision {
		return refuse(CodeConflict, "the configuration was changed concurrently; review it and try again")
	}
	g := c.state.FailoverGroup(set.Spec.Name)
	switch {
	case set.New && g != nil:
		return refuse(CodeConflict, "failover group %s already exists", set.Spec.Name)
	case !set.New && g == nil:
		_, err := c.group(set.Spec.Name)
		return err
	}
	return c.putGroup(&set.Spec)
}

// putGroup creates or updates a failover group.
func (c *change) putGroup(spec *config.GroupSpec) error {
	if err := c.state.checkGroup(spec); err != nil {
		return err
	}
	g := c.state.FailoverGroup(spec.Name)
	switch {
	case g == nil && len(c.state.Failover) >= config.MaxGroups:
		return refuse(CodeConflict, "the cluster already has the maximum of %d failover groups", len(c.state.Failover))
	case g == nil:
		c.state.Revision++
		c.state.Failover = append(c.state.Failover, FailoverGroup{Spec: *spec, ListRevision: c.state.Revision, Unmanaged: spec.Unmanaged})
		c.groupEvent(event.Config, "", &c.state.Failover[len(c.state.Failover)-1], "was created")
		return nil
	case g.Deleted:
		return refuse(CodeConflict, "failover group %s is being deleted; try again after it has stopped", spec.Name)
	}
	same := g.Spec.Same(spec)
	sameMonitors := slices.Equal(g.Spec.Monitors, spec.Monitors)
	if g.Spec.Equal(spec) {
		return nil
	}
	c.state.Revision++
	if g.Spec.Unmanaged != spec.Unmanaged {
		g.ListRevision = c.state.Revision
		g.Unmanaged = true
	}
	g.Spec, g.HoldTime = *spec, max(g.HoldTime, spec.Hold())
	if spec.Stopped || spec.Unmanaged {
		g.Departure = nil // the downtime is intended
	}
	text := c.cmd.Description
	if text == "" {
		text = "was reconfigured"
	}
	c.groupEvent(event.Config, "", g, "%s", text)
	if !sameMonitors {
		g.Failures = nil // a monitor may have been misconfigured
	}
	if same {
		return nil
	}
	g.ListRevision, g.Failures = c.state.Revision, nil // the new resources may not fail
	if g.Holder != 0 && !g.Ending {
		g.Ending = true
		g.Next = g.Holder
		c.planDeparture(g, "its resources were changed")
	}
	return nil
}

// checkGroup validates the names and addresses that a failover group uses.
func (s *State) checkGroup(spec *config.GroupSpec) error {
	if err := CheckName("failover group", spec.Name); err != nil {
		return err
	}
	if s.Volume(spec.Name) != nil {
		return refuse(CodeConflict, "a volume named %s already exists; choose a different name for the failover group", spec.Name)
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
		for i := range s.Nodes {
			if peer, err := netip.ParseAddrPort(s.Nodes[i].Peer); err == nil && peer.Addr() == addr {
				return refuse(CodeConflict, "failover group %s: %s is the address of node %s; a group needs a floating address", spec.Name, addr, s.Nodes[i].Name)
			}
		}
		for i := range s.Volumes {
			v := &s.Volumes[i].Spec
			if addressLender(v) != spec.Name && slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool { return m.Addr() == addr }) {
				return refuse(CodeConflict, "failover group %s: volume %s already uses the address %s", spec.Name, v.Name, addr)
			}
		}
		for i := range s.Failover {
			if g := &s.Failover[i].Spec; g.Name != spec.Name && slices.Contains(g.Addresses(), addr) {
				return refuse(CodeConflict, "failover group %s: group %s already uses the address %s", spec.Name, g.Name, addr)
			}
		}
	}
	return nil
}

// addressLender returns the name of the group on whose addresses a volume may listen, or "". The
// volume must always run on that group's node, and leave it to the group to move the addresses.
func addressLender(v *config.VolumeSpec) string {
	if v.Address.Floats() {
		return ""
	}
	return v.Group
}

// groupAt returns the name of the failover group that uses one of addrs, or "". It ignores the
// groups named in except.
func (s *State) groupAt(addrs []netip.AddrPort, except ...string) string {
	for i := range s.Failover {
		g := &s.Failover[i].Spec
		own := g.Addresses()
		if !slices.Contains(except, g.Name) && slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return slices.Contains(own, a.Addr()) }) {
			return g.Name
		}
	}
	return ""
}

func (c *change) removeGroup(name string) error {
	g, err := c.group(name)
	if err != nil || g.Deleted {
		return err
	}
	if g.Unmanaged && g.Holder != 0 {
		return errUnmanaged(g)
	}
	c.state.Revision++
	c.groupEvent(event.Config, "", g, "was deleted")
	g.Deleted = true
	g.Ending = true
	c.dropGroups()
	return nil
}

func errUnmanaged(g *FailoverGroup) error {
	return refuse(CodeConflict, "failover group %s is unmanaged; first run `holdfast group set %[1]s --unmanaged=false`", g.Spec.Name)
}

func (c *change) manageGroup(m *ManageGroup) error {
	g, err := c.group(m.Name)
	switch {
	case err != nil:
		return err
	case !g.Unmanaged || g.Spec.Unmanaged || g.ListRevision != m.List:
		return refuse(CodeConflict, "failover group %s was changed concurrently", m.Name)
	case g.Holder != 0:
		g.Found = true
		g.AssignedRevision = g.ListRevision
	default: // the nodes must probe again, now that they may start cloned resources
		c.state.Revision++
		g.ListRevision = c.state.Revision
	}
	g.Unmanaged = false
	c.groupEvent(event.Member, "", g, "is managed again")
	return nil
}

// dropGroups removes the deleted failover groups that have no holder.
func (c *change) dropGroups() {
	c.state.Failover = slices.DeleteFunc(c.state.Failover, func(g FailoverGroup) bool { return g.Deleted && g.Holder == 0 })
}

// applyGroups updates the failover groups to match a specification.
func (c *change) applyGroups(a *ApplySpec) error {
	for _, g := range slices.Clone(c.state.Failover) {
		if g.Deleted || a.Spec.Group(g.Spec.Name) != nil {
			continue
		}
		if !a.Delete {
			return refuse(CodeConflict, "failover group %s is not in the file; to stop and delete it, apply with --delete", g.Spec.Name)
		}
		if err := c.removeGroup(g.Spec.Name); err != nil {
			return err
		}
	}
	for i := range a.Spec.Groups {
		if err := c.putGroup(&a.Spec.Groups[i]); err != nil {
			return err
		}
	}
	return nil
}

func (c *change) assignGroup(a *AssignGroup) error {
	g, err := c.group(a.Name)
	switch {
	case err != nil:
		return err
	case a.Acknowledged:
		if g.Found && g.Epoch == a.Epoch && g.ListRevision == a.List {
			// The machine may have rebooted with another watchdog, or with none.
			g.Found = false
			if g.WatchdogTimeout != 0 && (a.WatchdogTimeout == 0 || a.WatchdogTimeout > g.WatchdogTimeout) {
				g.WatchdogTimeout = a.WatchdogTimeout
			}
		}
		return nil
	case g.Holder != 0 || g.Epoch != a.Epoch || g.ListRevision != a.List || g.Deleted || g.Unmanaged:
		return refuse(CodeConflict, "failover group %s was assigned or changed concurrently", a.Name)
	case c.state.Node(a.Node) == nil:
		return refuse(CodeNotFound, "node %s not found", formatNumber(a.Node))
	case g.isBehind(a.Node) && !a.Found: // the copy was marked after the plan was made
		return refuse(CodeConflict, "node %s has outdated data of failover group %s", c.state.NodeName(a.Node), a.Name)
	}
	if g.Unproven() {
		// The holder may fail before it has compared the copies.
		g.Behind = c.otherCopies(g, a.Node)
	}
	c.state.Epochs++
	g.Epoch = c.state.Epochs
	g.AssignedRevision = g.ListRevision
	g.Shared = g.Spec.Storage == config.StorageShared
	g.Found, g.HoldTime = a.Found, g.Spec.Hold()
	g.Holder = a.Node
	g.Since = c.cmd.Time
	g.WatchdogTimeout = a.WatchdogTimeout
	g.Ending = false
	g.Next = 0
	c.groupEvent(event.Move, c.state.NodeName(a.Node), g, "was assigned to node %s%s", c.state.NodeName(a.Node), because(a.Why))
	c.arrive(g)
	return nil
}

// because formats a reason for appending to a sentence.
func because(why string) string {
	if why == "" {
		return ""
	}
	return ": " + why
}

func (c *change) endGroup(e *EndGroup) error {
	g, err := c.group(e.Name)
	switch {
	case err != nil:
		return err
	case e.Epoch != 0 && e.Epoch != g.Epoch:
		return refuse(CodeConflict, "failover group %s has since been assigned to another node", e.Name)
	case e.Next != 0 && c.state.Node(e.Next) == nil:
		return refuse(CodeNotFound, "node %s not found", formatNumber(e.Next))
	case g.Deleted:
		return refuse(CodeConflict, "failover group %s is being deleted", e.Name)
	case g.Unmanaged:
		return errUnmanaged(g)
	}
	g.Next = e.Next
	if e.Next != 0 {
		g.Failures = slices.DeleteFunc(slices.Clone(g.Failures), func(f GroupFailure) bool { return f.Node == e.Next })
	}
	if g.Holder == 0 || g.Ending {
		return nil
	}
	g.Ending = true
	if e.Failing {
		g.Departure = &Report{Failover: event.Failover{Cause: clip(e.Why), AtLeast: true}}
	} else {
		c.planDeparture(g, e.Why)
	}
	c.groupEvent(event.Member, c.state.NodeName(g.Holder), g, "is stopping on node %s%s", c.state.NodeName(g.Holder), because(e.Why))
	return nil
}

func (c *change) setCopies(s *SetCopies) error {
	g, err := c.group(s.Name)
	switch {
	case err != nil:
		return err
	case g.Epoch != s.Epoch:
		return refuse(CodeConflict, "failover group %s has since been assigned to another node", s.Name)
	case s.RolledBack && g.Holder != 0:
		return refuse(CodeConflict, "failover group %s is running; stop it first with `holdfast group stop %[1]s`", s.Name)
	case s.Behind != 0 && (g.Holder != s.By || g.Holder == 0 || s.Behind == s.By):
		return refuse(CodeDenied, "node %s does not hold failover group %s and must not write", c.state.NodeName(s.By), s.Name)
	case s.Behind != 0 && g.isBehind(s.By):
		return refuse(CodeDenied, "node %s has outdated data for failover group %s", c.state.NodeName(s.By), s.Name)
	}
	behind := slices.DeleteFunc(slices.Clone(g.Behind), func(b OutdatedCopy) bool { return b.Node == s.Behind || b.Node == s.Accept || b.Mark <= s.CaughtUp })
	switch {
	case s.Behind != 0:
		c.state.Epochs++
		behind = append(behind, OutdatedCopy{Node: s.Behind, Mark: c.state.Epochs})
		c.groupEvent(event.Member, c.state.NodeName(s.Behind), g, "has outdated data on node %s, which no longer receives the writes of node %s", c.state.NodeName(s.Behind), c.state.NodeName(s.By))
	case s.Accept != 0 && g.isBehind(s.Accept):
		c.groupEvent(event.Member, c.state.NodeName(s.Accept), g, "may start on node %s even though the data there is outdated", c.state.NodeName(s.Accept))
		c.markRolledBack(g)
	case s.Accept != 0 && g.Unproven():
		behind = c.otherCopies(g, s.Accept)
		c.groupEvent(event.Member, c.state.NodeName(s.Accept), g, "may start on node %s, whose data an administrator has chosen", c.state.NodeName(s.Accept))
	case s.RolledBack:
		c.groupEvent(event.Member, "", g, "had its storage rolled back")
		c.markRolledBack(g)
	case s.CaughtUp != 0 && len(behind) < len(g.Behind):
		c.groupEvent(event.Member, "", g, "has up-to-date data on all nodes again")
	}
	g.Behind = behind
	return nil
}

// otherCopies returns marks for all copies of a group's data except the one on the given node.
func (c *change) otherCopies(g *FailoverGroup, except uint64) (marks []OutdatedCopy) {
	for _, node := range c.state.groupResource(g).Members {
		if node != except {
			c.state.Epochs++
			marks = append(marks, OutdatedCopy{Node: node, Mark: c.state.Epochs})
		}
	}
	return marks
}

func (c *change) groupEnded(e *GroupEnded) error {
	g, err := c.group(e.Name)
	switch {
	case err != nil:
		return err
	case g.Holder == 0 || g.Epoch != e.Epoch:
		return refuse(CodeConflict, "failover group %s has already stopped", e.Name)
	}
	node := c.state.NodeName(g.Holder)
	text := map[Ending]string{
		EndingStopped:   "has stopped on node " + node,
		EndingExpired:   "is no longer running on node " + node + " (the node's lease expired)",
		EndingFenced:    "is no longer running on node " + node + " (the node was fenced)",
		EndingConfirmed: "is no longer running on node " + node + " (confirmed by an administrator)",
	}[e.How]
	if text == "" {
		return refuse(CodeInvalid, "invalid stop reason %q for a failover group", e.How)
	}
	if e.How == EndingStopped && !g.Ending && e.Failure == "" {
		text += " because that node lost contact with the cluster for longer than the hold time, or its holdfast-groups.service was stopped"
	}
	if e.Failure != "" {
		text += " after a failure: " + e.Failure
		failures := slices.DeleteFunc(slices.Clone(g.Failures), func(f GroupFailure) bool { return f.Node == g.Holder })
		g.Failures = append(failures, GroupFailure{Node: g.Holder, Time: c.cmd.Time, Why: e.Failure[:min(len(e.Failure), maxFailureBytes)]})
	}
	c.groupEvent(event.Member, node, g, "%s", text)
	c.depart(g, e)
	g.Holder = 0
	g.Since = time.Time{}
	g.WatchdogTimeout = 0
	g.Ending = false
	c.dropGroups()
	return nil
}
