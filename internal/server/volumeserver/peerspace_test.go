package volumeserver

import (
	"slices"
	"testing"

	"holdfast/internal/raft/replica"
)

// TestWithSpace checks which members a group has while new members have no space.
func TestWithSpace(t *testing.T) {
	const w = 4 | replica.WitnessBit
	tests := []struct{ have, want, lacking, fit []replica.MemberID }{
		{[]replica.MemberID{1, 2}, []replica.MemberID{1, 2, 3}, nil, []replica.MemberID{1, 2, 3}},
		{[]replica.MemberID{1, 2}, []replica.MemberID{1, 2, 3}, []replica.MemberID{3}, []replica.MemberID{1, 2}},
		{[]replica.MemberID{1, 2, 3}, []replica.MemberID{1, 2, 4}, []replica.MemberID{4}, []replica.MemberID{1, 2, 3}},
		{[]replica.MemberID{1, 2, 3}, []replica.MemberID{1, 4, 5}, []replica.MemberID{4}, []replica.MemberID{1, 2, 3, 5}},
		{[]replica.MemberID{1}, []replica.MemberID{1, 2, w}, []replica.MemberID{2}, []replica.MemberID{1}},
		{[]replica.MemberID{1, 2, w}, []replica.MemberID{1, 2, 3}, []replica.MemberID{3}, []replica.MemberID{1, 2, w}},
	}
	for _, tt := range tests {
		if got := withSpace(tt.have, tt.want, tt.lacking); !slices.Equal(got, tt.fit) {
			t.Errorf("from %v to %v without %v: %v, want %v", tt.have, tt.want, tt.lacking, got, tt.fit)
		}
	}
}
