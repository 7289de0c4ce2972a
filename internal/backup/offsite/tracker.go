package offsite

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

const (
	// maxRunningRestores and maxEndedRestores limit the restores that a tracker knows of.
	maxRunningRestores = 32
	maxEndedRestores   = 20
	// maxRecordText limits each text in a record, and maxRecordItems each list.
	maxRecordText  = 1024
	maxRecordItems = 5
	// maxRecordsBytes limits the records in a log entry, as far as ended restores can be dropped.
	maxRecordsBytes = 128 << 10
	// mergedLife is the time for which a repeated request uses trackedRestore.Merged.
	mergedLife = 24 * time.Hour
	// repeatGrace is how long a new leader waits for the caller of an interrupted restore to repeat
	// it, before it raises an event.
	repeatGrace = 30 * time.Second
)

// errCanceled is the cause with which a restore's context ends at an administrator's request.
var errCanceled = errors.New("the restore was canceled")

// tracker runs restores apart from their requests, and remembers their outcomes. Its invariants
// are:
//
//   - A restore ends only by itself, by tracker.cancel, or with the tracker's owner.
//   - It is saved before it begins and after it ends. One that a new leader finds running has thus
//     been interrupted.
//   - One that is refused before it begins leaves no record, if its caller gets the answer.
//   - A request that is equal to that of a running restore joins it.
//   - No two running restores put files at the same path, because each would miss the other's work.
type tracker struct {
	// spawn calls work in a goroutine, with a context that ends with the owner. It returns false
	// instead if that has ended.
	spawn func(work func(ctx context.Context)) bool
	// store saves the encoded records for the next leader. It may be nil.
	store func(records []byte)
	// warn records an event about a failure that no caller has seen. It may be nil.
	warn func(text string)

	saveMu wait.Mutex // keeps older records from overwriting newer ones

	mu  sync.Mutex // guards all, and the fields of its elements
	all []*trackedRestore
}

// trackedRestore is a restore. Its exported fields are its record.
type trackedRestore struct {
	api.Restore
	// Request is a digest of the request.
	Request string `json:"request"`
	// Merged is set once the restore has begun to change existing directories. If it fails, its
	// repetition uses this source, because a newer snapshot would show the half-restored files.
	Merged api.FileSource `json:"merged,omitzero"`

	// place is the path at and below which a restore of files puts them, unless it makes a copy.
	place       string
	interrupted bool // by the end of the former leadership, which no event has reported yet
	callers     int  // that are waiting for the outcome

	// These are set for a restore that this tracker has started. Its outcome comes before done.
	stop    context.CancelCauseFunc
	done    chan struct{}
	outcome *outcome
}

// outcome is the complete result of a restore. Only its callers hold on to it.
type outcome struct {
	result any
	err    error
}

// restoreFunc does the work of a restore. It returns an api.RestoredFile or an api.RestoredBackup.
type restoreFunc[T any] func(ctx context.Context, self *trackedRestore, say func(string)) (T, error)

// track starts a restore, or joins the one with an equal request, and returns its result. If ctx
// ends before that, the restore goes on. record has the fields that describe the request.
func track[T any](ctx context.Context, t *tracker, record api.Restore, request any, work restoreFunc[T]) (T, error) {
	var none T
	encoded, err := json.Marshal(request)
	if err != nil {
		return none, err
	}

	erased := func(ctx context.Context, self *trackedRestore, say func(string)) (any, error) {
		return work(ctx, self, say)
	}
	var place string
	if files, ok := request.(api.FileRestoreRequest); ok && !files.Beside {
		place = api.UnquotePath(files.Path)
	}
	restore, ended, err := t.join(ctx, record, digest(record.Volume, record.Kind, string(encoded)), place, erased)
	if err != nil {
		return none, err
	}
	defer t.withLock(func() { restore.callers-- })

	for {
		select {
		case <-restore.done:
			result, _ := ended.result.(T)
			return result, ended.err
		case <-ctx.Done():
			return none, context.Cause(ctx)
		case <-time.After(time.Second / 2):
			apiserver.Progress(ctx, t.recordOf(restore).Progress)
		}
	}
}

func (t *tracker) withLock(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

func (t *tracker) recordOf(restore *trackedRestore) (record api.Restore) {
	t.withLock(func() { record = restore.Restore })
	return record
}

// join returns the running restore with a request's digest, which it starts if there is none.
func (t *tracker) join(
	ctx context.Context, record api.Restore, request, place string, work restoreFunc[any],
) (*trackedRestore, *outcome, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	running := 0
	var merged api.FileSource
	for _, other := range t.all {
		isRunning := other.State == api.RestoreRunning
		if isRunning && other.Request == request {
			other.callers++
			return other, other.outcome, nil
		}
		if isRunning {
			running++
		} else if other.Request == request && time.Since(other.Started) < mergedLife {
			merged = other.Merged
		}
	}
	if other := t.overlapping(place); other != nil {
		return nil, nil, conflict("restore %[1]s is still putting back %[2]q: wait for it with `holdfast export file "+
			"restores %[3]s %[1]s`, or add --cancel to that to stop it", other.ID, other.place, other.Volume)
	}
	if running >= maxRunningRestores {
		return nil, nil, conflict("%d restores are running: wait for one of them, or cancel it", running)
	}

	record.ID = strings.ToLower(rand.Text()[:8])
	record.State = api.RestoreRunning
	record.By = apiserver.CallerOf(ctx).Name
	record.Started = time.Now().UTC()
	record.Path = abridge.Text(record.Path, maxRecordText)
	ctx, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	restore := &trackedRestore{
		Restore: record, Request: request, Merged: merged, place: place, callers: 1,
		stop: stop, done: make(chan struct{}), outcome: new(outcome),
	}

	spawned := t.spawn(func(owner context.Context) {
		defer context.AfterFunc(owner, func() { stop(context.Cause(owner)) })()
		t.run(ctx, restore, work)
	})
	if !spawned {
		stop(nil)
		return nil, nil, ErrInterrupted
	}

	// The new attempt stands for the earlier ones that have left no result.
	t.all = slices.DeleteFunc(t.all, func(other *trackedRestore) bool {
		return other.Request == request && other.State != api.RestoreDone && other.File == nil
	})
	t.all = append(t.all, restore)
	return restore, restore.outcome, nil
}

// overlapping returns a running restore whose place contains another or lies in it, or nil. t.mu
// must be held.
func (t *tracker) overlapping(place string) *trackedRestore {
	if schema.CheckPath(place) != nil {
		return nil
	}
	for _, other := range t.all {
		isPlacing := other.State == api.RestoreRunning && other.place != ""
		if isPlacing && (contains(other.place, place) || contains(place, other.place)) {
			return other
		}
	}
	return nil
}

// run does the work of a restore, and records its outcome.
func (t *tracker) run(ctx context.Context, restore *trackedRestore, work restoreFunc[any]) {
	defer close(restore.done)
	defer restore.stop(nil)

	var ended *outcome
	t.withLock(func() { ended = restore.outcome })
	ended.err = ErrInterrupted // in case of a panic
	t.save()

	say := func(text string) { t.withLock(func() { restore.Progress = text }) }
	ended.result, ended.err = work(ctx, restore, say)
	canceled := ended.err != nil && errors.Is(context.Cause(ctx), errCanceled)
	if canceled {
		t.withLock(func() { ended.err = conflict("%v. %s", errCanceled, restore.cancelAdvice()) })
	}

	var unseen bool
	t.withLock(func() {
		resumes := restore.Merged != (api.FileSource{})
		restore.end(ended, canceled)
		unseen = restore.State == api.RestoreFailed && restore.callers == 0

		// One that resumes stands for an earlier attempt, which has changed files.
		_, refused := errors.AsType[refusedError](ended.err)
		if refused && !canceled && !unseen && !resumes {
			t.all = slices.DeleteFunc(t.all, func(other *trackedRestore) bool { return other == restore })
		}
		t.dropEnded(maxEndedRestores)
	})
	t.save()
	if unseen && t.warn != nil && ctx.Err() == nil {
		t.warn(fmt.Sprintf("restore %s has failed: `holdfast export file restores %s` says why",
			restore.ID, restore.Volume))
	}
}

// cancelAdvice says what a canceled restore leaves behind.
func (r *trackedRestore) cancelAdvice() string {
	switch r.Kind {
	case api.RestoreOfBackup:
		return "An export that it was filling stays unavailable: run it again, " +
			"or discard that with `holdfast export remove --delete-data`"
	case api.RestoreOfVolume:
		return "The volume was not created"
	}
	return "Each file is either restored or as it was: " + repeatAdvice(r.Merged)
}

// end puts an outcome into the record, shortened to what a record may hold.
func (r *trackedRestore) end(ended *outcome, canceled bool) {
	r.outcome = nil
	r.Ended = time.Now().UTC()
	r.Progress = ""

	problem := ended.err
	switch result := ended.result.(type) {
	case api.RestoredFile:
		if problem == nil {
			problem = result.Err()
		}
		result.Path = abridge.Text(result.Path, maxRecordText)
		result.Kept = abridge.Text(result.Kept, maxRecordText)
		result.Warnings = shortList(result.Warnings)
		result.BackupLosses = shortLosses(result.BackupLosses)
		if ended.err == nil || result.SetAside > 0 {
			r.File = &result
		}
	case api.RestoredBackup:
		if problem == nil && !result.Complete {
			problem = errors.New("the backup is damaged, so the restore is incomplete")
		}
		for _, list := range []*[]string{
			&result.Paths, &result.Unexported, &result.Missing, &result.Warnings, &result.Omitted,
		} {
			*list = shortList(*list)
		}
		result.BackupLosses = shortLosses(result.BackupLosses)
		if ended.err == nil {
			r.Backup = &result
		}
	}

	r.State = api.RestoreDone
	if problem != nil {
		r.State = api.RestoreFailed
		r.Error = abridge.Text(problem.Error(), maxRecordText)
	}
	if canceled {
		r.State = api.RestoreCanceled
	}

	// If this restore has done its whole job, or its source is gone, the next one chooses anew.
	if problem == nil || errors.Is(ended.err, cause.NotFound) {
		r.Merged = api.FileSource{}
	}
}

// shortList returns the start of a list, and says how much is left out.
func shortList(all []string) []string {
	short := []string{}
	for _, text := range all[:min(len(all), maxRecordItems)] {
		short = append(short, abridge.Text(text, maxRecordText))
	}
	if len(all) > len(short) {
		short = append(short, fmt.Sprintf("and %d more", len(all)-len(short)))
	}
	return short
}

func shortLosses(losses api.BackupLosses) api.BackupLosses {
	listed := slices.Clone(losses.Lost[:min(len(losses.Lost), maxRecordItems)])
	for i := range listed {
		listed[i].Path = abridge.Text(listed[i].Path, maxRecordText)
	}
	losses.Unlisted += uint64(len(losses.Lost) - len(listed))
	losses.Lost = listed
	return losses
}

// dropEnded forgets the oldest restores that have ended, until at most keep of them are left. It
// returns the number of those. t.mu must be held.
func (t *tracker) dropEnded(keep int) (left int) {
	for i := len(t.all) - 1; i >= 0; i-- {
		switch {
		case t.all[i].State == api.RestoreRunning:
		case left < keep:
			left++
		default:
			t.all = slices.Delete(t.all, i, i+1)
		}
	}
	return left
}

// save stores the records.
func (t *tracker) save() {
	if t.store == nil {
		return
	}
	t.saveMu.Lock()
	defer t.saveMu.Unlock()

	var encoded []byte
	t.withLock(func() {
		for left := maxEndedRestores; left >= 0; left-- {
			left = t.dropEnded(left)
			encoded, _ = json.Marshal(t.all) // it has no value that JSON cannot hold
			if len(encoded) <= maxRecordsBytes {
				break
			}
		}
	})
	t.store(encoded)
}

// noteMerge sets trackedRestore.Merged.
func (t *tracker) noteMerge(restore *trackedRestore, source api.FileSource) {
	t.withLock(func() { restore.Merged = source })
	t.save()
}

// list returns the restores of a volume, newest first.
func (t *tracker) list(volume string) []api.Restore {
	t.mu.Lock()
	defer t.mu.Unlock()

	all := []api.Restore{}
	for _, restore := range slices.Backward(t.all) {
		if restore.Volume == volume {
			all = append(all, restore.Restore)
		}
	}
	return all
}

// cancel stops a restore, and returns it once it has ended.
func (t *tracker) cancel(ctx context.Context, id string) (api.Restore, error) {
	var found *trackedRestore
	t.withLock(func() {
		if i := slices.IndexFunc(t.all, func(restore *trackedRestore) bool { return restore.ID == id }); i >= 0 {
			found = t.all[i]
		}
	})
	if found == nil {
		return api.Restore{}, cause.Missing("restore", id,
			"there is no restore %.40q: see `holdfast export file restores`", id)
	}

	if found.stop != nil {
		found.stop(errCanceled)
		if err := wait.For(ctx, found.done); err != nil {
			return api.Restore{}, err
		}
	}
	return t.recordOf(found), nil
}

// restoreTracker returns the tracker of this leadership, which begins with the records of the
// earlier ones.
func (js *Jobs) restoreTracker() (*tracker, error) {
	js.trackerMu.Lock()
	defer js.trackerMu.Unlock()
	if js.tracker != nil {
		return js.tracker, nil
	}

	encoded, err := js.Volume.RestoreRecords()
	if err != nil {
		return nil, err
	}
	loaded := &tracker{spawn: js.spawnRestore, store: js.storeRestores, warn: js.Warn}
	if len(encoded) > 0 {
		js.warn("failed to read the records of earlier restores", json.Unmarshal(encoded, &loaded.all))
	}

	for _, restore := range loaded.all {
		if restore.State == api.RestoreRunning {
			restore.State = api.RestoreFailed
			restore.Error = "the volume's leader changed while it was running: " + repeatAdvice(restore.Merged)
			restore.Progress = ""
			restore.interrupted = true
		}
	}
	js.tracker = loaded
	return loaded, nil
}

// spawnRestore implements tracker.spawn.
func (js *Jobs) spawnRestore(work func(ctx context.Context)) bool {
	// The lock orders this with awaitRestores.
	js.mu.Lock()
	defer js.mu.Unlock()

	if js.ctx.Err() != nil {
		return false
	}
	wait.Go(js.ctx, &js.restoreWork, func() { work(js.ctx) })
	return true
}

// awaitRestores waits for the restores of a leadership that has ended.
func (js *Jobs) awaitRestores() {
	js.mu.Lock()
	ended := js.ctx.Err() != nil
	js.mu.Unlock()

	if ended { // which it has not after a panic
		js.restoreWork.Wait()
	}
}

// storeRestores implements tracker.store. A restore is more urgent than its record, and so goes on
// after a failure.
func (js *Jobs) storeRestores(records []byte) {
	if js.Volume.Version() < clusterversion.RestoresInPlace {
		return
	}
	command := dataset.Command{SetRestores: records}
	js.warn("failed to record a restore", js.exec(js.ctx, volume.EntryDataset, command.Encode()))
}

// reportInterrupted raises an event for each restore that the former leader has left unfinished,
// and that has not been repeated.
func (js *Jobs) reportInterrupted() error {
	t, err := js.restoreTracker()
	if err != nil {
		return err
	}

	var interrupted []api.Restore
	t.withLock(func() {
		for _, restore := range t.all {
			if restore.interrupted {
				restore.interrupted = false
				interrupted = append(interrupted, restore.Restore)
			}
		}
	})

	for _, restore := range interrupted {
		js.Warn(fmt.Sprintf("restore %s was interrupted by a change of the leader, and must be run again: "+
			"see `holdfast export file restores %s`", restore.ID, restore.Volume))
	}
	if len(interrupted) > 0 {
		t.save()
	}
	return nil
}
