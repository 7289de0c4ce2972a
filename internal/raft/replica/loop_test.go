package replica

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

func TestFollowersApplyInBulk(t *testing.T) {
	small := []raftpb.Entry{{Data: []byte("x")}}
	for _, tt := range []struct {
		name      string
		role      raft.StateType
		appending int64
		entries   []raftpb.Entry
		woken     bool
	}{
		{"more is coming", raft.StateFollower, 1, small, false},
		{"the last one", raft.StateFollower, 0, small, true},
		{"a leader", raft.StateLeader, 1, small, true},
		{"many", raft.StateFollower, 1, slices.Repeat(small, applyBulk), true},
		{"large", raft.StateFollower, 1, []raftpb.Entry{{Data: make([]byte, 1<<20)}}, true},
		{"members change", raft.StateFollower, 1, []raftpb.Entry{{Type: raftpb.EntryConfChangeV2}}, true},
	} {
		r := &Replica{core: &Core{state: state{role: tt.role}}}
		r.applies.init()
		r.appending.Store(tt.appending)
		r.putApplies([]ApplyWork{{Entries: tt.entries}})
		if woken := len(r.applies.wake) > 0; woken != tt.woken {
			t.Errorf("%s: the worker is woken: %v", tt.name, woken)
		}
		if r.wakeApplies(); len(r.applies.wake) == 0 {
			t.Errorf("%s: a tick does not wake the worker", tt.name)
		}
	}
}
