package diskstore

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// These are the categories with which Pebble creates its tables.
const (
	flushCategory      vfs.DiskWriteCategory = "pebble-memtable-flush"
	compactionCategory vfs.DiskWriteCategory = "pebble-compaction"
)

// manifestFS keeps Pebble from killing the process when it cannot write its manifest (its list of
// files), because the node may have other, healthy disks. Such a write fails if the disk is faulty,
// or if it is full and the store may not wait for space.
//
// manifestFS hides the error from Pebble and marks the database as failed, so that no later flush
// is reported as successful. From then on, manifest writes are discarded and no files are removed,
// which leaves the disk as a crash would.
//
// Once the database has failed, for whatever reason, its memtables are flushed to memory. Pebble
// retries a failed flush forever, and nothing can interrupt a commit that is stalled behind it, so
// the database could never be closed. It accepts no more commits, which bounds that memory.
type manifestFS struct {
	vfs.FS
	db     *database
	frozen atomic.Bool
	// beforeFlush is Options.BeforeFlush.
	beforeFlush func() error
	// unsaved holds the tables that were flushed after the failure, by their base names.
	unsaved *vfs.MemFS
}

// isManifest reports whether a file is a manifest or a marker that names the current manifest.
func (m *manifestFS) isManifest(name string) bool {
	base := m.PathBase(name)
	return strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker.")
}

// change calls fn, retrying as long as the store may wait for space, and reports whether it
// succeeded. Any other failure freezes the manifest, after which fn is no longer called.
func (m *manifestFS) change(fn func() error) bool {
	for !m.frozen.Load() {
		err := fn()
		if err == nil {
			return true
		}
		if IsFull(err) && m.db.mayWait() {
			continue
		}
		m.freeze(err)
	}
	return false
}

// freeze fails the database, and stops all further changes to the manifest.
func (m *manifestFS) freeze(err error) {
	m.db.fail(err)
	m.frozen.Store(true)
}

// Create hides the errors of a manifest. It also calls beforeFlush before each table (*.sst),
// because tables are the only way in which metadata reaches the disk.
func (m *manifestFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if m.beforeFlush != nil && strings.HasSuffix(name, ".sst") && m.db.check() == nil {
		if err := m.beforeFlush(); err != nil {
			m.freeze(err)
		}
	}

	if err := m.db.check(); err != nil && category == flushCategory {
		m.freeze(err) // the manifest on disk must not list this table
		return m.unsaved.Create(m.PathBase(name), category)
	}
	if !m.isManifest(name) {
		return m.FS.Create(name, category)
	}

	var f vfs.File
	created := m.change(func() (err error) {
		f, err = m.FS.Create(name, category)
		return err
	})
	if !created {
		// Pebble must not see the failure, so it gets a file that never reaches the disk.
		return vfs.NewMem().Create("nowhere", category)
	}
	return manifestFile{File: f, fs: m}, nil
}

// Open also finds the tables that were flushed to memory, because reads may still be running.
func (m *manifestFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	if m.frozen.Load() {
		if table, err := m.unsaved.Open(m.PathBase(name)); err == nil {
			return table, nil
		}
	}
	return m.FS.Open(name, options...)
}

// OpenDir returns a directory whose Sync hides its errors, like that of a manifest.
func (m *manifestFS) OpenDir(name string) (vfs.File, error) {
	f, err := m.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return manifestFile{File: f, fs: m}, nil
}

// Remove does nothing once the manifest is frozen, because the one on disk may still list the file.
func (m *manifestFS) Remove(name string) error {
	if m.frozen.Load() {
		return nil
	}
	return m.FS.Remove(name)
}

func (m *manifestFS) Unwrap() vfs.FS { return m.FS }

// manifestFile is a manifest, or the directory that contains it, opened through a manifestFS.
type manifestFile struct {
	vfs.File
	fs *manifestFS
}

// Write always reports success: see manifestFS.
func (f manifestFile) Write(b []byte) (int, error) {
	done := 0
	f.fs.change(func() error {
		n, err := f.File.Write(b[done:])
		done += n
		return err
	})
	return len(b), nil
}

// Sync never retries, because the state of the page cache is unknown after a failed sync.
func (f manifestFile) Sync() error {
	if f.fs.frozen.Load() {
		return nil // nothing depends on it any more, and the failed disk may hang
	}
	if err := f.File.Sync(); err != nil {
		f.fs.freeze(err)
	}
	return nil
}
