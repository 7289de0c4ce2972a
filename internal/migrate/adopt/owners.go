package adopt

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The service that stores a volume's files may be unprivileged, so it must own the host files
// regardless of their owners within the volume. The original owners are recorded before the chown,
// and not in the files themselves, where the service could alter the record.

// ownerRecord is an entry of ownersFile.
type ownerRecord struct {
	HostIno        uint64 // inode number
	UID, GID, Mode uint32
}

// recordOwners records the owners of the moved files. It also verifies that they are the same files
// that were linked into the store, and that they have no hard links elsewhere.
func (a *Attempt) recordOwners(ctx context.Context, linked fingerprint) (err error) {
	out, err := os.OpenFile(a.dir(ownersFile+".tmp"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	w := bufio.NewWriter(out)
	now := fingerprint{seed: linked.seed}
	a.Sums = map[uint64]string{}
	names := map[uint64]uint32{} // number of links seen so far, by inode number, until all of a file's links have been seen
	err = a.walkOld(func(dir *file, entries []*file) error {
		for _, f := range entries {
			now.add(dir, f)
			if !f.isRegular() || f.size == 0 {
				continue
			}
			names[f.hostIno]++
			if names[f.hostIno]+1 != f.links { // one link is in the store
				continue
			}
			delete(names, f.hostIno)
			if a.o.Predecessor != nil && runsAsOwner(uint32(f.mode)) {
				if a.Sums[f.hostIno], err = sumOf(dir.open.path(f.name)); err != nil {
					return err
				}
			}
			if err := binary.Write(w, binary.BigEndian, ownerRecord{f.hostIno, f.uid, f.gid, uint32(f.mode) & 0o7777}); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if now.sum != linked.sum || len(names) > 0 {
		return a.o.errChanged()
	}
	if err := errors.Join(w.Flush(), out.Sync()); err != nil {
		return err
	}
	if err := os.Rename(out.Name(), a.dir(ownersFile)); err != nil {
		return err
	}
	return a.site.work.syncAll()
}

func (a *Attempt) walkOld(visit func(dir *file, entries []*file) error) (err error) {
	old, err := a.site.work.open(filepath.Join(a.ID, oldDir))
	if err != nil {
		return err
	}
	defer old.close(&err)
	return walk(old, skipNothing, visit)
}

// chownToService makes the service the owner of everything in the replica, which the service cannot
// access yet.
func (a *Attempt) chownToService(ctx context.Context) error {
	files := 0
	return filepath.WalkDir(a.dir(copyDir), func(path string, e fs.DirEntry, err error) error {
		err = errors.Join(err, ctx.Err())
		if err != nil {
			return err
		}
		if err := os.Lchown(path, int(a.site.uid), int(a.site.gid)); err != nil || !e.Type().IsRegular() {
			return err
		}
		files++
		if files%1024 == 0 {
			a.o.say(fmt.Sprintf("changing the owner to the service user: %d files", files))
		}
		return os.Chmod(path, 0o600)
	})
}

// nextTick returns a file system timestamp that is later than all changes so far.
func (a *Attempt) nextTick() (int64, error) {
	for first := int64(0); ; time.Sleep(time.Millisecond) {
		if err := os.Chmod(a.dir(), 0o700); err != nil {
			return 0, err
		}
		switch st, err := statAt(unix.AT_FDCWD, a.dir()); {
		case err != nil:
			return 0, err
		case first == 0:
			first = st.ctime
		case st.ctime != first:
			return st.ctime, nil
		}
	}
}

func (a *Attempt) readOwners() (map[uint64]ownerRecord, error) {
	in, err := os.Open(a.dir(ownersFile))
	if err != nil {
		return nil, err
	}
	defer in.Close()
	owners := map[uint64]ownerRecord{}
	for r := bufio.NewReader(in); ; {
		var w ownerRecord
		if err := binary.Read(r, binary.BigEndian, &w); errors.Is(err, io.EOF) {
			return owners, nil
		} else if err != nil {
			return nil, fmt.Errorf("read %s: %w", in.Name(), err)
		}
		owners[w.HostIno] = w
	}
}

// restoreOwners restores the original owners of the moved files.
func (a *Attempt) restoreOwners() error {
	owners, err := a.readOwners()
	if errors.Is(err, os.ErrNotExist) {
		return nil // no owner was changed, or all have been restored
	}
	if err != nil {
		return err
	}
	err = a.walkOld(func(dir *file, entries []*file) error {
		for _, f := range entries {
			w, given := owners[f.hostIno]
			if !given || !f.isRegular() {
				continue
			}
			delete(owners, f.hostIno)
			if err := a.restoreOwner(dir.open, f.name, w); err != nil {
				return fmt.Errorf("restore the owner of %s: %w", filepath.Join(dir.open.name, f.name), err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := a.site.work.syncAll(); err != nil {
		return err
	}
	return os.Remove(a.dir(ownersFile))
}

// setID is the mask of the setuid and setgid bits.
const setID = unix.S_ISUID | unix.S_ISGID

// runsAsOwner reports whether a file with this mode grants privileges to the user that executes it.
func runsAsOwner(mode uint32) bool {
	return mode&unix.S_ISUID != 0 || (mode&unix.S_ISGID != 0 && mode&unix.S_IXGRP != 0)
}

func (a *Attempt) restoreOwner(d *dir, name string, w ownerRecord) error {
	fd, err := openNoAtime(d.fd(), name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	switch f, err := statAt(fd, ""); {
	case err != nil:
		return err
	case f.hostIno != w.HostIno || !f.isRegular():
		return a.o.errChanged()
	case w == ownerRecord{f.hostIno, f.uid, f.gid, uint32(f.mode) & 0o7777}:
		return nil
	}
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	if a.OfferedAt == 0 || !runsAsOwner(w.Mode) {
		return setOwner(path, w.UID, w.GID, w.Mode)
	}
	// The service must not be able to make its own code run as another user. A read lease detects
	// tampering, because the kernel breaks it as soon as any process opens the file for writing,
	// and refuses it if one already has.
	in, err := os.Open(path)
	if err != nil {
		return err
	}
	defer in.Close()
	_, _ = unix.FcntlInt(in.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // checked below with F_GETLEASE
	f, err := statAt(fd, "")
	if err != nil {
		return err
	}
	if err := setOwner(path, w.UID, w.GID, w.Mode&^setID); err != nil {
		return err
	}
	intact := f.ctime < a.OfferedAt
	if want := a.Sums[w.HostIno]; !intact && want != "" {
		sum, err := sumOfFile(in)
		intact = err == nil && sum == want
	}
	if lease, err := unix.FcntlInt(in.Fd(), unix.F_GETLEASE, 0); err == nil && lease == unix.F_RDLCK && intact {
		return unix.Chmod(path, w.Mode)
	}
	below, _ := filepath.Rel(filepath.Join(a.site.work.name, a.ID, oldDir), d.name)
	a.o.warn(fmt.Sprintf("%q may have been modified while the service owned it, so its setuid and setgid bits were cleared. If the file is intact, restore them: chmod %o", filepath.Join(a.Dir, below, name), w.Mode))
	return nil
}

// setOwner sets the owner and then the mode, because chown clears the setuid bit.
func setOwner(path string, uid, gid, mode uint32) error {
	if err := unix.Chown(path, int(uid), int(gid)); err != nil {
		return err
	}
	return unix.Chmod(path, mode)
}
