package workflow

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/volume/dataset"
)

const (
	// firstPoll is the first interval of a wait for background work. It doubles up to Env.Poll.
	firstPoll = 2 * time.Millisecond
	// busyTimeout limits the wait for the background work that is in the way of a command.
	busyTimeout = 10 * time.Minute
	// stallTimeout is how long an operation may be stalled before the wait for it ends.
	stallTimeout = 30 * time.Second
)

// Exec executes a command on the leader of the named volume. While background work is in the way of
// the command, Exec retries for up to busyTimeout.
func (w Volumes) Exec(ctx context.Context, name string, cmd dataset.Command) error {
	began := time.Now()
	for pause := firstPoll; ; pause = min(2*pause, w.Poll) {
		_, err := onLeader(ctx, w.Env, peerapi.OpExec, name, cmd.Encode())
		switch {
		case err == nil:
			return nil
		case apiserver.StatusOf(err) == http.StatusServiceUnavailable:
			// A leader may have failed after it had executed the command.
			return fmt.Errorf("it is not known whether this took effect, because %w", err)
		}

		retry := errors.Is(err, cause.Busy) && time.Since(began) <= busyTimeout && ctx.Err() == nil
		if !retry {
			return err
		}

		apiserver.Progress(ctx, "waiting: "+err.Error())
		wait.Pause(ctx, pause)
	}
}

// awaitOperation waits until the rollback or clone with the given ID has ended in the dataset at
// path of the named volume. It gives up if the operation is stalled for stallTimeout. Its own
// errors call the operation "it", because they complete a sentence of the caller's.
func (w Volumes) awaitOperation(ctx context.Context, name, path, id string) error {
	lastProgress := time.Now()
	for pause := firstPoll; ; pause = min(2*pause, w.Poll) {
		datasets, err := onLeader(ctx, w.Env, api.OpDatasets, name, api.DatasetOptions{Path: path})
		if err != nil {
			return err
		}

		// A query for a path returns exactly one dataset, or an error.
		op := datasets[0].Operation
		switch {
		case op == nil || op.ID != id:
			return nil
		case op.Stalled == "":
			lastProgress = time.Now()
			apiserver.Progress(ctx, fmt.Sprintf("%s of %s: %d files so far", op.Kind, path, op.Done.Files))
		case time.Since(lastProgress) > stallTimeout:
			const text = "it is stalled, and continues by itself once that is resolved: %s"
			return cause.Errorf(cause.Conflict, text, op.Stalled).With(op.Cause.Fields)
		default:
			apiserver.Progress(ctx, fmt.Sprintf("%s of %s is stalled: %s", op.Kind, path, op.Stalled))
		}

		wait.Pause(ctx, pause)
		if ctx.Err() != nil {
			return api.Errorf(http.StatusServiceUnavailable, "the node is stopping, and it continues in the background")
		}
	}
}

// recordEvent adds an event that says what the caller did to the data of the named volume.
func (w Volumes) recordEvent(ctx context.Context, name, format string, args ...any) {
	w.Record(event.Event{Kind: event.Data, Volume: name, By: callerName(ctx), Text: fmt.Sprintf(format, args...)})
}

// recordLockRefusal adds an event that says that a snapshot's lock has stopped the caller, and
// returns the same text as an error.
func (w Volumes) recordLockRefusal(ctx context.Context, name, format string, args ...any) error {
	w.Record(event.Event{Kind: event.Refused, Volume: name, By: callerName(ctx), Text: fmt.Sprintf(format, args...)})
	return cause.Errorf(cause.Locked, format, args...).With(cause.Fields{Volume: name})
}
