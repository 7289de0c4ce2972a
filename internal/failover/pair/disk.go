package pair

import (
	"cmp"
	"slices"
	"time"

	"holdfast/internal/raft/core"
)

// While the disk of one node of a pair hangs, nothing can be committed, yet that node still
// responds. The node therefore leaves the pair as if it were shutting down, which is safe at any
// time. The code in this file decides when leaving would help.

// DiskTimeout returns how long a node's disk may block the pair.
func (v *View) DiskTimeout() time.Duration { return 2 * v.Hold }

// fit computes Response.Fit.
func (n *Node) fit(v *View, s *survey) bool {
	for _, st := range s.status {
		if st.DiskHangs || st.State == core.PairBehind {
			return false
		}
	}
	return n.mayFence(v, s)
}

// updateBlocking maintains Node.blockingSince. If both disks hang, for example because they are on
// one array, neither node counts as blocking.
func (n *Node) updateBlocking(v *View, s *survey) {
	holdsUp := slices.ContainsFunc(slices.Concat(s.groups[core.PairReady], s.groups[core.PairBehind]), func(id uint32) bool {
		return s.status[id].DiskHangs && !slices.Contains(n.lastResponse.Alone, id)
	})
	if holdsUp && n.Dispensable(v) {
		n.blockingSince = cmp.Or(n.blockingSince, v.Now)
	} else {
		n.blockingSince = 0
	}
}

// Dispensable reports whether the other node could continue without this one. It does not call any
// member.
func (n *Node) Dispensable(v *View) bool {
	return !v.Device.IsZero() && n.lastResponse.Fit && v.Now-n.lastContact <= v.silence()
}
