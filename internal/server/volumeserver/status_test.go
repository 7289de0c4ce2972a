package volumeserver

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
)

// TestReceivingReplicaDoesNotCount has members whose logs keep up while they receive a copy.
func TestReceivingReplicaDoesNotCount(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		for _, incomplete := range []bool{false, true} {
			p := core.PeerStatus{Active: true, InSync: true, Snapshot: snapshot, Incomplete: incomplete}
			p.Complete = !snapshot && !incomplete
			r := new(Server).replicaStatus(new(cluster.State), &p, new(api.VolumeStatus))
			if receives := snapshot || incomplete; r.Counts() == receives || r.FullCopy != receives {
				t.Errorf("snapshot %t, incomplete %t: got %+v, want FullCopy %t and Counts() %t",
					snapshot, incomplete, r, receives, !receives)
			}
		}
	}
}

// The leader's record of a witness's log outlasts that log.
func TestWitnessWithoutLogIsNotDependable(t *testing.T) {
	for _, tt := range []struct {
		name              string
		blank, recovering bool
		want              bool
	}{
		{name: "healthy", want: true},
		{name: "blank", blank: true},
		{name: "recovering", recovering: true},
	} {
		peer := core.PeerStatus{Witness: true, Active: true, InSync: true, Blank: tt.blank, Recovering: tt.recovering}
		replica := new(Server).replicaStatus(new(cluster.State), &peer, new(api.VolumeStatus))
		if replica.Dependable() != tt.want || replica.Incomplete == tt.want {
			t.Errorf("%s: got %+v, want it dependable and complete: %t", tt.name, replica, tt.want)
		}
	}
}
