package volumeserver

import (
	"slices"
	"testing"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// TestWithSpace checks which members a group has while new members have no space.
func TestWithSpace(t *testing.T) {
	const w = 4 | durable.WitnessBit
	tests := []struct{ have, want, lacking, fit []transport.MemberID }{
		{[]transport.MemberID{1, 2}, []transport.MemberID{1, 2, 3}, nil, []transport.MemberID{1, 2, 3}},
		{[]transport.MemberID{1, 2}, []transport.MemberID{1, 2, 3}, []transport.MemberID{3}, []transport.MemberID{1, 2}},
		{[]transport.MemberID{1, 2, 3}, []transport.MemberID{1, 2, 4}, []transport.MemberID{4}, []transport.MemberID{1, 2, 3}},
		{[]transport.MemberID{1, 2, 3}, []transport.MemberID{1, 4, 5}, []transport.MemberID{4}, []transport.MemberID{1, 2, 3, 5}},
		{[]transport.MemberID{1}, []transport.MemberID{1, 2, w}, []transport.MemberID{2}, []transport.MemberID{1}},
		{[]transport.MemberID{1, 2, w}, []transport.MemberID{1, 2, 3}, []transport.MemberID{3}, []transport.MemberID{1, 2, w}},
	}
	for _, tt := range tests {
		if got := withSpace(tt.have, tt.want, tt.lacking); !slices.Equal(got, tt.fit) {
			t.Errorf("from %v to %v without %v: %v, want %v", tt.have, tt.want, tt.lacking, got, tt.fit)
		}
	}
}
