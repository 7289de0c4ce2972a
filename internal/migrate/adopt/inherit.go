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

// inherit adds to former the handles and the inode number by which the predecessor knew a file.
// name is the path that the file had for that server, now is a path that leads to it at present,
// and number is its inode number on the host.
func (o *Options) inherit(former *schema.Former, name, now string, number uint64) error {
	handles, err := o.Predecessor.Handles(name, now, number)

	identity := former.Decode()
	for _, handle := range handles {
		if !slices.Contains(identity.Handles, handle) {
			identity.Handles = append(identity.Handles, handle)
		}
	}
	identity.Number = number
	*former = identity.Encode()
	return err
}

// Recall makes the kernel's server recall its delegations of the files with these inode numbers.
func (o *Options) Recall(ctx context.Context, numbers map[uint64]bool) (err error) {
	top, err := openDir(o.Dir)
	if err != nil {
		return err
	}
	defer top.close(&err)

	return walk(top, o.staysInPlace, func(dir *file, entries []*file) error {
		for _, entry := range entries {
			entry.mayVanish = true // the old server is still running
			if entry.isRegular() && numbers[entry.hostIno] {
				// A delegation is a lease on the file. Opening the file for writing starts the
				// recall, and fails at once instead of waiting for it.
				if fd, err := openNoAtime(dir.openDir.fd(), entry.name, unix.O_WRONLY); err == nil {
					unix.Close(fd)
				}
			}
		}
		return ctx.Err()
	})
}

// sumOf returns the SHA-256 of a file, in hexadecimal.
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
	hash := sha256.New()
	_, err := io.Copy(hash, in)
	return fmt.Sprintf("%x", hash.Sum(nil)), err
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

// Strip removes the old names of the files whose data the volume's store has hard-linked, so that
// their space is freed when clients remove them. It records the names for Relink, and keeps the old
// directories.
func (a *Attempt) Strip(ctx context.Context) (err error) {
	defer a.site.explain(&err)

	// A repeated call keeps the first record, because some names may already be gone.
	if _, err := os.Lstat(a.dir(namesFile)); errors.Is(err, os.ErrNotExist) {
		if err := a.recordNames(ctx); err != nil {
			return err
		}
	}

	// Stripped is stored before any name is removed, so that no undo relies on names that are gone.
	// An interrupted Relink may have left further links in backDir.
	a.Stripped = true
	err = errors.Join(
		a.write(),
		os.RemoveAll(a.dir(backDir)),
	)
	if err != nil {
		return err
	}

	return a.walkOld(func(dir *file, entries []*file) error {
		for _, entry := range entries {
			if entry.hasObject() {
				if err := os.Remove(dir.openDir.path(entry.name)); err != nil {
					return err
				}
			}
		}
		return errors.Join(ctx.Err(), a.options.afterStep("stripping"))
	})
}

// recordNames writes namesFile, from which Relink restores the names that Strip removes.
func (a *Attempt) recordNames(ctx context.Context) (err error) {
	out, err := os.Create(a.dir(namesFile + ".tmp"))
	if err != nil {
		return err
	}
	defer out.Close()

	buffered := bufio.NewWriter(out)
	encoder := gob.NewEncoder(buffered)
	err = a.walkOld(func(dir *file, entries []*file) error {
		record := strippedDir{HostIno: dir.hostIno, Atime: dir.atime, Mtime: dir.mtime, Files: map[string]uint64{}}
		for _, entry := range entries {
			if entry.hasObject() {
				record.Files[entry.name] = entry.hostIno
			}
		}
		err := encoder.Encode(&record)
		return errors.Join(err, ctx.Err())
	})

	err = errors.Join(err, buffered.Flush(), out.Sync())
	if err != nil {
		return err
	}
	return os.Rename(out.Name(), a.dir(namesFile))
}

// readNames returns the entries of namesFile by the inode numbers of their directories.
func (a *Attempt) readNames() (dirs map[uint64]*strippedDir, err error) {
	input, err := os.Open(a.dir(namesFile))
	if err != nil {
		return nil, err
	}
	defer input.Close()

	dirs = map[uint64]*strippedDir{}
	decoder := gob.NewDecoder(input)
	for {
		var record strippedDir
		err := decoder.Decode(&record)
		if errors.Is(err, io.EOF) {
			return dirs, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", input.Name(), err)
		}
		dirs[record.HostIno] = &record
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
	if err != nil {
		return err
	}
	if err := a.collectObjects(ctx, replica); err != nil {
		return err
	}

	err = a.walkOld(func(dir *file, _ []*file) error {
		record := dirs[dir.hostIno]
		if record == nil {
			return a.options.errChanged()
		}
		for name, hostIno := range record.Files {
			if err := a.restoreName(dir.openDir, name, hostIno); err != nil {
				return err
			}
		}

		// Removing and restoring the names has changed the directory's times.
		err := os.Chtimes(dir.openDir.path(), time.Unix(0, record.Atime), time.Unix(0, record.Mtime))
		return errors.Join(err, ctx.Err(), a.options.afterStep("relinking"))
	})
	if err != nil {
		return err
	}

	// The names must be durable before the record says that the files have them again.
	err = errors.Join(
		os.RemoveAll(a.dir(backDir)),
		a.site.work.syncAll(),
	)
	if err != nil {
		return err
	}
	a.Stripped = false
	return a.write()
}

// backPath returns the path in backDir of the object with an inode number.
func (a *Attempt) backPath(hostIno uint64) string {
	return a.dir(backDir, strconv.FormatUint(hostIno, 10))
}

// collectObjects hard-links all objects of a replica into a new backDir.
func (a *Attempt) collectObjects(ctx context.Context, replica string) error {
	err := errors.Join(
		os.RemoveAll(a.dir(backDir)),
		os.Mkdir(a.dir(backDir), 0o700),
	)
	if err != nil {
		return err
	}

	linkAll := func(dir *file, entries []*file) error {
		for _, entry := range entries {
			if !entry.isRegular() {
				continue
			}
			if err := os.Link(dir.openDir.path(entry.name), a.backPath(entry.hostIno)); err != nil {
				return err
			}
		}
		return ctx.Err()
	}
	return a.site.withServiceDir(filepath.Join(datadir.Volumes, replica, "store", "objects"), func(objects *dir) error {
		return walk(objects, skipNothing, linkAll)
	})
}

// restoreName gives an object in backDir one of its old names, unless that name exists.
func (a *Attempt) restoreName(parent *dir, name string, hostIno uint64) error {
	// The service may have replaced the object after collectObjects had seen it.
	path := a.backPath(hostIno)
	object, err := statAt(unix.AT_FDCWD, path)
	sameFile := err == nil && object.hostIno == hostIno && object.isRegular()
	if !sameFile || object.uid != a.site.uid {
		return fmt.Errorf("this node's copy of the volume no longer has the original of %q", name)
	}

	if err := os.Link(path, parent.path(name)); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}
