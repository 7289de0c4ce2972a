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

// volumesFolder is the folder of a group's volumes, as root has to see to it.
type volumesFolder struct {
	path string
	// shown is where the node finds it. Its service may write in few places, and may not enter
	// people's folders, so the folder is mounted there once more.
	shown string
	log   *slog.Logger
	busy  chan struct{} // has a value while something is being done on the disk
}

func newVolumesFolder(path, mounts, group string, log *slog.Logger) volumesFolder {
	f := volumesFolder{path: path, shown: path, log: log, busy: make(chan struct{}, 1)}
	if _, err := os.Stat(mounts); err == nil {
		f.shown = filepath.Join(mounts, group)
	}
	return f
}

// onDisk does one thing after the other, and waits no longer than ctx lasts, as the disk may hang.
func (f *volumesFolder) onDisk(ctx context.Context, do func() error) error {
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

// give lets a user work in the folder, which is made if need be.
func (f *volumesFolder) give(ctx context.Context, uid, gid int) error {
	return f.onDisk(ctx, func() error {
		if err := f.mark(); err != nil {
			return err
		}
		if err := f.own(ctx, uid, gid); err != nil {
			return fmt.Errorf("give %s to the service: %w", f.path, err)
		}
		if f.shown == f.path {
			return nil
		}
		if err := os.Mkdir(f.shown, 0o700); err != nil {
			return err
		}
		if err := unix.Mount(f.path, f.shown, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s at %s, for the service: %w", f.path, f.shown, err)
		}
		return nil
	})
}

// takeBack leaves nothing that would keep the file system mounted.
func (f *volumesFolder) takeBack(ctx context.Context) error {
	return f.onDisk(ctx, func() error {
		if !f.isShown() {
			return nil
		}
		if err := unix.Unmount(f.shown, unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("unmount %s: %w", f.shown, err)
		}
		return os.Remove(f.shown)
	})
}

// isShown reports whether the second mount may be there. One whose disk has failed gives errors.
func (f *volumesFolder) isShown() bool {
	if f.shown == f.path {
		return false
	}
	_, err := os.Lstat(f.shown)
	return !errors.Is(err, os.ErrNotExist)
}

// inUse reports whether takeBack has anything left to do.
func (f *volumesFolder) inUse() bool { return len(f.busy) > 0 || f.isShown() }

// mark makes sure that the folder is one for volumes: people's files must not get another owner.
func (f *volumesFolder) mark() error {
	if err := os.Mkdir(f.path, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("make the folder for volumes: %w", err)
	}
	if info, err := os.Lstat(f.path); err != nil {
		return err
	} else if !info.IsDir() {
		return fmt.Errorf("%s is a file or a link: name a new folder", f.path)
	}
	mark := filepath.Join(f.path, datadir.GroupMark)
	if _, err := os.Lstat(mark); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if entries, err := os.ReadDir(f.path); err != nil {
		return err
	} else if len(entries) > 0 {
		return fmt.Errorf("%s has other files: name a new folder beside them. `holdfast adopt` makes a volume of files that are there", f.path)
	}
	if err := errors.Join(os.Chmod(f.path, 0o700), os.WriteFile(mark, nil, 0o600)); err != nil {
		return err
	}
	return errors.Join(vfs.OS().SyncDir(f.path), vfs.OS().SyncDir(filepath.Dir(f.path)))
}

// inTransit is the mode of the folder while its files have different owners.
const inTransit = 0o500

// own gives all in the folder to a user: the service's may have another number on each machine.
// The folder itself says whose all is, so that usually there is nothing to do.
func (f *volumesFolder) own(ctx context.Context, uid, gid int) error {
	root, err := os.OpenRoot(f.path) // no link that the service has made leads out of it
	if err != nil {
		return err
	}
	defer root.Close()
	top, err := root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	var was unix.Stat_t
	if err := unix.Fstat(int(top.Fd()), &was); err != nil || int(was.Uid) == uid && was.Mode&0o777 != inTransit {
		return err
	}
	if was.Uid != 0 {
		f.log.Warn("clients wait while all files of the volumes get another owner: give the user holdfast the same number on all machines", "folder", f.path, "was", was.Uid, "here", uid)
	}
	if err := errors.Join(top.Chmod(inTransit), top.Sync()); err != nil {
		return err
	}
	change := ownerChange{root: root, from: was.Uid, uid: uid, gid: gid, names: map[uint64][]string{}}
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case name == ".":
			return nil // comes last, as it says whose the files were
		case e.IsDir() && name == datadir.Adopted:
			return fs.SkipDir // these files are people's still, or again
		}
		return change.give(name)
	})
	if err = errors.Join(err, unix.Syncfs(int(top.Fd()))); err != nil {
		return err
	}
	for _, names := range change.names {
		f.log.Warn("a file keeps its owner, as it has a name outside the folder for volumes, too", "folder", f.path, "file", names[0])
	}
	if err := top.Chown(uid, gid); err != nil {
		return err
	}
	return top.Chmod(0o700)
}

// ownerChange gives the files in a folder to another user.
type ownerChange struct {
	root     *os.Root
	from     uint32 // the folder's owner so far
	uid, gid int
	names    map[uint64][]string // by inode, of files that have more names than were found yet
}

// give changes a file's owner, unless it is somebody else's and has a name outside the folder.
func (c *ownerChange) give(name string) error {
	dir, err := c.root.OpenFile(filepath.Dir(name), unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	// By a descriptor, so that the file that is changed is the one that was looked at.
	fd, err := unix.Openat(int(dir.Fd()), filepath.Base(name), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: name, Err: err}
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return &os.PathError{Op: "look at", Path: name, Err: err}
	}
	if ours := int(st.Uid) == c.uid || st.Uid == c.from && st.Uid != 0; !ours && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		if c.names[st.Ino] = append(c.names[st.Ino], name); len(c.names[st.Ino]) < int(st.Nlink) {
			return nil
		}
		delete(c.names, st.Ino)
	}
	if err := unix.Fchownat(fd, "", c.uid, c.gid, unix.AT_EMPTY_PATH); err != nil {
		return &os.PathError{Op: "chown", Path: name, Err: err}
	}
	return nil
}
