package offsite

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
		{"refused", (&cluster.Result{Error: "it exists", Code: cluster.CodeConflict}).Err(), false},
		{"the leader was lost", clustergroup.ErrUnknownOutcome, true},
		{"and none has followed", api.Errorf(http.StatusServiceUnavailable, "no leader"), true},
		{"interrupted", context.Canceled, true},
	} {
		dir := t.TempDir()
		err := settleRestored(dir, tt.err)

		_, statErr := os.Stat(dir)
		if !errors.Is(err, tt.err) || tt.stay != (statErr == nil) {
			t.Errorf("%s: got %v, and %v for the directory; want %v, directory kept: %t",
				tt.name, err, statErr, tt.err, tt.stay)
		}
	}
}
