// Package vfs is the interface through which the Raft log and small state files reach the disk. It
// is a small set of operations with two implementations: the operating system's file system (OS),
// and a seeded in-memory disk (package simdisk) that simulates data loss on power failure and
// injects faults.
//
// File.Sync makes a file's content and length durable, but not its name. A created, renamed or
// removed name is durable once SyncDir on its directory has returned. Names in one directory become
// durable in the order in which they were changed. These are the POSIX guarantees as Linux file
// systems implement them; code must not rely on more.
package vfs

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"syscall"
)

// FS is a file system. Names are slash-separated paths. Errors can be tested with errors.Is against
// the errors of package io/fs and against syscall errors such as ENOSPC and EIO. All methods may be
// called concurrently.
type FS interface {
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// Create creates or truncates a file and opens it for reading and writing.
	Create(name string) (File, error)
	// Rename renames a file, replacing any existing file with the new name.
	Rename(oldName, newName string) error
	// Remove removes a file or an empty directory.
	Remove(name string) error
	// MkdirAll creates a directory and any missing parents.
	MkdirAll(dir string) error
	// List returns the sorted names in a directory.
	List(dir string) ([]string, error)
	// Stat describes a file or directory.
	Stat(name string) (Info, error)
	// SyncDir makes the names in a directory durable.
	SyncDir(dir string) error
}

// Info is the result of Stat.
type Info struct {
	Dir       bool
	Size      int64 // length in bytes
	Allocated int64 // bytes of disk space used
}

// File is an open file. All methods may be called concurrently.
type File interface {
	// ReadAt behaves as documented by io.ReaderAt.
	io.ReaderAt
	// WriteAt behaves as documented by io.WriterAt. Writing beyond the end extends the file.
	io.WriterAt
	// WriteVAt writes bufs consecutively starting at off, with as few system calls as possible. It
	// does not modify bufs. A short count is always accompanied by an error.
	WriteVAt(bufs [][]byte, off int64) (int64, error)
	// WriteVSync is like WriteVAt, but also makes the written data and the length durable, in the
	// same system call if possible. Data written by other calls still needs Sync. An error has the
	// same implications as an error from Sync.
	WriteVSync(bufs [][]byte, off int64) (int64, error)
	// Sync makes the content and length durable (fdatasync). After an error, the state of all data
	// written since the last successful call is unknown, even if a later call succeeds.
	Sync() error
	// Truncate sets the length.
	Truncate(size int64) error
	// Preallocate reserves disk space for [off, off+length), if the file system supports it,
	// without changing content. It extends the length to off+length.
	Preallocate(off, length int64) error
	// Size returns the length in bytes.
	Size() (int64, error)
	// Close releases the file. It makes nothing durable.
	Close() error
}

// ReadFile returns the content of a file.
func ReadFile(fsys FS, name string) ([]byte, error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	data := make([]byte, size)
	if n, err := f.ReadAt(data, 0); n < len(data) {
		return nil, err
	}
	return data, nil
}

// WriteFile replaces the content of name atomically and durably, so the file always holds either
// its old content or data. It uses name+".tmp" as a temporary file.
func WriteFile(fsys FS, name string, data []byte) error {
	tmp := name + ".tmp"
	if err := writeNew(fsys, tmp, data); err != nil {
		return fmt.Errorf("write %s: %w", tmp, err)
	}
	if err := fsys.Rename(tmp, name); err != nil {
		return err
	}
	return fsys.SyncDir(path.Dir(name))
}

// ReadJSON decodes a file into v. It is no error if the file does not exist.
func ReadJSON(fsys FS, name string, v any) (found bool, err error) {
	data, err := ReadFile(fsys, name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	if err := json.Unmarshal(data, v); err != nil {
		return false, err
	}
	return true, nil
}

// WriteJSON is like WriteFile for the JSON encoding of v.
func WriteJSON(fsys FS, name string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return WriteFile(fsys, name, append(data, '\n'))
}

// writeNew creates a file and makes its content durable, but not its name.
func writeNew(fsys FS, name string, data []byte) error {
	f, err := fsys.Create(name)
	if err != nil {
		return err
	}
	if _, err := f.WriteAt(data, 0); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := f.Sync(); err != nil {
		return errors.Join(err, f.Close())
	}
	return f.Close()
}

// MkdirDurable is like MkdirAll, but also makes the names of the directory and all its ancestors
// durable. It does so even for existing directories, because the process that created them may not
// have synced them.
func MkdirDurable(fsys FS, dir string) error {
	if err := fsys.MkdirAll(dir); err != nil {
		return err
	}

	var parents []string // innermost first
	for child := path.Clean(dir); child != path.Dir(child); child = path.Dir(child) {
		parents = append(parents, path.Dir(child))
	}

	for i, parent := range slices.Backward(parents) {
		// Ignore errors from directories in which this process cannot have created an entry: those
		// that it may not read, and ancestors above the parent that do not support syncing, such as
		// /proc/self/fd.
		err := fsys.SyncDir(parent)
		unreadable := errors.Is(err, fs.ErrPermission)
		aboveParent := i > 0
		unsupported := aboveParent && errors.Is(err, syscall.EINVAL)
		if unreadable || unsupported {
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// total returns the combined length of bufs.
func total(bufs [][]byte) int64 {
	var n int64
	for _, buf := range bufs {
		n += int64(len(buf))
	}
	return n
}
