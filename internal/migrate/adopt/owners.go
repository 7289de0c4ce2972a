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

// owner returns the record of the file's present owner and mode.
func (f *file) owner() ownerRecord {
	return ownerRecord{HostIno: f.hostIno, UID: f.uid, GID: f.gid, Mode: f.modeBits()}
}

// recordOwners records the owners of the moved files. It also verifies that they are the same files
// that were linked into the store, and that they have no hard links elsewhere. linked is the
// fingerprint that the files had when they were linked.
func (a *Attempt) recordOwners(ctx context.Context, linked fingerprint) (err error) {
	out, err := os.OpenFile(a.dir(ownersFile+".tmp"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()

	buffered := bufio.NewWriter(out)
	moved := fingerprint{seed: linked.seed}
	a.Sums = map[uint64]string{}
	linksSeen := map[uint64]uint32{} // by inode number, for files with links still to come

	err = a.walkOld(func(dir *file, entries []*file) error {
		for _, entry := range entries {
			moved.add(dir, entry)
			if !entry.hasObject() {
				continue
			}

			// A file is recorded when its last name is seen.
			names := entry.links - 1 // one link is in the store
			linksSeen[entry.hostIno]++
			if linksSeen[entry.hostIno] != names {
				continue
			}
			delete(linksSeen, entry.hostIno)

			// With the sum, an undo can tell whether the service has changed a privileged program.
			if a.options.Predecessor != nil && runsAsOwner(uint32(entry.mode)) {
				if a.Sums[entry.hostIno], err = sumOf(dir.openDir.path(entry.name)); err != nil {
					return err
				}
			}
			if err := binary.Write(buffered, binary.BigEndian, entry.owner()); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	hasOutsideLinks := len(linksSeen) > 0
	if moved.sum != linked.sum || hasOutsideLinks {
		return a.options.errChanged()
	}

	if err := errors.Join(buffered.Flush(), out.Sync()); err != nil {
		return err
	}
	if err := os.Rename(out.Name(), a.dir(ownersFile)); err != nil {
		return err
	}
	return a.site.work.syncAll()
}

// walkOld walks the files that were moved out of the source directory.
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
	const filesPerMessage = 1024
	files := 0
	return filepath.WalkDir(a.dir(copyDir), func(path string, entry fs.DirEntry, err error) error {
		err = errors.Join(err, ctx.Err())
		if err != nil {
			return err
		}

		if err := os.Lchown(path, int(a.site.uid), int(a.site.gid)); err != nil {
			return err
		}
		if !entry.Type().IsRegular() {
			return nil
		}

		files++
		if files%filesPerMessage == 0 {
			a.options.say(fmt.Sprintf("changing the owner to the service user: %d files", files))
		}
		return os.Chmod(path, 0o600)
	})
}

// nextTick returns a file system timestamp that is later than all changes so far. That clock is
// coarse, so nextTick waits until it has advanced.
func (a *Attempt) nextTick() (int64, error) {
	var first int64
	for {
		// The chmod serves only to set the ctime from the file system's clock.
		if err := os.Chmod(a.dir(), 0o700); err != nil {
			return 0, err
		}
		stat, err := statAt(unix.AT_FDCWD, a.dir())
		if err != nil {
			return 0, err
		}

		if first == 0 {
			first = stat.ctime
		} else if stat.ctime != first {
			return stat.ctime, nil
		}
		time.Sleep(time.Millisecond)
	}
}

// readOwners returns the entries of ownersFile by inode number.
func (a *Attempt) readOwners() (map[uint64]ownerRecord, error) {
	input, err := os.Open(a.dir(ownersFile))
	if err != nil {
		return nil, err
	}
	defer input.Close()

	owners := map[uint64]ownerRecord{}
	buffered := bufio.NewReader(input)
	for {
		var owner ownerRecord
		err := binary.Read(buffered, binary.BigEndian, &owner)
		if errors.Is(err, io.EOF) {
			return owners, nil
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", input.Name(), err)
		}
		owners[owner.HostIno] = owner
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
		for _, entry := range entries {
			owner, recorded := owners[entry.hostIno]
			if !recorded || !entry.isRegular() {
				continue
			}
			delete(owners, entry.hostIno) // the file may have further names
			if err := a.restoreOwner(dir.openDir, entry.name, owner); err != nil {
				return fmt.Errorf("restore the owner of %s: %w", filepath.Join(dir.openDir.name, entry.name), err)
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

// setIDBits is the mask of the setuid and setgid bits.
const setIDBits = unix.S_ISUID | unix.S_ISGID

// runsAsOwner reports whether a file with this mode grants privileges to the user that executes it.
func runsAsOwner(mode uint32) bool {
	setuid := mode&unix.S_ISUID != 0
	// Linux ignores the setgid bit of a program that its group may not execute.
	setgid := mode&unix.S_ISGID != 0 && mode&unix.S_IXGRP != 0
	return setuid || setgid
}

// restoreOwner gives an entry of parent its recorded owner and mode. A program gets its setuid and
// setgid bits back only if the service has not changed it.
func (a *Attempt) restoreOwner(parent *dir, name string, owner ownerRecord) error {
	fd, err := openNoAtime(parent.fd(), name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	current, err := statAt(fd, "")
	switch {
	case err != nil:
		return err
	case current.hostIno != owner.HostIno || !current.isRegular():
		return a.options.errChanged()
	case current.owner() == owner:
		return nil
	}

	// This path leads to the file that was just checked, whatever happens to its name.
	path := "/proc/self/fd/" + strconv.Itoa(fd)
	needsTamperCheck := a.wasOffered() && runsAsOwner(owner.Mode)
	if !needsTamperCheck {
		return setOwner(path, owner.UID, owner.GID, owner.Mode)
	}

	// The service must not be able to make its own code run as another user. A read lease detects
	// tampering, because the kernel breaks it as soon as any process opens the file for writing,
	// and refuses it if one already has.
	program, err := os.Open(path)
	if err != nil {
		return err
	}
	defer program.Close()
	_, _ = unix.FcntlInt(program.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // checked below with F_GETLEASE

	// The ctime is read first, because setOwner changes it.
	before, err := statAt(fd, "")
	if err != nil {
		return err
	}
	if err := setOwner(path, owner.UID, owner.GID, owner.Mode&^setIDBits); err != nil {
		return err
	}

	// Strip changes the ctime too, so a recorded sum can still show that the program is intact.
	intact := before.ctime < a.OfferedAt
	want := a.Sums[owner.HostIno]
	if !intact && want != "" {
		sum, err := sumOfFile(program)
		intact = err == nil && sum == want
	}
	lease, err := unix.FcntlInt(program.Fd(), unix.F_GETLEASE, 0)
	leaseHeld := err == nil && lease == unix.F_RDLCK
	if leaseHeld && intact {
		return unix.Chmod(path, owner.Mode)
	}

	below, _ := filepath.Rel(filepath.Join(a.site.work.name, a.ID, oldDir), parent.name)
	a.options.warn(fmt.Sprintf("%q may have been modified while the service owned it, so its setuid and setgid bits "+
		"were cleared. If the file is intact, restore them: chmod %o", filepath.Join(a.Dir, below, name), owner.Mode))
	return nil
}

// setOwner sets the owner and then the mode, because chown clears the setuid bit.
func setOwner(path string, uid, gid, mode uint32) error {
	if err := unix.Chown(path, int(uid), int(gid)); err != nil {
		return err
	}
	return unix.Chmod(path, mode)
}
