package backupserver

import (
	"context"
	"errors"
	"net/http"
	"os"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
)

// answering is a fake cluster that gives the same response to every command.
type answering struct {
	Cluster
	err error
}

func (c answering) Do(context.Context, string, cluster.Command) (cluster.Result, error) {
	return cluster.Result{}, c.err
}

func TestRestoredFilesStayUnlessRefused(t *testing.T) {
	for _, tt := range []struct {
		name string
		err  error
		stay bool
	}{
		{"made", nil, true},
		{"refused", &cluster.Error{}, false},
		{"the leader was lost", clustergroup.ErrUnknownOutcome, true},
		{"and none has followed", api.Errorf(http.StatusServiceUnavailable, "no leader"), true},
		{"interrupted", context.Canceled, true},
	} {
		dir := t.TempDir()
		err := New(Config{Cluster: answering{err: tt.err}}).propose(t.Context(), "root", &cluster.AddVolume{}, dir)
		if _, gone := os.Stat(dir); !errors.Is(err, tt.err) || tt.stay != (gone == nil) {
			t.Errorf("%s: %v; the directory: %v", tt.name, err, gone)
		}
	}
}
