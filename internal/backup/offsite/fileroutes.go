package offsite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/auditlog"
	"holdfast/internal/server/feature"
	"holdfast/internal/volume/schema"
)

// fileRoutes serves the operations on single files, and records their use.
type fileRoutes struct{ node *feature.Node }

// fileRoute is feature.OnLeader for a function that is not a method of runner.
func fileRoute[In, Out any](
	node *feature.Node, op api.Op[In, Out], serve func(context.Context, *runner, In) (Out, error),
) apiserver.Route {
	return feature.OnLeader(node, op, func(r *runner, ctx context.Context, options In) (Out, error) {
		return serve(ctx, r, options)
	})
}

func (f fileRoutes) list(ctx context.Context, r *runner, options api.FileListOptions) (list api.FileList, err error) {
	var source api.FileSource
	err = r.whileLeading(ctx, func(ctx context.Context, jobs *Jobs) (err error) {
		list, source, err = filesOf(jobs).Files(ctx, options)
		return err
	})
	if err == nil {
		f.noteBrowsing(ctx, r, list.Path, "list it in "+source.Title())
	}
	return list, err
}

func (f fileRoutes) versions(
	ctx context.Context, r *runner, options api.FileVersionOptions,
) (found api.FileVersions, err error) {
	err = r.whileLeading(ctx, func(ctx context.Context, jobs *Jobs) (err error) {
		found, err = filesOf(jobs).FileVersions(ctx, options)
		return err
	})
	if err != nil {
		return found, err
	}
	f.noteBrowsing(ctx, r, found.Path, "list its versions")

	export := r.replica.Spec().Export(found.Export)
	found.Audited = export != nil && export.Audit != ""
	if found.Audited && found.Current == nil {
		f.addRemoval(ctx, r.replica.Name, &found)
	}
	return found, nil
}

func (f fileRoutes) addRemoval(ctx context.Context, volume string, found *api.FileVersions) {
	var existed time.Time
	if len(found.Versions) > 0 {
		existed = found.Versions[0].Time
	}
	if existed.After(time.Now()) {
		existed = time.Time{} // a clock was wrong, so the file may have been removed at any time
	}

	removal, complete, err := auditlog.FindRemoval(ctx, f.node, volume, api.UnquotePath(found.Path), existed)
	found.Removal = removal
	if err != nil {
		found.Warnings = append(found.Warnings, fmt.Sprintf("the audit log could not be searched: %v", err))
	} else if !complete && removal == nil {
		found.Warnings = append(found.Warnings,
			"the audit log has gaps or too many records for that time: see `holdfast audit`")
	}
}

func (f fileRoutes) restore(ctx context.Context, r *runner, request api.FileRestoreRequest) (api.RestoredFile, error) {
	jobs, restores, err := r.servingTracker()
	if err != nil {
		return api.RestoredFile{}, err
	}

	if request.DryRun {
		result, err := filesOf(jobs).RestoreFile(ctx, request, ProgressReporter(ctx))
		if err == nil {
			f.noteBrowsing(ctx, r, request.Path, "preview its restore from "+result.Title())
		}
		return result, Classify(err)
	}

	work := func(ctx context.Context, self *trackedRestore, say func(string)) (api.RestoredFile, error) {
		files := fileJobs{Jobs: jobs, beginsMerge: func(source api.FileSource) { restores.noteMerge(self, source) }}
		pinned := request
		pinned.FileSource = cmp.Or(self.Merged, request.FileSource)
		return f.restoreAndNote(ctx, r, files, pinned, say)
	}
	record := api.Restore{Volume: r.replica.Name, Kind: api.RestoreOfFile, Path: request.Path}
	return track(ctx, restores, record, request, work)
}

// restoreAndNote restores a file or a directory, and records an event.
func (f fileRoutes) restoreAndNote(
	ctx context.Context, r *runner, files fileJobs, request api.FileRestoreRequest, say func(string),
) (api.RestoredFile, error) {
	result, err := files.RestoreFile(ctx, request, say)
	if _, isPartial := errors.AsType[partialError](err); err != nil && !isPartial {
		return result, Classify(err)
	}

	// The commands have made the records in the audit log.
	if export := r.replica.Spec().ExportOf(api.UnquotePath(request.Path)); export != nil {
		text := fmt.Sprintf("files in %s were restored from %s", export.Path, result.Title())
		if err != nil || result.Skipped > 0 {
			text = fmt.Sprintf("files in %s were restored in part from %s", export.Path, result.Title())
		}
		if !result.Complete {
			text += ", which is damaged"
		}
		r.noteEvent(ctx, text)

		if err == nil && result.Files > 1 {
			files.awaitCounted(ctx, export.Path)
		}
	}
	return result, Classify(err)
}

// whileLeading calls read with a context that ends with the leadership.
func (r *runner) whileLeading(ctx context.Context, read func(context.Context, *Jobs) error) error {
	jobs, err := r.servingJobs()
	if err != nil {
		return err
	}
	return Classify(runInterruptible(ctx, jobs.ctx, func(ctx context.Context) error { return read(ctx, jobs) }))
}

// noteEvent records what the caller has done. Viewers read events, so text must name no file.
func (r *runner) noteEvent(ctx context.Context, text string) {
	user := apiserver.CallerOf(ctx).Name
	r.replica.Cluster.Note(event.Event{Kind: event.Data, Volume: r.replica.Name, By: user, Text: text})
}

// noteBrowsing records that the caller has looked at a path.
func (f fileRoutes) noteBrowsing(ctx context.Context, r *runner, quoted, action string) {
	file := api.UnquotePath(quoted)
	export := r.replica.Spec().ExportOf(file)
	if export == nil {
		return // it has just been removed
	}

	user := apiserver.CallerOf(ctx).Name
	begins, recorded := r.visits.add(user, export.Path, digest(file, action))
	if begins {
		r.noteEvent(ctx, "files were browsed, first in "+export.Path)
	}
	if export.Audit == "" || recorded == notRecorded {
		return
	}

	if recorded == maxVisitRecords {
		action += "; this user's further browsing in this export is not recorded for up to an hour"
	}
	auditlog.NoteAction(f.node, r.replica.ID, schema.AuditRecord{
		Time:   r.replica.Now().UnixNano(),
		Op:     schema.AuditAdmin,
		User:   user,
		Export: export.Path,
		At:     schema.Place{Name: file},
		Detail: action,
	})
}

const (
	// visitLength is the time for which a user's browsing has one event, and no record twice.
	visitLength = time.Hour
	// maxVisitRecords limits the records of a visit in one export.
	maxVisitRecords = 1000
	notRecorded     = 0
)

// visits remembers what users have looked at, so that browsing floods neither the events nor the
// audit log. Its zero value is ready for use.
type visits struct {
	mu     sync.Mutex
	byUser map[string]visit
}

type visit struct {
	began time.Time
	seen  map[string]map[string]bool // the actions in each export
}

// add reports whether an action begins a visit. number counts the different actions of the visit in
// the export, or is notRecorded for one that is repeated or beyond the limit.
func (v *visits) add(user, export, action string) (begins bool, number int) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.byUser == nil {
		v.byUser = map[string]visit{}
	}
	maps.DeleteFunc(v.byUser, func(_ string, old visit) bool { return time.Since(old.began) >= visitLength })
	current, known := v.byUser[user]
	if !known {
		current = visit{began: time.Now(), seen: map[string]map[string]bool{}}
		v.byUser[user] = current
	}

	if current.seen[export] == nil {
		current.seen[export] = map[string]bool{}
	}
	seen := current.seen[export]
	if seen[action] || len(seen) == maxVisitRecords {
		return false, notRecorded
	}
	seen[action] = true
	return !known, len(seen)
}
