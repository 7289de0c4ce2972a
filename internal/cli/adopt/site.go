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

// Root works here in a folder of the service's user, who may have been broken into, and may change
// whatever is his at any moment. docs/architecture.md says what he must not gain by that. So:
//
//   - Records, and all that is being built, are in one folder that only root can enter.
//   - Elsewhere, root goes from one open folder to the next, and follows no link.
//   - What was the service's is taken away from it before root works in it (seize).

// Site is a data folder while this process has files go in or out there.
type Site struct {
	data     *folder
	work     *folder // only we can enter it
	uid, gid uint32  // of the service
}

// privateMode is that of folders that we have closed to all others. The sticky bit does nothing
// there. It tells them from other folders of root, which the service could give their names.
const privateMode = unix.S_ISVTX | 0o700

func isPrivate(uid, mode uint32) bool {
	return int(uid) == os.Geteuid() && mode&(unix.S_ISVTX|0o777) == privateMode
}

// Enter opens a data folder, by a path that Resolve has returned, and keeps other processes from
// doing so until Close.
func Enter(data string) (_ *Site, err error) {
	s := &Site{}
	if s.data, err = openFolder(data); err != nil {
		return nil, err
	}
	if err = s.enter(); err != nil {
		s.data.close(&err)
		return nil, err
	}
	return s, nil
}

func (s *Site) enter() error {
	st, err := s.data.stat()
	if err != nil {
		return err
	}
	s.uid, s.gid = st.uid, st.gid
	if me := os.Geteuid(); me != 0 && me != int(s.uid) {
		return errors.New("only root can change the owners of people's files: run this as root")
	}
	if st, err := look(s.data.fd(), datadir.Adopted); err == nil && !isPrivate(st.uid, uint32(st.mode)) {
		_ = unix.Rmdir(s.data.path(datadir.Adopted)) // as after chown -R; it is refused below unless it was empty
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

func (s *Site) lock() error {
	if st, err := s.work.stat(); err != nil {
		return err
	} else if !isPrivate(st.uid, uint32(st.mode)) {
		return fmt.Errorf("%s has another owner or mode than this command gives it, so what is in it may be forged. If you have changed that yourself: `chown %d %[1]s; chmod %[3]o %[1]s`. Otherwise move it away, and find out who made it",
			s.work.name, os.Geteuid(), privateMode)
	}
	if err := unix.Flock(s.work.fd(), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("another command is taking files in or out on this node: wait until it has ended (%w)", err)
	}
	return s.data.f.Sync()
}

// Close lets other processes enter.
func (s *Site) Close() {
	s.work.f.Close()
	s.data.f.Close()
}

// explain calls the site's folders by their names in an error.
func (s *Site) explain(err *error) {
	s.work.explain(err)
	s.data.explain(err)
}

// write durably puts a record into a folder of ours, which is made if need be.
func (s *Site) write(dir, name string, record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.work.path(dir), 0o700); err != nil {
		return err
	}
	return errors.Join(vfs.WriteFile(vfs.OS(), s.work.path(dir, name), text), s.work.f.Sync())
}

// read reads what write has written, if it has.
func (s *Site) read(dir, name string, record any) (found bool, err error) {
	text, err := os.ReadFile(s.work.path(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = json.Unmarshal(text, record)
	}
	if err != nil {
		return false, fmt.Errorf("read what was begun: %w", err)
	}
	return true, nil
}

// inService calls do with one of the service's own folders, by its path in the data folder.
func (s *Site) inService(below string, do func(d *folder) error) (err error) {
	d, err := s.data.open(below)
	if err != nil {
		return err
	}
	defer d.close(&err)
	if st, err := d.stat(); err != nil {
		return err
	} else if st.uid != s.uid {
		return notOfService(d.name)
	}
	return do(d)
}

// fetch durably moves something from a folder of the service to a path in ours.
func (s *Site) fetch(from, name, to string) error {
	return s.inService(from, func(d *folder) error {
		if err := os.Rename(d.path(name), to); err != nil {
			return err
		}
		return errors.Join(vfs.OS().SyncDir(filepath.Dir(to)), d.f.Sync())
	})
}

func notOfService(path string) error {
	return fmt.Errorf("%q is a link, a special file or another user's, so Holdfast has not made it: find out who did, and move it away", path)
}

// seize closes a folder of the service, and all below it, to everybody else. From then on no name
// in them changes, not even by a descriptor from before. check is called for all but folders.
func seize(above *folder, name string, service uint32, check func(path string, f *file) error) (err error) {
	d, err := above.open(name)
	if err != nil {
		return err
	}
	defer d.close(&err)
	if st, err := d.stat(); err != nil {
		return err
	} else if st.uid != service && !isPrivate(st.uid, uint32(st.mode)) {
		return notOfService(d.name)
	}
	// The mode comes first, to know the folder again after a crash, and last, as its owner could
	// change it until then.
	if err := errors.Join(unix.Fchmod(d.fd(), privateMode), d.f.Chown(os.Geteuid(), -1), unix.Fchmod(d.fd(), privateMode)); err != nil {
		return fmt.Errorf("take %s away from the service: %w", d.name, err)
	}
	entries, err := d.entries(skipNothing)
	if err != nil {
		return err
	}
	for _, f := range entries {
		if f.isFolder() {
			err = seize(d, f.name, service, check)
		} else {
			err = check(filepath.Join(d.name, f.name), f)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
