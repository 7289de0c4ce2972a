package pair

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/raft/core"
)

// Member is a node's member of a Raft group. *replica.Replica implements it.
type Member interface {
	PairStatus() core.PairStatus
	Redeem(core.Voucher) bool
	RevokeVouchers()
	Resume()
	ContinueAlone() bool
}

// View is a node's situation at one moment.
type View struct {
	// Now is the time on a monotonic clock.
	Now time.Duration
	// Device fences the other node. It is zero if the cluster is not a pair. Devices describes the
	// devices of both nodes. The nodes must agree on it, because two nodes that fence by different
	// methods could both win.
	Device  config.Fence
	Devices string
	// First means that this node fences first, because it has more to lose.
	First bool
	// Hold is cluster.State.BaseLease, and Lease is the Raft leader lease.
	Hold, Lease time.Duration
	// Extension is cluster.State.LongestExtension. It delays fencing, so that a stall within a
	// group's hold time has no consequences.
	Extension time.Duration
	// Members is keyed by Raft group ID.
	Members map[uint32]Member
}

const (
	// powerDelay and diskDelay are the head start that the preferred node gets when fencing by
	// power-off and by shared disk, respectively.
	powerDelay = 5 * time.Second
	diskDelay  = 3 * time.Second
	// retryInterval is the delay before a failed order is repeated.
	retryInterval = 2 * time.Second
	// stallThreshold is the gap between reports after which this machine assumes that it was
	// stalled itself, and does not blame the other node for the silence.
	stallThreshold = 2 * time.Second
)

// silence returns how long the other node must be unresponsive before it is considered lost.
func (v *View) silence() time.Duration { return v.Hold / 2 }

// Reason explains why a node continued alone.
type Reason uint8

// The values of Reason. 0 means that the node has not continued alone.
const (
	TurnedOff Reason = iota + 1
	LockedOut
	Left
	Confirmed
)

// Node is one incarnation of a node of a pair. It is not safe for concurrent use.
type Node struct {
	incarnation string
	leaving     bool

	// Vouchers remain valid only while devices and disk are unchanged. based is the time of the
	// last change.
	devices         string
	disk            Disk
	vouchersResetAt time.Duration

	// other is the incarnation of the other node that was last given vouchers. met is when that
	// incarnation was first seen.
	other       string
	otherSeenAt time.Duration
	// lastContact is the time of the other node's last question or response, and lastResponse is
	// its last response.
	lastContact  time.Duration
	lastResponse Response

	// lastReportAt is the time of the last report. awake is the start of the current uninterrupted
	// series of reports.
	lastReportAt, awakeSince time.Duration
	problem                  string

	order              string
	orders             int
	orderedAt, retryAt time.Duration
	// offSince is the time at which the other machine was confirmed to be off, or 0 if there has
	// been contact since.
	offSince time.Duration
	// blockingSince is when this node's disk, and not the other node's, started blocking the pair.
	// It is 0 if the disk is not blocking.
	blockingSince time.Duration
}

// New returns a node that has just started. incarnation must be unique.
func New(incarnation string, now time.Duration) *Node {
	return &Node{incarnation: incarnation, lastContact: now}
}

// survey holds the status of a node's members.
type survey struct {
	status map[uint32]core.PairStatus
	groups map[core.PairState][]uint32 // group IDs by state, sorted
	silent time.Duration
}

// own returns this node's state in the cluster's Raft group.
func (s *survey) own() core.PairState { return s.status[cluster.OwnGroup].State }

// poll collects the members' status and discards state that is no longer valid.
func (n *Node) poll(v *View) *survey {
	if v.Devices != n.devices {
		n.devices = v.Devices
		n.dropVouchers(v)
	}
	s := &survey{status: map[uint32]core.PairStatus{}, groups: map[core.PairState][]uint32{}, silent: v.Now - n.lastContact}
	for _, id := range slices.Sorted(maps.Keys(v.Members)) {
		st := v.Members[id].PairStatus()
		s.status[id], s.groups[st.State], s.silent = st, append(s.groups[st.State], id), min(s.silent, st.SilentFor)
	}
	if v.Now-s.silent >= n.orderedAt {
		n.order = ""
	}
	if v.Now-s.silent >= n.offSince {
		n.offSince = 0
	}
	n.updateBlocking(v, s)
	return s
}

// dropVouchers discards all vouchers, including those in flight.
func (n *Node) dropVouchers(v *View) {
	n.vouchersResetAt = v.Now
	n.order = ""
	for _, m := range v.Members {
		m.RevokeVouchers()
	}
}

// Question returns the question to send to the other node.
func (n *Node) Question() Question { return Question{Incarnation: n.incarnation} }

// Answer answers the other node.
func (n *Node) Answer(v *View, q Question) Response {
	n.lastContact = v.Now
	s := n.poll(v)
	if q.Incarnation != n.other {
		n.other = q.Incarnation
		n.otherSeenAt = v.Now
	}
	w := Response{
		Incarnation: n.incarnation, Devices: n.devices, Key: n.disk.Key, Leaving: n.leaving, Fit: n.fit(v, s),
		Vouchers: map[uint32]core.Voucher{}, Alone: slices.Concat(s.groups[core.PairAlone], s.groups[core.PairWaits]),
	}
	for id, st := range s.status {
		if st.Voucher.Index != 0 {
			w.Vouchers[id] = st.Voucher
		}
	}
	return w
}

// HandleResponse processes the response to a question. asked is the time at which the question was
// sent.
func (n *Node) HandleResponse(v *View, asked time.Duration, w Response) (went Reason) {
	n.lastContact = v.Now
	n.lastResponse = w
	s := n.poll(v)
	for _, id := range s.groups[core.PairWaits] {
		if !slices.Contains(w.Alone, id) {
			v.Members[id].Resume()
		}
	}
	if v.Device.IsZero() || asked <= n.vouchersResetAt || w.Devices != n.devices || !n.sameDisk(v) {
		return 0
	}
	// A leave notice may arrive so late that its sender has restarted and received new vouchers.
	// Such a notice must be ignored.
	left := w.Leaving && !n.leaving && w.Incarnation == n.other && asked > n.otherSeenAt
	for _, id := range slices.Sorted(maps.Keys(w.Vouchers)) {
		if m := v.Members[id]; m != nil && m.Redeem(w.Vouchers[id]) && left && m.ContinueAlone() {
			went = Left
		}
	}
	return went
}

// sameDisk reports whether both nodes refer to the same disk, if they use one.
func (n *Node) sameDisk(v *View) bool {
	return v.Device.Disk() == "" || slices.Contains(n.disk.Others, n.lastResponse.Key)
}

// HandleReport processes a report on the devices and returns the next order for them.
func (n *Node) HandleReport(v *View, r Report) (o Order, went Reason) {
	if v.Now-n.lastReportAt > stallThreshold {
		n.awakeSince = v.Now
	}
	if r.Disk.Registration != n.disk.Registration {
		n.dropVouchers(v)
	}
	n.lastReportAt = v.Now
	n.disk = r.Disk
	n.problem = r.Problem
	s := n.poll(v)
	o.Device = v.Device
	if !n.mayFence(v, s) {
		n.order = ""
		return o, 0
	}
	if s.own() == core.PairReady && s.silent > failover.Leaderless(v.Lease) {
		o.Keep = v.Hold
	}
	switch obeyed := n.order != "" && r.Order == n.order; {
	case obeyed && r.Done && v.Device.PowersOff():
		went = n.continueAlone(v, s, TurnedOff)
	case obeyed && r.Done:
		went = n.continueAlone(v, s, LockedOut)
	case obeyed:
		n.order = ""
		n.retryAt = v.Now + retryInterval
	case n.order == "" && v.Now >= n.retryAt && min(s.silent, v.Now-n.awakeSince) > timeout(v, s, r.Off):
		n.orders++
		n.order = fmt.Sprintf("%s-%d", n.incarnation, n.orders)
		n.orderedAt = v.Now
	}
	o.Fence = n.order
	o.StayOff = r.Off && went == 0
	return o, went
}

// mayFence reports whether this node would fence the other node if it were lost.
func (n *Node) mayFence(v *View, s *survey) bool {
	return !v.Device.IsZero() && !n.leaving && s.own() != core.PairBehind && s.own() != core.PairWaits && len(s.groups[core.PairReady]) > 0
}

// timeout returns how long this node waits before it fences. If both nodes are alive, the better
// node should win. The criteria, in order, are having all data, being able to serve clients, and
// currently serving them. There is no extra delay if the other machine is off.
func timeout(v *View, s *survey, off bool) time.Duration {
	var turns time.Duration
	switch {
	case off:
		return v.silence()
	case len(s.groups[core.PairBehind]) > 0:
		turns = 4
	case slices.ContainsFunc(s.groups[core.PairReady], func(id uint32) bool { return s.status[id].LowPriority }):
		turns = 2
	}
	if !v.First {
		turns++
	}
	if v.Device.PowersOff() {
		return v.silence() + v.Extension + turns*powerDelay
	}
	return v.silence() + v.Extension + turns*diskDelay
}

// continueAlone makes every member that is ready continue alone.
func (n *Node) continueAlone(v *View, s *survey, why Reason) Reason {
	n.order = ""
	if why != LockedOut {
		n.offSince = v.Now
	}
	for _, id := range s.groups[core.PairReady] {
		v.Members[id].ContinueAlone()
	}
	return why
}

// Reasons for rejecting an administrator's confirmation.
var (
	ErrResponding = errors.New("the other node responded a moment ago")
	ErrBehind     = errors.New("this node may be missing changes that the other node has acknowledged")
	ErrDisk       = errors.New("only the shared disk can show whether the other node has continued alone")
)

// Confirm accepts an administrator's confirmation that the other machine is off. The confirmation
// replaces a fencing device but not a voucher, because an administrator cannot know whether a
// replica is missing data.
func (n *Node) Confirm(v *View) error {
	s := n.poll(v)
	switch ready := len(s.groups[core.PairReady]) > 0; {
	case s.silent <= v.silence():
		return ErrResponding
	case s.own() == core.PairBehind, n.leaving, ready && v.Device.IsZero():
		return ErrBehind
	case ready && !v.Device.PowersOff():
		return ErrDisk
	}
	for _, id := range s.groups[core.PairWaits] {
		v.Members[id].Resume()
	}
	n.continueAlone(v, s, Confirmed)
	return nil
}

// Leave marks this node as leaving, so that its responses tell the other node to continue without
// it. This node's members must already have stopped participating, or they would regain their
// votes.
func (n *Node) Leave() { n.leaving = true }

// Status is the status of a node of a pair.
type Status struct {
	// Behind, Alone and Waits list the Raft groups whose local member is in that pair state. Split
	// lists the groups in which both nodes have continued alone.
	Behind, Alone, Waits, Split []uint32
	// Lost means that the other node is not responding. Off means that it has been powered off
	// since the last contact.
	Lost, Off bool
	// FencingFor is how long the other node has been unresponsive, if this node is fencing it or
	// waiting to do so. Otherwise it is 0.
	FencingFor time.Duration
	// Vouches means that this node can issue a voucher for every group in which it has not
	// continued alone.
	Vouches bool
	// Blocking means that this node should leave, because its disk hangs and the other node could
	// continue.
	Blocking bool
	// Problem explains why this node cannot fence.
	Problem string
}

// Status describes the node.
func (n *Node) Status(v *View) Status {
	s := n.poll(v)
	st := Status{
		Behind: s.groups[core.PairBehind], Alone: s.groups[core.PairAlone], Waits: s.groups[core.PairWaits],
		Lost: s.silent > v.silence(), Off: n.offSince != 0, Problem: n.problem,
		Blocking: n.blockingSince != 0 && v.Now-n.blockingSince > v.DiskTimeout(),
		Vouches:  !slices.ContainsFunc(slices.Concat(s.groups[core.PairReady], s.groups[core.PairBehind]), func(id uint32) bool { return s.status[id].Voucher.Index == 0 }),
	}
	if st.Lost && n.mayFence(v, s) {
		st.FencingFor = s.silent
	}
	if !st.Lost {
		st.Split = slices.DeleteFunc(slices.Concat(st.Alone, st.Waits), func(id uint32) bool { return !slices.Contains(n.lastResponse.Alone, id) })
	}
	switch {
	case n.lastReportAt == 0 || v.Now-n.lastReportAt > v.Hold:
		st.Problem = "holdfast-groups.service is not running on that node; start it with `systemctl enable --now holdfast-groups`"
	case st.Problem == "" && !st.Lost && !n.sameDisk(v):
		st.Problem = "the other node has no key on " + v.Device.Disk() + "; both nodes must be configured with the same disk"
	}
	return st
}
