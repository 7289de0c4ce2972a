package offsite

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/memory"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

var errBadCursor = cause.Errorf(cause.Invalid, `"after" must be the value of "next" in the previous page`)

// fileJobs has the operations on single files, during one leadership.
type fileJobs struct {
	*Jobs
	// beginsMerge, if not nil, is told the source of a restore before it changes existing files.
	beginsMerge func(api.FileSource)
}

func filesOf(jobs *Jobs) fileJobs { return fileJobs{Jobs: jobs} }

// location is a valid path in an export.
type location struct {
	path, export string
	// dataset has the path's snapshots, and is nearly always the export. It is also the only export
	// of a backup in which the path is sought, because the files of another had other clients.
	dataset string
	names   []string // lead from dataset to path
}

func (at *location) selection() repository.Selection {
	return repository.Selection{Export: at.dataset, Path: strings.TrimPrefix(at.path, at.dataset)}
}

// end returns the file at the path, or nil if a trail stops before it.
func (at *location) end(trail []snapdiff.FileAttr) *snapdiff.FileAttr {
	if len(trail) <= len(at.names) {
		return nil
	}
	return &trail[len(at.names)]
}

// ancestor returns the path of the file at a position in a trail.
func (at *location) ancestor(depth int) string {
	return path.Join(at.dataset, path.Join(at.names[:depth]...))
}

// locateFile checks the path in a request.
func (js fileJobs) locateFile(ctx context.Context, text string) (*location, error) {
	at := &location{path: api.UnquotePath(text)}
	if schema.CheckPath(at.path) != nil {
		return nil, cause.Errorf(cause.Invalid, "%.200q is not a valid path: give one such as /data/report.txt, "+
			`which starts with the export, and has no ".." and at most %d bytes`, at.path, schema.MaxSymlinkBytes)
	}

	export := js.Spec().ExportOf(at.path)
	if export == nil || export.Refer != "" {
		return nil, cause.Errorf(cause.NotFound, "%q is in no export of volume %s: see `holdfast export list`",
			at.path, js.Spec().Name)
	}
	at.export = export.Path

	err := js.Volume.Browse(ctx, at.path, func(view *browse.View) error {
		at.dataset = view.Dataset.Path
		at.names = view.Names(at.path)
		return nil
	})
	return at, err
}

// view calls read with a view of a location's dataset.
func (js fileJobs) view(ctx context.Context, at *location, read func(*browse.View) error) error {
	return js.Volume.Browse(ctx, at.path, func(view *browse.View) error {
		if view.Dataset.Path != at.dataset {
			return conflict("the export of %q has just changed: try again", at.path)
		}
		return read(view)
	})
}

func namesBackup(source api.FileSource) bool { return source.Job != "" || source.Backup != "" }

func checkFileSource(source api.FileSource) error {
	if source.Snapshot != "" && namesBackup(source) {
		return cause.Errorf(cause.Invalid, "specify either a snapshot or a backup")
	}
	return nil
}

// readJob is like read for a job's repository, and reserves the memory for its indexes.
func (js fileJobs) readJob(ctx context.Context, job string, read readFunc) error {
	release, err := repository.Reserve(ctx, memory.Restore)
	if err != nil {
		return err
	}
	defer release()
	return js.read(ctx, &api.BackupSource{Job: job}, read)
}

// readBackup calls read with the backup that source selects, and fills in the defaults of source.
// Any damage that read returns or passes to report becomes known to the job.
func (js fileJobs) readBackup(
	ctx context.Context, source *api.FileSource,
	read func(ctx context.Context, reader *repository.Reader, report func(damage error)) error,
) error {
	job, err := js.findBackup(ctx, source.Job)
	if err != nil {
		return err
	}
	source.Job = job.spec.Name

	open := func(ctx context.Context, repo *repository.Repository, found func(finding)) error {
		reader, err := repo.Read(ctx, source.Backup)
		if reader == nil {
			return err
		}
		source.Backup = reader.Name

		report := func(damage error) { found(finding{backup: reader.Backup, err: damage}) }
		if err == nil {
			err = read(ctx, reader, report)
		}
		if errors.Is(err, repository.ErrDamaged) {
			report(err)
			return conflict("%s: choose another backup than %s", api.Printable(err.Error()), reader.Name)
		}
		if errors.Is(err, repository.ErrNotFound) {
			return cause.Errorf(cause.NotFound, "%s", api.Printable(err.Error()))
		}
		return err
	}
	return js.readJob(ctx, source.Job, open)
}

// Files lists a page of a directory. It also returns where it has looked.
func (js fileJobs) Files(ctx context.Context, options api.FileListOptions) (api.FileList, api.FileSource, error) {
	source := api.FileSource{Snapshot: options.Snapshot, Job: options.Job, Backup: options.Backup}
	options.Limit = cmp.Or(options.Limit, api.DefaultFileEntries)
	if err := checkListing(&options, source); err != nil {
		return api.FileList{}, source, err
	}
	at, err := js.locateFile(ctx, options.Path)
	if err != nil {
		return api.FileList{}, source, err
	}

	options.Limit = min(options.Limit, entriesInPage(at.path))
	list := api.FileList{Path: api.QuotePath(at.path), Export: at.export, Entries: []api.FileEntry{}}
	if at.path != at.export {
		list.Parent = api.QuotePath(path.Dir(at.path))
	}

	if namesBackup(source) {
		err = js.readBackup(ctx, &source, func(ctx context.Context, reader *repository.Reader, _ func(error)) error {
			return listBackup(ctx, reader, at, &options, &list)
		})
	} else {
		err = js.view(ctx, at, func(view *browse.View) error { return listView(view, at, &options, &list) })
	}

	slices.SortFunc(list.Entries, func(a, b api.FileEntry) int { return cmp.Compare(a.Name, b.Name) })
	return list, source, err
}

// entriesInPage returns how many entries of a directory fit into a response, whatever their names.
func entriesInPage(dir string) uint64 {
	const pageBytes = 8 << 20
	entryBytes := len(`\u0001`) * (len(dir) + 2*schema.MaxNameBytes)
	return uint64(pageBytes / entryBytes)
}

func checkListing(options *api.FileListOptions, source api.FileSource) error {
	switch {
	case options.Limit > api.MaxFileEntries:
		return cause.Errorf(cause.Invalid, "the limit must be at most %d", api.MaxFileEntries)
	case options.Deleted && source != api.FileSource{}:
		return cause.Errorf(cause.Invalid,
			"deleted files are listed only with the current ones: specify no snapshot or backup")
	}
	return checkFileSource(source)
}

// containing returns a test for the names that contain a text, in any case.
func containing(text string) func(name string) bool {
	text = strings.ToLower(text)
	return func(name string) bool { return text == "" || strings.Contains(strings.ToLower(name), text) }
}

func listView(view *browse.View, at *location, options *api.FileListOptions, list *api.FileList) error {
	from, err := strconv.ParseUint(cmp.Or(options.After, "0"), 16, 63)
	if err != nil {
		return errBadCursor
	}

	query := browse.Query{Path: at.path, From: from, Limit: int(options.Limit), Match: containing(options.Match)}
	switch {
	case options.Snapshot != "":
		snapshot, err := view.Snapshot(options.Snapshot)
		if err != nil {
			return err
		}
		query.In = []*schema.Snapshot{snapshot}
	case options.Deleted:
		query.In = view.Timeline()
	default:
		query.In = []*schema.Snapshot{view.Present}
	}

	page, found := view.List(query)
	if !found {
		return cause.Errorf(cause.NotFound, "%q is no directory in %s, and symbolic links are not followed: "+
			"list the directory above it", at.path, api.FileSource{Snapshot: options.Snapshot}.Title())
	}

	for _, file := range page.Files {
		entry := describeFile(path.Join(at.path, file.Name), &file.Attr)
		if options.Deleted && file.In != view.Present {
			entry.Deleted = true
			entry.Snapshot = file.In.Name
		}
		list.Entries = append(list.Entries, entry)
	}
	if page.Next != 0 {
		list.Next = strconv.FormatUint(page.Next, 16)
	}
	return nil
}

func listBackup(
	ctx context.Context, reader *repository.Reader, at *location, options *api.FileListOptions, list *api.FileList,
) error {
	from, err := base64.RawURLEncoding.DecodeString(options.After)
	if err != nil {
		return errBadCursor
	}

	files, next, err := reader.List(ctx, at.selection(), string(from), int(options.Limit), containing(options.Match))
	for i := range files {
		list.Entries = append(list.Entries, describeFile(path.Join(at.path, files[i].Name), &files[i].Attr))
	}
	list.Next = base64.RawURLEncoding.EncodeToString([]byte(next))
	return err
}

var fileKinds = map[schema.FileType]string{
	schema.TypeFile:    api.FileRegular,
	schema.TypeDir:     api.FileDirectory,
	schema.TypeSymlink: api.FileSymlink,
}

func describeFile(file string, attr *snapdiff.FileAttr) api.FileEntry {
	return api.FileEntry{
		Name:     strings.ToValidUTF8(path.Base(file), "\uFFFD"),
		Path:     api.QuotePath(file),
		Kind:     cmp.Or(fileKinds[attr.Type], api.FileOther),
		Size:     attr.Size,
		Modified: time.Unix(0, attr.Mtime).UTC(),
		UID:      attr.UID,
		GID:      attr.GID,
		Mode:     attr.Mode,
	}
}
