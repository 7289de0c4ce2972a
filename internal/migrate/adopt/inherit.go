package adopt

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
)

// A server's handles contain the host's inode numbers, so it can have its clients back only if
// every file and directory still has its inode. An adoption with a Predecessor therefore ends with
// Strip instead of Forget. Strip keeps the old tree, but not the names of files with data, which
// would hold their space after clients have removed them. Relink restores those from the replica.

// Predecessor is the server that has exported the directory. Options.At must be Options.Dir.
type Predecessor interface {
	// Handles returns its handles for a file, given the path that the file had for the server, a
	// path that leads to it now, and its inode number.
	Handles(name, now string, number uint64) ([]schema.FormerHandle, error)
	// Inherited describes the server, after Handles has been called for all files.
	Inherited() *predecessor.Server
}

// inherit adds the identity that a file had under one of its names to former.
func (o *Options) inherit(former *schema.Former, name, now string, number uint64) error {
	handles, err := o.Predecessor.Handles(name, now, number)
	f := former.Decode()
	for _, h := range handles {
		if !slices.Contains(f.Handles, h) {
			f.Handles = append(f.Handles, h)
		}
	}
	f.Number = number
	*former = f.Encode()
	return err
}

// Recall makes the kernel's server recall its delegations of the files with these inode numbers.
func (o *Options) Recall(ctx context.Context, numbers map[uint64]bool) (err error) {
	top, err := openDir(o.Dir)
	if err != nil {
		return err
	}
	defer top.close(&err)
	return walk(top, o.stays, func(dir *file, entries []*file) error {
		for _, f := range entries {
			f.mayVanish = true
			if f.isRegular() && numbers[f.hostIno] {
				// The attempt breaks the lease, and fails because it would have to wait.
				if fd, err := openNoAtime(dir.open.fd(), f.name, unix.O_WRONLY); err == nil {
					unix.Close(fd)
				}
			}
		}
		return ctx.Err()
	})
}

func sumOf(path string) (string, error) {
	fd, err := openNoAtime(unix.AT_FDCWD, path, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: path, Err: err}
	}
	in := os.NewFile(uintptr(fd), path)
	defer in.Close()
	return sumOfFile(in)
}

func sumOfFile(in *os.File) (string, error) {
	h := sha256.New()
	_, err := io.Copy(h, in)
	return fmt.Sprintf("%x", h.Sum(nil)), err
}

const (
	namesFile = "names"
	backDir   = "back" // the replica's objects by inode number, during Relink
)

// strippedDir is an entry of namesFile.
type strippedDir struct {
	HostIno      uint64
	Atime, Mtime int64
	Files        map[string]uint64 // inode numbers by name
}

// Strip removes the old names of the files that the volume has objects for.
func (a *Attempt) Strip(ctx context.Context) (err error) {
	defer a.site.explain(&err)
	if _, err := os.Lstat(a.dir(namesFile)); errors.Is(err, os.ErrNotExist) {
		if err := a.recordNames(ctx); err != nil {
			return err
		}
	}
	a.Stripped = true
	if err := errors.Join(a.write(), os.RemoveAll(a.dir(backDir))); err != nil {
		return err
	}
	return a.walkOld(func(dir *file, entries []*file) error {
		for _, f := range entries {
			if f.isRegular() && f.size > 0 {
				if err := os.Remove(dir.open.path(f.name)); err != nil {
					return err
				}
			}
		}
		return errors.Join(ctx.Err(), a.o.afterStep("stripping"))
	})
}

func (a *Attempt) recordNames(ctx context.Context) (err error) {
	out, err := os.Create(a.dir(namesFile + ".tmp"))
	if err != nil {
		return err
	}
	defer out.Close()
	w := bufio.NewWriter(out)
	e := gob.NewEncoder(w)
	err = a.walkOld(func(dir *file, entries []*file) error {
		d := strippedDir{dir.hostIno, dir.atime, dir.mtime, map[string]uint64{}}
		for _, f := range entries {
			if f.isRegular() && f.size > 0 {
				d.Files[f.name] = f.hostIno
			}
		}
		return errors.Join(e.Encode(&d), ctx.Err())
	})
	err = errors.Join(err, w.Flush(), out.Sync())
	if err != nil {
		return err
	}
	return os.Rename(out.Name(), a.dir(namesFile))
}

func (a *Attempt) readNames() (dirs map[uint64]*strippedDir, err error) {
	in, err := os.Open(a.dir(namesFile))
	if err != nil {
		return nil, err
	}
	defer in.Close()
	dirs = map[uint64]*strippedDir{}
	for r := gob.NewDecoder(in); ; {
		var d strippedDir
		if err := r.Decode(&d); errors.Is(err, io.EOF) {
			return dirs, nil
		} else if err != nil {
			return nil, fmt.Errorf("read %s: %w", in.Name(), err)
		}
		dirs[d.HostIno] = &d
	}
}

// Relink is the inverse of Strip, given the name of the replica's directory. The caller can then
// delete the volume, which only unlinks its objects, and call Undo.
func (a *Attempt) Relink(ctx context.Context, replica string) (err error) {
	defer a.site.explain(&err)
	if !a.Stripped {
		return nil
	}
	dirs, err := a.readNames()
	if err == nil {
		err = errors.Join(os.RemoveAll(a.dir(backDir)), os.Mkdir(a.dir(backDir), 0o700))
	}
	if err != nil {
		return err
	}
	back := func(hostIno uint64) string { return a.dir(backDir, strconv.FormatUint(hostIno, 10)) }
	err = a.site.inService(filepath.Join(datadir.Volumes, replica, "store", "objects"), func(objects *dir) error {
		return walk(objects, skipNothing, func(dir *file, entries []*file) error {
			for _, f := range entries {
				if f.isRegular() {
					if err := os.Link(dir.open.path(f.name), back(f.hostIno)); err != nil {
						return err
					}
				}
			}
			return ctx.Err()
		})
	})
	if err != nil {
		return err
	}
	err = a.walkOld(func(dir *file, _ []*file) error {
		d := dirs[dir.hostIno]
		if d == nil {
			return a.o.errChanged()
		}
		for name, hostIno := range d.Files {
			// The service may have replaced the object after the walk had seen it.
			if f, err := statAt(unix.AT_FDCWD, back(hostIno)); err != nil || f.hostIno != hostIno || !f.isRegular() || f.uid != a.site.uid {
				return fmt.Errorf("this node's copy of the volume no longer has the original of %q", name)
			}
			if err := os.Link(back(hostIno), dir.open.path(name)); err != nil && !errors.Is(err, os.ErrExist) {
				return err
			}
		}
		return errors.Join(os.Chtimes(dir.open.path(), time.Unix(0, d.Atime), time.Unix(0, d.Mtime)), ctx.Err(), a.o.afterStep("relinking"))
	})
	if err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(a.dir(backDir)), a.site.work.syncAll()); err != nil {
		return err
	}
	a.Stripped = false
	return a.write()
}
