package node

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
		err := settleRestored(dir, tt.err)
		if _, gone := os.Stat(dir); !errors.Is(err, tt.err) || tt.stay != (gone == nil) {
			t.Errorf("%s: %v; the directory: %v", tt.name, err, gone)
		}
	}
}
