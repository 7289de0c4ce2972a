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
	// FencesFirst means that this node fences first, because it has more to lose.
	FencesFirst bool
	// GroupLease is the shortest lease of a failover group (cluster.State.BaseLease). It grows
	// while a node is starved, and the delay before fencing grows with it.
	GroupLease time.Duration
	// Extension is cluster.State.LongestExtension. It delays fencing, so that a stall within a
	// group's hold time has no consequences.
	Extension time.Duration
	// Members is keyed by Raft group ID.
	Members map[uint32]Member
	// Unusable lists the Raft groups whose member on this node has failed or cannot be opened, and
	// is therefore not among Members.
	Unusable []uint32
}

const (
	// powerDelay and diskDelay are the head start that the preferred node gets when fencing by
	// power-off and by shared disk, respectively.
	powerDelay = 5 * time.Second
	diskDelay  = 3 * time.Second
	// retryInterval is the delay before a failed order is repeated.
	retryInterval = 2 * time.Second
)

// silenceLimit returns how long the other node must be unresponsive before it is considered lost.
func (v *View) silenceLimit() time.Duration { return v.GroupLease / 2 }

// stallThreshold returns the gap between reports after which this machine assumes that it was
// stalled itself, and does not blame the other node for the silence. It grows with silenceLimit, or
// the pauses that have lengthened that limit would keep the machine from ever reaching it.
func (v *View) stallThreshold() time.Duration { return v.GroupLease / 3 }

// Reason explains why a node continued alone.
type Reason uint8

// The values of Reason. NoReason means that the node has not continued alone.
const (
	NoReason Reason = iota
	TurnedOff
	LockedOut
	Left
	Confirmed
	LostCopy // in some Raft groups only
)

// Node is one incarnation of a node of a pair. It is not safe for concurrent use.
type Node struct {
	incarnation string
	leaving     bool

	// Vouchers remain valid only while devices and disk are unchanged. vouchersResetAt is the time
	// of the last change.
	devices         string
	disk            Disk
	vouchersResetAt time.Duration

	// otherIncarnation is the incarnation of the other node that was last given vouchers.
	// otherSeenAt is when that incarnation was first seen.
	otherIncarnation string
	otherSeenAt      time.Duration
	// lastContact is the time of the other node's last question or response, and lastResponse is
	// its last response.
	lastContact  time.Duration
	lastResponse Response
	lastAskedAt  time.Duration // when the question for lastResponse was sent

	// vouchedAt has the time at which the other node was last given a voucher, and leftAt the
	// time at which it was last told of an unusable member. Both are keyed by Raft group ID.
	vouchedAt, leftAt map[uint32]time.Duration
	// unchecked is the notice that waits for a check of the shared disk, and checksIssued counts
	// those checks.
	unchecked    notice
	checksIssued int

	// lastReportAt is the time of the last report. awakeSince is the start of the current
	// uninterrupted series of reports.
	lastReportAt, awakeSince time.Duration
	problem                  string

	// orderID is the ID of the fencing order in progress, if any, and ordersIssued counts those
	// issued.
	orderID            string
	ordersIssued       int
	orderedAt, retryAt time.Duration
	// offSince is the time at which the other machine was confirmed to be off, or 0 if there has
	// been contact since.
	offSince time.Duration
	// blockingSince is when this node's disk, and not the other node's, started blocking the pair.
	// It is 0 if the disk is not blocking.
	blockingSince time.Duration
}

// isFencing reports whether a fencing order is in progress.
func (n *Node) isFencing() bool {
	return n.orderID != ""
}

// otherIsOff reports whether the other machine was confirmed to be off since the last contact.
func (n *Node) otherIsOff() bool {
	return n.offSince != 0
}

// diskIsBlocking reports whether only this node's disk holds up the pair.
func (n *Node) diskIsBlocking() bool {
	return n.blockingSince != 0
}

// New returns a node that has just started. incarnation must be unique.
func New(incarnation string, now time.Duration) *Node {
	return &Node{
		incarnation: incarnation,
		lastContact: now,
		vouchedAt:   map[uint32]time.Duration{},
		leftAt:      map[uint32]time.Duration{},
	}
}

// survey holds the status of a node's members.
type survey struct {
	status    map[uint32]core.PairStatus
	groups    map[core.PairState][]uint32 // group IDs by state, sorted
	silentFor time.Duration               // the time since any contact with the other node
}

// clusterGroupState returns this node's state in the cluster's Raft group.
func (s *survey) clusterGroupState() core.PairState { return s.status[cluster.OwnGroup].State }

// unserved reports whether any arbiter that serves from now on first waits for a whole lease.
func (s *survey) unserved() bool {
	own := s.status[cluster.OwnGroup]
	return own.State == core.PairReady && own.UnservedFor > failover.KeepLeasesAfter
}

// soonUnserved reports whether the other node has fallen silent, and only the rest of a long leader
// lease keeps the cluster from being unserved.
func (s *survey) soonUnserved() bool {
	own := s.status[cluster.OwnGroup]
	return own.State == core.PairReady && own.SilentFor > failover.KeepLeasesAfter && !s.unserved()
}

// paired returns the groups in which this node has not continued alone.
func (s *survey) paired() []uint32 {
	return slices.Concat(s.groups[core.PairReady], s.groups[core.PairBehind])
}

// poll collects the members' status and discards state that is no longer valid.
func (n *Node) poll(view *View) *survey {
	if view.Devices != n.devices {
		n.devices = view.Devices
		n.dropVouchers(view)
	}

	members := &survey{
		status:    map[uint32]core.PairStatus{},
		groups:    map[core.PairState][]uint32{},
		silentFor: view.Now - n.lastContact,
	}
	for _, id := range slices.Sorted(maps.Keys(view.Members)) {
		status := view.Members[id].PairStatus()
		members.status[id] = status
		members.groups[status.State] = append(members.groups[status.State], id)
		members.silentFor = min(members.silentFor, status.SilentFor)
	}

	// Contact voids an earlier fencing order, because the other node may have received new
	// vouchers.
	heardAt := view.Now - members.silentFor
	if heardAt >= n.orderedAt {
		n.orderID = ""
	}
	if heardAt >= n.offSince {
		n.offSince = 0
	}

	n.updateBlocking(view, members)
	return members
}

// dropVouchers discards all vouchers, including those in flight. It also withdraws any fencing
// order, because this node may not continue alone without vouchers.
func (n *Node) dropVouchers(view *View) {
	n.vouchersResetAt = view.Now
	n.orderID = ""
	n.unchecked = notice{}
	for _, member := range view.Members {
		member.RevokeVouchers()
	}
}

// Question returns the question to send to the other node.
func (n *Node) Question() Question { return Question{Incarnation: n.incarnation} }

// Answer responds to the other node's question with this node's status and vouchers.
func (n *Node) Answer(view *View, question Question) Response {
	n.lastContact = view.Now
	members := n.poll(view)
	if question.Incarnation != n.otherIncarnation {
		n.otherIncarnation = question.Incarnation
		n.otherSeenAt = view.Now
	}

	response := Response{
		Incarnation: n.incarnation,
		Devices:     n.devices,
		Key:         n.disk.Key,
		Leaving:     n.leaving,
		Unserved:    n.mayFence(view, members) && members.unserved(),
		Fit:         n.fit(view, members),
		Vouchers:    map[uint32]core.Voucher{},
		Unusable:    n.leaveUnusable(view),
		Alone:       slices.Concat(members.groups[core.PairAlone], members.groups[core.PairWaits]),
	}
	for id, status := range members.status {
		// A voucher would void the other node's notice that it has left the group.
		if status.Voucher.Index != 0 && !slices.Contains(n.lastResponse.Unusable, id) {
			response.Vouchers[id] = status.Voucher
			n.vouchedAt[id] = view.Now
		}
	}
	return response
}

// HandleResponse processes the response to a question. asked is the time at which the question was
// sent. It returns Left or LostCopy if this node has continued alone as a result, and otherwise
// NoReason.
func (n *Node) HandleResponse(view *View, asked time.Duration, response Response) (reason Reason) {
	n.lastContact = view.Now
	n.lastResponse = response
	n.lastAskedAt = asked

	members := n.poll(view)
	// A member that was alone when it started may resume once it is known that the other node has
	// not also continued alone.
	for _, id := range members.groups[core.PairWaits] {
		if !slices.Contains(response.Alone, id) {
			view.Members[id].Resume()
		}
	}

	// Vouchers count only if both nodes fence in the same way, and if they were requested after the
	// last dropVouchers.
	agreeOnFencing := !view.Device.IsZero() && response.Devices == n.devices && n.sameDisk(view)
	vouchersDropped := asked <= n.vouchersResetAt
	if !agreeOnFencing || vouchersDropped {
		return NoReason
	}

	if n.handleNotice(view, members, notice{groups: response.Unusable, asked: asked}) {
		reason = LostCopy
	}

	// A leave notice may arrive so late that its sender has restarted and received new vouchers.
	// Such a notice must be ignored.
	current := response.Incarnation == n.otherIncarnation && asked > n.otherSeenAt
	left := response.Leaving && !n.leaving && current

	for _, id := range slices.Sorted(maps.Keys(response.Vouchers)) {
		member := view.Members[id]
		leftAt, hasLeft := n.leftAt[id]
		if member == nil || (hasLeft && asked <= leftAt) {
			continue
		}

		redeemed := member.Redeem(response.Vouchers[id])
		if !redeemed || !left {
			continue
		}
		if alone := member.ContinueAlone(); alone {
			reason = Left
		}
	}
	return reason
}

// sameDisk reports whether both nodes refer to the same disk, if they use one. They do if the key
// that the other node last reported is registered on this machine's disk.
func (n *Node) sameDisk(view *View) bool {
	return view.Device.Disk() == "" || slices.Contains(n.disk.Others, n.lastResponse.Key)
}

// HandleReport processes a report on the devices and returns the next order for them. reason is set
// if this node has continued alone as a result.
func (n *Node) HandleReport(view *View, report Report) (order Order, reason Reason) {
	if view.Now-n.lastReportAt > view.stallThreshold() {
		// This machine was probably stalled, so the other node's silence until now does not count
		// toward fencing it.
		n.awakeSince = view.Now
	}
	if report.Disk.Registration != n.disk.Registration {
		// This machine may have lost its key for a while, and the other node may have continued
		// alone.
		n.dropVouchers(view)
	}
	n.lastReportAt = view.Now
	n.disk = report.Disk
	n.problem = report.Problem

	members := n.poll(view)
	if n.handleCheck(view, report) {
		reason = LostCopy
		members = n.poll(view)
	}

	order.Device = view.Device
	order.Check = n.unchecked.check
	if !n.mayFence(view, members) {
		n.orderID = ""
		return order, reason
	}

	// No leader can renew the groups' leases now. Keeping them is safe, because the other node must
	// fence this one before it starts them, and the next leader waits for a whole lease. The nodes
	// may well be in contact, but too slow to elect a leader or to renew its lease.
	if members.unserved() {
		order.Keep = view.GroupLease
	} else if n.otherWasUnserved(view, members) {
		order.KeepEarlier = view.GroupLease
		order.Age = view.Now - n.lastAskedAt
	}
	order.KeepSoon = members.soonUnserved()

	obeyed := n.isFencing() && report.Order == n.orderID
	mayOrder := !n.isFencing() && view.Now >= n.retryAt
	silentWhileAwake := min(members.silentFor, view.Now-n.awakeSince)
	switch {
	case obeyed && report.Done && view.Device.PowersOff():
		reason = n.continueAlone(view, members, TurnedOff)
	case obeyed && report.Done:
		reason = n.continueAlone(view, members, LockedOut)
	case obeyed: // but fencing failed
		n.orderID = ""
		n.retryAt = view.Now + retryInterval
	case mayOrder && silentWhileAwake > fencingDelay(view, members, report.Off):
		n.ordersIssued++
		n.orderID = fmt.Sprintf("%s-%d", n.incarnation, n.ordersIssued)
		n.orderedAt = view.Now
	}

	order.Fence = n.orderID
	// If the other machine is off but this node has not continued alone, this node would fence it
	// again while it boots.
	order.StayOff = report.Off && (reason == NoReason || reason == LostCopy)
	return order, reason
}

// otherWasUnserved reports whether the other node has found the cluster without a serving leader at
// some time since lastAskedAt. That is as good as this node's own finding at lastAskedAt.
func (n *Node) otherWasUnserved(view *View, members *survey) bool {
	ready := members.clusterGroupState() == core.PairReady
	current := n.lastAskedAt > n.vouchersResetAt && view.Now-n.lastAskedAt < view.GroupLease
	return n.lastResponse.Unserved && ready && current
}

// mayFence reports whether this node would fence the other node if it were lost. That requires a
// device, and at least one Raft group that is ready to continue alone. The node must not be
// leaving, and must be neither behind nor waiting in the cluster's own Raft group.
func (n *Node) mayFence(view *View, members *survey) bool {
	if view.Device.IsZero() || n.leaving {
		return false
	}
	if own := members.clusterGroupState(); own == core.PairBehind || own == core.PairWaits {
		return false
	}
	return len(members.groups[core.PairReady]) > 0
}

// fencingDelay returns how long this node waits before it fences. If both nodes are alive, the
// better node should win. The criteria, in order, are having all data, being able to serve clients,
// and currently serving them. There is no extra delay if the other machine is off.
func fencingDelay(view *View, members *survey, off bool) time.Duration {
	if off {
		return view.silenceLimit()
	}

	// A worse node waits for more turns. Each criterion costs more than all later ones together.
	lowPriority := func(id uint32) bool { return members.status[id].LowPriority }
	var turns time.Duration
	switch {
	case len(members.groups[core.PairBehind]) > 0 || len(view.unusable()) > 0:
		turns = 4
	case slices.ContainsFunc(members.groups[core.PairReady], lowPriority):
		turns = 2
	}
	if !view.FencesFirst {
		turns++
	}

	if view.Device.PowersOff() {
		return view.silenceLimit() + view.Extension + turns*powerDelay
	}
	return view.silenceLimit() + view.Extension + turns*diskDelay
}

// continueAlone makes every member that is ready continue alone. It ends the fencing order and
// returns why, which tells how the other node was excluded.
func (n *Node) continueAlone(view *View, members *survey, why Reason) Reason {
	n.orderID = ""
	// A machine that is locked out of the disk keeps running.
	if why != LockedOut {
		n.offSince = view.Now
	}
	for _, id := range members.groups[core.PairReady] {
		view.Members[id].ContinueAlone()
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
func (n *Node) Confirm(view *View) error {
	members := n.poll(view)
	ready := len(members.groups[core.PairReady]) > 0
	switch {
	case members.silentFor <= view.silenceLimit():
		return ErrResponding
	case members.clusterGroupState() == core.PairBehind || n.leaving:
		return ErrBehind
	case ready && view.Device.IsZero():
		return ErrBehind // without a device, no vouchers are redeemed
	case ready && !view.Device.PowersOff():
		return ErrDisk
	}

	for _, id := range members.groups[core.PairWaits] {
		view.Members[id].Resume()
	}
	n.continueAlone(view, members, Confirmed)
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
	// Unusable lists the groups in which this node has no usable member. Stranded lists those of
	// Behind in which the other node has none, and so cannot issue the missing voucher.
	Unusable, Stranded []uint32
	// Lost means that the other node is not responding. Off means that it has been powered off
	// since the last contact.
	Lost, Off bool
	// Unintroduced means that the other node has started again since it last answered this one, and
	// so would ignore a leave notice.
	Unintroduced bool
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
func (n *Node) Status(view *View) Status {
	members := n.poll(view)
	lacksVoucher := func(id uint32) bool { return members.status[id].Voucher.Index == 0 }
	status := Status{
		Behind:   members.groups[core.PairBehind],
		Alone:    members.groups[core.PairAlone],
		Waits:    members.groups[core.PairWaits],
		Unusable: view.unusable(),
		Lost:     members.silentFor > view.silenceLimit(),
		Off:      n.otherIsOff(),
		Problem:  n.problem,
		Blocking: n.diskIsBlocking() && view.Now-n.blockingSince > view.DiskTimeout(),
		Vouches:  !slices.ContainsFunc(members.paired(), lacksVoucher),
	}

	status.Unintroduced = n.otherIncarnation != "" && n.otherIncarnation != n.lastResponse.Incarnation

	if status.Lost && n.mayFence(view, members) {
		status.FencingFor = members.silentFor
	}
	if !status.Lost {
		for _, id := range status.Behind {
			if slices.Contains(n.lastResponse.Unusable, id) {
				status.Stranded = append(status.Stranded, id)
			}
		}
		for _, id := range slices.Concat(status.Alone, status.Waits) {
			if slices.Contains(n.lastResponse.Alone, id) {
				status.Split = append(status.Split, id)
			}
		}
	}

	runnerSilent := n.lastReportAt == 0 || view.Now-n.lastReportAt > view.GroupLease
	otherwiseHealthy := status.Problem == "" && !status.Lost
	switch {
	case runnerSilent:
		status.Problem = "holdfast-groups.service is not running on that node; " +
			"start it with `systemctl enable --now holdfast-groups`"
	case otherwiseHealthy && !n.sameDisk(view):
		status.Problem = "the other node has no key on " + view.Device.Disk() +
			"; both nodes must be configured with the same disk"
	}
	return status
}
