package volumeserver

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
)

// fixedRaft is a raftObserver whose status the test sets.
type fixedRaft struct {
	status core.Status
	news   wait.Changes
}

func (f *fixedRaft) Status() core.Status { return f.status }
func (f *fixedRaft) News() *wait.Changes { return &f.news }

func TestSnapshotWaitsForSpaceAfterLostLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const peer = 2
		full := peerreport.Report{NoSpace: true}
		raft := new(fixedRaft)
		raft.status.Peers = []core.PeerStatus{{ID: peer, Active: true, Report: full.Encode()}}
		space := &peerSpace{replica: raft, kick: func() {}}
		space.fullNodes.record(peer, "full") // a known shortage causes no event

		raft.status.Role = core.RoleFollower
		if err := space.await(t.Context(), peer); !errors.Is(err, capacity.ErrNoSpace) {
			t.Fatalf("as a follower: got %v, want %v", err, capacity.ErrNoSpace)
		}

		raft.status.Role = core.RoleLeader
		ctx, cancel := context.WithTimeout(t.Context(), spaceTimeout/2)
		defer cancel()
		if err := space.await(ctx, peer); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("as the leader again: got %v, want a wait until the context ends", err)
		}
	})
}
