package replica

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/platform/platformtest"
)

func TestTimeline(t *testing.T) {
	var line timeline
	reach := func(milestone int, last uint64, at int64) { line.reach(milestone, []raftpb.Entry{{Index: last}}, at) }
	reach(entryAccepted, 2, 10)
	reach(entryAccepted, 4, 20)
	reach(entryFlushed, 2, 30)
	reach(entryCommitted, 1, 70)
	reach(entryCommitted, 4, 80)
	reach(entryFlushed, 4, 90)

	for index, want := range map[uint64]Stages{1: {20, 40, 30}, 2: {20, 50, 20}, 3: {60, 0, 20}, 5: {}} {
		if got := line.stages(index, 100); got != want {
			t.Errorf("entry %d: %+v, want %+v", index, got, want)
		}
	}

	line.forget(3)
	if len(line.marks[entryAccepted]) != 1 || line.stages(4, 100) != (Stages{60, 0, 20}) {
		t.Errorf("after entry 3 was applied the marks are %v, want only those of entry 4", line.marks)
	}
}

// TestStagesBlameFollowers holds up the followers' disks after the leader has flushed an entry.
func TestStagesBlameFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gates := map[uint64]gate{1: make(gate, 1), 2: make(gate, 1), 3: make(gate, 1)}
		var leader atomic.Pointer[Replica]
		var got atomic.Pointer[Stages]
		group := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID
			applied := cfg.Applied
			cfg.Log = hangingLog{cfg.Log, gates[id.Node()]}
			cfg.Applied = func(index uint64, entry, reply []byte, more bool) {
				if replica := leader.Load(); replica != nil && replica.cfg.ID == id {
					got.Store(new(replica.Stages(index)))
				}
				applied(index, entry, reply, more)
			}
		})

		node := group.mustDo(group.leader(), 100)
		group.agree()
		leader.Store(node.replica)
		followers := func(do func(gate)) {
			for id := range gates {
				if id != node.id {
					do(gates[id])
				}
			}
		}

		followers(gate.Lock)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- node.do(ctx, 100) }()
		const hang = 20 * time.Millisecond
		time.Sleep(hang)
		followers(gate.Unlock)

		if err := <-done; err != nil {
			t.Fatal(err)
		}
		want := Stages{Replication: hang + platformtest.Normal.Delay}
		if stages := got.Load(); *stages != want {
			t.Errorf("the stages are %+v, want %+v", *stages, want)
		}
	})
}
