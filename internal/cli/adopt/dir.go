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

// folder is an open folder. It stays the same one, whatever others do to its name.
type folder struct {
	f    *os.File
	name string // its path when it was opened, for people
}

func (d *folder) fd() int { return int(d.f.Fd()) }

// path leads to something in the folder by way of the descriptor. Where others may write, it must
// be one name only, and be given to calls that follow no link.
func (d *folder) path(names ...string) string {
	return "/proc/self/fd/" + strconv.Itoa(d.fd()) + "/" + filepath.Join(names...)
}

func (d *folder) stat() (*file, error) { return look(d.fd(), "") }

// close closes the folder, and calls it by its name in an error.
func (d *folder) close(err *error) {
	d.explain(err)
	d.f.Close()
}

// explain calls the folder by its name in an error.
func (d *folder) explain(err *error) {
	if *err != nil {
		own := regexp.MustCompile(filepath.Clean(d.path()) + `\b`)
		*err = &reworded{own.ReplaceAllLiteralString((*err).Error(), d.name), *err}
	}
}

type reworded struct {
	text string
	err  error
}

func (e *reworded) Error() string { return e.text }
func (e *reworded) Unwrap() error { return e.err }

// open opens a folder in this one, or below it, and follows no link on the way.
func (d *folder) open(below string) (*folder, error) {
	return openBelow(d.fd(), strings.Split(below, "/"), filepath.Join(d.name, below))
}

// openFolder opens a folder by a path that Resolve has returned.
func openFolder(path string) (*folder, error) {
	return openBelow(unix.AT_FDCWD, append([]string{"/"}, strings.Split("."+strings.TrimSuffix(path, "/"), "/")...), path)
}

func openBelow(at int, names []string, path string) (*folder, error) {
	for i, name := range names {
		flags := unix.O_DIRECTORY
		if i < len(names)-1 {
			flags |= unix.O_PATH
		}
		next, err := openQuietly(at, name, flags)
		if i > 0 {
			unix.Close(at)
		}
		if errors.Is(err, unix.ENOTDIR) {
			return nil, fmt.Errorf("open %s: %q is a link or a file, where a folder should be: find out who made it", path, name)
		}
		if err != nil {
			return nil, &os.PathError{Op: "open", Path: path, Err: err}
		}
		at = next
	}
	return &folder{os.NewFile(uintptr(at), path), path}, nil
}

// openQuietly opens a file for reading without setting its access time, if we may. It follows no
// link, and does not wait for the other end of a pipe.
func openQuietly(dir int, name string, flags int) (int, error) {
	flags |= unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NOFOLLOW | unix.O_NONBLOCK
	fd, err := unix.Openat(dir, name, flags|unix.O_NOATIME, 0)
	if errors.Is(err, unix.EPERM) {
		return unix.Openat(dir, name, flags, 0)
	}
	return fd, err
}

// syncAll makes all durable that is on the folder's file system.
func (d *folder) syncAll() error {
	if err := unix.Syncfs(d.fd()); err != nil {
		return fmt.Errorf("sync the file system of %s: %w", d.name, err)
	}
	return nil
}

// maxLinks is how many symbolic links a path may lead through, as in Linux.
const maxLinks = 40

// Resolve returns a path from the root without symbolic links. It refuses links that another user
// could have put there: he would choose what the administrator has named.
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
		if links++; links > maxLinks {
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

// readOwnLink reads a link in a folder that only root and we can change.
func readOwnLink(path string) (target string, err error) {
	d, err := openFolder(filepath.Dir(path))
	if err != nil {
		return "", err
	}
	defer d.close(&err)
	st, err := d.stat()
	if err != nil {
		return "", err
	}
	target, err = os.Readlink(d.path(filepath.Base(path)))
	if err == nil && (st.uid != 0 && int(st.uid) != os.Geteuid() || st.mode&0o022 != 0) {
		return "", fmt.Errorf("%s is a link to %q that another user may have made: name the folder that you mean by its own path", path, target)
	}
	return target, err
}
