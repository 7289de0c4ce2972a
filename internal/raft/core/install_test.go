package core

import (
	"testing"
	"time"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
)

func TestKeepFrom(t *testing.T) {
	group := calm(t, 1, 3)
	group.mustPropose()
	group.run(200 * time.Millisecond)

	leader := group.leader()
	laggard := leader.id%3 + 1
	group.cutLink(leader.id, laggard)
	for range 10 {
		group.mustPropose()
	}
	group.run(100 * time.Millisecond)

	core := leader.core
	next := core.rawNode.Status().Progress[laggard].Match + 1
	index := core.applied
	for _, tt := range []struct {
		name             string
		silent, sending  bool
		limit, hardLimit uint64
		want             uint64
	}{
		{"silent within the limit", true, false, next, next, next},
		{"silent beyond the limit", true, false, next + 1, next, index + 1},
		{"responding within the hard limit", false, false, next + 5, next, next},
		{"responding beyond the hard limit", false, false, next + 5, next + 1, index + 1},
		{"receiving within the hard limit", true, true, next + 5, next - 1, next},
		{"receiving beyond the hard limit", true, true, next + 5, next + 2, next + 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			core.peer(laggard).lastSeen = core.now
			if tt.silent {
				core.peer(laggard).lastSeen -= int64(silentAfter)
			}
			clear(core.install.sends)
			if tt.sending {
				core.install.sends[laggard] = next - 1
			}

			if got := core.KeepFrom(index, tt.limit, tt.hardLimit); got != tt.want {
				t.Errorf("KeepFrom = %d, want %d", got, tt.want)
			}
		})
	}
}

// TestStartDuringInstallAfterTruncation restarts a member whose log has dropped more than its saved
// commit index covers, and whose state machine no longer knows what it had applied.
func TestStartDuringInstallAfterTruncation(t *testing.T) {
	group := calm(t, 1, 3)
	group.work(time.Second)
	node := group.nodes[group.leader().id%3]
	node.checkpoint()
	node.crash()

	node.log.State.Commit = node.log.FirstIndex() - 2
	node.meta.Saved.Installing = &durable.SnapshotMeta{Index: node.log.LastIndex(), Term: 1}
	node.sm = durabletest.NewToySM()
	group.settle()
}
