package offsite

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/lists"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// searchTimeout limits the search for a file in the backups of one job.
const searchTimeout = time.Minute

// history collects the versions of a path.
//
// Size and modification time do not tell versions apart, because a program that destroys a file can
// keep both. Two states count as one version only if they are the same file with the same ctime, or
// have the same attributes and browse.View.Fingerprint.
type history struct {
	at *location

	current   *api.FileEntry
	currentID versionID
	// sightings starts with the newest. The next one is inserted at position next or later, so that
	// the snapshots, and the backups of each job, keep their own order.
	sightings []sighting
	next      int
	// contentIDs has the ID by content for each ID by ctime that the volume has.
	contentIDs map[versionID]versionID
	warnings   []string
}

type versionID [sha256.Size]byte

// sighting is a version in one snapshot or backup.
type sighting struct {
	api.FileVersion
	id versionID
	moment
}

// moment says when a snapshot or a backup was taken.
type moment struct {
	// index is its position in the volume's log, or 0 for a backup that does not record it.
	index uint64
	// latest is the latest time at which it can have been taken: its own time, or that of a later
	// one of its kind if a clock was wrong.
	latest time.Time
}

// after reports whether m is later than other. Clocks decide only where the log cannot.
func (m moment) after(other moment) bool {
	if m.index != 0 && other.index != 0 {
		return m.index > other.index
	}
	return m.latest.After(other.latest)
}

// earlier returns the earlier of two times.
func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// idOf combines the attributes that users set with a proof of the content.
func idOf(attr *snapdiff.FileAttr, proof string) versionID {
	return sha256.Sum256(fmt.Appendf(nil, "%d %d %d %d %d %d %d %q %q %q",
		attr.Type, attr.Mode, attr.UID, attr.GID, attr.Size, attr.Rdev, attr.Mtime, attr.Target, attr.ACL, proof))
}

func ctimeID(attr *snapdiff.FileAttr) versionID { return idOf(attr, fmt.Sprint(attr.Ino, attr.Ctime)) }

// learn finds the ID by content for a file of the volume.
func (h *history) learn(view *browse.View, file *browse.File) {
	id := ctimeID(&file.Attr)
	if _, known := h.contentIDs[id]; known || file.Attr.Type == schema.TypeDir {
		return
	}

	h.contentIDs[id] = id
	if fingerprint := view.Fingerprint(file); fingerprint != "" {
		h.contentIDs[id] = idOf(&file.Attr, fingerprint)
	}
}

// add records a sighting. Those of the snapshots, and of each job, must be added newest first.
func (h *history) add(source api.FileSource, taken time.Time, when moment, attr *snapdiff.FileAttr) {
	id := ctimeID(attr)
	if attr.Type == schema.TypeDir {
		// A directory's attributes do not show what has changed below it.
		id = idOf(attr, source.Title())
	} else if byContent, known := h.contentIDs[id]; known {
		id = byContent
	}

	for h.next < len(h.sightings) && !when.after(h.sightings[h.next].moment) {
		h.next++
	}

	entry := describeFile(h.at.path, attr)
	h.sightings = slices.Insert(h.sightings, h.next, sighting{id: id, moment: when, FileVersion: api.FileVersion{
		FileSource: source,
		Time:       taken.UTC(),
		Kind:       entry.Kind,
		Size:       entry.Size,
		Modified:   entry.Modified,
		Same:       id == h.currentID,
	}})
}

// versions returns the newest sighting of each version, newest first.
func (h *history) versions() []api.FileVersion {
	versions := []api.FileVersion{}
	listed := map[versionID]bool{}
	for _, seen := range h.sightings {
		if !listed[seen.id] {
			listed[seen.id] = true
			versions = append(versions, seen.FileVersion)
		}
	}
	return versions
}

// newestOther returns the newest version that differs from the current file, or nil.
func (h *history) newestOther() *sighting {
	return lists.Find(h.sightings, func(seen *sighting) bool { return !seen.Same })
}

// moments returns the sightings without those that were taken together with an earlier one in the
// list, as a backup is with its own snapshot.
func (h *history) moments() (distinct []sighting) {
	listed := map[uint64]bool{}
	for _, seen := range h.sightings {
		if seen.index == 0 || !listed[seen.index] {
			listed[seen.index] = true
			distinct = append(distinct, seen)
		}
	}
	return distinct
}

// errChoose returns the error that asks for one of the candidates for a directory.
func errChoose(volume, dir string, candidates []sighting, zone *time.Location) error {
	const maxListed = 8

	var list strings.Builder
	for _, seen := range candidates[:min(len(candidates), maxListed)] {
		taken := seen.Time.In(zone).Format("2006-01-02 15:04 MST")
		fmt.Fprintf(&list, "  %s   %s\n", taken, sourceFlags(seen.FileSource))
	}
	return conflict("%[2]q has several earlier versions, and the newest may already lack what was lost, so nothing "+
		"was changed.\nAdd the last one from before the loss. The newest are:\n%[3]s"+
		"To see all of them: `holdfast export file versions %[1]s %[2]q`\n"+
		"To see the last snapshot that has each missing name: `holdfast export file list %[1]s %[2]q --deleted`",
		volume, dir, list.String())
}

// searchSnapshots returns the history of a path in the volume.
func (js fileJobs) searchSnapshots(ctx context.Context, at *location) (*history, error) {
	found := &history{at: at, contentIDs: map[versionID]versionID{}, warnings: []string{}}
	err := js.view(ctx, at, func(view *browse.View) error {
		if file := view.Stat(at.path, view.Present); file != nil {
			found.learn(view, file)
			found.current = new(describeFile(at.path, &file.Attr))
			found.currentID = found.contentIDs[ctimeID(&file.Attr)]
		}

		// Other snapshots do not count, or one from a clock that was behind would age all versions.
		files := view.History(at.path)
		latest := map[uint64]time.Time{} // by the snapshot's index
		for _, file := range files {
			latest[file.In.Index] = time.Unix(0, file.In.Time)
		}
		bound := js.now()
		for _, index := range slices.Backward(slices.Sorted(maps.Keys(latest))) {
			bound = earlier(bound, latest[index])
			latest[index] = bound
		}

		for _, file := range files {
			found.learn(view, file)
			source := api.FileSource{Snapshot: file.In.Name}
			when := moment{index: file.In.Index, latest: latest[file.In.Index]}
			found.add(source, time.Unix(0, file.In.Time), when, &file.Attr)
		}
		return nil
	})
	return found, err
}

// searchBackups adds the backups of a job to a history, from the newest on and for as long as they
// are wanted. A failure becomes a warning, because the versions that were found are still of use.
func (js fileJobs) searchBackups(ctx context.Context, past *history, job string, wanted func(moment) bool) {
	ctx, cancel := context.WithTimeoutCause(ctx, searchTimeout,
		fmt.Errorf("the search has taken more than %v", searchTimeout))
	defer cancel()

	err := js.readJob(ctx, job, func(ctx context.Context, repo *repository.Repository, found func(finding)) error {
		backups, failure := repo.Backups(ctx)
		slices.Reverse(backups)
		past.next = 0
		bound := js.now()
		repo.ReadEach(ctx, backups, func(reader *repository.Reader, err error) (more bool) {
			latest := earlier(bound, reader.Time)
			if !reader.AsIs { // a backup of an out-of-date copy can be older than the one before it
				bound = latest
			}
			when := moment{latest: latest}
			if reader.Source != nil && reader.Source.Position.Volume == js.ID {
				when.index = reader.Source.Position.Index
			}
			if !wanted(moment{index: when.index, latest: bound}) {
				return false
			}

			// For the same reason, such a backup does not decide where the next ones go.
			if reader.AsIs {
				defer func(next int) { past.next = next }(past.next)
			}
			if err == nil {
				err = past.addBackup(ctx, job, reader, when)
			}
			if err == nil {
				return true
			}

			failure = fmt.Errorf("backup %s: %w", reader.Name, err)
			damaged := errors.Is(err, repository.ErrDamaged)
			if damaged {
				found(finding{backup: reader.Backup, err: err})
			}
			return damaged // older backups may be intact
		})
		return failure
	})
	if err != nil && !errors.Is(err, repository.ErrNone) {
		past.warnings = append(past.warnings, fmt.Sprintf("not all backups of job %s were searched: %v", job, err))
	}
}

func (h *history) addBackup(ctx context.Context, job string, reader *repository.Reader, when moment) error {
	trail, err := reader.Trail(ctx, h.at.dataset, h.at.names)
	if err != nil {
		return err
	}
	if attr := h.at.end(trail); attr != nil {
		h.add(api.FileSource{Job: job, Backup: reader.Name}, reader.Time, when, attr)
	}
	return context.Cause(ctx)
}

// FileVersions returns the history of a path, without what the audit log knows.
func (js fileJobs) FileVersions(ctx context.Context, options api.FileVersionOptions) (api.FileVersions, error) {
	at, err := js.locateFile(ctx, options.Path)
	if err != nil {
		return api.FileVersions{}, err
	}
	past, err := js.searchSnapshots(ctx, at)
	if err != nil {
		return api.FileVersions{}, err
	}

	if options.Backups {
		for _, job := range js.Spec().Backups {
			js.searchBackups(ctx, past, job.Name, func(moment) bool { return true })
		}
	}
	return api.FileVersions{
		Path:     api.QuotePath(at.path),
		Export:   at.export,
		Current:  past.current,
		Versions: past.versions(),
		Warnings: past.warnings,
	}, context.Cause(ctx)
}

// chooseVersion returns the newest version that differs from the current file. If onlyJob is set,
// it must be in that job's backups.
//
// It does not guess for a directory that is restored in place. Any version of a directory in use
// differs from the present one, and only the user knows which still has the files that matter.
func (js fileJobs) chooseVersion(
	ctx context.Context, at *location, onlyJob string, inPlace bool,
) (none api.FileSource, _ error) {
	past, err := js.searchSnapshots(ctx, at)
	if err != nil {
		return none, err
	}
	if onlyJob != "" {
		if _, err := js.findBackup(ctx, onlyJob); err != nil {
			return none, err
		}
		past.sightings = nil
	}

	mustBeUnique := inPlace && past.current != nil && past.current.Kind == api.FileDirectory
	wanted := func(taken moment) bool {
		best := past.newestOther()
		return best == nil || taken.after(best.moment) || (mustBeUnique && len(past.moments()) < 2)
	}
	for _, job := range js.Spec().Backups {
		if onlyJob == "" || job.Name == onlyJob {
			js.searchBackups(ctx, past, job.Name, wanted)
		}
	}

	best := past.newestOther()
	switch {
	case len(past.warnings) > 0:
		return none, conflict("%s. The newest version is therefore unknown: specify one of the snapshots or backups "+
			"that `holdfast export file versions` lists", past.warnings[0])
	case mustBeUnique && len(past.moments()) > 1:
		return none, errChoose(js.Spec().Name, at.path, past.moments(), js.zone())
	case best != nil:
		return best.FileSource, nil
	case len(past.sightings) > 0:
		return none, cause.Errorf(cause.NotFound,
			"%q is the same as all its earlier versions, so there is nothing to restore", at.path)
	}
	return none, cause.Errorf(cause.NotFound,
		"no earlier version of %q was found: look for its name with `holdfast export file list --deleted`", at.path)
}
