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
