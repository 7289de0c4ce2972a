package pair

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/raft/replica"
)

// Nothing is committed while the disk of one of two nodes hangs, and that node is not silent. So it
// leaves, as if it were stopped, which is safe at any time. This file says when that helps.

// DiskPatience is for how long a node's disk may hold up the pair.
func (v *View) DiskPatience() time.Duration { return 2 * v.Hold }

// fit is Word.Fit.
func (n *Node) fit(v *View, s *survey) bool {
	for _, st := range s.status {
		if st.DiskHangs || st.State == replica.PairBehind {
			return false
		}
	}
	return n.mayFence(v, s)
}

// noteHindrance keeps Node.hinders. Where both disks hang, as they are on one array, neither node
// is in the way.
func (n *Node) noteHindrance(v *View, s *survey) {
	holdsUp := slices.ContainsFunc(slices.Concat(s.groups[replica.PairReady], s.groups[replica.PairBehind]), func(id uint32) bool {
		return s.status[id].DiskHangs && !slices.Contains(n.word.Alone, id)
	})
	if holdsUp && n.Dispensable(v) {
		n.hinders = cmp.Or(n.hinders, v.Now)
	} else {
		n.hinders = 0
	}
}

// Dispensable reports whether the other node could go on without this one. It asks no member.
func (n *Node) Dispensable(v *View) bool {
	return !v.Device.IsZero() && n.word.Fit && v.Now-n.heard <= v.silence()
}
