package offsite

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// A file is often protected only by a directory above it. A merge therefore keeps these invariants,
// wherever it stops:
//
//   - A directory is closed as far as it was in the past before it receives any file.
//   - It is opened only when it holds nothing but what it held in the past.
//   - A displaced file goes to a user that could reach it.

// maxDirsToOpen limits merge.toOpen. A repeated restore opens the others.
const maxDirsToOpen = 1 << 18

// mergeDir is a directory that is being changed.
type mergeDir struct {
	parent   *mergeDir
	path     string
	present  schema.Ino
	restored schema.Ino // 0 if the directory is only losing entries

	// top and keeper are those of its dataset.Aside.
	top    string
	keeper *uint32
	// unfinished means that a path in or below it has been skipped.
	unfinished bool
}

// enter returns a subdirectory in the same export.
func (d *mergeDir) enter(file string, present *schema.Inode) *mergeDir {
	return &mergeDir{parent: d, path: file, present: present.Ino, top: d.top, keeper: keeperIn(present, d.keeper)}
}

// holdsAside reports whether an entry has what an earlier restore has set aside.
func (d *mergeDir) holdsAside(name string, entry *schema.Inode) bool {
	return d.path == d.top && dataset.IsAsideDir(name, entry)
}

// keeperIn returns the keeper of the files in a directory, given that of its parent. Only clients
// know a user's groups, so only the owner is certain to pass a directory that is closed to anyone.
func keeperIn(dir *schema.Inode, outer *uint32) *uint32 {
	admitsAll := dir.Mode&0o011 == 0o011
	for entry := range dir.ACL.All() {
		admitsAll = admitsAll && entry.Perm&acl.Execute != 0
	}

	switch {
	case admitsAll:
		return outer
	case outer == nil || *outer == dir.UID:
		return new(dir.UID)
	}
	return new(uint32(0))
}

// parentDir returns the directory above the path that is restored, without its inodes.
func (m *merge) parentDir() *mergeDir {
	parent := &mergeDir{path: path.Dir(m.at.path), top: m.at.asideTop()}
	if parent.top == m.at.path {
		parent.top = parent.path // an export stays, so nothing is set aside here
	}

	// The top does not count, because it also guards what is set aside.
	dir := m.view.Inode(parent.top)
	for name := range strings.FieldsFuncSeq(parent.path[len(parent.top):], func(r rune) bool { return r == '/' }) {
		if dir != nil {
			dir = m.view.Child(dir, name)
		}
		if dir == nil {
			parent.keeper = new(uint32(0))
			break
		}
		parent.keeper = keeperIn(dir, parent.keeper)
	}
	return parent
}

// mergeDirectory merges two directories, and keeps the present one.
func (m *merge) mergeDirectory(parent *mergeDir, file string, restored, present *schema.Inode) error {
	if schema.CheckPath(file) != nil {
		m.skip(parent, "%q is too deep to be restored in place: restore a directory above it with --beside", file)
		return nil
	}

	then := snapdiff.BasicAttributes(restored)
	now := snapdiff.BasicAttributes(present)
	opens := admitsMore(&then, &now)
	closes := admitsMore(&now, &then)
	isOriginal := m.view.Dataset.FileID(present) == restored.Origin || m.view.IsPinned(present) ||
		present.Ino == m.view.Dataset.Root

	dir := parent.enter(file, present)
	dir.restored = restored.Ino
	if file == dir.top || m.view.IsExported(file) {
		// The top also guards what is set aside, unless it is about to be opened.
		dir.top = file
		dir.keeper = nil
		if opens {
			dir.keeper = keeperIn(present, nil /* outer */)
		}
	}

	switch {
	case m.view.SameAttributes(restored, present):
	case m.onlyMissing() && closes && !isOriginal:
		m.skip(dir, "%q is another directory than in the past, and may admit more users, so nothing was put there: "+
			"give it %s", file, formerPermissions(restored))
		return nil
	case m.onlyMissing():
		if closes {
			m.warnAbout("%q keeps its present permissions, which may admit more users than the former ones", file)
		}
	case !isOriginal && present.UID != restored.UID:
		return m.takeDirectory(dir, restored, present)
	case opens:
		return m.mergeAndOpen(dir, restored, present, closes)
	default:
		if done, err := m.resetAttributes(dir, false /* ifEmpty */); !done {
			return err
		}
	}
	return m.mergeEntries(dir, restored, present)
}

func formerPermissions(restored *schema.Inode) string {
	return fmt.Sprintf("the former owner %d, group %d, mode %04o and ACL", restored.UID, restored.GID, restored.Mode)
}

// takeDirectory restores into another user's directory. That may be a trap: an open one to receive
// a victim's files, or a victim's own, to have it given away. So it changes hands only when empty.
func (m *merge) takeDirectory(dir *mergeDir, restored, present *schema.Inode) error {
	if present.Entries > 0 {
		if !m.request.Replace {
			m.skip(dir, "%q is another directory than in the past, and has another owner, so nothing was put there: "+
				"give it %s, or set its files aside with --replace", dir.path, formerPermissions(restored))
			return nil
		}

		m.warnAbout("%q had another owner, so all that it held was set aside: any mounts of its subdirectories "+
			"must be made again", dir.path)
		if err := m.evictAll(dir, present); err != nil {
			return err
		}
	}

	if done, err := m.resetAttributes(dir, true /* ifEmpty */); !done {
		return err
	}
	return m.restoreEntries(dir, restored, func(string) *schema.Inode { return nil })
}

// mergeAndOpen merges a directory that admitted users which it does not admit now. closes means
// that the opposite is also true, so that neither its present nor its former permissions protect
// all files.
func (m *merge) mergeAndOpen(dir *mergeDir, restored, present *schema.Inode, closes bool) error {
	if len(m.toOpen) >= maxDirsToOpen {
		m.skip(dir, "%q is one of too many directories with other permissions: %s",
			dir.path, repeatAdvice(m.result.FileSource))
		return nil
	}

	if closes {
		stays := func(newer *schema.Inode) bool { return !m.request.Replace || m.view.IsPinned(newer) }
		if m.hasNewer(m.view, dir.path, restored, present, stays) {
			m.skip(dir, "%q admits other users than in the past, and has newer files, so nothing was put there: "+
				"give it %s, or move the newer files away", dir.path, formerPermissions(restored))
			return nil
		}

		command := m.newCommand(dir)
		command.Close = true
		if done, err := m.applyNext(dir, command); !done {
			return err
		}
	}

	err := m.mergeEntries(dir, restored, present)
	m.toOpen = append(m.toOpen, dir)
	return err
}

// openDirectories gives the directories in toOpen their former attributes. It looks at them anew,
// because clients may have added files.
func (m *merge) openDirectories() error {
	if len(m.toOpen) == 0 || m.need != nil {
		return nil
	}

	stays := func(*schema.Inode) bool { return true }
	return m.jobs.view(m.ctx, m.at, func(now *browse.View) error {
		for _, dir := range m.toOpen {
			restored := m.view.InodeByNumber(dir.restored)
			if restored == nil {
				return errors.Join(m.view.Err(), conflict("the restored files for %q are gone", dir.path))
			}

			if dir.unfinished || m.hasNewer(now, dir.path, restored, &schema.Inode{Ino: dir.present}, stays) {
				m.skip(dir, "%q was not opened to its former users, because it has files that they may never have "+
					"seen: if they may, give it %s", dir.path, formerPermissions(restored))
				continue
			}
			if err := now.Err(); err != nil {
				return err
			}
			if _, err := m.resetAttributes(dir, false /* ifEmpty */); err != nil {
				return err
			}
		}
		return nil
	})
}

// hasNewer reports whether the present directory, as a view shows it, has a file at any depth that
// the restored one lacks, and that stays.
func (m *merge) hasNewer(
	view *browse.View, dir string, restored, present *schema.Inode, stays func(*schema.Inode) bool,
) bool {
	if schema.CheckPath(dir) != nil {
		return true
	}

	for name, child := range view.Children(present) {
		file := path.Join(dir, name)
		former := m.view.Child(restored, name)
		switch {
		case strings.HasPrefix(file, scratchPrefix), dataset.IsAsideDir(name, child):
			// These are closed by themselves.
		case former == nil:
			if stays(child) {
				return true
			}
		case former.Type == schema.TypeDir && child.Type == schema.TypeDir:
			if m.hasNewer(view, file, former, child, stays) {
				return true
			}
		}
	}
	return false
}

// resetAttributes gives a directory the attributes of the restored one.
func (m *merge) resetAttributes(dir *mergeDir, ifEmpty bool) (done bool, _ error) {
	command := m.newCommand(dir)
	command.Attributes = true
	command.IfEmpty = ifEmpty

	done, err := m.applyNext(dir, command)
	if done {
		m.result.Files++
	}
	return done, err
}

// applyNext executes a command after the pending one.
func (m *merge) applyNext(dir *mergeDir, command *dataset.Merge) (done bool, _ error) {
	if err := m.flush(); err != nil {
		return false, err
	}
	return m.apply(dir, command)
}
