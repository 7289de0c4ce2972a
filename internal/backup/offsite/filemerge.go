package offsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/exportfs"
)

const (
	// mergingName replaces scratchName when a merge begins to take files from a scratch dataset. A
	// repeated request then starts over, and does not mistake those files for newer ones.
	mergingName = "merging"
	// maxMergeSteps limits the steps in one log entry, which clients have to wait for.
	maxMergeSteps = 32
	// maxMergeWarnings limits the warnings about single paths.
	maxMergeWarnings = 10
	// maxTrackedLinks limits each of the tables about files with several names. Beyond it, such a
	// file is treated as if its names belonged to different files.
	maxTrackedLinks = 1 << 14
)

// merge restores files into the directories that exist, which keep their handles. It compares a
// scratch dataset with the export as they were when it began, and has dataset.Merge commands make
// up the difference. Those check what clients may have changed since.
//
// A directory gets its permissions before its files, and each file is exchanged at one instant. The
// whole is not atomic, but a repeated restore finds the rest of the difference.
type merge struct {
	*fileRestore
	ctx      context.Context
	view     *browse.View
	scratch  string
	aside    dataset.Aside // without Top
	progress *restoreProgress

	// limit is the export's quota, and usage is what it will hold after the planned steps.
	limit, usage exportfs.Usage
	// pending is the command that is being put together, or nil.
	pending *dataset.Merge
	// asideDirs has the paths of the owners' directories that are in use, and firstAsideDir one.
	asideDirs     map[string]bool
	firstAsideDir string
	pathWarnings  int

	// twins has the unchanged present file for a restored one with several names. The steps for the
	// other names wait in linkSteps until all twins are known.
	twins     map[schema.Ino]schema.Ino
	linkSteps []linkStep
	// linksAside counts the names that have been set aside of each program with several.
	linksAside map[schema.Ino]uint32
}

// mergeDir is a directory that is being changed.
type mergeDir struct {
	path, top string // top is its dataset.Aside.Top
	present   schema.Ino
	restored  schema.Ino // 0 if the directory is being emptied
}

// linkStep holds the arguments of a postponed call of merge.put.
type linkStep struct {
	dir               *mergeDir
	name              string
	restored, present *schema.Inode
}

// asideTop returns the directory in which the files at a location are set aside. Both candidates
// contain the location, so the longer is the inner one.
func (at *location) asideTop() string {
	if len(at.dataset) > len(at.export) {
		return at.dataset
	}
	return at.export
}

// mergeIntoPlace merges the files of a scratch dataset into the existing path.
func (r *fileRestore) mergeIntoPlace(ctx context.Context, scratch *part, dir schema.Ino, say func(string)) error {
	jobs := r.jobs
	source := scratch.dataset
	if !r.clonesWholeExport() {
		source = path.Join(scratch.dataset, mergingName)
		rename := dataset.Command{Graft: &dataset.Graft{Path: scratch.dataset, Name: scratchName, To: source}}
		if err := jobs.exec(ctx, volume.EntryDataset, rename.Encode()); err != nil {
			return err
		}
	}
	info, err := jobs.Volume.Dataset(r.at.dataset)
	if err != nil {
		return err
	}
	if jobs.beginsMerge != nil {
		jobs.beginsMerge(r.result.FileSource)
	}

	m := &merge{
		fileRestore: r,
		ctx:         ctx,
		scratch:     scratch.dataset,
		aside:       dataset.Aside{Date: r.today(), Secret: rand.Text()},
		progress:    &restoreProgress{destination: scratch.dataset, say: say},
		limit:       info.Limit,
		usage:       info.Usage,
		asideDirs:   map[string]bool{},
		twins:       map[schema.Ino]schema.Ino{},
		linksAside:  map[schema.Ino]uint32{},
	}
	done := jobs.announce(m.progress)
	defer done()

	r.result.Files = 0
	r.result.Bytes = 0
	r.result.Kept = ""
	err = jobs.view(ctx, r.at, func(view *browse.View) error {
		m.view = view
		return m.run(source, dir)
	})
	m.describeAside()
	return err
}

// run merges the file at the path source in the scratch dataset. dir is the present directory above
// the destination, unless that is the top of its dataset.
func (m *merge) run(source string, dir schema.Ino) error {
	restored := m.view.Inode(source)
	present := m.view.Inode(m.at.path)
	if restored == nil || present == nil {
		return errors.Join(m.view.Err(), conflict("%q has just been removed: try again", m.at.path))
	}

	var err error
	if len(m.at.names) == 0 {
		err = m.mergeDirectory(m.at.path, m.at.path, restored, present, !m.onlyMissing())
	} else {
		parent := &mergeDir{path: path.Dir(m.at.path), top: m.at.asideTop(), present: dir, restored: restored.Parent}
		if parent.top == m.at.path {
			parent.top = parent.path // an export stays, so nothing is set aside here
		}
		err = m.mergeEntry(parent, path.Base(m.at.path), restored, present)
	}
	if err != nil {
		return err
	}

	for _, step := range m.linkSteps {
		if err := m.put(step.dir, step.name, step.restored, step.present); err != nil {
			return err
		}
	}
	return m.flush()
}

func (m *merge) onlyMissing() bool { return m.request.Only == api.OnlyMissing }

// mergeEntry restores one name in dir. present is the file that has it, or nil.
func (m *merge) mergeEntry(dir *mergeDir, name string, restored, present *schema.Inode) error {
	m.report()
	file := path.Join(dir.path, name)
	hasLinks := restored.Type != schema.TypeDir && restored.Nlink > 1

	switch {
	case present == nil:
	case m.view.IsOtherDataset(present):
		m.skip("%q is an export of its own now, and was left as it is: restore it separately", file)
		return nil
	case restored.Type == schema.TypeDir && present.Type == schema.TypeDir:
		if keep, resets := m.mayKeep(restored, present); keep {
			return m.mergeDirectory(file, dir.top, restored, present, resets)
		}
		if m.onlyMissing() {
			m.skip("%q is another directory than in the past, and may admit more users, so nothing was put there: "+
				"give it the former owner %d, group %d, mode %04o and ACL", file, restored.UID, restored.GID,
				restored.Mode)
			return nil
		}
	case m.onlyMissing() && restored.Type == schema.TypeDir:
		m.skip("%q is no longer a directory, so its files were not restored: move it away", file)
		return nil
	case m.onlyMissing() && !hasLinks:
		m.result.Unchanged++
		return nil
	case m.view.SameFile(restored, present):
		if hasLinks && len(m.twins) < maxTrackedLinks {
			m.twins[restored.Ino] = present.Ino
		}
		m.result.Unchanged++
		return nil
	case m.onlyMissing():
		m.result.Unchanged++
		return nil
	case m.view.IsPinned(present):
		m.skip("%q is or contains an export, so no file can take its place", file)
		return nil
	}

	if hasLinks && len(m.linkSteps) < maxTrackedLinks {
		m.linkSteps = append(m.linkSteps, linkStep{dir: dir, name: name, restored: restored, present: present})
		return nil
	}
	return m.put(dir, name, restored, present)
}

// mayKeep reports whether the present directory may receive the entries of the restored one, and
// whether it gets that one's attributes.
//
// A file is often protected only by its directory, and a user may have put another directory under
// the name: an open one to receive a victim's files, or a victim's own, to have it opened or given
// away.
func (m *merge) mayKeep(restored, present *schema.Inode) (keep, resets bool) {
	then := snapdiff.BasicAttributes(restored)
	now := snapdiff.BasicAttributes(present)
	isOriginal := m.view.Dataset.FileID(present) == restored.Origin || m.view.IsPinned(present)

	switch {
	case m.onlyMissing():
		return isOriginal || !admitsMore(&now, &then), false
	case isOriginal || present.Entries == 0:
		return true, true
	case present.UID != restored.UID:
		return false, false
	}

	// It is another directory of the same owner, which may be closed further but is never opened.
	opens := admitsMore(&then, &now)
	return !opens || !admitsMore(&now, &then), !opens
}

// mergeDirectory merges two directories. top is the mergeDir.top of their parent, and resets means
// that the present one gets the attributes of the restored one.
func (m *merge) mergeDirectory(file, top string, restored, present *schema.Inode, resets bool) error {
	if schema.CheckPath(file) != nil {
		m.skip("%q is too deep to be restored in place: restore a directory above it with --beside", file)
		return nil
	}
	if m.view.IsExported(file) {
		top = file
	}
	dir := &mergeDir{path: file, top: top, present: present.Ino, restored: restored.Ino}

	switch {
	case m.view.SameAttributes(restored, present):
	case resets:
		// The files may be safe only with these permissions, so without them, none is restored.
		if done, err := m.resetAttributes(dir); !done {
			return err
		}
		m.result.Files++
	case admitsMore(new(snapdiff.BasicAttributes(present)), new(snapdiff.BasicAttributes(restored))):
		m.warnAbout("%q keeps its present permissions, which may admit more users than the former ones", file)
	case !m.onlyMissing():
		m.warnAbout("%q is another directory than in the past, and keeps its stricter permissions", file)
	}

	if m.request.Replace {
		for name, child := range m.view.Children(present) {
			if m.view.Child(restored, name) != nil {
				continue
			}
			if err := m.evict(dir, name, child); err != nil {
				return err
			}
		}
	}

	for name, child := range m.view.Children(restored) {
		// What an earlier restore has set aside is not worth displacing anything.
		if file == top && dataset.IsAsideDir(name, child) {
			continue
		}
		if err := m.mergeEntry(dir, name, child, m.view.Child(present, name)); err != nil {
			return err
		}
	}
	return nil
}

// put plans the step that gives a name to a restored file. present has the name now, or is nil.
func (m *merge) put(dir *mergeDir, name string, restored, present *schema.Inode) error {
	step := dataset.MergeStep{Name: []byte(name), Entry: []byte(name), Twin: m.twins[restored.Ino]}
	if path.Join(dir.path, name) == m.at.path {
		step.Entry = []byte(mergingName)
	}

	usage, dataBytes := m.view.Usage(restored)
	if step.Twin == 0 {
		after := m.usage.Plus(usage)
		if !m.limit.Allows(m.usage, after) {
			return m.errQuota()
		}
		m.usage = after
	}

	if present != nil {
		if err := m.displace(dir, &step, present); err != nil {
			return err
		}
	}
	m.result.Files += usage.Files
	m.result.Bytes += dataBytes
	return m.add(dir, step)
}

// evict plans to set aside a file that the restored directory lacks.
func (m *merge) evict(dir *mergeDir, name string, present *schema.Inode) error {
	m.report()
	file := path.Join(dir.path, name)
	if m.view.IsPinned(present) {
		if !strings.HasPrefix(file, scratchPrefix) {
			m.warnAbout("%q is or contains another export, and was left as it is", file)
		}
		return nil
	}
	if dir.path == dir.top && dataset.IsAsideDir(name, present) {
		return nil
	}

	step := dataset.MergeStep{Name: []byte(name)}
	if err := m.displace(dir, &step, present); err != nil {
		return err
	}
	return m.add(dir, step)
}

// displace makes a step set a file aside. A directory is emptied first, because each of its files
// must be made harmless, and go to its own owner.
func (m *merge) displace(dir *mergeDir, step *dataset.MergeStep, present *schema.Inode) error {
	file := path.Join(dir.path, string(step.Name))
	if present.Type == schema.TypeDir && schema.CheckPath(file) == nil {
		inner := &mergeDir{path: file, top: dir.top, present: present.Ino}
		for name, child := range m.view.Children(present) {
			if err := m.evict(inner, name, child); err != nil {
				return err
			}
		}
	}

	step.Replace = true
	step.Present = present.Ino
	step.LinksAside = m.linksAside[present.Ino]
	isLinkedProgram := present.Type == schema.TypeFile && present.Nlink > 1 && present.Mode&dataset.RunBits != 0
	if isLinkedProgram && (step.LinksAside > 0 || len(m.linksAside) < maxTrackedLinks) {
		m.linksAside[present.Ino]++
	}

	aside := m.asideIn(dir)
	ownersDir := aside.DirOf(present.UID)
	if m.firstAsideDir == "" {
		m.firstAsideDir = ownersDir
	}
	if len(m.asideDirs) < maxTrackedLinks {
		m.asideDirs[ownersDir] = true
	}
	m.result.SetAside++
	if file == m.at.path && present.Type != schema.TypeDir {
		m.result.Kept = api.QuotePath(aside.PathOf(file, present.UID))
	}
	return nil
}

func (m *merge) asideIn(dir *mergeDir) *dataset.Aside {
	aside := m.aside
	aside.Top = dir.top
	return &aside
}

// describeAside tells the caller where the displaced files are.
func (m *merge) describeAside() {
	if m.result.Kept == "" {
		m.result.Kept = api.QuotePath(m.firstAsideDir)
	}
	if len(m.asideDirs) > 1 {
		m.warnf("the files that were set aside are in %d directories named %s%s-*, one for each owner, "+
			"at the top of their export", len(m.asideDirs), dataset.AsidePrefix, m.aside.Date)
	}
	if unlisted := m.pathWarnings - maxMergeWarnings; unlisted > 0 {
		m.warnf("there are %d more such paths", unlisted)
	}
}

func (m *merge) newCommand(dir *mergeDir) *dataset.Merge {
	return &dataset.Merge{
		Path:    []byte(dir.path),
		Dir:     dir.present,
		Scratch: m.scratch,
		From:    dir.restored,
		Aside:   *m.asideIn(dir),
		Source:  m.result.Title(),
	}
}

// add puts a step into the pending command, after executing one that has no place for it.
func (m *merge) add(dir *mergeDir, step dataset.MergeStep) error {
	sameDir := m.pending != nil && m.pending.Dir == dir.present
	if !sameDir || len(m.pending.Steps) == maxMergeSteps {
		if err := m.flush(); err != nil {
			return err
		}
		m.pending = m.newCommand(dir)
	}

	m.pending.Steps = append(m.pending.Steps, step)
	return nil
}

// resetAttributes gives a directory the attributes of the restored one.
func (m *merge) resetAttributes(dir *mergeDir) (done bool, _ error) {
	if err := m.flush(); err != nil {
		return false, err
	}
	command := m.newCommand(dir)
	command.Attributes = true
	return m.apply(command)
}

// flush executes the pending command, if there is one.
func (m *merge) flush() error {
	command := m.pending
	m.pending = nil

	// After a failed read, a file that seems to be missing on one side may exist.
	if err := m.view.Err(); err != nil || command == nil {
		return err
	}
	_, err := m.apply(command)
	return err
}

// apply executes a command. A conflict is no error, so that a user that keeps moving one directory
// cannot hold up the others.
func (m *merge) apply(command *dataset.Merge) (done bool, _ error) {
	m.isPartial = true
	err := m.jobs.command(m.ctx, dataset.Command{Merge: command})
	if errors.Is(err, cause.Conflict) {
		m.skip("%s: run the restore again", err.Error())
		return false, nil
	}
	return err == nil, err
}

// skip records a path that cannot be restored.
func (m *merge) skip(format, file string, args ...any) {
	m.result.Skipped++
	m.warnAbout(format, file, args...)
}

// warnAbout adds a warning whose first argument has a path, unless there are too many.
func (m *merge) warnAbout(format, file string, args ...any) {
	const maxPathBytes = 512

	m.pathWarnings++
	if m.pathWarnings <= maxMergeWarnings {
		m.warnf(format, append([]any{abridge.Text(file, maxPathBytes)}, args...)...)
	}
}

// report publishes the progress. The status is visible to the witness, so it names no file.
func (m *merge) report() {
	const interval = time.Second / 4
	if time.Since(m.progress.began) < interval {
		return
	}
	m.progress.began = time.Now()

	text := fmt.Sprintf("%d files restored, %d unchanged, %d set aside",
		m.result.Files, m.result.Unchanged, m.result.SetAside)
	m.progress.say("putting the files in place: " + text)
	m.progress.status.Store(&api.RestoreStatus{Export: m.at.dataset, Progress: text})
}
