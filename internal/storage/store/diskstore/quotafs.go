package diskstore

import (
	"errors"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// quotaFS maps EDQUOT to ENOSPC, the only error that vfs.OnDiskFull recognizes.
type quotaFS struct{ vfs.FS }

func asFull(err error) error {
	if errors.Is(err, unix.EDQUOT) {
		return unix.ENOSPC
	}
	return err
}

func quotaFileOf(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, asFull(err)
	}
	return quotaFile{f}, nil
}

func (q quotaFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return quotaFileOf(q.FS.Create(name, category))
}

func (q quotaFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return quotaFileOf(q.FS.OpenReadWrite(name, category, opts...))
}

func (q quotaFS) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return quotaFileOf(q.FS.ReuseForWrite(old, name, category))
}

func (q quotaFS) Link(old, name string) error   { return asFull(q.FS.Link(old, name)) }
func (q quotaFS) Rename(old, name string) error { return asFull(q.FS.Rename(old, name)) }
func (q quotaFS) Unwrap() vfs.FS                { return q.FS }

func (q quotaFS) MkdirAll(dir string, mode os.FileMode) error {
	return asFull(q.FS.MkdirAll(dir, mode))
}

// quotaFile is a file of a quotaFS.
type quotaFile struct{ vfs.File }

func (f quotaFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	return n, asFull(err)
}

func (f quotaFile) WriteAt(b []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(b, off)
	return n, asFull(err)
}

func (f quotaFile) Preallocate(off, length int64) error {
	return asFull(f.File.Preallocate(off, length))
}
func (f quotaFile) Sync() error     { return asFull(f.File.Sync()) }
func (f quotaFile) SyncData() error { return asFull(f.File.SyncData()) }
