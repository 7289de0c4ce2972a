package diskstore

import (
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// closingFS closes the files that Pebble leaves open, as it does if their last sync fails, and if
// opening the database fails. They would keep a failed disk from being unmounted.
type closingFS struct {
	vfs.FS
	open sync.Map // the keys are of the type *closingFile
}

// closingFile is a file that was opened through a closingFS.
type closingFile struct {
	vfs.File
	fs *closingFS
}

func (f *closingFile) Close() error {
	if _, isOpen := f.fs.open.LoadAndDelete(f); !isOpen {
		return nil
	}
	return f.File.Close()
}

func (c *closingFS) track(file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	tracked := &closingFile{File: file, fs: c}
	c.open.Store(tracked, nil)
	return tracked, nil
}

func (c *closingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return c.track(c.FS.Create(name, category))
}

func (c *closingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return c.track(c.FS.Open(name, opts...))
}

func (c *closingFS) OpenReadWrite(
	name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption,
) (vfs.File, error) {
	return c.track(c.FS.OpenReadWrite(name, category, opts...))
}

func (c *closingFS) OpenDir(name string) (vfs.File, error) { return c.track(c.FS.OpenDir(name)) }

func (c *closingFS) ReuseForWrite(oldName, newName string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return c.track(c.FS.ReuseForWrite(oldName, newName, category))
}

func (c *closingFS) Unwrap() vfs.FS { return c.FS }

// closeAll closes the remaining files, once Pebble has finished with them.
func (c *closingFS) closeAll() {
	for file := range c.open.Range {
		_ = file.(*closingFile).Close() // Pebble has reported the failure that left it open
	}
}
