//go:build invariants

package core

import (
	"strings"
	"testing"

	"holdfast/internal/base/invariants"
)

func TestAssertionsFire(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(leader *Core)
		want    string
	}{
		{
			name:    "lease too long",
			corrupt: func(leader *Core) { leader.lease.end++ },
			want:    "promises of only",
		},
		{
			name:    "lease of former voters",
			corrupt: func(leader *Core) { leader.conf.VotersOutgoing = []uint64{7, 8, 9} },
			want:    "promises of only 0",
		},
		{
			name:    "lease of another term",
			corrupt: func(leader *Core) { leader.state.term-- },
			want:    "but Raft is in",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, leader := ledSim(t, 3)

			test.corrupt(leader.core)
			got := invariants.Catch(func() { leader.core.Take() })
			if !strings.Contains(string(got), test.want) {
				t.Errorf("the violation is %q, want one with %q", got, test.want)
			}
		})
	}
}

func TestBrokenPromiseIsAViolation(t *testing.T) {
	group, _ := ledSim(t, 3)

	got := invariants.Catch(group.follower().core.election.campaign)
	if want := "despite its promise"; !strings.Contains(string(got), want) {
		t.Errorf("the violation is %q, want one with %q", got, want)
	}
}
