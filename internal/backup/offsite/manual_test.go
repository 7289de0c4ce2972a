package offsite

import (
	"context"
	"errors"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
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

func TestAdviseAccess(t *testing.T) {
	for errno, advised := range map[error]bool{syscall.EROFS: true, syscall.EACCES: true, syscall.ENOSPC: false} {
		failure := &os.PathError{Op: "open", Path: "/srv/last/format", Err: errno}
		err := adviseAccess(failure, &config.Repository{Location: "/srv/last"})
		if strings.Contains(err.Error(), "systemctl bind --mkdir holdfast /srv/last`") != advised {
			t.Errorf("got %q; want advice to bind the directory: %t", err, advised)
		}
	}
}
