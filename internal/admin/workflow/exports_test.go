package workflow

import (
	"context"
	"fmt"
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
}

func (d *destroyer) Do(context.Context, string, cluster.Command) (cluster.Result, error) {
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
