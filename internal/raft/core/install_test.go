package core

import (
	"slices"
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

// A member acknowledges entries right after a snapshot, but tells of the data that it must still
// fetch only in response to a later heartbeat.
func TestMemberIsIncompleteFromTheEndOfItsSnapshot(t *testing.T) {
	for seed := range uint64(10) {
		group := calm(t, seed, 3)
		leader := group.leader()
		group.work(time.Second)
		leader.checkpoint()

		joiner := group.joiner()
		joiner.fetchesAfterInstall = true
		group.want = []uint64{1, 2, 3, joiner.id}
		seemsComplete := func() bool {
			return slices.ContainsFunc(leader.core.Status(leader.clock()).Peers, func(peer PeerStatus) bool {
				return uint64(peer.ID) == joiner.id && peer.InSync && !peer.Snapshot && !peer.Incomplete
			})
		}

		for range 5000 {
			group.run(time.Millisecond)
			if seemsComplete() {
				t.Fatalf("seed %d: the member counts as complete before it has fetched its data", seed)
			}
		}
		if !joiner.fetching {
			t.Fatalf("seed %d: the member has installed no snapshot", seed)
		}

		joiner.fetching = false
		if !group.until(5*time.Second, seemsComplete) {
			t.Fatalf("seed %d: the member counts as incomplete although it has its data", seed)
		}
	}
}
