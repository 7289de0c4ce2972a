package diskstore

import (
	"io"
	"os"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"holdfast/internal/storage/vfs"
)

// awaitFS makes Pebble wait for a free file descriptor. Otherwise a flush or compaction that could
// not get one would fail the database permanently.
type awaitFS struct{ pebblefs.FS }

func (a awaitFS) Create(name string, category pebblefs.DiskWriteCategory) (pebblefs.File, error) {
	return vfs.Await(func() (pebblefs.File, error) { return a.FS.Create(name, category) })
}

func (a awaitFS) Open(name string, opts ...pebblefs.OpenOption) (pebblefs.File, error) {
	return vfs.Await(func() (pebblefs.File, error) { return a.FS.Open(name, opts...) })
}

func (a awaitFS) OpenReadWrite(
	name string, category pebblefs.DiskWriteCategory, opts ...pebblefs.OpenOption,
) (pebblefs.File, error) {
	return vfs.Await(func() (pebblefs.File, error) { return a.FS.OpenReadWrite(name, category, opts...) })
}

func (a awaitFS) OpenDir(name string) (pebblefs.File, error) {
	return vfs.Await(func() (pebblefs.File, error) { return a.FS.OpenDir(name) })
}

func (a awaitFS) List(dir string) ([]string, error) {
	return vfs.Await(func() ([]string, error) { return a.FS.List(dir) })
}

func (a awaitFS) Lock(name string) (io.Closer, error) {
	return vfs.Await(func() (io.Closer, error) { return a.FS.Lock(name) })
}

func (a awaitFS) Unwrap() pebblefs.FS { return a.FS }

func readDir(dir string) ([]os.DirEntry, error) {
	return vfs.Await(func() ([]os.DirEntry, error) { return os.ReadDir(dir) })
}

func syncDir(dir string) error { return vfs.OS().SyncDir(dir) }
