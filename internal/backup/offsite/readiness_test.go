package offsite

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestChecksLeaveHungDirectory uses a FIFO, whose opening blocks as it does on a NAS that is gone.
func TestChecksLeaveHungDirectory(t *testing.T) {
	where := config.Repository{Location: t.TempDir()}
	fifo := filepath.Join(where.Location, "format")
	check(t, syscall.Mkfifo(fifo, 0o600))
	defer func() {
		writer, err := os.OpenFile(fifo, os.O_RDWR, 0)
		check(t, err)
		writer.Close()
	}()

	host := NewHost("")
	background := &watcher{Readiness: &Readiness{Host: host}, duty: duty{repository: where}}
	trial := func(ctx context.Context) error {
		request := &api.RepositoryCheck{Job: config.Backup{Repository: where}, First: true, Create: true}
		return host.Check(ctx, new(cluster.State), request)
	}

	for name, run := range map[string]func(context.Context) error{"the check": background.check, "the trial": trial} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if err := run(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s of a directory that hangs: got %v, want the context's error", name, err)
		}
		cancel()
	}
}
