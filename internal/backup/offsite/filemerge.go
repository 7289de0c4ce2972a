package offsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/abridge"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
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
// Each file is exchanged at one instant. The whole is not atomic, but a repeated restore finds the
// rest of the difference. filemergedir.go keeps each file as closed as it was at every step.
type merge struct {
	*fileRestore
	ctx      context.Context
	view     *browse.View
	scratch  string
	aside    dataset.Aside // without Top and Keeper
	progress *restoreProgress

	// need is set in a merge that changes nothing, and adds up what the export would gain.
	need *mergeNeed
	// pending is the command that is being put together, or nil.
	pending *pendingMerge
	// toOpen has the directories that get their attributes at the end, the inner ones first.
	toOpen []*mergeDir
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

// pendingMerge is a command, with the files and bytes that it restores.
type pendingMerge struct {
	*dataset.Merge
	dir          *mergeDir
	files, bytes uint64
}

// mergeNeed is what a merge adds to the usage of its export.
type mergeNeed struct {
	exportfs.Usage
	asideDirs map[string]bool // that are counted, as far as they are tracked
}

// addAsideDir counts a directory for displaced files, and those between it and top.
func (n *mergeNeed) addAsideDir(top, dir string) {
	for ; len(dir) > len(top) && !n.asideDirs[dir]; dir = path.Dir(dir) {
		n.Usage = n.Plus(exportfs.Usage{Files: 1, Bytes: schema.InodeCost + schema.NameCost})
		if len(n.asideDirs) < maxTrackedLinks {
			n.asideDirs[dir] = true
		}
	}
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

	progress := &restoreProgress{destination: scratch.dataset, say: say}
	done := jobs.announce(progress)
	defer done()

	r.result.Files = 0
	r.result.Bytes = 0
	r.result.Kept = ""
	return jobs.view(ctx, r.at, func(view *browse.View) error {
		newMerge := func(restore *fileRestore) *merge {
			return &merge{
				fileRestore: restore,
				ctx:         ctx,
				view:        view,
				scratch:     scratch.dataset,
				aside:       dataset.Aside{Date: r.today(), Secret: rand.Text()},
				progress:    progress,
				asideDirs:   map[string]bool{},
				twins:       map[schema.Ino]schema.Ino{},
				linksAside:  map[schema.Ino]uint32{},
			}
		}

		if info.Limit != (exportfs.Usage{}) {
			trial := newMerge(&fileRestore{jobs: jobs, at: r.at, request: r.request})
			if err := trial.checkRoom(source, dir, &info); err != nil {
				return err
			}
		}

		if jobs.beginsMerge != nil {
			jobs.beginsMerge(r.result.FileSource)
		}
		m := newMerge(r)
		defer m.describeAside()
		return m.run(source, dir)
	})
}

// checkRoom is like run, but only checks that the export's quota would not stop that halfway.
func (m *merge) checkRoom(source string, dir schema.Ino, export *dataset.Info) error {
	m.need = &mergeNeed{asideDirs: map[string]bool{}}
	if err := m.run(source, dir); err != nil {
		return err
	}

	after := export.Usage.Plus(m.need.Usage)
	if export.Limit.Allows(export.Usage, after) {
		return nil
	}
	return fmt.Errorf("%w. Nothing was changed. What is set aside still counts, so it must allow %s and %d files",
		m.errQuota(), humanize.IBytes(after.Bytes), after.Files)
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
		err = m.mergeDirectory(&mergeDir{top: m.at.path}, m.at.path, restored, present)
	} else {
		parent := m.parentDir()
		parent.present = dir
		parent.restored = restored.Parent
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
	if err := m.flush(); err != nil {
		return err
	}
	return m.openDirectories()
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
		m.skip(dir, "%q is an export of its own now, and was left as it is: restore it separately", file)
		return nil
	case restored.Type == schema.TypeDir && present.Type == schema.TypeDir:
		return m.mergeDirectory(dir, file, restored, present)
	case m.onlyMissing() && restored.Type == schema.TypeDir:
		m.skip(dir, "%q is no longer a directory, so its files were not restored: move it away", file)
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
		m.skip(dir, "%q is or contains an export, so no file can take its place", file)
		return nil
	}

	if hasLinks && len(m.linkSteps) < maxTrackedLinks {
		m.linkSteps = append(m.linkSteps, linkStep{dir: dir, name: name, restored: restored, present: present})
		return nil
	}
	return m.put(dir, name, restored, present)
}

// mergeEntries merges the entries of two directories.
func (m *merge) mergeEntries(dir *mergeDir, restored, present *schema.Inode) error {
	if m.request.Replace {
		for name, child := range m.view.Children(present) {
			var err error
			if dir.holdsAside(name, child) && !m.view.IsPinned(child) {
				err = m.sweep(dir, name, child)
			} else if m.view.Child(restored, name) == nil {
				err = m.evict(dir, name, child)
			}
			if err != nil {
				return err
			}
		}
	}
	return m.restoreEntries(dir, restored, func(name string) *schema.Inode { return m.view.Child(present, name) })
}

// restoreEntries restores each entry of a directory. present returns the file that has its name.
func (m *merge) restoreEntries(dir *mergeDir, restored *schema.Inode, present func(string) *schema.Inode) error {
	for name, child := range m.view.Children(restored) {
		// What an earlier restore has set aside is not worth displacing anything.
		if dir.holdsAside(name, child) {
			continue
		}
		if err := m.mergeEntry(dir, name, child, present(name)); err != nil {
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
	if m.need != nil {
		m.need.Bytes += schema.NameCost
		if step.Twin == 0 {
			m.need.Usage = m.need.Plus(usage)
		}
	}

	if present != nil {
		if err := m.displace(dir, &step, present); err != nil {
			return err
		}
	}
	if err := m.add(dir, step); err != nil {
		return err
	}
	m.pending.files += usage.Files
	m.pending.bytes += dataBytes
	return nil
}

// sweep evicts whatever could be run or included from among the files that an earlier restore has
// set aside. An intruder may have put it there.
func (m *merge) sweep(dir *mergeDir, name string, present *schema.Inode) error {
	file := path.Join(dir.path, name)
	if present.Type == schema.TypeDir && schema.CheckPath(file) == nil {
		inner := dir.enter(file, present)
		for name, child := range m.view.Children(present) {
			if err := m.sweep(inner, name, child); err != nil {
				return err
			}
		}
		return nil
	}

	isProgram := present.Type == schema.TypeFile && present.Nlink == 1 && present.Mode&dataset.RunBits != 0
	if strings.HasSuffix(name, dataset.AsideSuffix) && !isProgram {
		return nil
	}
	return m.evict(dir, name, present)
}

// evictAll plans to empty a directory.
func (m *merge) evictAll(dir *mergeDir, present *schema.Inode) error {
	for name, child := range m.view.Children(present) {
		if err := m.evict(dir, name, child); err != nil {
			return err
		}
	}
	return nil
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

	step := dataset.MergeStep{Name: []byte(name)}
	if err := m.displace(dir, &step, present); err != nil {
		return err
	}
	return m.add(dir, step)
}

// displace makes a step set a file aside. A directory is emptied first, because each of its files
// must be made harmless, and go to its own keeper.
func (m *merge) displace(dir *mergeDir, step *dataset.MergeStep, present *schema.Inode) error {
	file := path.Join(dir.path, string(step.Name))
	if present.Type == schema.TypeDir && schema.CheckPath(file) == nil {
		if err := m.evictAll(dir.enter(file, present), present); err != nil {
			return err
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
	if m.need != nil {
		m.need.addAsideDir(dir.top, path.Dir(aside.PathOf(file, present.UID)))
	}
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
	aside.Keeper = dir.keeper
	return &aside
}

// describeAside tells the caller where the displaced files are.
func (m *merge) describeAside() {
	if m.result.Kept == "" {
		m.result.Kept = api.QuotePath(m.firstAsideDir)
	}
	if len(m.asideDirs) > 1 {
		m.warnf("the files that were set aside are in %d directories named %s%s-*, one for each user, "+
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
		m.pending = &pendingMerge{Merge: m.newCommand(dir), dir: dir}
	}

	m.pending.Steps = append(m.pending.Steps, step)
	return nil
}

// flush executes the pending command, if there is one.
func (m *merge) flush() error {
	pending := m.pending
	m.pending = nil

	// After a failed read, a file that seems to be missing on one side may exist.
	if err := m.view.Err(); err != nil || pending == nil {
		return err
	}

	done, err := m.apply(pending.dir, pending.Merge)
	if done {
		m.result.Files += pending.files
		m.result.Bytes += pending.bytes
	}
	return err
}

// apply executes a command. A conflict is no error, so that a user that keeps moving one directory
// cannot hold up the others.
func (m *merge) apply(dir *mergeDir, command *dataset.Merge) (done bool, _ error) {
	if m.need != nil {
		return true, nil
	}

	m.isPartial = true
	err := m.jobs.command(m.ctx, dataset.Command{Merge: command})
	if errors.Is(err, cause.Conflict) {
		m.skip(dir, "%s: %s", err.Error(), repeatAdvice(m.result.FileSource))
		return false, nil
	}
	return err == nil, err
}

// skip records that dir, or a path in it, cannot be restored.
func (m *merge) skip(dir *mergeDir, format, file string, args ...any) {
	for ; dir != nil; dir = dir.parent {
		dir.unfinished = true
	}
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
	phase := "putting the files in place: "
	if m.need != nil {
		phase = "checking the quota: "
		text = fmt.Sprintf("%d files compared", m.result.Files+m.result.Unchanged)
	}
	m.progress.say(phase + text)
	m.progress.status.Store(&api.RestoreStatus{Export: m.at.dataset, Progress: text})
}
