package workflow

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// fakeCluster records the commands that it receives.
type fakeCluster struct {
	status api.Status
	state  cluster.State
	done   []cluster.Command
}

func (f *fakeCluster) Status(context.Context, bool) api.Status { return f.status }

func (f *fakeCluster) State(context.Context) (*cluster.State, error) { return &f.state, nil }

func (f *fakeCluster) Do(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	f.done = append(f.done, cmd)
	return cluster.Result{}, nil
}

func (*fakeCluster) ConfirmOff(string) (api.OffResult, error) { return api.OffResult{}, api.ErrNoPair }

// TestConfirmOff checks that a confirmation releases the groups of that node and no others.
func TestConfirmOff(t *testing.T) {
	fake := &fakeCluster{
		state: cluster.State{
			Nodes: []cluster.Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}, {Number: 3, Name: "c"}},
		},
	}
	for i, name := range []string{"web", "db", "mail"} {
		fake.state.Failover = append(fake.state.Failover, cluster.FailoverGroup{
			Spec:   config.NewGroup(name),
			Holder: uint64(1 + i%2),
			Epoch:  uint64(7 + i),
		})
	}
	nodes := Nodes{Env: Env{Cluster: fake}, Pair: fake}

	if _, err := nodes.ConfirmOff(t.Context(), "c", api.None{}); err == nil {
		t.Error("ConfirmOff of a node without groups succeeded, want an error")
	}

	result, err := nodes.ConfirmOff(t.Context(), "a", api.None{})
	if err != nil || !slices.Equal(result.Groups, []string{"web", "mail"}) {
		t.Errorf("ConfirmOff of node a: got %+v, %v; want the groups web and mail", result, err)
	}
	if len(fake.done) != 2 || fake.done[1].GroupEnded.Epoch != 9 {
		t.Errorf("got the commands %+v, want two, of which the second ends epoch 9", fake.done)
	}

	// After `recover`, a removed node is known only by its number.
	fake.state.Nodes = fake.state.Nodes[:1]
	result, err = nodes.ConfirmOff(t.Context(), "2", api.None{})
	if err != nil || !slices.Equal(result.Groups, []string{"db"}) {
		t.Errorf("ConfirmOff of a removed node: got %+v, %v; want the group db", result, err)
	}
}

// TestUpdateWithStaleBase checks that an update that was computed from an older revision is refused
// even if its result equals the current configuration, as with two concurrent relative resizes.
func TestUpdateWithStaleBase(t *testing.T) {
	var spec config.VolumeSpec
	const text = `{"name": "v", "address": {"kind": "ip", "ip": "10.0.0.50/24"}}`
	if err := json.Unmarshal([]byte(text), &spec); err != nil {
		t.Fatal(err)
	}
	fake := &fakeCluster{state: cluster.State{Revision: 8, Volumes: []cluster.Volume{{Spec: spec}}}}

	_, err := Volumes{Env: Env{Cluster: fake}}.Update(t.Context(), "v", api.VolumeRequest{Base: 7, Spec: spec})
	if apiserver.StatusOf(err) != http.StatusPreconditionFailed {
		t.Errorf("Update with a stale base: got %v, want status 412", err)
	}
}

// TestApplyNeedsConfirmation checks that the node itself refuses a harmful change, even if it is
// forced.
func TestApplyNeedsConfirmation(t *testing.T) {
	fake := &fakeCluster{state: cluster.State{Failover: []cluster.FailoverGroup{{Spec: config.NewGroup("web")}}}}
	volumes := Volumes{Env: Env{Cluster: fake}}

	_, err := volumes.Apply(t.Context(), api.ApplyRequest{Force: true})
	if apiserver.StatusOf(err) != http.StatusBadRequest || len(fake.done) > 0 {
		t.Errorf("without confirmation: got %v and %d commands, want status 400 and none", err, len(fake.done))
	}

	_, err = volumes.Apply(t.Context(), api.ApplyRequest{Confirm: true})
	if err != nil || len(fake.done) != 1 {
		t.Errorf("with confirmation: got %v and %d commands, want success and one", err, len(fake.done))
	}
}

// TestRemovalText checks the description of what a removal is waiting for.
func TestRemovalText(t *testing.T) {
	state := &cluster.State{
		Volumes: []cluster.Volume{{Spec: config.NewVolume("main"), Group: cluster.Group{Members: []uint64{1, 2, 3}}}},
	}
	const stuck = "volume main (no other node may hold it"
	if got := removalText(state, &api.Status{}, 2, "b"); !strings.Contains(got, stuck) {
		t.Errorf("before a move has started: got %q, want it to contain %q", got, stuck)
	}

	state.Volumes[0].Group = cluster.Group{Members: []uint64{1, 3, 4}, Former: []uint64{2}}
	receiving := api.ReplicaStatus{
		Node:      "d",
		Active:    true,
		Learner:   true,
		FullCopy:  true,
		SentBytes: 1 << 30,
		Rate:      100 << 20,
		Remaining: 20,
	}
	status := &api.Status{Volumes: []api.VolumeStatus{{Name: "main", Replicas: []api.ReplicaStatus{receiving}}}}
	want := "moving the copies off node b: volume main: node d is receiving its copy, 1024 MiB so far, " +
		"100 MiB/s, 20 s left"
	if got := removalText(state, status, 2, "b"); got != want {
		t.Errorf("during a move: got %q, want %q", got, want)
	}
}

func TestFinalizeUpgrade(t *testing.T) {
	for _, tt := range []struct {
		name     string
		versions [2]uint32
		live     api.NodeStatus // of the second node, which has reported release 1.1
		want     uint32         // 0 if no command must be sent
		refusal  string
	}{
		{"upgraded", [2]uint32{18, 17}, api.NodeStatus{State: api.NodeAnswers, Release: "1.1"}, 17, ""},
		{"nothing to do", [2]uint32{16, 16}, api.NodeStatus{State: api.NodeAnswers, Release: "1.1"}, 0, ""},
		{"down", [2]uint32{17, 17}, api.NodeStatus{State: api.NodeSilent, Release: "1.1"}, 0, "not responding"},
		{"just downgraded", [2]uint32{17, 17}, api.NodeStatus{State: api.NodeAnswers, Release: "1.0"}, 0, "try again"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.live.ID = 2
			fake := &fakeCluster{
				status: api.Status{Nodes: []api.NodeStatus{{ID: 1, State: api.NodeSelf}, tt.live}},
				state: cluster.State{
					Version: 16,
					Nodes: []cluster.Node{
						{Number: 1, MaxVersion: tt.versions[0]},
						{Number: 2, Release: "1.1", MaxVersion: tt.versions[1]},
					},
				},
			}

			_, err := Nodes{Env: Env{Cluster: fake}, Pair: fake}.FinalizeUpgrade(t.Context(), api.None{})
			var got uint32
			if len(fake.done) > 0 {
				got = fake.done[0].RaiseVersion.To
			}

			wrongReason := err != nil && !strings.Contains(err.Error(), tt.refusal)
			if got != tt.want || (err != nil) != (tt.refusal != "") || wrongReason {
				t.Errorf("raised to %d with the error %v, want %d and %q", got, err, tt.want, tt.refusal)
			}
		})
	}
}
