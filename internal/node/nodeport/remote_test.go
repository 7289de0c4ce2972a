package nodeport

import (
	"testing"

	"holdfast/internal/admin/api"
)

// TestReported is about nodes that say different things of who leads.
func TestReported(t *testing.T) {
	var r reportedLeader
	for i, tt := range []struct{ node, term, want uint64 }{
		{1, 5, 1},
		{2, 6, 2},
		{1, 5, 2}, // by one that stood still
		{2, 6, 2},
		{1, 7, 1}, // it leads again
	} {
		r.note(api.LeaderResult{Node: tt.node, Term: tt.term})
		if node, _ := r.Get(); node != tt.want {
			t.Errorf("%d: node %d leads, want %d", i, node, tt.want)
		}
	}
}
