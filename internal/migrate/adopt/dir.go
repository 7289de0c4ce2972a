package adopt

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// dir is an open directory. It refers to the same directory even if its path is renamed or
// replaced.
type dir struct {
	file *os.File
	name string // path at the time of opening, for messages
}

func (d *dir) fd() int { return int(d.file.Fd()) }

// path returns a path to an entry of the directory by way of /proc/self/fd. If other users can
// write to the directory, names must be a single component, and the result may be passed only to
// calls that do not follow symlinks.
func (d *dir) path(names ...string) string {
	return "/proc/self/fd/" + strconv.Itoa(d.fd()) + "/" + filepath.Join(names...)
}

func (d *dir) stat() (*file, error) { return statAt(d.fd(), "") }

// close closes the directory and rewrites *err as explain does.
func (d *dir) close(err *error) {
	d.explain(err)
	d.file.Close()
}

// explain rewrites the message of *err, so that it has the directory's name instead of its path in
// /proc/self/fd.
func (d *dir) explain(err *error) {
	if *err == nil {
		return
	}
	fdPath := regexp.MustCompile(filepath.Clean(d.path()) + `\b`)
	text := fdPath.ReplaceAllLiteralString((*err).Error(), d.name)
	*err = &rewordedError{text: text, err: *err}
}

// rewordedError gives an error another message.
type rewordedError struct {
	text string
	err  error
}

// Error returns the new message.
func (e *rewordedError) Error() string { return e.text }

// Unwrap returns the original error.
func (e *rewordedError) Unwrap() error { return e.err }

// firstError returns the earlier failure of two steps that have both run.
func firstError(first, second error) error {
	if first != nil {
		return first
	}
	return second
}

// open opens a descendant directory without following any symlinks.
func (d *dir) open(below string) (*dir, error) {
	return openBelow(d.fd(), strings.Split(below, "/"), filepath.Join(d.name, below))
}

// openDir opens a directory. path must come from Resolve.
func openDir(path string) (*dir, error) {
	// The dot keeps the first component from being empty, so "/a" is opened as "/", "." and "a".
	fromRoot := "." + strings.TrimSuffix(path, "/")
	names := append([]string{"/"}, strings.Split(fromRoot, "/")...)
	return openBelow(unix.AT_FDCWD, names, path)
}

// openBelow starts at the directory fd, which it leaves open, and opens each of names within the
// one before, without following symlinks. path names the result in messages.
func openBelow(fd int, names []string, path string) (*dir, error) {
	for i, name := range names {
		flags := unix.O_DIRECTORY
		if i < len(names)-1 {
			// Directories on the way are only traversed, which needs no permission to read them.
			flags |= unix.O_PATH
		}

		next, err := openNoAtime(fd, name, flags)
		if i > 0 {
			unix.Close(fd)
		}
		if errors.Is(err, unix.ENOTDIR) {
			return nil, fmt.Errorf(
				"open %s: %q is a link or a file instead of a directory: find out how it was created", path, name)
		}
		if err != nil {
			return nil, &os.PathError{Op: "open", Path: path, Err: err}
		}
		fd = next
	}
	return &dir{file: os.NewFile(uintptr(fd), path), name: path}, nil
}

// openNoAtime opens a file for reading, without updating its access time if that is permitted. It
// does not follow symlinks or wait for the other end of a FIFO.
func openNoAtime(dir int, name string, flags int) (int, error) {
	flags |= unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NOFOLLOW | unix.O_NONBLOCK
	fd, err := unix.Openat(dir, name, flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Openat(dir, name, flags, 0)
	}
	return fd, err
}

// syncAll syncs the entire file system that contains the directory.
func (d *dir) syncAll() error {
	if err := unix.Syncfs(d.fd()); err != nil {
		return fmt.Errorf("sync the file system of %s: %w", d.name, err)
	}
	return nil
}

// maxSymlinks is the maximum number of symlinks in a path, as in Linux.
const maxSymlinks = 40

// Resolve returns an absolute path without symlinks. It refuses symlinks that another user could
// have created, because that user could then redirect the path that the administrator specified.
func Resolve(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}

	resolved := "/"
	todo := strings.Split(path, "/")
	links := 0

	for len(todo) > 0 {
		next := filepath.Join(resolved, todo[0])
		todo = todo[1:]
		info, err := os.Lstat(next)
		if err != nil {
			return "", err
		}
		if info.Mode()&os.ModeSymlink == 0 {
			resolved = next
			continue
		}

		links++
		if links > maxSymlinks {
			return "", &os.PathError{Op: "follow", Path: path, Err: unix.ELOOP}
		}
		target, err := readOwnLink(next)
		if err != nil {
			return "", err
		}

		if filepath.IsAbs(target) {
			resolved = "/"
		}
		todo = append(strings.Split(target, "/"), todo...)
	}
	return resolved, nil
}

// readOwnLink reads a symlink, provided that only root and the current user can modify its
// directory.
func readOwnLink(path string) (target string, err error) {
	parent, err := openDir(filepath.Dir(path))
	if err != nil {
		return "", err
	}
	defer parent.close(&err)

	stat, err := parent.stat()
	if err != nil {
		return "", err
	}
	target, err = os.Readlink(parent.path(filepath.Base(path)))
	if err != nil {
		return "", err
	}

	trustedOwner := stat.uid == 0 || int(stat.uid) == os.Geteuid()
	othersCanWrite := stat.mode&(unix.S_IWGRP|unix.S_IWOTH) != 0
	if !trustedOwner || othersCanWrite {
		return "", fmt.Errorf(
			"%s is a link to %q that another user may have created: specify the directory by its real path",
			path, target)
	}
	return target, nil
}
