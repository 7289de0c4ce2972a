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
		group := newSim(t, 1, 2)
		group.settle()
		cfg := group.byID[1].core.cfg
		cfg.Meta = &durable.Meta{Conf: durable.ConfState{Voters: []uint64{1}, Learners: []uint64{2}, Alone: true}}
		cfg.Invalid = invalid
		c, err := New(group.now, cfg)
		if err != nil {
			t.Fatal(err)
		}

		var msg raftpb.Message
		msg.Type = raftpb.MsgHeartbeat
		if got := c.PairStatus(group.now).State; got != want || c.pair.ignores(&msg) == invalid || c.mayLead() {
			t.Errorf("invalid: %v; its state is %v, it shuns the other: %v, it may lead: %v; want %v, %v and false",
				invalid, got, c.pair.ignores(&msg), c.mayLead(), want, !invalid)
		}

		if err := c.BeginInstall(group.now, 2, 100, 1000); (err == nil) != invalid {
			t.Errorf("invalid: %v; BeginInstall returned %v, want success exactly if the state is invalid",
				invalid, err)
		}
	}
}
