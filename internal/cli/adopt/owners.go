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

// The service that keeps a volume's files may have no rights but its own. So the files have to
// belong to it, whomever they belong to in the volume. Whose they were is written down before that
// changes, and not in the files themselves, where the service could change it.

// was is an entry of ownersFile.
type was struct {
	Host           uint64 // inode number
	UID, GID, Mode uint32
}

// noteOwners makes sure that what was taken away is what was linked, and has no name elsewhere. It
// writes down whose the files are.
func (a *Attempt) noteOwners(ctx context.Context, linked fingerprint) (err error) {
	out, err := os.OpenFile(a.dir(ownersFile+".tmp"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	w, now := bufio.NewWriter(out), fingerprint{seed: linked.seed}
	names := map[uint64]uint32{} // found so far, of files that have more
	err = a.walkOld(func(dir *file, entries []*file) error {
		for _, f := range entries {
			if now.add(dir, f); !f.isRegular() || f.size == 0 {
				continue
			}
			if names[f.host]++; names[f.host]+1 != f.links { // one is in the store
				continue
			}
			delete(names, f.host)
			if err := binary.Write(w, binary.BigEndian, was{f.host, f.uid, f.gid, uint32(f.mode) & 0o7777}); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if now.sum != linked.sum || len(names) > 0 {
		return a.o.changed()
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

// give makes all in the copy the service's, which cannot reach it yet.
func (a *Attempt) give(ctx context.Context) error {
	files := 0
	return filepath.WalkDir(a.dir(copyDir), func(path string, e fs.DirEntry, err error) error {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		if err := os.Lchown(path, int(a.site.uid), int(a.site.gid)); err != nil || !e.Type().IsRegular() {
			return err
		}
		if files++; files%1024 == 0 {
			a.o.say(fmt.Sprintf("giving the files to the service: %d files", files))
		}
		return os.Chmod(path, 0o600)
	})
}

// nextTick returns a time of the file system's clock that is after all changes so far.
func (a *Attempt) nextTick() (int64, error) {
	for first := int64(0); ; time.Sleep(time.Millisecond) {
		if err := os.Chmod(a.dir(), 0o700); err != nil {
			return 0, err
		}
		switch st, err := look(unix.AT_FDCWD, a.dir()); {
		case err != nil:
			return 0, err
		case first == 0:
			first = st.ctime
		case st.ctime != first:
			return st.ctime, nil
		}
	}
}

func (a *Attempt) readOwners() (map[uint64]was, error) {
	in, err := os.Open(a.dir(ownersFile))
	if err != nil {
		return nil, err
	}
	defer in.Close()
	owners := map[uint64]was{}
	for r := bufio.NewReader(in); ; {
		var w was
		if err := binary.Read(r, binary.BigEndian, &w); errors.Is(err, io.EOF) {
			return owners, nil
		} else if err != nil {
			return nil, fmt.Errorf("read %s: %w", in.Name(), err)
		}
		owners[w.Host] = w
	}
}

// giveBack makes the files that were taken away whose they were.
func (a *Attempt) giveBack() error {
	owners, err := a.readOwners()
	if errors.Is(err, os.ErrNotExist) {
		return nil // none was given away, or all are back
	}
	if err != nil {
		return err
	}
	err = a.walkOld(func(dir *file, entries []*file) error {
		for _, f := range entries {
			w, given := owners[f.host]
			if !given || !f.isRegular() {
				continue
			}
			delete(owners, f.host)
			if err := a.giveFileBack(dir.open, f.name, w); err != nil {
				return fmt.Errorf("give %s back to its owner: %w", filepath.Join(dir.open.name, f.name), err)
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

// setID are the bits by which a program runs as its owner, or its group.
const setID = unix.S_ISUID | unix.S_ISGID

// runsAsOwner reports whether a file with that mode gives rights to whoever runs it.
func runsAsOwner(mode uint32) bool {
	return mode&unix.S_ISUID != 0 || mode&unix.S_ISGID != 0 && mode&unix.S_IXGRP != 0
}

func (a *Attempt) giveFileBack(d *folder, name string, w was) error {
	fd, err := openQuietly(d.fd(), name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	switch f, err := look(fd, ""); {
	case err != nil:
		return err
	case f.host != w.Host || !f.isRegular():
		return a.o.changed()
	case w == was{f.host, f.uid, f.gid, uint32(f.mode) & 0o7777}:
		return nil
	}
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	if a.Offered == 0 || !runsAsOwner(w.Mode) {
		return setOwner(path, w.UID, w.GID, w.Mode)
	}
	// The service must not get a program of its own making run as somebody else. There is a lease
	// only as long as nobody has the file open for writing, or tries to open it so.
	in, err := os.Open(path)
	if err != nil {
		return err
	}
	defer in.Close()
	_, _ = unix.FcntlInt(in.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // asked for below
	f, err := look(fd, "")
	if err != nil {
		return err
	}
	if err := setOwner(path, w.UID, w.GID, w.Mode&^setID); err != nil {
		return err
	}
	if lease, err := unix.FcntlInt(in.Fd(), unix.F_GETLEASE, 0); err == nil && lease == unix.F_RDLCK && f.ctime < a.Offered {
		return unix.Chmod(path, w.Mode)
	}
	below, _ := filepath.Rel(filepath.Join(a.site.work.name, a.ID, oldDir), d.name)
	a.o.warn(fmt.Sprintf("%q may have been changed while the service had it, so it does not run as its owner any more. If it is as it should be: chmod %o", filepath.Join(a.Folder, below, name), w.Mode))
	return nil
}

// setOwner sets the mode last, as chown takes setuid away.
func setOwner(path string, uid, gid, mode uint32) error {
	if err := unix.Chown(path, int(uid), int(gid)); err != nil {
		return err
	}
	return unix.Chmod(path, mode)
}
