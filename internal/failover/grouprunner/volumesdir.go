package grouprunner

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// volumesDir manages the parts of a group's volumes directory that require root.
type volumesDir struct {
	path string
	// bindPath is where the node finds the directory. The node's service may write in only a few
	// places and may not enter users' directories, so the directory is bind-mounted there.
	bindPath string
	log      *slog.Logger
	busy     chan struct{} // holds a value while a disk operation is in progress
}

// newVolumesDir returns the volumes directory at path. It is bind-mounted under mounts
// (Config.VolumeMounts) only if that exists.
func newVolumesDir(path, mounts, group string, log *slog.Logger) volumesDir {
	dir := volumesDir{path: path, bindPath: path, log: log, busy: make(chan struct{}, 1)}
	if _, err := os.Stat(mounts); err == nil {
		dir.bindPath = filepath.Join(mounts, group)
	}
	return dir
}

// onDisk runs disk operations one at a time. It stops waiting when ctx is canceled, because the
// disk may hang. An operation that has begun then continues in the background, and holds up later
// ones.
func (f *volumesDir) onDisk(ctx context.Context, do func() error) error {
	done := make(chan error, 1)
	select {
	case f.busy <- struct{}{}:
		go func() {
			err := do()
			<-f.busy
			done <- err
		}()
	case <-ctx.Done():
	}

	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("wait for the disk of %s: %w", f.path, context.Cause(ctx))
	}
}

// give grants a user access to the directory, creating the directory if necessary.
func (f *volumesDir) give(ctx context.Context, uid, gid int) error {
	return f.onDisk(ctx, func() error {
		if err := f.mark(); err != nil {
			return err
		}
		if err := f.chownAll(ctx, uid, gid); err != nil {
			return fmt.Errorf("change the owner of %s to the service user: %w", f.path, err)
		}

		if f.bindPath == f.path {
			return nil
		}
		if err := os.Mkdir(f.bindPath, 0o700); err != nil {
			return err
		}
		if err := unix.Mount(f.path, f.bindPath, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("bind-mount %s at %s for the service: %w", f.path, f.bindPath, err)
		}
		return nil
	})
}

// takeBack removes the bind mount, which would keep the file system from being unmounted.
func (f *volumesDir) takeBack(ctx context.Context) error {
	return f.onDisk(ctx, func() error {
		if !f.isBound() {
			return nil
		}
		// EINVAL means that nothing is mounted there.
		if err := unix.Unmount(f.bindPath, unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("unmount %s: %w", f.bindPath, err)
		}
		return os.Remove(f.bindPath)
	})
}

// isBound reports whether the bind mount may exist. Any error other than "not found" counts as yes,
// because a mount whose disk has failed returns errors.
func (f *volumesDir) isBound() bool {
	if f.bindPath == f.path {
		return false
	}
	_, err := os.Lstat(f.bindPath)
	return !errors.Is(err, os.ErrNotExist)
}

// inUse reports whether takeBack has anything left to do.
func (f *volumesDir) inUse() bool { return len(f.busy) > 0 || f.isBound() }

// checkVolumesDir returns an error unless a directory is marked as a volumes directory or is empty.
func checkVolumesDir(path string) (marked bool, err error) {
	info, err := os.Lstat(path)
	if err != nil {
		return false, err
	}
	if !info.IsDir() {
		return false, fmt.Errorf("%s is a file or a link; specify a new directory", path)
	}

	_, err = os.Lstat(filepath.Join(path, datadir.GroupMark))
	if err == nil {
		return true, nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return false, err
	}

	entries, err := os.ReadDir(path)
	if len(entries) > 0 {
		err = fmt.Errorf("%s contains other files; specify a new directory next to them. "+
			"To turn existing files into a volume, use `holdfast volume adopt`", path)
	}
	return false, err
}

// mark ensures that the directory is dedicated to volumes, so that the ownership of users' files is
// never changed.
func (f *volumesDir) mark() error {
	if err := os.Mkdir(f.path, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("create the volumes directory: %w", err)
	}
	if marked, err := checkVolumesDir(f.path); marked || err != nil {
		return err
	}

	chmodErr := os.Chmod(f.path, 0o700)
	markErr := os.WriteFile(filepath.Join(f.path, datadir.GroupMark), nil, 0o600)
	if err := errors.Join(chmodErr, markErr); err != nil {
		return err
	}

	dirErr := vfs.OS().SyncDir(f.path)
	parentErr := vfs.OS().SyncDir(filepath.Dir(f.path))
	return errors.Join(dirErr, parentErr)
}

// inTransitMode is the mode that marks the directory while the ownership of its files is being
// changed.
const inTransitMode = 0o500

// chownAll changes the owner of everything in the directory, because the service user may have a
// different UID on each machine. If the directory itself already has the right owner, so do its
// contents, and there is nothing to do. That is the usual case.
func (f *volumesDir) chownAll(ctx context.Context, uid, gid int) error {
	// Through a root, links that the service created cannot escape the directory.
	root, err := os.OpenRoot(f.path)
	if err != nil {
		return err
	}
	defer root.Close()

	top, err := root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()

	var before unix.Stat_t
	if err := unix.Fstat(int(top.Fd()), &before); err != nil {
		return err
	}
	interrupted := before.Mode&0o777 == inTransitMode
	if int(before.Uid) == uid && !interrupted {
		return nil
	}
	// A directory that root owns has just been created, which deserves no warning.
	if before.Uid != 0 {
		f.log.Warn("changing the owner of all volume files while clients wait; "+
			"to avoid this, give the holdfast user the same UID on all nodes",
			"directory", f.path, "was", before.Uid, "here", uid)
	}

	// The mark is made durable first, so that a change that a crash interrupts is repeated.
	chmodErr := top.Chmod(inTransitMode)
	syncErr := top.Sync()
	if err := errors.Join(chmodErr, syncErr); err != nil {
		return err
	}

	change := ownerChange{root: root, formerUID: before.Uid, uid: uid, gid: gid, pendingLinks: map[uint64][]string{}}
	changeErr := change.chownContents(ctx)
	syncErr = unix.Syncfs(int(top.Fd()))
	if err := errors.Join(changeErr, syncErr); err != nil {
		return err
	}

	for _, names := range change.pendingLinks {
		f.log.Warn("not changing the owner of a file that has a hard link outside the volumes directory",
			"directory", f.path, "file", names[0])
	}

	if err := top.Chown(uid, gid); err != nil {
		return err
	}
	return top.Chmod(0o700) // removes the inTransitMode mark
}

// ownerChange changes the owner of the files in a directory.
type ownerChange struct {
	root      *os.Root
	formerUID uint32 // the directory's previous owner
	uid, gid  int
	// by inode, the names seen so far of files whose hard links have not all been found
	pendingLinks map[uint64][]string
}

// chownContents changes the owner of the directory's contents.
func (c *ownerChange) chownContents(ctx context.Context) error {
	return fs.WalkDir(c.root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case name == ".":
			return nil // the directory itself is changed last, because it records the previous owner
		case entry.IsDir() && name == datadir.Adopted:
			return fs.SkipDir // adopted or released files belong to users
		}
		return c.chownFile(name)
	})
}

// chownFile changes a file's owner, unless the file belongs to another user and has a hard link
// outside the directory.
func (c *ownerChange) chownFile(name string) error {
	dir, err := c.root.OpenFile(filepath.Dir(name), unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()

	// Use a descriptor, so that the file that is changed is the one that was checked.
	fd, err := unix.Openat(int(dir.Fd()), filepath.Base(name), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: name, Err: err}
	}
	defer unix.Close(fd)

	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return &os.PathError{Op: "stat", Path: name, Err: err}
	}

	ofFormerOwner := stat.Uid == c.formerUID && stat.Uid != 0
	ours := int(stat.Uid) == c.uid || ofFormerOwner
	isDir := stat.Mode&unix.S_IFMT == unix.S_IFDIR
	if !ours && !isDir {
		// Another user's file is changed only once all its names have been found in the directory.
		c.pendingLinks[stat.Ino] = append(c.pendingLinks[stat.Ino], name)
		if len(c.pendingLinks[stat.Ino]) < int(stat.Nlink) {
			return nil
		}
		delete(c.pendingLinks, stat.Ino)
	}

	if err := unix.Fchownat(fd, "", c.uid, c.gid, unix.AT_EMPTY_PATH); err != nil {
		return &os.PathError{Op: "chown", Path: name, Err: err}
	}
	return nil
}
