package core

import (
	"slices"
	"testing"
	"time"
)

// A voter that is being sent a snapshot is no substitute for one that has all data. It must not
// keep a dead voter in the group either, because the snapshot may never end.
func TestShrinkDuringSnapshot(t *testing.T) {
	group := calm(t, 24, 3)
	leader := group.leader()
	leaver := group.nodes[leader.id%3]
	receiver := group.nodes[(leader.id+1)%3]
	leader.core.install.sends[receiver.id] = leader.core.applied

	if to, err := leader.core.handover.successor(receiver.id, 0); err == nil {
		t.Errorf("the successor is %d, want none that is receiving a snapshot", to)
	}

	group.want = []uint64{min(leader.id, receiver.id), max(leader.id, receiver.id)}
	group.run(5 * time.Second)
	if !slices.Contains(leader.core.conf.Voters, leaver.id) {
		t.Fatal("a complete voter was removed, want it to stay while another receives a snapshot")
	}

	receiver.fetching = true // as it reports during an installation
	leaver.crash()
	group.changeTo(group.want...)
}

func TestFailedSnapshotMayHaveBeenInstalled(t *testing.T) {
	group := calm(t, 24, 3)
	leader := group.leader()
	receiver := leader.id%3 + 1

	leader.core.SnapshotDone(leader.clock(), receiver, false /* ok */)
	if leader.core.install.countComplete(receiver) != 0 {
		t.Error("the member counts as complete, want that only after its next report")
	}

	group.run(time.Second)
	if leader.core.install.countComplete(receiver) != 1 {
		t.Error("the member counts as incomplete, want its report to end that")
	}
}

func TestNewLeaderAssumesNoCopyComplete(t *testing.T) {
	for seed := range uint64(10) {
		group := calm(t, seed, 3)
		former := group.leader()
		next := group.nodes[former.id%3]
		fetcher := group.nodes[(former.id+1)%3]
		fetcher.fetching = true
		former.crash()

		for range 20_000 {
			group.run(50 * time.Microsecond)
			if next.core.isLeader() && next.core.install.countComplete(fetcher.id) != 0 {
				t.Fatalf("seed %d: a member that fetches data counts as complete, want incomplete", seed)
			}
		}
	}
}
