package volumeserver

import (
	"slices"
	"testing"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// TestWithSpace checks which members a group has while new members have no space.
func TestWithSpace(t *testing.T) {
	const witness = 4 | durable.WitnessBit
	ids := func(members ...transport.MemberID) []transport.MemberID { return members }
	tests := []struct{ have, want, lacking, fit []transport.MemberID }{
		{ids(1, 2), ids(1, 2, 3), nil, ids(1, 2, 3)},
		{ids(1, 2), ids(1, 2, 3), ids(3), ids(1, 2)},
		{ids(1, 2, 3), ids(1, 2, 4), ids(4), ids(1, 2, 3)},
		{ids(1, 2, 3), ids(1, 4, 5), ids(4), ids(1, 2, 3, 5)},
		{ids(1), ids(1, 2, witness), ids(2), ids(1)},
		{ids(1, 2, witness), ids(1, 2, 3), ids(3), ids(1, 2, witness)},
	}

	for _, tt := range tests {
		if got := withSpace(tt.have, tt.want, tt.lacking); !slices.Equal(got, tt.fit) {
			t.Errorf("from %v to %v without %v: %v, want %v", tt.have, tt.want, tt.lacking, got, tt.fit)
		}
	}
}
