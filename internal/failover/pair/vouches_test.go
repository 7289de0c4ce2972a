package pair

import (
	"testing"

	"holdfast/internal/raft/replica"
)

// unchanging is a member that only tells how it is.
type unchanging struct {
	Member
	status replica.PairStatus
}

func (m unchanging) PairStatus() replica.PairStatus { return m.status }

// TestVouches: a node that stops owes the other a voucher, also if it has got none itself yet.
func TestVouches(t *testing.T) {
	for status, want := range map[replica.PairStatus]bool{
		{State: replica.PairReady}:                                      false,
		{State: replica.PairBehind}:                                     false,
		{State: replica.PairBehind, Voucher: replica.Voucher{Index: 1}}: true,
		{State: replica.PairSingle}:                                     true,
	} {
		v := &View{Members: map[uint32]Member{0: unchanging{status: status}}}
		if got := New("a", 0).Status(v).Vouches; got != want {
			t.Errorf("%+v: %v, want %v", status, got, want)
		}
	}
}
