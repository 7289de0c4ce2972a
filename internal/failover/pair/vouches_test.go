package pair

import (
	"testing"

	"holdfast/internal/raft/core"
)

// staticMember is a member that only reports a fixed status.
type staticMember struct {
	Member
	status core.PairStatus
}

func (m staticMember) PairStatus() core.PairStatus { return m.status }

// TestVouches checks that a node that is shutting down owes the other node a voucher, even if it
// has not received one yet.
func TestVouches(t *testing.T) {
	for status, want := range map[core.PairStatus]bool{
		{State: core.PairReady}:                                   false,
		{State: core.PairBehind}:                                  false,
		{State: core.PairBehind, Voucher: core.Voucher{Index: 1}}: true,
		{State: core.PairSingle}:                                  true,
	} {
		v := &View{Members: map[uint32]Member{0: staticMember{status: status}}}
		if got := New("a", 0).Status(v).Vouches; got != want {
			t.Errorf("%+v: %v, want %v", status, got, want)
		}
	}
}
