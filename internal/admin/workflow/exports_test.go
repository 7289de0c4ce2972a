package workflow

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// destroyer is a cluster whose volume v has a dataset at /data. It answers every command with
// result.
type destroyer struct {
	fakeCluster
	result cluster.Result
	steps  []string
	bases  []uint64 // of the commands
}

func (d *destroyer) Do(_ context.Context, _ string, cmd cluster.Command) (cluster.Result, error) {
	d.bases = append(d.bases, cmd.SetExport.Base)
	return d.result, nil
}

// onLeader lists the dataset, and records the steps of its deletion.
func (d *destroyer) onLeader(_ context.Context, op *api.Operation, _ string, options, result any) error {
	switch op {
	case api.OpDatasets.Operation:
		*result.(*[]api.Dataset) = []api.Dataset{{Path: "/data"}}
	case peerapi.OpAwaitExport.Operation:
		d.steps = append(d.steps, fmt.Sprint("await revision ", options.(peerapi.ExportRevision).Revision))
	case peerapi.OpExec.Operation:
		d.steps = append(d.steps, "delete")
	}
	return nil
}

// TestDestroyExport checks that the files are deleted if, and only if, the export is gone.
func TestDestroyExport(t *testing.T) {
	deletion := []string{"await revision 7", "delete"}
	for _, tt := range []struct {
		name    string
		removal cluster.Result
		want    []string
		wantErr bool
	}{
		{
			name:    "this request removes the export",
			removal: cluster.Result{Revision: 7},
			want:    deletion,
		},
		{
			name:    "another request has removed the export",
			removal: cluster.Result{Revision: 7, Code: cluster.CodeNotFound, Error: "no such export"},
			want:    deletion,
		},
		{
			name:    "the export must stay",
			removal: cluster.Result{Revision: 7, Code: cluster.CodeConflict, Error: "a mirror names it"},
			wantErr: true,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			spec := config.NewVolume("v")
			spec.Exports = []config.Export{config.NewExport("/data")}
			fake := &destroyer{result: tt.removal}
			fake.state = cluster.State{Revision: 6, Volumes: []cluster.Volume{{Spec: spec}}}
			volumes := Volumes{Env: Env{Cluster: fake, OnLeader: fake.onLeader, Record: func(event.Event) {}}}

			_, err := volumes.DeleteExport(t.Context(), "v", api.ExportOptions{Path: "/data", DeleteData: true})
			if (err != nil) != tt.wantErr {
				t.Errorf("DeleteExport: got the error %v, want an error: %t", err, tt.wantErr)
			}
			if !slices.Equal(fake.steps, tt.want) {
				t.Errorf("the leader took the steps %q, want %q", fake.steps, tt.want)
			}
		})
	}
}

// TestStalledCloneOfDeletedClaim lets a claim be exported and deleted through another node, after
// this one has made its files and seen them.
func TestStalledCloneOfDeletedClaim(t *testing.T) {
	spec := config.NewVolume("v")
	fake := &destroyer{result: cluster.Result{Code: cluster.CodeConflict, Error: "changed concurrently"}}
	fake.state = cluster.State{Revision: 6, Volumes: []cluster.Volume{{Spec: spec}}}
	deleted := false
	leader := func(context.Context, *api.Operation, string, any, any) error {
		if deleted {
			return api.NotFound("export", "/claim", nil)
		}
		deleted = true
		fake.state.Revision += 2
		return nil
	}

	claim := config.NewExport("/claim")
	claim.Claim.Name = "default/claim"
	set := &cluster.SetExport{Volume: "v", Path: claim.Path, Export: &claim, Add: true}
	_, err := Volumes{Env: Env{Cluster: fake, OnLeader: leader}}.exportClone(t.Context(), &spec, set)
	if api.HTTPStatus(err) != http.StatusNotFound || !slices.Equal(fake.bases, []uint64{6}) {
		t.Errorf("got %v after commands based on %v, want \"not found\" after one based on 6", err, fake.bases)
	}
}
