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
	"holdfast/internal/raft/replica"
)

// Member is a node's member of a raft group: *replica.Replica.
type Member interface {
	PairStatus() replica.PairStatus
	Redeem(replica.Voucher) bool
	Doubt()
	Resume()
	GoOnAlone() bool
}

// View is what is so at a node at one moment.
type View struct {
	// Now is of a clock that never steps.
	Now time.Duration
	// Device fences the other node; zero if the cluster is no pair. Devices names those of both:
	// two nodes that settle it in different ways could both win.
	Device  config.Fence
	Devices string
	// First: this node fences first, as it has more to lose.
	First bool
	// Hold is cluster.State.HoldTime, and Lease that of raft.
	Hold, Lease time.Duration
	// Members are by the numbers of their groups.
	Members map[uint32]Member
}

const (
	// powerTurn and diskTurn are how long one node lets the other try first.
	powerTurn = 5 * time.Second
	diskTurn  = 3 * time.Second
	// tryAgain is how soon an order is repeated that has failed.
	tryAgain = 2 * time.Second
	// stoodStill is a time without reports after which this machine blames itself for the silence.
	stoodStill = 2 * time.Second
)

// silence is how long the other node must be silent before it is taken for lost.
func (v *View) silence() time.Duration { return v.Hold / 2 }

// Reason is why a node has gone on alone.
type Reason uint8

// The values of Reason; 0: it has not.
const (
	TurnedOff Reason = iota + 1
	LockedOut
	Left
	Confirmed
)

// Node is one of the two, for one life. It is not safe for concurrent use.
type Node struct {
	life    string
	leaving bool

	// devices and disk are what vouchers rest on, since based.
	devices string
	disk    Disk
	based   time.Duration

	// other is the life that was given vouchers last, since met.
	other string
	met   time.Duration
	// heard is when the other node asked or answered last, and word what it said.
	heard time.Duration
	word  Word

	// reported is when the last report came; they have come without a break since awake.
	reported, awake time.Duration
	problem         string

	order          string
	orders         int
	ordered, again time.Duration
	// off is when the other machine was off, if it has not been heard of since; otherwise 0.
	off time.Duration
	// hinders is since when only this node's disk has kept the pair from working; otherwise 0.
	hinders time.Duration
}

// New returns a node that has just started. No other life may have the same name.
func New(life string, now time.Duration) *Node { return &Node{life: life, heard: now} }

// survey is how a node's members are.
type survey struct {
	status map[uint32]replica.PairStatus
	groups map[replica.PairState][]uint32 // sorted
	silent time.Duration
}

// own is the state of the member of the cluster's own group.
func (s *survey) own() replica.PairState { return s.status[cluster.OwnGroup].State }

// look finds out how the members are, and drops what no longer counts.
func (n *Node) look(v *View) *survey {
	if v.Devices != n.devices {
		n.devices = v.Devices
		n.doubt(v)
	}
	s := &survey{status: map[uint32]replica.PairStatus{}, groups: map[replica.PairState][]uint32{}, silent: v.Now - n.heard}
	for _, id := range slices.Sorted(maps.Keys(v.Members)) {
		st := v.Members[id].PairStatus()
		s.status[id], s.groups[st.State], s.silent = st, append(s.groups[st.State], id), min(s.silent, st.Silent)
	}
	if v.Now-s.silent >= n.ordered {
		n.order = ""
	}
	if v.Now-s.silent >= n.off {
		n.off = 0
	}
	n.noteHindrance(v, s)
	return s
}

// doubt gives up all vouchers, those that are on their way included.
func (n *Node) doubt(v *View) {
	n.based, n.order = v.Now, ""
	for _, m := range v.Members {
		m.Doubt()
	}
}

// Question returns what to ask the other node.
func (n *Node) Question() Question { return Question{Life: n.life} }

// Answer answers the other node.
func (n *Node) Answer(v *View, q Question) Word {
	n.heard = v.Now
	s := n.look(v)
	if q.Life != n.other {
		n.other, n.met = q.Life, v.Now
	}
	w := Word{
		Life: n.life, Devices: n.devices, Key: n.disk.Key, Leaving: n.leaving, Fit: n.fit(v, s),
		Vouchers: map[uint32]replica.Voucher{}, Alone: slices.Concat(s.groups[replica.PairAlone], s.groups[replica.PairWaits]),
	}
	for id, st := range s.status {
		if st.Voucher.Index != 0 {
			w.Vouchers[id] = st.Voucher
		}
	}
	return w
}

// Heard takes the answer to a question that was asked at a time.
func (n *Node) Heard(v *View, asked time.Duration, w Word) (went Reason) {
	n.heard, n.word = v.Now, w
	s := n.look(v)
	for _, id := range s.groups[replica.PairWaits] {
		if !slices.Contains(w.Alone, id) {
			v.Members[id].Resume()
		}
	}
	if v.Device.IsZero() || asked <= n.based || w.Devices != n.devices || !n.sameDisk(v) {
		return 0
	}
	// A farewell may be so late that the next life has vouchers already.
	left := w.Leaving && !n.leaving && w.Life == n.other && asked > n.met
	for _, id := range slices.Sorted(maps.Keys(w.Vouchers)) {
		if m := v.Members[id]; m != nil && m.Redeem(w.Vouchers[id]) && left && m.GoOnAlone() {
			went = Left
		}
	}
	return went
}

// sameDisk reports whether both nodes mean the same disk, if they use one.
func (n *Node) sameDisk(v *View) bool {
	return v.Device.Disk() == "" || slices.Contains(n.disk.Others, n.word.Key)
}

// Turn takes a report of the devices, and says what to do with them.
func (n *Node) Turn(v *View, r Report) (o Order, went Reason) {
	if v.Now-n.reported > stoodStill {
		n.awake = v.Now
	}
	if r.Disk.Registration != n.disk.Registration {
		n.doubt(v)
	}
	n.reported, n.disk, n.problem = v.Now, r.Disk, r.Problem
	s := n.look(v)
	o.Device = v.Device
	if !n.mayFence(v, s) {
		n.order = ""
		return o, 0
	}
	if s.own() == replica.PairReady && s.silent > failover.Leaderless(v.Lease) {
		o.Keep = v.Hold
	}
	switch obeyed := n.order != "" && r.Order == n.order; {
	case obeyed && r.Done && v.Device.TurnsOff():
		went = n.goOn(v, s, TurnedOff)
	case obeyed && r.Done:
		went = n.goOn(v, s, LockedOut)
	case obeyed:
		n.order, n.again = "", v.Now+tryAgain
	case n.order == "" && v.Now >= n.again && min(s.silent, v.Now-n.awake) > patience(v, s, r.Off):
		n.orders++
		n.order, n.ordered = fmt.Sprintf("%s-%d", n.life, n.orders), v.Now
	}
	o.Fence, o.StayOff = n.order, r.Off && went == 0
	return o, went
}

// mayFence reports whether this node would fence the other if that were lost.
func (n *Node) mayFence(v *View, s *survey) bool {
	return !v.Device.IsZero() && !n.leaving && s.own() != replica.PairBehind && s.own() != replica.PairWaits && len(s.groups[replica.PairReady]) > 0
}

// patience is how long this node waits before it fences. If both are alive, the better one should
// win: one that has all data, then one that can serve clients, then the one that does. A
// machine that is off gets no turn.
func patience(v *View, s *survey, off bool) time.Duration {
	var turns time.Duration
	switch {
	case off:
		return v.silence()
	case len(s.groups[replica.PairBehind]) > 0:
		turns = 4
	case slices.ContainsFunc(s.groups[replica.PairReady], func(id uint32) bool { return s.status[id].Reluctant }):
		turns = 2
	}
	if !v.First {
		turns++
	}
	if v.Device.TurnsOff() {
		return v.silence() + turns*powerTurn
	}
	return v.silence() + turns*diskTurn
}

// goOn has all members go on alone that can.
func (n *Node) goOn(v *View, s *survey, why Reason) Reason {
	n.order = ""
	if why != LockedOut {
		n.off = v.Now
	}
	for _, id := range s.groups[replica.PairReady] {
		v.Members[id].GoOnAlone()
	}
	return why
}

// Why a person's word is not taken.
var (
	ErrAnswers = errors.New("the other node was heard a moment ago")
	ErrBehind  = errors.New("this node may lack what the other has acknowledged")
	ErrDisk    = errors.New("only the disk knows whether the other node has gone on alone")
)

// Confirm takes a person's word that the other machine is off. That stands for a fencing device. It
// does not stand for a voucher: a person cannot know what a copy lacks.
func (n *Node) Confirm(v *View) error {
	s := n.look(v)
	switch ready := len(s.groups[replica.PairReady]) > 0; {
	case s.silent <= v.silence():
		return ErrAnswers
	case s.own() == replica.PairBehind, n.leaving, ready && v.Device.IsZero():
		return ErrBehind
	case ready && !v.Device.TurnsOff():
		return ErrDisk
	}
	for _, id := range s.groups[replica.PairWaits] {
		v.Members[id].Resume()
	}
	n.goOn(v, s, Confirmed)
	return nil
}

// Leave has this node tell the other to go on without it. Its members must take no part any more,
// or they would get their votes back.
func (n *Node) Leave() { n.leaving = true }

// Status is how a node of a pair is.
type Status struct {
	// Behind, Alone and Waits are the groups whose members are in these states. In those of Split
	// both nodes have gone on alone.
	Behind, Alone, Waits, Split []uint32
	// Lost: the other node is silent. Off: its machine was off since it was heard of last.
	Lost, Off bool
	// Fencing is for how long the other node has been silent, if this one fences it or waits for
	// its turn to; otherwise 0.
	Fencing time.Duration
	// Vouches: the other node would get a voucher for each group in which this one is not alone.
	Vouches bool
	// InTheWay: this node should leave, as its disk hangs and the other could go on.
	InTheWay bool
	// Problem is why this node cannot fence.
	Problem string
}

// Status describes the node.
func (n *Node) Status(v *View) Status {
	s := n.look(v)
	st := Status{
		Behind: s.groups[replica.PairBehind], Alone: s.groups[replica.PairAlone], Waits: s.groups[replica.PairWaits],
		Lost: s.silent > v.silence(), Off: n.off != 0, Problem: n.problem,
		InTheWay: n.hinders != 0 && v.Now-n.hinders > v.DiskPatience(),
		Vouches:  !slices.ContainsFunc(slices.Concat(s.groups[replica.PairReady], s.groups[replica.PairBehind]), func(id uint32) bool { return s.status[id].Voucher.Index == 0 }),
	}
	if st.Lost && n.mayFence(v, s) {
		st.Fencing = s.silent
	}
	if !st.Lost {
		st.Split = slices.DeleteFunc(slices.Concat(st.Alone, st.Waits), func(id uint32) bool { return !slices.Contains(n.word.Alone, id) })
	}
	switch {
	case n.reported == 0 || v.Now-n.reported > v.Hold:
		st.Problem = "holdfast-groups.service does not run there: `systemctl enable --now holdfast-groups`"
	case st.Problem == "" && !st.Lost && !n.sameDisk(v):
		st.Problem = "the other machine has no key on " + v.Device.Disk() + ": both must name the same disk"
	}
	return st
}
