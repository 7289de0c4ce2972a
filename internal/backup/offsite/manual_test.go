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
		if _, gone := os.Stat(dir); !errors.Is(err, tt.err) || tt.stay != (gone == nil) {
			t.Errorf("%s: %v; the directory: %v", tt.name, err, gone)
		}
	}
}

func TestAdviseAccess(t *testing.T) {
	for errno, advised := range map[error]bool{syscall.EROFS: true, syscall.EACCES: true, syscall.ENOSPC: false} {
		err := adviseAccess(&os.PathError{Op: "open", Path: "/srv/last/format", Err: errno}, &config.Repository{Location: "/srv/last"})
		if strings.Contains(err.Error(), "systemctl bind --mkdir holdfast /srv/last`") != advised {
			t.Error(err)
		}
	}
}
