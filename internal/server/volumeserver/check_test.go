package volumeserver

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
)

// TestCompare checks when a check finishes, and with what result, for each state that a peer can be
// in.
func TestCompare(t *testing.T) {
	own := peerreport.Report{DigestIndex: 50, Digest: volume.Digest{7}}
	lost, other := own, own
	damaged := peerreport.Report{DigestIndex: 50, Unreadable: true}
	lost.Lost = 4096
	other.Digest = volume.Digest{8}
	second := int64(time.Second)

	for _, tt := range []struct {
		name        string
		peer        core.PeerStatus
		report      peerreport.Report
		equal, done bool
		missing     bool
		// doneLater is set if the check finishes once the peer has been in this state for longer
		// than checkSilence.
		doneLater bool
	}{
		{"same", core.PeerStatus{}, own, true, true, false, true},
		{"differs", core.PeerStatus{}, other, false, true, false, true},
		{"damaged there", core.PeerStatus{}, damaged, false, true, false, true},
		{"data lost there", core.PeerStatus{}, lost, false, true, false, true},
		{"incomplete", core.PeerStatus{Active: true, Incomplete: true}, own, false, true, true, true},
		{"not there yet", core.PeerStatus{Applied: 49}, peerreport.Report{DigestIndex: 3}, false, false, false, false},
		{
			"digesting", core.PeerStatus{Applied: 60}, peerreport.Report{DigestIndex: 50, Digesting: true}, false,
			false, false, false,
		},
		{
			"at a later check", core.PeerStatus{Applied: 60}, peerreport.Report{DigestIndex: 55, Digesting: true},
			false, false, false, false,
		},
		{"passed over the mark", core.PeerStatus{Applied: 50}, peerreport.Report{}, false, false, false, true},
		{"silent", core.PeerStatus{SeenNS: 4 * second}, peerreport.Report{}, false, true, true, true},
		{"never heard of", core.PeerStatus{SeenNS: -1}, peerreport.Report{}, false, true, true, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				host := nodesOnly(cluster.Node{Number: 1, Name: "a"}, cluster.Node{Number: 2, Name: "b"})
				leader := &checker{environment: environment{host: host, node: Node{Number: 1, Name: "a"}, name: "v"}}
				leader.ctx = t.Context()
				tt.peer.ID = 2
				tt.peer.Report = tt.report.Encode()
				var skipped silentMembers

				result, done := leader.compare(own, []core.PeerStatus{tt.peer}, &skipped, checkProgress{})
				if done != tt.done {
					t.Errorf("done is %t, want %t: %+v", done, tt.done, result)
				} else if done {
					if result.Equal != tt.equal || (len(result.Missing) == 1) != tt.missing ||
						len(result.Replicas) != 2 {
						t.Errorf("got %+v; want 2 replicas, equal: %t, one missing: %t", result, tt.equal, tt.missing)
					}
				}

				time.Sleep(checkSilence + time.Millisecond)
				result, done = leader.compare(own, []core.PeerStatus{tt.peer}, &skipped, checkProgress{})
				if done != tt.doneLater {
					t.Errorf("later: done is %t, want %t: %+v", done, tt.doneLater, result)
				}
				gaveUp := done && !tt.done
				if gaveUp && (result.Equal || len(result.Missing) != 1) {
					t.Errorf("later: got %+v, want not equal and one replica missing", result)
				}
			})
		})
	}
}

func TestDigests(t *testing.T) {
	var tracked digests
	tracked.begin(5)
	if _, ok, err := tracked.finishedAfter(4); ok || err != nil {
		t.Errorf("a digest that is under way: got %t, %v; want false, nil", ok, err)
	}

	tracked.begin(9)
	tracked.end(5, volume.Digest{5}, heal.Findings{}, nil) // the newer digest wins
	if _, ok, _ := tracked.finishedAfter(4); ok {
		t.Error("an old digest ended a newer one")
	}

	tracked.end(9, volume.Digest{9}, heal.Findings{}, nil)
	if r, ok, err := tracked.finishedAfter(4); !ok || err != nil || r.DigestIndex != 9 ||
		r.Digest != (volume.Digest{9}) {
		t.Errorf("a finished digest: got %+v, %t, %v; want digest 9 at index 9, true, nil", r, ok, err)
	}

	failed := errors.New("disk")
	tracked.begin(12)
	tracked.end(12, volume.Digest{}, heal.Findings{}, failed)
	if _, ok, err := tracked.finishedAfter(9); ok || !errors.Is(err, failed) {
		t.Errorf("a digest that failed: got %t, %v; want false, %v", ok, err, failed)
	}
	if _, _, err := tracked.finishedAfter(12); err != nil {
		t.Errorf("an old failure ends a new check: %v", err)
	}

	tracked.begin(15)
	tracked.end(15, volume.Digest{}, heal.Findings{}, fmt.Errorf("digest: %w", store.ErrUnreadable))
	if r, ok, err := tracked.finishedAfter(12); !ok || err != nil ||
		r != (peerreport.Report{DigestIndex: 15, Unreadable: true}) {
		t.Errorf("a copy that cannot be read: got %+v, %t, %v; want Unreadable at index 15, true, nil", r, ok, err)
	}
}

// TestCompareDamagedHere runs a check on a damaged leader that has no successor. The other replicas
// are compared with each other.
func TestCompareDamagedHere(t *testing.T) {
	host := nodesOnly(cluster.Node{Number: 1, Name: "a"}, cluster.Node{Number: 2, Name: "b"},
		cluster.Node{Number: 3, Name: "c"})
	leader := &checker{environment: environment{host: host, node: Node{Number: 1, Name: "a"}, name: "v"}}
	own := peerreport.Report{DigestIndex: 50, Unreadable: true}
	good := peerreport.Report{DigestIndex: 50, Digest: volume.Digest{7}}
	bad := peerreport.Report{DigestIndex: 50, Digest: volume.Digest{8}}

	for _, third := range []peerreport.Report{good, bad} {
		var skipped silentMembers
		peers := []core.PeerStatus{{ID: 2, Report: good.Encode()}, {ID: 3, Report: third.Encode()}}
		result, done := leader.compare(own, peers, &skipped, checkProgress{})

		if !done || result.Equal || len(result.Missing) != 0 {
			t.Errorf("got %+v, done %t; want done, not equal and no replica missing", result, done)
		}
		if len(result.Replicas) != 3 || !result.Replicas[0].Damaged || result.Replicas[0].Digest != "" {
			t.Errorf("got the replicas %+v, want 3, the first damaged and without a digest", result.Replicas)
		}
		if same := result.Replicas[1].Digest == result.Replicas[2].Digest; same != (third == good) {
			t.Errorf("got the replicas %+v; want equal digests for b and c: %t", result.Replicas, third == good)
		}
	}
}

// stateHost is a Host that only provides the cluster state.
type stateHost struct {
	Host
	known *cluster.State
}

func (h stateHost) State() *cluster.State { return h.known }

func nodesOnly(nodes ...cluster.Node) Host {
	return stateHost{known: &cluster.State{ID: "c", Nodes: nodes}}
}
