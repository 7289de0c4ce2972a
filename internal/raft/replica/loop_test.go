package replica

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
)

func TestFollowersApplyInBulk(t *testing.T) {
	small := []raftpb.Entry{{Data: []byte("x")}}
	for _, tt := range []struct {
		name      string
		follower  bool
		appending int64
		entries   []raftpb.Entry
		woken     bool
	}{
		{"more is coming", true, 1, small, false},
		{"the last one", true, 0, small, true},
		{"a leader", false, 1, small, true},
		{"many", true, 1, slices.Repeat(small, applyBatchEntries), true},
		{"large", true, 1, []raftpb.Entry{{Data: make([]byte, 1<<20)}}, true},
		{"members change", true, 1, []raftpb.Entry{{Type: raftpb.EntryConfChangeV2}}, true},
	} {
		replica := new(Replica)
		replica.applies.init()
		replica.pendingAppends.Store(tt.appending)

		replica.putApplies([]core.ApplyWork{{Entries: tt.entries}}, tt.follower)
		if woken := len(replica.applies.wake) > 0; woken != tt.woken {
			t.Errorf("%s: the worker is woken: %v, want %v", tt.name, woken, tt.woken)
		}

		replica.wakeApplies()
		if len(replica.applies.wake) == 0 {
			t.Errorf("%s: a tick does not wake the worker", tt.name)
		}
	}
}
