package volumeserver

import (
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
)

func TestSnapshotOutdatesVerification(t *testing.T) {
	var rc reconciler
	vol := &cluster.Volume{}
	vol.Members = []uint64{2}
	complete := &core.Status{Peers: []core.PeerStatus{{ID: 2, Active: true, Complete: true}}}
	receiving := &core.Status{Peers: []core.PeerStatus{{ID: 2, Active: true, Snapshot: true}}}

	var current retirement
	current.verified.Store(true)
	if rc.isOutdated(&current, vol, receiving) {
		t.Error("a snapshot holds up the removal of a lost copy, want it to go on")
	}

	current.passed.Store(true)
	if rc.isOutdated(&current, vol, complete) {
		t.Error("the check of a complete copy is outdated, want it to hold")
	}
	if !rc.isOutdated(&current, vol, receiving) {
		t.Error("the check holds during a snapshot, want it to be repeated")
	}
}
