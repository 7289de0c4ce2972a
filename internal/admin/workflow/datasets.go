package workflow

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/volume"
)

// Step is a request to a volume's leader. After a failover, it is repeated on the next leader. It
// fails with status 503 if no node serves the volume.
type Step[O, T any] func(ctx context.Context, volume string, o O) (T, error)

// Datasets holds the steps that read and change a volume's datasets.
type Datasets struct {
	Exec      Step[volume.Command, api.None]
	List      Step[api.DatasetOptions, []api.Dataset]
	Snapshots Step[api.SnapshotOptions, []api.Snapshot]
	Owners    Step[api.UsageOptions, []api.OwnerUsage]
	Diff      Step[api.DiffOptions, api.Diff]
	Health    Step[api.None, api.Health]
	// CheckExports refuses a change of exports that a volume's snapshots are in the way of.
	CheckExports Step[ExportsChange, api.None]
	// AwaitExport waits until clients see an export as configured, or returns why they cannot.
	AwaitExport Step[ExportRevision, string]
	// Record records an event in the background, because snapshots must not depend on the cluster's
	// majority.
	Record func(e cluster.Event)
}

// ExportsChange lists the paths that are to be exported, and those that no longer are.
type ExportsChange struct {
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
}

// ExportRevision is an export as of a revision of the configuration.
type ExportRevision struct {
	Path     string `json:"path"`
	Revision uint64 `json:"revision"`
}

// StatusBusy is the status of a step that will succeed once background work is done.
const StatusBusy = http.StatusLocked

const (
	// firstPoll is the first interval of a wait for background work. It doubles up to Env.Poll.
	firstPoll = 2 * time.Millisecond
	// busyTimeout limits the wait for the background work that is in the way of a command.
	busyTimeout = 10 * time.Minute
	// stallTimeout is how long an operation may be stalled before the wait for it ends.
	stallTimeout = 30 * time.Second
)

// exec executes a command on a volume, and waits while the volume is too busy for it.
func (w Volumes) exec(ctx context.Context, name string, cmd volume.Command) error {
	for began, pause := time.Now(), firstPoll; ; pause = min(2*pause, w.Poll) {
		_, err := w.Datasets.Exec(ctx, name, cmd)
		switch {
		case err == nil:
			return nil
		case apiserver.StatusOf(err) == http.StatusServiceUnavailable:
			return fmt.Errorf("it is not known whether this took effect, because %w", err)
		case apiserver.StatusOf(err) != StatusBusy || time.Since(began) > busyTimeout || ctx.Err() != nil:
			return err
		}
		apiserver.Progress(ctx, "waiting: "+err.Error())
		wait.Pause(ctx, pause)
	}
}

// awaitOperation waits until the rollback or clone with the given ID has ended.
func (w Volumes) awaitOperation(ctx context.Context, name, path, id string) error {
	moving := time.Now()
	for pause := firstPoll; ; pause = min(2*pause, w.Poll) {
		list, err := w.Datasets.List(ctx, name, api.DatasetOptions{Path: path})
		if err != nil {
			return err
		}
		op := list[0].Operation
		switch {
		case op == nil || op.ID != id:
			return nil
		case op.Stalled == "":
			moving = time.Now()
			apiserver.Progress(ctx, fmt.Sprintf("%s of %s: %d files so far", op.Kind, path, op.Done.Files))
		case time.Since(moving) > stallTimeout:
			return conflict("it is stalled, and continues by itself once that is resolved: %s", op.Stalled)
		default:
			apiserver.Progress(ctx, fmt.Sprintf("%s of %s is stalled: %s", op.Kind, path, op.Stalled))
		}
		if wait.Pause(ctx, pause); ctx.Err() != nil {
			return api.Errorf(http.StatusServiceUnavailable, "the node is stopping, and it continues in the background")
		}
	}
}

// record records what the caller did to a volume's data.
func (w Volumes) record(ctx context.Context, name, format string, args ...any) {
	w.Datasets.Record(cluster.Event{Kind: cluster.EventData, Volume: name, By: by(ctx), Text: fmt.Sprintf(format, args...)})
}

// Usage returns what each user and group stores in an export.
func (w Volumes) Usage(ctx context.Context, name string, o api.UsageOptions) ([]api.OwnerUsage, error) {
	if o.Path == "" {
		return nil, invalid("specify the path of an export")
	}
	return w.Datasets.Owners(ctx, name, o)
}
