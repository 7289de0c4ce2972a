package pair

import (
	"testing"

	"holdfast/internal/raft/replica"
)

// staticMember is a member that only reports a fixed status.
type staticMember struct {
	Member
	status replica.PairStatus
}

func (m staticMember) PairStatus() replica.PairStatus { return m.status }

// TestVouches checks that a node that is shutting down owes the other node a voucher, even if it
// has not received one yet.
func TestVouches(t *testing.T) {
	for status, want := range map[replica.PairStatus]bool{
		{State: replica.PairReady}:                                      false,
		{State: replica.PairBehind}:                                     false,
		{State: replica.PairBehind, Voucher: replica.Voucher{Index: 1}}: true,
		{State: replica.PairSingle}:                                     true,
	} {
		v := &View{Members: map[uint32]Member{0: staticMember{status: status}}}
		if got := New("a", 0).Status(v).Vouches; got != want {
			t.Errorf("%+v: %v, want %v", status, got, want)
		}
	}
}
