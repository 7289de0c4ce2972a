package diskstore

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// manifestFS keeps Pebble from ending the process when there is no room for its manifest, the list
// of its files, and the store may not wait for any.
//
// The database fails instead, so that nothing more counts as flushed. Pebble is not told. From then
// on its manifest goes nowhere, and no file is removed: the disk stays as a crash would have left
// it.
type manifestFS struct {
	vfs.FS
	d      *database
	frozen atomic.Bool
}

// isManifest reports whether a file is a manifest, or a marker that says which one counts.
func (m *manifestFS) isManifest(name string) bool {
	base := m.PathBase(name)
	return strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker.")
}

// change does fn, again as long as the store may wait for room, or not at all once it has given up.
func (m *manifestFS) change(fn func() error) error {
	for !m.frozen.Load() {
		err := fn()
		if !IsFull(err) {
			return err
		}
		if !m.d.patient() {
			m.d.fail(err)
			m.frozen.Store(true)
		}
	}
	return nil
}

func (m *manifestFS) Create(name string, category vfs.DiskWriteCategory) (f vfs.File, err error) {
	if !m.isManifest(name) {
		return m.FS.Create(name, category)
	}
	made := false
	err = m.change(func() (err error) {
		f, err = m.FS.Create(name, category)
		made = err == nil
		return err
	})
	switch {
	case err != nil:
		return nil, err
	case !made:
		return vfs.NewMem().Create("nowhere", category)
	}
	return manifestFile{f, m}, nil
}

func (m *manifestFS) Remove(name string) error {
	if m.frozen.Load() {
		return nil
	}
	return m.FS.Remove(name)
}

func (m *manifestFS) Unwrap() vfs.FS { return m.FS }

// manifestFile is a manifest of a manifestFS.
type manifestFile struct {
	vfs.File
	fs *manifestFS
}

func (f manifestFile) Write(b []byte) (int, error) {
	done := 0
	err := f.fs.change(func() error {
		n, err := f.File.Write(b[done:])
		done += n
		return err
	})
	if err != nil {
		return done, err
	}
	return len(b), nil
}
