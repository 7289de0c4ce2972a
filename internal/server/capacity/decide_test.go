package capacity

import (
	"testing"

	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

func TestDecide(t *testing.T) {
	const at = 1 << 30 // the leader's position in the log
	roomy := peerreport.Space{Free: 900, Total: 1000, Reserve: 100, Ceiling: 850, LogEnd: at + 9}
	full := peerreport.Space{Free: 90, Total: 1000, Reserve: 100, Below: true, Ceiling: 40, LogEnd: at + 1}
	exhausted, behind := full, roomy
	exhausted.Exhausted = true
	behind.LogEnd = 5
	peer := func(s peerreport.Space, inSync bool) core.PeerStatus {
		return core.PeerStatus{Active: true, InSync: inSync, Report: (&peerreport.Report{Space: s}).Encode()}
	}
	down := peer(full, false)
	learner := peer(full, true)
	down.Active = false
	learner.Learner = true
	for _, tt := range []struct {
		name            string
		b, c            core.PeerStatus
		full, exhausted bool
		end             uint64
	}{
		{"one is full", peer(roomy, true), peer(full, true), true, false, at + 1},
		{"one is full and slow", peer(roomy, true), peer(full, false), true, false, at + 1},
		{"one is far behind", peer(roomy, true), peer(behind, false), false, false, at + 9},
		{"one is down", peer(roomy, true), down, false, false, at + 9},
		{"one has no vote", peer(roomy, true), learner, false, false, at + 9},
		{"one is exhausted", peer(roomy, true), peer(exhausted, true), true, false, at + 9},
		{"one is exhausted and has fallen behind", peer(roomy, true), peer(exhausted, false), false, false, at + 9},
		{"the majority needs the exhausted one", down, peer(exhausted, false), true, true, at + 9},
	} {
		v := Decide(NodeSpace{Space: roomy}, volume.Footprint{Used: 50, Logged: at}, &core.Status{Peers: []core.PeerStatus{tt.b, tt.c}})
		if v.Full != tt.full || v.Exhausted != tt.exhausted || v.LogEnd != tt.end || (len(v.Short) > 0) != tt.full || (v.Available() == 800) == tt.full {
			t.Errorf("%s: %+v", tt.name, v)
		}
	}
}
