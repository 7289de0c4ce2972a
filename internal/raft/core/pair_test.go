package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// TestPairHalfInstalled restarts a member whose stored membership dates from when it was alone. If
// it has since started to install the other member's state, it must accept that member's messages,
// or it never catches up.
func TestPairHalfInstalled(t *testing.T) {
	for invalid, want := range map[bool]PairState{false: PairWaits, true: PairBehind} {
		s := newSim(t, 1, 2)
		s.settle()
		cfg := s.byID[1].core.cfg
		cfg.Meta = &durable.Meta{Conf: durable.ConfState{Voters: []uint64{1}, Learners: []uint64{2}, Alone: true}}
		cfg.Invalid = invalid
		c, err := New(s.now, cfg)
		if err != nil {
			t.Fatal(err)
		}
		var m raftpb.Message
		m.Type = raftpb.MsgHeartbeat
		if got := c.PairStatus(s.now).State; got != want || c.pair.ignores(&m) == invalid || c.mayLead() {
			t.Errorf("invalid: %v; its state is %v, it shuns the other: %v, it may lead: %v", invalid, got, c.pair.ignores(&m), c.mayLead())
		}
		if err := c.BeginInstall(s.now, 2, 100, 1000); (err == nil) != invalid {
			t.Errorf("invalid: %v; a snapshot: %v", invalid, err)
		}
	}
}
