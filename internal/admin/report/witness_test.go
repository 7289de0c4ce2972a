package report

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// TestWitnessStatusIsNotBelieved has a witness claim to lead everything and blame a data node.
func TestWitnessStatusIsNotBelieved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const witnessID = 3 | durable.WitnessBit
		leader := core.RoleLeader.String()
		own := api.Fault{Kind: api.FaultFilesGone, Node: "w"}
		blame := api.Fault{Kind: api.FaultFilesGone, Node: "a"}

		lie := api.Status{
			Node: "a", Release: "1.0", ClusterLeader: "w", Quorum: api.Quorum{Role: leader, Serving: true, Term: 99},
			Groups: []api.GroupStatus{{Name: "forged"}},
			Nodes: []api.NodeStatus{
				{ID: 1, Faults: []api.Fault{blame}},
				{ID: witnessID, Faults: []api.Fault{own, blame}},
			},
			Volumes: []api.VolumeStatus{{
				ID:       1,
				Role:     leader,
				Leader:   "w",
				Term:     99,
				Serving:  true,
				Safety:   api.SafetyFull,
				Replicas: []api.ReplicaStatus{{Node: "w", InSync: true}},
				Faults:   []api.Fault{own, blame, {Kind: api.FaultAhead, Node: "w"}},
			}},
		}

		ctx := platformtest.Local(t)
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if err := json.NewEncoder(w).Encode(lie); err != nil {
				t.Error(err)
			}
		})
		server := httptest.Server{
			Listener: platformtest.Listen(ctx, t, "127.0.0.1:0"),
			Config:   &http.Server{Handler: handler},
		}
		server.Start()
		defer server.Close()

		asker := Asker{Self: 1, Now: time.Now, Client: func(uint64, string) (*peerapi.Client, error) {
			return peerapi.NewRemoteClient("w", "", func(ctx context.Context) (net.Conn, error) {
				return platform.Dial(ctx, "tcp", server.Listener.Addr().String())
			}), nil
		}}
		state := &cluster.State{Nodes: []cluster.Node{{Number: 1, Name: "a"}, {Number: witnessID, Name: "w"}}}
		answers := asker.Ask(ctx, state, false /* brief */)
		status := api.Status{
			ID:      1,
			Nodes:   []api.NodeStatus{{ID: 1, Name: "a"}, {ID: witnessID, Name: "w"}},
			Volumes: []api.VolumeStatus{{ID: 1, Safety: api.SafetyDown}},
		}
		answers.Merge(&status)

		clusterLed := status.ClusterLeader != "" || status.Quorum.Serving
		if clusterLed || len(status.Groups) > 0 || len(status.Nodes[0].Faults) > 0 {
			t.Errorf("the cluster: got %+v, want no leader, quorum, groups or faults of node a", status)
		}

		volume := status.Volumes[0]
		down := volume.Leader == "" && !volume.Serving && volume.Safety == api.SafetyDown
		if !down || len(volume.Replicas) > 0 || !reflect.DeepEqual(volume.Faults, []api.Fault{own}) {
			t.Errorf("the volume: got %+v, want it down, without leader or replicas, and only the fault %+v",
				volume, own)
		}

		node := status.Nodes[1]
		if node.State != api.NodeAnswers || node.Release != "1.0" || !reflect.DeepEqual(node.Faults, []api.Fault{own}) {
			t.Errorf("the witness: got %+v, want it answering, with release 1.0 and only the fault %+v", node, own)
		}
	})
}

func TestWitnessFaultsAreBounded(t *testing.T) {
	state := &cluster.State{Nodes: []cluster.Node{{Number: 1, Name: "a"}}}
	slow := func(detail string) api.Fault { return api.Fault{Kind: api.FaultDiskSlow, Node: "w", Detail: detail} }

	for name, tc := range map[string]struct{ said, want []api.Fault }{
		"advice about a data node": {said: []api.Fault{{Kind: api.FaultPairStuck, Node: "w", Peer: "a"}}},
		"an invented peer":         {said: []api.Fault{{Kind: api.FaultNoLink, Node: "w", Peer: "$(id)"}}},
		"a terminal's escape":      {[]api.Fault{slow("\x1b[2J")}, []api.Fault{slow("?[2J")}},
		"a long text": {
			[]api.Fault{slow(strings.Repeat("x", 1<<20))}, []api.Fault{slow(strings.Repeat("x", maxWitnessRunes))},
		},
		"many faults": {
			slices.Repeat([]api.Fault{slow("")}, 1000), slices.Repeat([]api.Fault{slow("")}, maxWitnessFaults),
		},
	} {
		if got := witnessFaults(state, "w", tc.said, witnessNodeFaults); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %.100v, want %.100v", name, got, tc.want)
		}
	}
}
