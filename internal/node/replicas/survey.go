package replicas

import (
	"errors"
	"path/filepath"
	"slices"
	"sync/atomic"

	"holdfast/internal/base/wait"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
)

// survey finds the fast parts that no replica uses: those of kept replicas, and of replicas whose
// large disk was replaced. The node never deletes them, because their other parts may only be
// absent. The status asks an administrator to, so a part in use must never be listed. That takes a
// look at all disks, during which no directory was created or renamed.
type survey struct {
	// begun and ended count the steps that may create or rename a directory.
	begun, ended atomic.Uint64
	unused       atomic.Pointer[[]string]
}

// hold voids all looks at the disks until release is called.
func (s *survey) hold() (release func()) {
	s.begun.Add(1)
	return func() { s.ended.Add(1) }
}

// unusedFastParts returns the result of the last valid look.
func (m *Manager) unusedFastParts() []string {
	unused := m.survey.unused.Load()
	if unused == nil || !m.allDisksRespond() {
		return nil
	}
	return *unused
}

// allDisksRespond reports whether every disk that may have a replica can be examined.
func (m *Manager) allDisksRespond() bool {
	silent := func(one *disk.Disk) bool { return !one.IsRetired() && one.Err() != nil }
	return !slices.ContainsFunc(m.cfg.Disks.All(), silent) && len(m.unconfiguredDisks()) == 0
}

// keepSurveying looks at the disks until the node stops. One that hangs stops only the survey.
func (m *Manager) keepSurveying() {
	for wait.Pause(m.ctx, wait.UntilBeat(RetryInterval)) {
		if !m.allDisksRespond() {
			m.survey.unused.Store(nil) // a missing disk may use any of them
			continue
		}

		ended := m.survey.ended.Load()
		unused := m.findUnusedFastParts()
		if undisturbed := m.survey.begun.Load() == ended; undisturbed {
			m.survey.unused.Store(new(m.removeEmptied(unused)))
		}
	}
}

func (m *Manager) findUnusedFastParts() (unused []string) {
	for _, one := range m.cfg.Disks.All() {
		if one.Err() == nil {
			parts, _ := fastpart.List(one.Dir) // what cannot be listed is not reported
			unused = append(unused, parts...)
		}
	}
	inUse := slices.DeleteFunc(m.Servers(), func(s *volumeserver.Server) bool { return s.Fast() == nil })
	if len(unused) == len(inUse) {
		return nil // the usual case
	}

	for _, home := range m.cfg.Disks.ForVolumes() {
		used, err := fastPartsOf(home)
		if err != nil {
			return nil
		}

		// Only the names are compared, because a disk can be visible at several paths.
		unused = slices.DeleteFunc(unused, func(part string) bool { return slices.Contains(used, filepath.Base(part)) })
	}
	return unused
}

// fastPartsOf returns the names of the fast parts of the replicas on a disk.
func fastPartsOf(home *disk.Disk) (names []string, err error) {
	dirs, err := home.Dir.VolumeDirs()
	for _, dir := range dirs {
		part, readErr := fastpart.Path(home.Dir.Join(datadir.Volumes, dir))
		err = errors.Join(err, readErr)
		if part != "" {
			names = append(names, filepath.Base(part))
		}
	}
	return names, errors.Join(err, home.Verify())
}

// removeEmptied removes the unused fast parts whose contents an administrator has deleted, as the
// alert asks, and returns the others.
func (m *Manager) removeEmptied(unused []string) []string {
	files := m.cfg.Disks.Data().Dir.Files()
	return slices.DeleteFunc(unused, func(part string) bool { return files.Remove(part) == nil })
}
