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
	f    *os.File
	name string // path at the time of opening, for messages
}

func (d *dir) fd() int { return int(d.f.Fd()) }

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
	d.f.Close()
}

// explain replaces the descriptor path in *err with the directory's name.
func (d *dir) explain(err *error) {
	if *err != nil {
		own := regexp.MustCompile(filepath.Clean(d.path()) + `\b`)
		*err = &rewordedError{own.ReplaceAllLiteralString((*err).Error(), d.name), *err}
	}
}

type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }

// open opens a descendant directory without following any symlinks.
func (d *dir) open(below string) (*dir, error) {
	return openBelow(d.fd(), strings.Split(below, "/"), filepath.Join(d.name, below))
}

// openDir opens a directory. path must come from Resolve.
func openDir(path string) (*dir, error) {
	return openBelow(unix.AT_FDCWD, append([]string{"/"}, strings.Split("."+strings.TrimSuffix(path, "/"), "/")...), path)
}

func openBelow(at int, names []string, path string) (*dir, error) {
	for i, name := range names {
		flags := unix.O_DIRECTORY
		if i < len(names)-1 {
			flags |= unix.O_PATH
		}
		next, err := openNoAtime(at, name, flags)
		if i > 0 {
			unix.Close(at)
		}
		if errors.Is(err, unix.ENOTDIR) {
			return nil, fmt.Errorf("open %s: %q is a link or a file instead of a directory: find out how it was created", path, name)
		}
		if err != nil {
			return nil, &os.PathError{Op: "open", Path: path, Err: err}
		}
		at = next
	}
	return &dir{os.NewFile(uintptr(at), path), path}, nil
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

// maxLinks is the maximum number of symlinks in a path, as in Linux.
const maxLinks = 40

// Resolve returns an absolute path without symlinks. It refuses symlinks that another user could
// have created, because that user could then redirect the path that the administrator specified.
func Resolve(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	at, todo := "/", strings.Split(path, "/")
	for links := 0; len(todo) > 0; {
		next := filepath.Join(at, todo[0])
		todo = todo[1:]
		if info, err := os.Lstat(next); err != nil {
			return "", err
		} else if info.Mode()&os.ModeSymlink == 0 {
			at = next
			continue
		}
		links++
		if links > maxLinks {
			return "", &os.PathError{Op: "follow", Path: path, Err: unix.ELOOP}
		}
		target, err := readOwnLink(next)
		if err != nil {
			return "", err
		}
		if filepath.IsAbs(target) {
			at = "/"
		}
		todo = append(strings.Split(target, "/"), todo...)
	}
	return at, nil
}

// readOwnLink reads a symlink, provided that only root and the current user can modify its
// directory.
func readOwnLink(path string) (target string, err error) {
	d, err := openDir(filepath.Dir(path))
	if err != nil {
		return "", err
	}
	defer d.close(&err)
	st, err := d.stat()
	if err != nil {
		return "", err
	}
	target, err = os.Readlink(d.path(filepath.Base(path)))
	if err == nil && ((st.uid != 0 && int(st.uid) != os.Geteuid()) || st.mode&0o022 != 0) {
		return "", fmt.Errorf("%s is a link to %q that another user may have created: specify the directory by its real path", path, target)
	}
	return target, err
}
