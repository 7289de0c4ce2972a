package adopt

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// This code runs as root in a directory owned by the service user, which may be compromised and can
// change its own files at any time. docs/design/threat-model.md describes what such an
// attacker must not gain. Therefore:
//
//   - Records and everything under construction are in one directory that only root can enter.
//   - Elsewhere, root traverses open directories one by one and never follows symlinks.
//   - Root takes ownership of the service's directories before it works in them (see seize).

// Site is a data directory that this process has locked to adopt or release files.
type Site struct {
	data     *dir
	work     *dir   // private to the current user
	uid, gid uint32 // the service user and group
}

// privateMode is the mode of directories that no other user may access. The sticky bit serves only
// as a marker: it distinguishes these directories from other root-owned directories, which the
// service could rename to take their place.
const privateMode = unix.S_ISVTX | 0o700

// isPrivate reports whether a directory with this owner and mode is a private one of the current
// user.
func isPrivate(uid, mode uint32) bool {
	return int(uid) == os.Geteuid() && mode&(unix.S_ISVTX|0o777) == privateMode
}

// Enter opens a data directory and locks out other processes until Close is called. The path must
// come from Resolve.
func Enter(data string) (_ *Site, err error) {
	site := &Site{}
	if site.data, err = openDir(data); err != nil {
		return nil, err
	}
	if err = site.enter(); err != nil {
		site.data.close(&err)
		return nil, err
	}
	return site, nil
}

// enter identifies the service as the owner of the data directory. It then opens and locks the work
// directory, which it creates if necessary.
func (s *Site) enter() error {
	data, err := s.data.stat()
	if err != nil {
		return err
	}
	s.uid = data.uid
	s.gid = data.gid
	if me := os.Geteuid(); me != 0 && me != int(s.uid) {
		return errors.New("only root can change the owners of users' files: run this as root")
	}

	// A work directory with the wrong owner or mode, as after chown -R, is replaced if it is empty.
	// Otherwise it stays, and lock rejects it.
	if work, err := statAt(s.data.fd(), datadir.Adopted); err == nil && !isPrivate(work.uid, uint32(work.mode)) {
		_ = unix.Rmdir(s.data.path(datadir.Adopted))
	}
	if err := unix.Mkdir(s.data.path(datadir.Adopted), privateMode); err != nil && !errors.Is(err, os.ErrExist) {
		return &os.PathError{Op: "make", Path: s.data.path(datadir.Adopted), Err: err}
	}

	if s.work, err = s.data.open(datadir.Adopted); err != nil {
		return err
	}
	if err = s.lock(); err != nil {
		s.work.close(&err)
	}
	return err
}

// lock checks that the work directory is private, and locks it without waiting.
func (s *Site) lock() error {
	stat, err := s.work.stat()
	if err != nil {
		return err
	}
	if !isPrivate(stat.uid, uint32(stat.mode)) {
		return fmt.Errorf("%s has an unexpected owner or mode, so its contents may be forged. "+
			"If you changed it yourself, run `chown %d %[1]s; chmod %[3]o %[1]s`. "+
			"Otherwise move it away, and find out how it was created",
			s.work.name, os.Geteuid(), privateMode)
	}

	if err := unix.Flock(s.work.fd(), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("another command is adopting or releasing files on this node: wait for it to finish (%w)",
			err)
	}

	// The work directory may be new, and must be durable before anything is recorded in it.
	return s.data.file.Sync()
}

// Close releases the lock.
func (s *Site) Close() {
	s.work.file.Close()
	s.data.file.Close()
}

// explain replaces the descriptor paths in *err with the names of the site's directories.
func (s *Site) explain(err *error) {
	s.work.explain(err)
	s.data.explain(err)
}

// write durably stores a record in a subdirectory of the work directory, creating the subdirectory
// if necessary.
func (s *Site) write(dir, name string, record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.work.path(dir), 0o700); err != nil {
		return err
	}

	err = vfs.WriteFile(vfs.OS(), s.work.path(dir, name), text)
	return errors.Join(err, s.work.file.Sync())
}

// read reads a record stored by write, if it exists.
func (s *Site) read(dir, name string, record any) (found bool, err error) {
	text, err := os.ReadFile(s.work.path(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = json.Unmarshal(text, record)
	}
	if err != nil {
		return false, fmt.Errorf("read the record of an earlier attempt: %w", err)
	}
	return true, nil
}

// withServiceDir calls use with a directory owned by the service, given its path within the data
// directory.
func (s *Site) withServiceDir(below string, use func(*dir) error) (err error) {
	opened, err := s.data.open(below)
	if err != nil {
		return err
	}
	defer opened.close(&err)

	stat, err := opened.stat()
	if err != nil {
		return err
	}
	if stat.uid != s.uid {
		return errNotServiceFile(opened.name)
	}
	return use(opened)
}

// fetch durably moves the entry name out of the service's directory from, which is relative to the
// data directory. to is the entry's new path, in the work directory.
func (s *Site) fetch(from, name, to string) error {
	return s.withServiceDir(from, func(source *dir) error {
		if err := os.Rename(source.path(name), to); err != nil {
			return err
		}
		return errors.Join(vfs.OS().SyncDir(filepath.Dir(to)), source.file.Sync())
	})
}

func errNotServiceFile(path string) error {
	return fmt.Errorf("%q is a link, a special file or owned by another user, so Holdfast did not create it: "+
		"find out where it came from, and move it away", path)
}

// seize takes ownership of one of the service's directory trees and denies all other users access
// to it. Afterwards no other user can create, rename or remove entries, even through a descriptor
// opened earlier. check is called for every entry that is not a directory. The tree is at name
// within above, and service is the UID that must own its directories.
func seize(above *dir, name string, service uint32, check func(path string, f *file) error) (err error) {
	top, err := above.open(name)
	if err != nil {
		return err
	}
	defer top.close(&err)

	stat, err := top.stat()
	if err != nil {
		return err
	}
	alreadySeized := isPrivate(stat.uid, uint32(stat.mode))
	if stat.uid != service && !alreadySeized {
		return errNotServiceFile(top.name)
	}

	// Set the mode before the chown, so that the directory can be recognized after a crash. Set it
	// again afterwards, because the old owner can change it until the chown.
	err = errors.Join(
		unix.Fchmod(top.fd(), privateMode),
		top.file.Chown(os.Geteuid(), -1 /* same group */),
		unix.Fchmod(top.fd(), privateMode),
	)
	if err != nil {
		return fmt.Errorf("take ownership of %s from the service: %w", top.name, err)
	}

	entries, err := top.entries(skipNothing)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.isDir() {
			err = seize(top, entry.name, service, check)
		} else {
			err = check(filepath.Join(top.name, entry.name), entry)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
