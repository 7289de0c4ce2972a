package pair

import "time"

// A node whose copy of one volume is unusable, for example because a named disk has failed, still
// responds, and so is never fenced. It leaves that one Raft group instead. A member that is not
// open has no voucher, which is all that fencing would achieve.

// leaveUnusable returns the groups that this node leaves with its next response.
func (n *Node) leaveUnusable(view *View) (groups []uint32) {
	for _, id := range view.Unusable {
		if view.Members[id] == nil {
			n.leftAt[id] = view.Now
			groups = append(groups, id)
		}
	}
	return groups
}

// continueIn continues alone in the groups that the other node has left, according to its response
// to a question that was sent at asked. It reports whether it has done so in any.
func (n *Node) continueIn(view *View, asked time.Duration, groups []uint32) (alone bool) {
	for _, id := range groups {
		// The other node may have reopened its member since its response, and redeemed a voucher.
		vouchedAt, vouched := n.vouchedAt[id]
		outdated := vouched && vouchedAt >= asked

		member := view.Members[id]
		if member != nil && !outdated && !n.leaving && member.ContinueAlone() {
			alone = true
		}
	}
	return alone
}
