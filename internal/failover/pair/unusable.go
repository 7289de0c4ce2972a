package pair

import (
	"fmt"
	"slices"
	"time"

	"holdfast/internal/raft/core"
)

// A node whose copy of one volume is unusable, for example because a named disk has failed, still
// responds, and so is never fenced. It leaves that one Raft group instead. A member that is not
// open has no voucher, which is all that fencing would achieve.

// leaveUnusable returns the groups that this node leaves with its next response.
func (n *Node) leaveUnusable(view *View) (groups []uint32) {
	groups = view.unusable()
	for _, id := range groups {
		n.leftAt[id] = view.Now
	}
	return groups
}

// unusable returns those of v.Unusable that have not been opened meanwhile.
func (v *View) unusable() []uint32 {
	return slices.DeleteFunc(slices.Clone(v.Unusable), func(id uint32) bool { return v.Members[id] != nil })
}

// notice says which groups the other node has left.
type notice struct {
	groups []uint32
	// asked is the time of the question to which the other node has responded with it.
	asked time.Duration
	// check is the Order.Check for which it waits, if any.
	check string
}

// handleNotice continues alone in the groups that the other node has left, and reports whether it
// has done so in any.
//
// With a shared disk, it only requests a check of this machine's key. The other node may have
// locked this one out, and acknowledged writes, before it lost its copy. That voids this node's
// vouchers, but only a check that begins after the notice is certain to show it.
func (n *Node) handleNotice(view *View, members *survey, left notice) (alone bool) {
	isReady := func(id uint32) bool { return slices.Contains(members.groups[core.PairReady], id) }
	switch {
	case !slices.ContainsFunc(left.groups, isReady):
		return false
	case view.Device.PowersOff():
		return n.continueIn(view, left)
	}

	if n.unchecked.check == "" {
		n.checksIssued++
		left.check = fmt.Sprintf("%s-%d", n.incarnation, n.checksIssued)
		n.unchecked = left
	}
	return false
}

// handleCheck acts on the notice that has waited for a check of the key, and reports whether this
// node has continued alone in any group. If the key was lost, the vouchers are gone by now.
func (n *Node) handleCheck(view *View, report Report) (alone bool) {
	left := n.unchecked
	if left.check == "" || report.Checked != left.check {
		return false
	}

	n.unchecked = notice{}
	return n.continueIn(view, left)
}

// continueIn continues alone in the groups of a notice, unless that is outdated. It reports whether
// it has done so in any.
func (n *Node) continueIn(view *View, left notice) (alone bool) {
	for _, id := range left.groups {
		// The other node may have reopened its member since its response, and redeemed a voucher.
		vouchedAt, vouched := n.vouchedAt[id]
		outdated := vouched && vouchedAt >= left.asked

		member := view.Members[id]
		if member != nil && !outdated && !n.leaving && member.ContinueAlone() {
			alone = true
		}
	}
	return alone
}
