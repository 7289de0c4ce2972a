package cluster

import (
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
)

// FailoverGroup is a group of resources that one node has at a time. Who has it, Holder says, from
// the command that gives it to a node until the one that says that it has ended there. Between the
// two nobody else may start it, whatever has become of the node.
type FailoverGroup struct {
	Spec config.GroupSpec `json:"spec"`
	// List is the revision at which its resources became what they are, and Given the List with
	// which it was given to a node last. Where they differ something of it may run anywhere, as
	// people have started it.
	List  uint64 `json:"list"`
	Given uint64 `json:"given,omitempty"`
	// Holder is the node that has it, since Since; 0 if nobody has. Epoch is that of the last time
	// that it was given to a node.
	Holder uint64    `json:"holder,omitempty"`
	Epoch  uint64    `json:"epoch,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	// Reset is after what time the holder's watchdog resets its machine when nobody feeds it; 0 if
	// there is none.
	Reset time.Duration `json:"reset_ns,omitempty"`
	// Shared: the holder uses storage that is made for several, whatever was configured since.
	Shared bool `json:"shared,omitempty"`
	// Found: it ran on the holder before it was given there, and the holder may not have heard of
	// that. Then it would neither stop it in time, nor be reset.
	Found bool `json:"found,omitempty"`
	// Ending: the holder is to stop it. Next is who should have it then; 0: the best one.
	Ending bool   `json:"ending,omitempty"`
	Next   uint64 `json:"next,omitempty"`
	// Failures are the last ones, of each node its newest.
	Failures []GroupFailure `json:"failures,omitempty"`
	// Retries counts how often a person had its failures forgotten. By that the holder knows when
	// to forget its restarts.
	Retries uint64 `json:"retries,omitempty"`
	// Behind are the copies of its data that lack something, oldest mark first. They are marked
	// before the holder writes what they do not get, and nobody may continue with them.
	Behind []CopyBehind `json:"behind,omitempty"`
	// Deleted: it is forgotten when nobody has it any more.
	Deleted bool `json:"deleted,omitempty"`
}

// CopyBehind is a copy of a failover group's data that lacks something. Its mark is greater than
// all that were given before.
type CopyBehind struct {
	Node uint64 `json:"node"`
	Mark uint64 `json:"mark"`
}

// LastMark is that of the copy that was marked last; 0: none is behind.
func (g *FailoverGroup) LastMark() uint64 {
	if len(g.Behind) == 0 {
		return 0
	}
	return g.Behind[len(g.Behind)-1].Mark
}

func (g *FailoverGroup) isBehind(node uint64) bool {
	return slices.ContainsFunc(g.Behind, func(c CopyBehind) bool { return c.Node == node })
}

// GroupFailure is why a node could not run a failover group.
type GroupFailure struct {
	Node uint64    `json:"node"`
	Time time.Time `json:"time"`
	Why  string    `json:"why"`
}

// Counts reports whether the failure still keeps the group from its node.
func (f *GroupFailure) Counts(now time.Time) bool { return now.Sub(f.Time).Abs() < failureLife }

// SetGroup makes a failover group, or replaces what is configured of one. What runs is stopped and
// started again if its resources change.
type SetGroup struct {
	Base uint64           `json:"base,omitempty"` // as in SetVolume
	New  bool             `json:"new,omitempty"`
	Spec config.GroupSpec `json:"spec"`
}

// RemoveGroup stops a failover group and forgets it.
type RemoveGroup struct {
	Name string `json:"name"`
}

// AssignGroup gives a failover group that nobody has to a node.
type AssignGroup struct {
	Name  string        `json:"name"`
	Epoch uint64        `json:"epoch"` // the one that ended last
	List  uint64        `json:"list"`  // the one that it was looked for
	Node  uint64        `json:"node"`
	Reset time.Duration `json:"reset_ns,omitempty"`
	Why   string        `json:"why,omitempty"`
	// Found is as in FailoverGroup. Heard ends that, for Epoch, and does nothing else.
	Found bool `json:"found,omitempty"`
	Heard bool `json:"heard,omitempty"`
}

// EndGroup tells the holder of a failover group to stop it, so that Next can have it.
type EndGroup struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch,omitempty"` // 0: whichever it is
	Next  uint64 `json:"next,omitempty"`
	Why   string `json:"why,omitempty"`
}

// GroupEnded says that a failover group runs nowhere any more.
type GroupEnded struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	How   Ending `json:"how"`
	// Failure is why the holder could not run it, empty if it was told to stop.
	Failure string `json:"failure,omitempty"`
}

// Ending is how it is known that a holder does not run its group any more.
type Ending string

// The values of Ending.
const (
	EndingStopped   Ending = "stopped"   // it says so
	EndingExpired   Ending = "expired"   // its permission has run out, and its watchdog has, where there must be one
	EndingFenced    Ending = "fenced"    // its machine was turned off
	EndingConfirmed Ending = "confirmed" // a person says so
)

// SetCopies says which copies of a failover group's data are complete. One of Behind, Whole, Accept
// and SetBack is set.
type SetCopies struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch"`
	// Behind is a node whose copy gets no more of what By, which has the group, writes.
	Behind uint64 `json:"behind,omitempty"`
	By     uint64 `json:"by,omitempty"`
	// Whole: all copies that were marked so far have caught up.
	Whole uint64 `json:"whole,omitempty"`
	// Accept is a node whose copy is to do, as a person has decided: what it lacks is lost.
	Accept uint64 `json:"accept,omitempty"`
	// SetBack: a person has put all copies back to an earlier state, such as a snapshot.
	SetBack bool `json:"set_back,omitempty"`
}

// ForgiveGroup forgets the failures of a failover group, so that it is tried again at once.
type ForgiveGroup struct {
	Name string `json:"name"`
}

const (
	// failureLife is for how long a node is not given a group that failed there.
	failureLife = 10 * time.Minute
	// maxFailureBytes bounds what is kept of a reason.
	maxFailureBytes = 1 << 10
)

// FailoverGroup returns the failover group of that name, or nil.
func (s *State) FailoverGroup(name string) *FailoverGroup {
	for i := range s.Failover {
		if s.Failover[i].Spec.Name == name {
			return &s.Failover[i]
		}
	}
	return nil
}

// failover executes the commands of failover groups.
func (c *change) failover() error {
	switch cmd := c.cmd; {
	case cmd.SetGroup != nil:
		return c.setGroup(cmd.SetGroup)
	case cmd.RemoveGroup != nil:
		return c.removeGroup(cmd.RemoveGroup.Name)
	case cmd.AssignGroup != nil:
		return c.assignGroup(cmd.AssignGroup)
	case cmd.EndGroup != nil:
		return c.endGroup(cmd.EndGroup)
	case cmd.GroupEnded != nil:
		return c.groupEnded(cmd.GroupEnded)
	case cmd.SetCopies != nil:
		return c.setCopies(cmd.SetCopies)
	}
	g, err := c.group(c.cmd.ForgiveGroup.Name)
	if err != nil {
		return err
	}
	g.Failures = nil
	g.Retries++
	c.groupEvent(EventConfig, "", g, "its failures are forgotten: all its nodes may run it again")
	return nil
}

// group finds a failover group for a command.
func (c *change) group(name string) (*FailoverGroup, error) {
	if g := c.FailoverGroup(name); g != nil {
		return g, nil
	}
	return nil, refuse(CodeNotFound, "there is no failover group %q; `holdfast group list` shows those there are", name)
}

func (c *change) groupEvent(kind EventKind, node string, g *FailoverGroup, format string, args ...any) {
	c.event(kind, node, "", format, args...)
	c.Events[len(c.Events)-1].Group = g.Spec.Name
}

func (c *change) setGroup(set *SetGroup) error {
	if set.Base != 0 && set.Base != c.Revision {
		return refuse(CodeConflict, "the configuration was changed by somebody else meanwhile: look at it, and try again")
	}
	g := c.FailoverGroup(set.Spec.Name)
	switch {
	case set.New && g != nil:
		return refuse(CodeConflict, "there is a failover group %s already", set.Spec.Name)
	case !set.New && g == nil:
		_, err := c.group(set.Spec.Name)
		return err
	}
	return c.putGroup(&set.Spec)
}

// putGroup makes a failover group or changes it.
func (c *change) putGroup(spec *config.GroupSpec) error {
	if err := c.checkGroup(spec); err != nil {
		return err
	}
	g := c.FailoverGroup(spec.Name)
	switch {
	case g == nil && len(c.Failover) >= config.MaxGroups:
		return refuse(CodeConflict, "there are %d failover groups, the most there can be", len(c.Failover))
	case g == nil:
		c.Revision++
		c.Failover = append(c.Failover, FailoverGroup{Spec: *spec, List: c.Revision})
		c.groupEvent(EventConfig, "", &c.Failover[len(c.Failover)-1], "is made")
		return nil
	case g.Deleted:
		return refuse(CodeConflict, "the failover group %s is just being deleted: try again when it has stopped", spec.Name)
	}
	same := g.Spec.Same(spec)
	sameMonitors := slices.Equal(g.Spec.Monitors, spec.Monitors)
	if same && sameMonitors && slices.Equal(g.Spec.Nodes, spec.Nodes) && slices.Equal(g.Spec.Prefer, spec.Prefer) && g.Spec.Failback == spec.Failback &&
		g.Spec.Stopped == spec.Stopped && g.Spec.MayRunTwice == spec.MayRunTwice {
		return nil
	}
	g.Spec = *spec
	c.Revision++
	text := c.cmd.What
	if text == "" {
		text = "is configured anew"
	}
	c.groupEvent(EventConfig, "", g, "%s", text)
	if !sameMonitors {
		g.Failures = nil // a monitor may have been wrong
	}
	if same {
		return nil
	}
	g.List, g.Failures = c.Revision, nil // other resources may not fail
	if g.Holder != 0 && !g.Ending {
		g.Ending, g.Next = true, g.Holder
	}
	return nil
}

// checkGroup checks what a failover group names.
func (s *State) checkGroup(spec *config.GroupSpec) error {
	if err := CheckName("failover group", spec.Name); err != nil {
		return err
	}
	if s.Volume(spec.Name) != nil {
		return refuse(CodeConflict, "there is a volume %s: a failover group needs a name of its own", spec.Name)
	}
	for _, name := range slices.Concat(spec.Nodes, spec.Prefer) {
		if n := s.NodeNamed(name); n == nil || n.Role != RoleData {
			return refuse(CodeNotFound, "failover group %s: there is no data node %q; the nodes are %s", spec.Name, name, s.nodeList())
		}
	}
	return s.checkGroupAddresses(spec)
}

// checkGroupAddresses wants each address of a failover group to be nobody else's: a machine that
// does not have the group takes it away from itself.
func (s *State) checkGroupAddresses(spec *config.GroupSpec) error {
	for _, addr := range spec.Addresses() {
		for i := range s.Nodes {
			if peer, err := netip.ParseAddrPort(s.Nodes[i].Peer); err == nil && peer.Addr() == addr {
				return refuse(CodeConflict, "failover group %s: %s is the own address of node %s; a group needs one that can move", spec.Name, addr, s.Nodes[i].Name)
			}
		}
		for i := range s.Volumes {
			v := &s.Volumes[i].Spec
			if slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool { return m.Addr() == addr }) {
				return refuse(CodeConflict, "failover group %s: volume %s has the address %s", spec.Name, v.Name, addr)
			}
		}
		for i := range s.Failover {
			if g := &s.Failover[i].Spec; g.Name != spec.Name && slices.Contains(g.Addresses(), addr) {
				return refuse(CodeConflict, "failover group %s: group %s has the address %s", spec.Name, g.Name, addr)
			}
		}
	}
	return nil
}

// groupAt names the failover group that has one of these addresses, if there is one.
func (s *State) groupAt(addrs []netip.AddrPort) string {
	for i := range s.Failover {
		own := s.Failover[i].Spec.Addresses()
		if slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return slices.Contains(own, a.Addr()) }) {
			return s.Failover[i].Spec.Name
		}
	}
	return ""
}

func (c *change) removeGroup(name string) error {
	g, err := c.group(name)
	if err != nil || g.Deleted {
		return err
	}
	c.Revision++
	c.groupEvent(EventConfig, "", g, "is deleted")
	g.Deleted, g.Ending = true, true
	c.dropGroups()
	return nil
}

// dropGroups forgets the failover groups that are deleted and that nobody has.
func (c *change) dropGroups() {
	c.Failover = slices.DeleteFunc(c.Failover, func(g FailoverGroup) bool { return g.Deleted && g.Holder == 0 })
}

// applyGroups makes the failover groups what a specification says.
func (c *change) applyGroups(a *ApplySpec) error {
	for _, g := range slices.Clone(c.Failover) {
		if g.Deleted || a.Spec.Group(g.Spec.Name) != nil {
			continue
		}
		if !a.Delete {
			return refuse(CodeConflict, "the failover group %s is not in the file: to stop and delete it, apply with --delete", g.Spec.Name)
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
	case a.Heard:
		g.Found = g.Found && g.Epoch != a.Epoch
		return nil
	case g.Holder != 0 || g.Epoch != a.Epoch || g.List != a.List || g.Deleted:
		return refuse(CodeConflict, "the failover group %s was given to a node or changed meanwhile", a.Name)
	case c.State.Node(a.Node) == nil:
		return refuse(CodeNotFound, "there is no node %s", formatNumber(a.Node))
	}
	c.Epochs++
	g.Epoch, g.Given, g.Shared = c.Epochs, g.List, g.Spec.Storage == config.StorageShared
	g.Found = a.Found
	g.Holder, g.Since, g.Reset, g.Ending, g.Next = a.Node, c.cmd.Time, a.Reset, false, 0
	c.groupEvent(EventMove, c.NodeName(a.Node), g, "is for node %s now%s", c.NodeName(a.Node), because(a.Why))
	return nil
}

// because puts a reason behind a sentence.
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
		return refuse(CodeConflict, "the failover group %s was given to another node meanwhile", e.Name)
	case e.Next != 0 && c.State.Node(e.Next) == nil:
		return refuse(CodeNotFound, "there is no node %s", formatNumber(e.Next))
	case g.Deleted:
		return refuse(CodeConflict, "the failover group %s is being deleted", e.Name)
	}
	g.Next = e.Next
	if e.Next != 0 {
		g.Failures = slices.DeleteFunc(slices.Clone(g.Failures), func(f GroupFailure) bool { return f.Node == e.Next })
	}
	if g.Holder == 0 || g.Ending {
		return nil
	}
	g.Ending = true
	c.groupEvent(EventMember, c.NodeName(g.Holder), g, "stops on node %s%s", c.NodeName(g.Holder), because(e.Why))
	return nil
}

func (c *change) setCopies(s *SetCopies) error {
	g, err := c.group(s.Name)
	switch {
	case err != nil:
		return err
	case g.Epoch != s.Epoch:
		return refuse(CodeConflict, "the failover group %s was given to another node meanwhile", s.Name)
	case s.SetBack && g.Holder != 0:
		return refuse(CodeConflict, "the failover group %s runs: `holdfast group stop %[1]s` first", s.Name)
	case s.Behind != 0 && (g.Holder != s.By || g.Holder == 0 || s.Behind == s.By):
		return refuse(CodeDenied, "node %s does not have the failover group %s, and must not write", c.NodeName(s.By), s.Name)
	case s.Behind != 0 && g.isBehind(s.By):
		return refuse(CodeDenied, "the data that node %s has of the failover group %s is not the newest", c.NodeName(s.By), s.Name)
	}
	behind := slices.DeleteFunc(slices.Clone(g.Behind), func(b CopyBehind) bool { return b.Node == s.Behind || b.Node == s.Accept || b.Mark <= s.Whole })
	switch {
	case s.Behind != 0:
		c.Epochs++
		behind = append(behind, CopyBehind{Node: s.Behind, Mark: c.Epochs})
		c.groupEvent(EventMember, c.NodeName(s.Behind), g, "the data on node %s is behind from now on: it does not get what node %s writes", c.NodeName(s.Behind), c.NodeName(s.By))
	case s.Accept != 0 && g.isBehind(s.Accept):
		c.groupEvent(EventMember, c.NodeName(s.Accept), g, "may go on with the data on node %s, although that lacks something", c.NodeName(s.Accept))
		c.setBack(g)
	case s.SetBack:
		c.groupEvent(EventMember, "", g, "its storage was set back")
		c.setBack(g)
	case s.Whole != 0 && len(behind) < len(g.Behind):
		c.groupEvent(EventMember, "", g, "all its data is complete again")
	}
	g.Behind = behind
	return nil
}

func (c *change) groupEnded(e *GroupEnded) error {
	g, err := c.group(e.Name)
	switch {
	case err != nil:
		return err
	case g.Holder == 0 || g.Epoch != e.Epoch:
		return refuse(CodeConflict, "the failover group %s has ended already", e.Name)
	}
	node := c.NodeName(g.Holder)
	text := map[Ending]string{
		EndingStopped:   "has stopped on node " + node,
		EndingExpired:   "cannot run on node " + node + " any more: its time is up",
		EndingFenced:    "runs on node " + node + " no more, as that machine was turned off",
		EndingConfirmed: "runs on node " + node + " no more, as a person has confirmed",
	}[e.How]
	if text == "" {
		return refuse(CodeInvalid, "%q is no way for a failover group to end", e.How)
	}
	if e.Failure != "" {
		text += ", where it failed: " + e.Failure
		failures := slices.DeleteFunc(slices.Clone(g.Failures), func(f GroupFailure) bool { return f.Node == g.Holder })
		g.Failures = append(failures, GroupFailure{Node: g.Holder, Time: c.cmd.Time, Why: e.Failure[:min(len(e.Failure), maxFailureBytes)]})
	}
	c.groupEvent(EventMember, node, g, "%s", text)
	g.Holder, g.Since, g.Reset, g.Ending = 0, time.Time{}, 0, false
	c.dropGroups()
	return nil
}
