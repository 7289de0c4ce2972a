package nodetest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// driveFS is a datadir.FS on Drives. A rename is durable once the directory of its new name has
// been synced.
type driveFS struct {
	inner  datadir.FS
	access access
}

// change is access.to for a change, which a test may interrupt.
func (d driveFS) change(op, path string) error {
	drives := d.access.drives
	drives.mu.Lock()
	interrupt := drives.interrupt
	drives.mu.Unlock()

	routine := strings.Contains(path, "/ballast") || strings.Contains(path, "/"+datadir.Trash+"/")
	if interrupt != nil && !routine {
		if err := interrupt(Change{Op: op, Path: path, Killed: d.access.ended}); err != nil {
			return &os.PathError{Op: op, Path: path, Err: err}
		}
	}
	return d.access.to(path)
}

// after returns the result of call, unless err is set.
func after[T any](err error, call func(name string) (T, error), name string) (result T, _ error) {
	if err != nil {
		return result, err
	}
	return call(name)
}

func (d driveFS) Open(name string) (vfs.File, error) {
	return after(d.access.to(name), d.inner.Open, name)
}

func (d driveFS) Create(name string) (vfs.File, error) {
	return after(d.change("Create", name), d.inner.Create, name)
}

func (d driveFS) List(dir string) ([]string, error) {
	return after(d.access.to(dir), d.inner.List, dir)
}

func (d driveFS) Stat(name string) (vfs.Info, error) {
	return after(d.access.to(name), d.inner.Stat, name)
}

func (d driveFS) ReadFile(name string) ([]byte, error) {
	return after(d.access.to(name), d.inner.ReadFile, name)
}

func (d driveFS) ReadDir(dir string) ([]fs.DirEntry, error) {
	return after(d.access.to(dir), d.inner.ReadDir, dir)
}

func (d driveFS) Lstat(name string) (fs.FileInfo, error) {
	return after(d.access.to(name), d.inner.Lstat, name)
}

func (d driveFS) Lock(name string) (unlock func(), err error) {
	return after(d.access.to(name), d.inner.Lock, name)
}

func (d driveFS) Touch(name string, now time.Time) error {
	if err := d.access.to(name); err != nil {
		return err
	}
	return d.inner.Touch(name, now)
}

func (d driveFS) MkdirAll(dir string) error {
	if err := d.change("MkdirAll", dir); err != nil {
		return err
	}
	return d.inner.MkdirAll(dir)
}

func (d driveFS) Remove(name string) error {
	if err := d.access.to(name); err != nil {
		return err
	}
	return d.inner.Remove(name)
}

func (d driveFS) RemoveAll(name string) error {
	if err := d.change("RemoveAll", name); err != nil {
		return err
	}
	return d.inner.RemoveAll(name)
}

func (d driveFS) Rename(oldName, newName string) error {
	if err := d.change("Rename", oldName); err != nil {
		return err
	}

	replaced, readErr := os.ReadFile(newName)
	if err := d.inner.Rename(oldName, newName); err != nil {
		return err
	}

	undo := func() error {
		if err := os.Rename(newName, oldName); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if readErr != nil {
			return nil // the name was new
		}
		return os.WriteFile(newName, replaced, 0o600)
	}
	d.access.drives.remember(&unflushed{path: newName, flushedBy: filepath.Dir(newName), undo: undo})
	return nil
}

func (d driveFS) SyncDir(dir string) error {
	if err := d.change("SyncDir", dir); err != nil {
		return err
	}
	d.access.drives.flush(func(change *unflushed) bool { return change.flushedBy == dir })
	return d.inner.SyncDir(dir)
}

// driveLog is a log on a drive. It loses nothing, because a replica syncs every entry before it
// counts; test/sim covers the rest.
type driveLog struct {
	slowLog
	files openDir
}

// wrapLog implements node.Tuning.Log for the replica in dir.
func (a access) wrapLog(dir string, log slowLog) durable.Log {
	located, err := fastpart.Locate(dir)
	if err != nil || a.drives.At(located) == nil {
		return log
	}
	return driveLog{slowLog: log, files: a.open(a.drives.At(located), located)}
}

func (l driveLog) check() error {
	if err := l.files.check(); err != nil {
		return fmt.Errorf("%w: %w", wal.ErrFailed, err)
	}
	return nil
}

// Append implements durable.Log.
func (l driveLog) Append(batch wal.Batch) error {
	if err := l.check(); err != nil {
		return err
	}
	return l.slowLog.Append(batch)
}

// Sync implements durable.Log.
func (l driveLog) Sync() error {
	if err := l.check(); err != nil {
		return err
	}
	return l.slowLog.Sync()
}

// driveStore is a store whose file data is on a drive. A write of file data is durable after
// SyncObjects, or after another kind of change to its object.
type driveStore struct {
	store.Store
	openDir
}

// wrapStore implements node.Tuning.Store for a replica on the disk in dir.
func (a access) wrapStore(dir string, inner store.Store) store.Store {
	drive := a.drives.At(dir)
	if drive == nil {
		return inner
	}
	return &driveStore{Store: inner, openDir: a.open(drive, dir)}
}

func (s *driveStore) flushAll() {
	s.access.drives.flush(func(change *unflushed) bool { return change.flushedBy == s })
}

// reshape is check for a change that makes the earlier writes to an object durable.
func (s *driveStore) reshape(id uint64) error {
	if err := s.check(); err != nil {
		return err
	}
	s.access.drives.flush(func(change *unflushed) bool { return change.flushedBy == s && change.object == id })
	return nil
}

// WriteObject implements store.Store.
func (s *driveStore) WriteObject(id uint64, off int64, data []byte) error {
	if err := s.check(); err != nil {
		return err
	}

	previous := make([]byte, len(data))
	if err := s.Store.ReadObject(id, off, previous); err != nil {
		return err
	}
	if err := s.Store.WriteObject(id, off, data); err != nil {
		return err
	}

	undo := func() error { return s.Store.WriteObject(id, off, previous) }
	if s.drive.MountPoint() == s.dir {
		s.access.drives.remember(&unflushed{path: s.dir, flushedBy: s, object: id, undo: undo})
	}
	return nil
}

// ReadObject implements store.Store.
func (s *driveStore) ReadObject(id uint64, off int64, buf []byte) error {
	if err := s.check(); err != nil {
		return store.Unreadable("read an object", err)
	}
	return s.Store.ReadObject(id, off, buf)
}

// TruncateObject implements store.Store.
func (s *driveStore) TruncateObject(id uint64, size int64) error {
	if err := s.reshape(id); err != nil {
		return err
	}
	return s.Store.TruncateObject(id, size)
}

// PunchObject implements store.Store.
func (s *driveStore) PunchObject(id uint64, off, length int64) error {
	if err := s.reshape(id); err != nil {
		return err
	}
	return s.Store.PunchObject(id, off, length)
}

// RemoveObject implements store.Store.
func (s *driveStore) RemoveObject(id uint64) error {
	if err := s.reshape(id); err != nil {
		return err
	}
	return s.Store.RemoveObject(id)
}

// SyncObjects implements store.Store.
func (s *driveStore) SyncObjects(ctx context.Context) error {
	if err := s.check(); err != nil {
		return err
	}
	s.flushAll()
	return s.Store.SyncObjects(ctx)
}

// Close implements store.Store. What is unflushed by then is written in time.
func (s *driveStore) Close() error {
	_ = s.check() // the files are closed in any case
	s.flushAll()
	return s.Store.Close()
}
