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
		{"digesting", core.PeerStatus{Applied: 60}, peerreport.Report{DigestIndex: 50, Digesting: true}, false, false, false, false},
		{"at a later check", core.PeerStatus{Applied: 60}, peerreport.Report{DigestIndex: 55, Digesting: true}, false, false, false, false},
		{"passed over the mark", core.PeerStatus{Applied: 50}, peerreport.Report{}, false, false, false, true},
		{"silent", core.PeerStatus{SeenNS: 4 * second}, peerreport.Report{}, false, true, true, true},
		{"never heard of", core.PeerStatus{SeenNS: -1}, peerreport.Report{}, false, true, true, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &checker{environment: environment{host: nodesOnly(cluster.Node{Number: 1, Name: "a"}, cluster.Node{Number: 2, Name: "b"}), node: Node{1, "a"}, name: "v"}}
				tt.peer.ID, tt.peer.Report = 2, tt.report.Encode()
				var skipped silentMembers
				res, done := s.compare(own, []core.PeerStatus{tt.peer}, &skipped, checkProgress{})
				if done != tt.done || (done && (res.Equal != tt.equal || (len(res.Missing) == 1) != tt.missing || len(res.Replicas) != 2)) {
					t.Errorf("%+v, done %t", res, done)
				}
				time.Sleep(checkSilence + time.Millisecond)
				res, done = s.compare(own, []core.PeerStatus{tt.peer}, &skipped, checkProgress{})
				if done != tt.doneLater || (done && !tt.done && (res.Equal || len(res.Missing) != 1)) {
					t.Errorf("later: %+v, done %t", res, done)
				}
			})
		})
	}
}

func TestDigests(t *testing.T) {
	var d digests
	d.begin(5)
	if _, ok, err := d.after(4); ok || err != nil {
		t.Errorf("a digest that is under way is there: %v", err)
	}
	d.begin(9)
	d.end(5, volume.Digest{5}, heal.Findings{}, nil) // the newer digest wins
	if _, ok, _ := d.after(4); ok {
		t.Error("an old digest ended a newer one")
	}
	d.end(9, volume.Digest{9}, heal.Findings{}, nil)
	if r, ok, err := d.after(4); !ok || err != nil || r.DigestIndex != 9 || r.Digest != (volume.Digest{9}) {
		t.Errorf("%+v, %t, %v", r, ok, err)
	}
	failed := errors.New("disk")
	d.begin(12)
	d.end(12, volume.Digest{}, heal.Findings{}, failed)
	if _, ok, err := d.after(9); ok || !errors.Is(err, failed) {
		t.Errorf("a digest that failed: %t, %v", ok, err)
	}
	if _, _, err := d.after(12); err != nil {
		t.Errorf("an old failure ends a new check: %v", err)
	}
	d.begin(15)
	d.end(15, volume.Digest{}, heal.Findings{}, fmt.Errorf("digest: %w", store.ErrUnreadable))
	if r, ok, err := d.after(12); !ok || err != nil || r != (peerreport.Report{DigestIndex: 15, Unreadable: true}) {
		t.Errorf("a copy that cannot be read: %+v, %t, %v", r, ok, err)
	}
}

// TestCompareDamagedHere runs a check on a damaged leader that has no successor. The other replicas
// are compared with each other.
func TestCompareDamagedHere(t *testing.T) {
	s := &checker{environment: environment{host: nodesOnly(cluster.Node{Number: 1, Name: "a"}, cluster.Node{Number: 2, Name: "b"}, cluster.Node{Number: 3, Name: "c"}), node: Node{1, "a"}, name: "v"}}
	good := peerreport.Report{DigestIndex: 50, Digest: volume.Digest{7}}
	bad := peerreport.Report{DigestIndex: 50, Digest: volume.Digest{8}}
	for _, third := range []peerreport.Report{good, bad} {
		var skipped silentMembers
		res, done := s.compare(peerreport.Report{DigestIndex: 50, Unreadable: true},
			[]core.PeerStatus{{ID: 2, Report: good.Encode()}, {ID: 3, Report: third.Encode()}}, &skipped, checkProgress{})
		if !done || res.Equal || len(res.Missing) != 0 || len(res.Replicas) != 3 || !res.Replicas[0].Damaged || res.Replicas[0].Digest != "" {
			t.Errorf("%+v, done %t", res, done)
		}
		if same := res.Replicas[1].Digest == res.Replicas[2].Digest; same != (third == good) {
			t.Errorf("%+v", res.Replicas)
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
