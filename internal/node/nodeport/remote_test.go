package nodeport

import (
	"testing"

	"holdfast/internal/admin/peerapi"
)

// TestReported checks conflicting reports about the leader.
func TestReported(t *testing.T) {
	var r reportedLeader
	for i, tt := range []struct{ node, term, want uint64 }{
		{1, 5, 1},
		{2, 6, 2},
		{1, 5, 2}, // from a node that was paused
		{2, 6, 2},
		{1, 7, 1}, // it leads again
	} {
		r.record(peerapi.LeaderResult{Node: tt.node, Term: tt.term})
		if node, _ := r.Get(); node != tt.want {
			t.Errorf("%d: node %d leads, want %d", i, node, tt.want)
		}
	}
}
