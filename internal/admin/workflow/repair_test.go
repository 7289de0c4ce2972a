package workflow

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestWrongCopies(t *testing.T) {
	copies := func(digests ...string) api.CheckResult {
		result := api.CheckResult{Volume: "v"}
		for i, d := range digests {
			result.Replicas = append(result.Replicas, api.ReplicaDigest{Node: string(rune('a' + i)), Digest: d})
		}
		return result
	}

	// The replicas without a digest are damaged.
	damaged := func(digests ...string) api.CheckResult {
		result := copies(digests...)
		for i := range result.Replicas {
			result.Replicas[i].Damaged = result.Replicas[i].Digest == ""
		}
		return result
	}
	missing := copies("1", "2", "")
	missing.Missing = []string{"c"}

	for _, tt := range []struct {
		name  string
		res   api.CheckResult
		named string
		want  []string
		err   string
	}{
		{
			"one of three",
			copies("1", "2", "1"),
			"",
			nil,
			"copies of a and c / b differ, and nothing proves which is right",
		},
		{"one of three, named", copies("1", "2", "1"), "b", []string{"b"}, ""},
		{"two copies", copies("1", "2"), "", nil, "nothing proves which is right"},
		{"all of three", copies("1", "2", "3"), "", nil, "nothing proves which is right"},
		{"one of three damaged", damaged("1", "", "1"), "", []string{"b"}, ""},
		{"one of two damaged", damaged("", "1"), "", []string{"a"}, ""},
		{
			"one of three damaged, and the others differ",
			damaged("1", "", "2"),
			"",
			nil,
			"nothing proves which is right",
		},
		{
			"one of five damaged, and one differs",
			damaged("1", "", "2", "1", "1"),
			"",
			nil,
			"copies of a, d and e / c differ",
		},
		{"two copies, one named", copies("1", "2"), "a", []string{"a"}, ""},
		{"a unknown node is named", copies("1", "2"), "z", nil, "node z has no copy"},
		{"one is missing", missing, "", nil, "no digest from c"},
		{"one is missing, and named", missing, "c", []string{"c"}, ""},
		{"one is missing, another is named", missing, "a", nil, "no digest from c"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := wrongCopies(tt.res, tt.named)
			wrongReason := err != nil && !strings.Contains(err.Error(), tt.err)
			if !slices.Equal(got, tt.want) || (err == nil) != (tt.err == "") || wrongReason {
				t.Errorf("wrongCopies: got %v, %v; want %v and the error %q", got, err, tt.want, tt.err)
			}
		})
	}
}

// rebuilder is a cluster whose volume v is led by node a, which has a wrong copy. A rebuild takes
// several status queries, and the first still shows the old copy as in sync.
type rebuilder struct {
	fakeCluster
	steps   []string
	leader  string
	queries int // since the rebuild started
}

const rebuildQueries = 5

// onLeader answers a move or a check of the volume, and records it as a step.
func (r *rebuilder) onLeader(_ context.Context, _ *api.Operation, _ string, options, result any) error {
	if move, ok := options.(api.MoveRequest); ok {
		r.steps = append(r.steps, "move to "+move.To)
		r.leader = move.To
		return nil
	}

	r.steps = append(r.steps, "check")
	*result.(*api.CheckResult) = api.CheckResult{
		Volume:   "v",
		Equal:    r.queries >= rebuildQueries,
		Replicas: []api.ReplicaDigest{{Node: "a", Digest: "1"}, {Node: "b", Digest: "2"}},
	}
	return nil
}

func (r *rebuilder) Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	r.steps = append(r.steps, "rebuild "+cmd.RebuildCopy.Node)
	return r.fakeCluster.Do(ctx, by, cmd)
}

func (r *rebuilder) Status(context.Context, bool) api.Status {
	// Queries count only once the command to rebuild has been received.
	r.queries += len(r.done)

	inSync := r.queries <= 1 || r.queries >= rebuildQueries
	replicas := []api.ReplicaStatus{{Node: "a", Active: true, InSync: inSync}}
	return api.Status{Volumes: []api.VolumeStatus{{Name: "v", Leader: r.leader, Replicas: replicas}}}
}

// TestRepair checks that a repair needs to be told which copy is wrong, never rebuilds from that
// copy, and compares again only after the rebuild.
func TestRepair(t *testing.T) {
	r := &rebuilder{leader: "a"}
	r.state.Volumes = []cluster.Volume{{Spec: config.NewVolume("v")}}
	replicas := Replicas{Env{Cluster: r, OnLeader: r.onLeader}}

	_, err := replicas.Repair(t.Context(), "v", api.RepairRequest{})
	if refusal, ok := errors.AsType[*api.Error](err); !ok || refusal.Check == nil {
		t.Errorf("Repair that names no wrong copy: got %v, want a refusal with the check's result", err)
	}

	result, err := replicas.Repair(t.Context(), "v", api.RepairRequest{Wrong: "a"})
	want := []string{"check", "check", "move to b", "rebuild a", "check"}
	if err != nil || !result.Check.Equal || !slices.Equal(r.steps, want) {
		t.Errorf("Repair: got %+v, %v after the steps %q; want equal copies after %q", result, err, r.steps, want)
	}
}
