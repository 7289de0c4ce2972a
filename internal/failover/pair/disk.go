package pair

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
)

// While the disk of one node of a pair hangs, nothing can be committed, yet that node still
// responds. The node therefore leaves the pair as if it were shutting down, which is safe at any
// time. The code in this file decides when leaving would help.

// DiskTimeout returns how long a node's disk may block the pair.
func (v *View) DiskTimeout() time.Duration { return 2 * v.GroupLease }

// fit reports whether this node could continue alone with the members that it has: none is behind,
// their disks work, and the node may fence. See Response.Fit.
func (n *Node) fit(view *View, members *survey) bool {
	for _, status := range members.status {
		if status.DiskHangs || status.State == core.PairBehind {
			return false
		}
	}
	return n.mayFence(view, members)
}

// updateBlocking records in n.blockingSince since when this node has been blocking the pair: its
// disk hangs in a Raft group that still needs both nodes, and the other node could continue alone.
// If both disks hang, for example because they are on one array, neither node counts as blocking.
func (n *Node) updateBlocking(view *View, members *survey) {
	if n.leavingHelps(members) && n.otherIsFit(view) {
		n.blockingSince = cmp.Or(n.blockingSince, view.Now)
	} else {
		n.blockingSince = 0
	}
}

// leavingHelps reports whether more Raft groups wait for this node's disks than would stop without
// this node, because the other one has no usable member of them.
func (n *Node) leavingHelps(members *survey) bool {
	// The cluster's group has no reports of space, but is likely to wait for the same reason.
	anyBothFull := false
	for _, status := range members.status {
		anyBothFull = anyBothFull || status.BothFull
	}

	var waiting, stopping int
	paired := members.paired()
	for id, status := range members.status {
		switch {
		case slices.Contains(n.lastResponse.Unusable, id):
			if !status.DiskHangs {
				stopping++
			}
		case status.BothFull, anyBothFull && id == cluster.OwnGroup:
			// It would wait for space on the other node as well.
		case status.DiskHangs && slices.Contains(paired, id) && !slices.Contains(n.lastResponse.Alone, id):
			waiting++
		}
	}
	return waiting > stopping
}

// Dispensable reports whether the other node could continue without this one, with more of this
// node's Raft groups than would stop. It calls no Member, so it does not block if the disk hangs.
func (n *Node) Dispensable(view *View) bool {
	stopping := 0
	for _, id := range n.lastResponse.Unusable {
		if view.Members[id] != nil {
			stopping++
		}
	}
	continuing := len(view.Members) - stopping
	return continuing > stopping && n.otherIsFit(view)
}

// otherIsFit reports whether the other node could continue alone with the members that it has.
func (n *Node) otherIsFit(view *View) bool {
	responding := view.Now-n.lastContact <= view.silenceLimit()
	return !view.Device.IsZero() && n.lastResponse.Fit && responding
}
