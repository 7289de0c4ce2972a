package offsite

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

const (
	// fileScratchPrefix starts the path of a fileRestore's scratch dataset.
	fileScratchPrefix = scratchPrefix + "file-"
	// fileScratchLife is how long a new leader keeps such a dataset for a repeated request. It is
	// short, because the dataset holds space that a restorer has no right to free.
	fileScratchLife = 10 * time.Minute
)

// fileRestore is the restore of one file or directory. Its invariants are:
//
//   - The files are put together in a scratch dataset, which no client can reach: by a clone for a
//     snapshot, and by a transfer for a backup.
//   - If their name is free, one log entry gives it to them. Before that, the export gains only the
//     missing directories above them. Otherwise they are merged with what is there; see merge.
//   - They go only to the directory that has the same path as the one that they came from.
type fileRestore struct {
	jobs    fileJobs
	at      *location
	request api.FileRestoreRequest
	result  api.RestoredFile

	// taken is the time of the snapshot or the backup, and former is the trail of the path there.
	taken  time.Time
	former []snapdiff.FileAttr
	// mayBeDone means that the last entry was proposed, and its outcome is unknown.
	mayBeDone bool
	// willMerge is step.merges in the latest plan.
	willMerge bool
	// isPartial means that a merge may have changed some of the files.
	isPartial bool
	// hasBegun means that the request has passed its checks, and the files are being put together.
	hasBegun bool
}

// RestoreFile restores a file or a directory. After ErrInterrupted, it has not been restored, and
// the same request continues the work.
func (js fileJobs) RestoreFile(
	ctx context.Context, request api.FileRestoreRequest, say func(string),
) (api.RestoredFile, error) {
	if err := checkPlacement(&request); err != nil {
		return api.RestoredFile{}, err
	}
	if err := checkFileSource(request.FileSource); err != nil {
		return api.RestoredFile{}, err
	}
	if js.Volume.Version() < clusterversion.FileRestores {
		return api.RestoredFile{}, conflict("restoring a file needs cluster version %d: finalize the upgrade, "+
			"or use .snapshot or `holdfast backup restore --path`", clusterversion.FileRestores)
	}
	if request.Only != "" && js.Volume.Version() < clusterversion.RestoresInPlace {
		return api.RestoredFile{}, conflict("restoring only missing or changed files needs cluster version %d: "+
			"finalize the upgrade, or use --beside", clusterversion.RestoresInPlace)
	}

	restore := &fileRestore{jobs: js, request: request}
	restore.result.FileSource = request.FileSource
	restore.result.Complete = true
	err := runInterruptible(ctx, js.ctx, func(ctx context.Context) error { return restore.run(ctx, say) })

	switch {
	case restore.mayBeDone:
		err = cause.Errorf(cause.Unavailable, "the volume's leader has changed, so it is not known whether %q was "+
			"restored: list its directory before you repeat the command", restore.at.path)
	case err != nil && restore.isPartial:
		err = partialError{restore.errPartial(err)}
	case errors.Is(err, cause.Unavailable):
		err = ErrInterrupted
	case !restore.hasBegun && isObjection(err):
		err = refusedError{Classify(err)}
	}
	return restore.result, err
}

// checkPlacement checks the options that say where the files go.
func checkPlacement(request *api.FileRestoreRequest) error {
	only := request.Only != ""
	switch {
	case only && request.Only != api.OnlyMissing && request.Only != api.OnlyChanged:
		return cause.Errorf(cause.Invalid, "only must be %s or %s", api.OnlyMissing, api.OnlyChanged)
	case (request.Beside && request.Replace) || (only && (request.Beside || request.Replace)):
		return cause.Errorf(cause.Invalid, "specify at most one of beside, replace and only")
	}
	return nil
}

// partialError is the failure of a restore that may have changed some of the files.
type partialError struct{ error }

func (e partialError) Unwrap() error { return e.error }

// refusedError is the answer to a request that cannot be met, for which no work was begun.
type refusedError struct{ error }

func (e refusedError) Unwrap() error { return e.error }

// isObjection reports whether err finds fault with a request, rather than with the cluster or a
// repository.
func isObjection(err error) bool {
	objections := []int{http.StatusBadRequest, http.StatusNotFound, http.StatusConflict}
	noSuchBackup := errors.Is(err, repository.ErrNotFound) || errors.Is(err, repository.ErrNone)
	return noSuchBackup || (err != nil && slices.Contains(objections, api.ErrorFrom(err).Status))
}

// sourceFlags returns the flags that select a snapshot or a backup.
func sourceFlags(source api.FileSource) string {
	if source.Snapshot != "" {
		return "--snapshot " + source.Snapshot
	}
	return fmt.Sprintf("--job %s --backup %s", source.Job, source.Backup)
}

// repeatAdvice says how to finish a restore. It names the source of one that has begun to merge,
// because a newer snapshot would show the half-restored files.
func repeatAdvice(merged api.FileSource) string {
	if merged == (api.FileSource{}) {
		return "run it again to finish it"
	}
	return "run it again with " + sourceFlags(merged) + " to finish it"
}

// errPartial returns the error for a merge that has stopped halfway.
func (r *fileRestore) errPartial(err error) error {
	outcome := fmt.Sprintf("%q may be restored in part: %s", r.at.path, repeatAdvice(r.result.FileSource))
	if r.result.Kept != "" {
		outcome += fmt.Sprintf(". What it has displaced is in %q", api.UnquotePath(r.result.Kept))
	}

	if r.jobs.ctx.Err() != nil || errors.Is(err, cause.Unavailable) {
		return cause.Errorf(cause.Unavailable, "the volume's leader has changed, so %s", outcome)
	}
	return fmt.Errorf("%w. %s", err, outcome)
}

func (r *fileRestore) run(ctx context.Context, say func(string)) (err error) {
	r.at, err = r.jobs.locateFile(ctx, r.request.Path)
	if err != nil {
		return err
	}
	if err := r.jobs.view(ctx, r.at, r.checkExport); err != nil {
		return err
	}

	source := &r.result.FileSource
	if source.Snapshot == "" && source.Backup == "" {
		*source, err = r.jobs.chooseVersion(ctx, r.at, source.Job, r.request.Replace || r.request.Only != "")
		if err != nil {
			return err
		}
	}

	if source.Snapshot != "" {
		return r.fromSnapshot(ctx, say)
	}
	return r.jobs.readBackup(ctx, source, func(ctx context.Context, from *repository.Reader, report func(error)) error {
		return r.fromBackup(ctx, from, report, say)
	})
}

func (r *fileRestore) fromSnapshot(ctx context.Context, say func(string)) error {
	var snapshot *schema.Snapshot
	var amount snapdiff.Amount
	err := r.jobs.view(ctx, r.at, func(view *browse.View) (err error) {
		snapshot, err = view.Snapshot(r.result.Snapshot)
		if err != nil {
			return err
		}
		r.taken = time.Unix(0, snapshot.Time)
		r.former = view.Trail(r.at.path, snapshot)

		if _, err := r.planIn(view); err != nil {
			return err
		}
		if r.clonesWholeExport() {
			amount = snapdiff.Amount{Files: snapshot.Usage.Files, Bytes: snapshot.Usage.Bytes}
			return nil
		}
		amount, err = view.Measure(&browse.File{In: snapshot, Attr: *r.at.end(r.former)})
		return err
	})
	if err != nil {
		return err
	}

	return r.execute(ctx, digest("snapshot", snapshot.ID, r.at.path), amount, say, func(scratch *part) error {
		clone := &dataset.Clone{
			Path: r.at.dataset,
			Name: snapshot.Name,
			Part: r.at.end(r.former).Ino,
			To:   scratch.dataset,
			ID:   scratch.id,
		}
		if r.clonesWholeExport() {
			clone.Part = 0
		}
		if err := r.jobs.command(ctx, dataset.Command{Clone: clone}); err != nil {
			return err
		}
		return r.awaitClone(ctx, scratch, amount, say)
	})
}

// clonesWholeExport reports whether the files are at the top of the scratch dataset, rather than
// below scratchName.
func (r *fileRestore) clonesWholeExport() bool {
	return r.result.Snapshot != "" && len(r.at.names) == 0
}

// awaitClone reports the progress of a clone until it has ended.
func (r *fileRestore) awaitClone(ctx context.Context, scratch *part, total snapdiff.Amount, say func(string)) error {
	err := watch(ctx, r.jobs.Volume, func() (done bool, _ error) {
		info, err := r.jobs.Volume.Dataset(scratch.dataset)
		if info.Transfer == nil || info.StallError() != nil {
			return true, err
		}
		say(fmt.Sprintf("reading the snapshot: %d of %d files", min(info.Usage.Files, total.Files), total.Files))
		return false, nil
	})
	if err != nil {
		return err
	}

	_, err = r.jobs.awaitSettled(ctx, scratch.dataset)
	return err
}

func (r *fileRestore) fromBackup(
	ctx context.Context, reader *repository.Reader, report func(damage error), say func(string),
) (err error) {
	r.taken = reader.Time
	r.former, err = reader.Trail(ctx, r.at.dataset, r.at.names)
	if err != nil {
		return err
	}
	if _, err := r.plan(ctx); err != nil {
		return err
	}
	amount, err := reader.Measure(ctx, r.at.selection())
	if err != nil {
		return err
	}

	return r.execute(ctx, digest("backup", reader.ID, r.at.path), amount, say, func(scratch *part) error {
		room := maxLosses
		scratch.source = r.at.selection()
		scratch.source.As = scratchName
		scratch.source.OnLoss = func(loss repository.Loss) {
			if r.result.Complete {
				report(loss.Err)
			}
			r.result.Complete = false
			loss.Path = api.QuotePath(loss.Path)
			addLoss(&r.result.BackupLosses, loss, &room)
		}

		progress := &restoreProgress{destination: scratch.dataset, say: say}
		progress.expect(func(context.Context) (snapdiff.Amount, error) { return amount, nil })
		defer progress.stop()
		done := r.jobs.announce(progress)
		defer done()
		return r.jobs.fillDataset(ctx, reader, scratch, progress)
	})
}

// execute has fill put the files into a scratch dataset, and moves them into place. id is the same
// when the request is repeated.
func (r *fileRestore) execute(
	ctx context.Context, id string, amount snapdiff.Amount, say func(string), fill func(*part) error,
) error {
	r.result.Files = amount.Files
	r.result.Bytes = amount.Bytes
	if err := r.checkQuota(); err != nil || r.request.DryRun {
		return err
	}

	r.hasBegun = true
	return r.withScratch(id, func(scratch *part) error {
		err := fill(scratch)
		if errors.Is(err, cause.NoSpace) {
			return cause.Errorf(cause.NoSpace, "%q was not restored, because a disk is full or the volume has "+
				"reached its size limit: free space, and try again", r.at.path).With(cause.Of(err).Fields)
		}
		if err != nil {
			return err
		}
		return r.moveIntoPlace(ctx, scratch, say)
	})
}

// checkQuota refuses at once what is certain not to fit. The graft makes the exact check. A merge
// needs room only for the files that differ, and adds those up first.
func (r *fileRestore) checkQuota() error {
	info, err := r.jobs.Volume.Dataset(r.at.dataset)
	if err != nil {
		return err
	}

	after := info.Usage.Plus(exportfs.Usage{Files: r.result.Files, Bytes: r.result.Bytes})
	if info.Limit.Allows(info.Usage, after) || r.willMerge {
		return nil
	}
	return r.errQuota()
}

func (r *fileRestore) errQuota() error {
	return cause.Errorf(cause.NoSpace, "the files exceed the quota of %s: raise it with `holdfast quota set`",
		r.at.dataset).With(cause.Fields{Volume: r.jobs.Spec().Name, Path: r.at.dataset, Limit: cause.LimitQuota})
}

// withScratch calls use with a scratch dataset, and then deletes that. Only the end of the
// leadership leaves it behind, for a repeated request or for Jobs.dropScratch.
func (r *fileRestore) withScratch(id string, use func(scratch *part) error) error {
	jobs := r.jobs
	scratch := &part{id: id, dataset: fileScratchPrefix + id, destination: api.Printable(r.at.path)}
	release := jobs.reserveDataset(scratch.dataset)
	if release == nil {
		return conflict("%q is already being restored: wait for that to end", r.at.path)
	}
	defer release()

	// A former leader may have moved some or all of the files into place.
	info, err := jobs.Volume.Dataset(scratch.dataset)
	if err == nil && info.Transfer == nil && (r.clonesWholeExport() || !jobs.isReceived(scratch)) {
		jobs.discard(jobs.ctx, scratch)
	}

	err = use(scratch)
	if _, missing := jobs.Volume.Dataset(scratch.dataset); missing == nil {
		jobs.discard(jobs.ctx, scratch)
	}
	return err
}

// moveIntoPlace creates the missing directories, and grafts the files. Each step is planned anew,
// because clients keep working.
func (r *fileRestore) moveIntoPlace(ctx context.Context, scratch *part, say func(string)) error {
	for range max(len(r.at.names), 1) {
		next, err := r.plan(ctx)
		if err != nil {
			return err
		}

		if next.merges {
			return r.mergeIntoPlace(ctx, scratch, next.place.Dir, say)
		}
		if next.parent == nil {
			err := r.graft(ctx, scratch, &next.place)
			leaderChanged := r.jobs.ctx.Err() != nil || errors.Is(err, cause.Unavailable)
			r.mayBeDone = err != nil && leaderChanged
			return err
		}

		id := digest(scratch.id, string(next.place.Path))
		err = r.withScratch(id, func(scratch *part) error { return r.createParent(ctx, scratch, &next) })
		if err != nil {
			return err
		}
	}
	return conflict("a client keeps removing %q: stop it, and try again", path.Dir(r.at.path))
}

// createParent creates an empty directory, which has its former permissions from the start.
func (r *fileRestore) createParent(ctx context.Context, scratch *part, next *step) error {
	// This much is quicker to repeat than to continue.
	jobs := r.jobs
	if _, err := jobs.Volume.Dataset(scratch.dataset); err == nil {
		jobs.discard(ctx, scratch)
	}
	if err := jobs.beginTransfer(ctx, scratch); err != nil {
		return err
	}

	const id = schema.RootID + 1
	batch := snapdiff.Batch{Path: scratch.dataset, Transfer: scratch.id, Changes: []snapdiff.Change{
		snapdiff.PrivateTop(),
		{Kind: snapdiff.ChangeInode, ID: id, Attr: *next.parent},
		{Kind: snapdiff.ChangeLink, ID: schema.RootID, Name: scratchName, Child: id},
	}}
	if err := jobs.exec(ctx, volume.EntryReceive, batch.Encode()); err != nil {
		return err
	}

	finish := &dataset.FinishTransfer{Path: scratch.dataset, ID: scratch.id}
	if err := jobs.command(ctx, dataset.Command{FinishTransfer: finish}); err != nil {
		return err
	}
	if _, err := jobs.awaitSettled(ctx, scratch.dataset); err != nil {
		return err
	}
	return r.graft(ctx, scratch, &next.place)
}

func (r *fileRestore) graft(ctx context.Context, scratch *part, place *dataset.Place) error {
	graft := &dataset.Graft{Path: scratch.dataset, Name: scratchName, Place: place}
	return r.jobs.command(ctx, dataset.Command{Graft: graft})
}

// awaitCounted waits until all files of a restored directory belong to the export's dataset. Before
// that, the export can get no snapshot, and a rename into a subdirectory may fail with EXDEV.
func (js fileJobs) awaitCounted(ctx context.Context, export string) {
	// The files are restored in any case, and the next leader continues the work.
	_ = runInterruptible(ctx, js.ctx, func(ctx context.Context) error {
		return watch(ctx, js.Volume, func() (done bool, _ error) {
			info, err := js.Volume.Dataset(export)
			return !info.Counting, err
		})
	})
}
