// Package adopt turns existing files into a volume, and a volume back into a plain directory
// (Release). Nothing is copied: each file becomes an object in the volume's store through a hard
// link, and vice versa.
//
// Adoption takes these steps, in the directory adopt/ID of the node's data directory:
//
//  1. Build the store with hard links to the files. The source directory is unchanged.
//  2. Move the source directory's contents next to the store, where they can no longer be
//     changed, and compare them with their state when they were linked.
//  3. Record the files' owners, and chown the files to the service user.
//  4. Move the store to where the node looks for restored volumes.
//  5. The caller asks the cluster to create a volume from the store.
//  6. Remove the old names.
//
// Before step 5 everything can be undone, no matter when the process exited. From step 5 on, an
// interrupted adoption is resumed instead.
package adopt

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
)

// Options describes what to adopt.
type Options struct {
	Data   string // the node's data directory
	Dir    string // the source directory; both paths as returned by Resolve
	At     string // path of the source directory within the volume
	Volume string
	Handle uint32 // the number that identifies the volume in file handles
	Epoch  volume.Epoch
	// Predecessor, if set, lets the volume take over the mounted clients of that server.
	Predecessor Predecessor
	// Strict refuses files with attributes that a volume does not preserve, for a caller whose Scan
	// may be out of date.
	Strict bool
	// Say receives progress messages, and Warn reports anything that could not be restored to its
	// original state. Either may be nil.
	Say, Warn func(string)

	step func(name string) error // lets tests simulate a crash after a step
}

func (o *Options) say(text string) {
	if o.Say != nil {
		o.Say(text)
	}
}

func (o *Options) warn(text string) {
	if o.Warn != nil {
		o.Warn(text)
	}
}

func (o *Options) errChanged() error {
	return fmt.Errorf("files in %s changed during the operation: stop the programs that write there, and try again", o.Dir)
}

func (o *Options) afterStep(step string) error {
	if o.step == nil {
		return nil
	}
	return o.step(step)
}

// Attempt is an adoption in progress. It survives the exit of the process.
type Attempt struct {
	// ID identifies the attempt. The cluster records it as the source from which the volume is
	// restored.
	ID string `json:"-"`
	// Dir is the source directory, and Volume is the volume that it becomes.
	Dir    string `json:"dir"`
	Volume string `json:"volume"`
	// Atime and Mtime are the times of the directory itself.
	Atime int64 `json:"atime"`
	Mtime int64 `json:"mtime"`
	// OfferedAt is the time at which the service gained access to the files, according to the file
	// system's clock.
	OfferedAt int64 `json:"offered,omitempty"`
	// ServiceUID is the UID that last owned the replica. It may differ between machines.
	ServiceUID uint32 `json:"service,omitempty"`
	// Stripped is set between Strip and Relink, while the attempt cannot be undone.
	Stripped bool `json:"stripped,omitempty"`
	// Sums has the SHA-256 of each setuid or setgid program by inode number, if there is a
	// Predecessor. It shows that a program is intact although Strip has changed its ctime.
	Sums map[uint64]string `json:"sums,omitempty"`

	o    Options
	site *Site
}

const (
	journalFile = "attempt.json"
	ownersFile  = "owners"
	copyDir     = "copy" // the volume's replica
	oldDir      = "old"  // the original contents of the source directory
)

func (a *Attempt) dir(names ...string) string {
	return a.site.work.path(a.ID, filepath.Join(names...))
}

// Find returns the unfinished attempt for a directory, or nil if there is none.
func (s *Site) Find(o *Options) (_ *Attempt, err error) {
	defer s.explain(&err)
	entries, err := os.ReadDir(s.work.path())
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		a := &Attempt{o: *o, site: s, ID: e.Name()}
		switch found, err := s.read(a.ID, journalFile, a); {
		case err != nil:
			return nil, err
		case !found: // an attempt that has not started or has already finished, or the directory of a release
			_, _ = os.Remove(a.dir(journalFile+".tmp")), os.Remove(a.dir())
		case a.Dir == o.Dir:
			return a, nil
		}
	}
	return nil, nil
}

// ErrOtherMount is returned by Check for a directory that is not on the same mount as the data
// directory.
var ErrOtherMount = errors.New("the directory and the node's data directory are not on the same mounted file system")

// Check returns an error if the directory cannot be adopted at all.
func (o *Options) Check() error {
	if below, err := filepath.Rel(o.Data, o.Dir); err == nil && (below == "." || isOwn(below)) {
		return fmt.Errorf("%s belongs to the node: specify the directory that contains the users' files", o.Dir)
	}
	if below, err := filepath.Rel(o.Dir, o.Data); err == nil && below != ".." && !strings.HasPrefix(below, "../") && strings.Contains(below, "/") {
		return fmt.Errorf("the node's data directory %s is nested deep inside %s: adopt the directories next to it one by one", o.Data, o.Dir)
	}
	return o.sameMount()
}

func (o *Options) sameMount() error {
	var mounts [2]struct{ device, mount uint64 }
	for i, dir := range []string{o.Dir, o.Data} {
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_TYPE|unix.STATX_MNT_ID, &st)
		for i == 1 && errors.Is(err, unix.ENOENT) && dir != filepath.Dir(dir) { // there may be no node or group yet
			dir = filepath.Dir(dir)
			err = unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_TYPE|unix.STATX_MNT_ID, &st)
		}
		if err != nil {
			return &os.PathError{Op: "stat", Path: dir, Err: err}
		}
		if st.Mode&unix.S_IFMT != unix.S_IFDIR {
			return fmt.Errorf("%s is not a directory", dir)
		}
		mounts[i].device, mounts[i].mount = unix.Mkdev(st.Dev_major, st.Dev_minor), st.Mnt_id
	}
	if mounts[0] != mounts[1] {
		return ErrOtherMount
	}
	return nil
}

// isOwn reports whether a path within the data directory belongs to the node.
func isOwn(below string) bool {
	first, _, _ := strings.Cut(below, "/")
	switch first {
	case datadir.Volumes, datadir.Trash, datadir.Restored, datadir.Kept, datadir.Adopted, datadir.Released, "identity", "cluster":
		return true
	}
	return strings.HasPrefix(first, "ballast")
}

// Begin performs the steps of an adoption that do not involve the cluster. If it fails, it undoes
// its changes.
func (s *Site) Begin(ctx context.Context, o *Options) (_ *Attempt, err error) {
	defer s.explain(&err)
	a := &Attempt{ID: rand.Text(), Dir: o.Dir, Volume: o.Volume, o: *o, site: s}
	top, err := a.openTop()
	if err != nil {
		return nil, err
	}
	defer top.close(&err)
	err = a.begin(ctx, top)
	if err == nil || errors.Is(err, errCrash) {
		return a, err
	}
	if undone := a.undo(top); undone != nil {
		return nil, fmt.Errorf("%w; the undo also failed: %w", err, undone)
	}
	return nil, fmt.Errorf("%w. The directory is unchanged", err)
}

// errCrash is returned by a test's step hook to simulate a crash of the process.
var errCrash = errors.New("crash")

// openTop opens the source directory.
func (a *Attempt) openTop() (*dir, error) {
	top, err := openDir(a.Dir)
	if err != nil {
		return nil, err
	}
	st, err := top.stat()
	if err == nil && isPrivate(st.uid, uint32(st.mode)) {
		err = fmt.Errorf("%s has mode %o, like this command's work directory: check whether the work directory was renamed, or run `chmod -t` on this one", a.Dir, privateMode)
	}
	if err != nil {
		top.close(&err)
		return nil, err
	}
	return top, nil
}

func (a *Attempt) begin(ctx context.Context, top *dir) error {
	o := &a.o
	st, err := top.stat()
	if err != nil {
		return &os.PathError{Op: "stat", Path: o.Dir, Err: err}
	}
	a.Atime = st.atime
	a.Mtime = st.mtime
	if err := a.write(); err != nil {
		return err
	}
	if err := o.afterStep("journal"); err != nil {
		return err
	}
	var sum fingerprint
	err = volumeserver.Build(a.dir(copyDir), o.Handle, o.Volume, o.Epoch, func(st *diskstore.Disk, b *volume.Builder) (err error) {
		if sum, err = o.build(ctx, top, st, b); err != nil {
			return err
		}
		return o.afterStep("links")
	})
	if err != nil {
		return err
	}
	if err := o.afterStep("store"); err != nil {
		return err
	}
	if err := a.moveAside(top); err != nil {
		return err
	}
	if users := Users(filepath.Join(a.site.work.name, a.ID, oldDir), o.Data); len(users) > 0 {
		return fmt.Errorf("%s is in use by these programs: %s. Stop them, and try again", o.Dir, strings.Join(users, ", "))
	}
	if err := a.recordOwners(ctx, sum); err != nil {
		return err
	}
	if err := o.afterStep("compared"); err != nil {
		return err
	}
	if err := a.chownToService(ctx); err != nil {
		return err
	}
	// The ownership changes and the users' latest writes are not in the volume's log, so they must
	// be synced explicitly.
	o.say("syncing to disk")
	if err := top.syncAll(); err != nil {
		return err
	}
	if err := o.afterStep("owners"); err != nil {
		return err
	}
	if a.OfferedAt, err = a.nextTick(); err != nil {
		return err
	}
	a.ServiceUID = a.site.uid
	if err := a.write(); err != nil {
		return err
	}
	return a.Offer()
}

// write persists the attempt so that a later process can find it.
func (a *Attempt) write() error { return a.site.write(a.ID, journalFile, a) }

// moveAside moves the source directory's contents into the private work directory.
func (a *Attempt) moveAside(top *dir) error {
	if err := os.MkdirAll(a.dir(oldDir), 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(top.path())
	if err != nil {
		return err
	}
	for i, e := range entries {
		if a.o.stays(e.Name()) {
			continue
		}
		if err := os.Rename(top.path(e.Name()), a.dir(oldDir, e.Name())); err != nil {
			return err
		}
		if i == 0 {
			if err := a.o.afterStep("moving"); err != nil {
				return err
			}
		}
	}
	return nil
}

// Offer moves the replica to the directory where the node will look for it after the cluster has
// created the volume.
func (a *Attempt) Offer() (err error) {
	s := a.site
	defer s.explain(&err)
	if _, err := os.Lstat(a.dir(copyDir)); errors.Is(err, os.ErrNotExist) {
		return nil // already offered, or already picked up by the node
	}
	if _, err := os.Lstat(s.data.path(datadir.Restored)); errors.Is(err, os.ErrNotExist) {
		// Create and chown the directory inside the private work directory, where no other user can
		// replace it.
		made := a.dir(datadir.Restored)
		if err := errors.Join(os.MkdirAll(made, 0o700), os.Lchown(made, int(s.uid), int(s.gid))); err != nil {
			return err
		}
		if err := os.Rename(made, s.data.path(datadir.Restored)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return s.inService(datadir.Restored, func(d *dir) error {
		if err := os.Rename(a.dir(copyDir), d.path(a.ID)); err != nil {
			return err
		}
		return errors.Join(d.f.Sync(), s.data.f.Sync(), vfs.OS().SyncDir(a.dir()))
	})
}

// Withdraw takes the replica back, unless the node has already picked it up.
func (a *Attempt) Withdraw() (err error) {
	defer a.site.explain(&err)
	if _, err := os.Lstat(a.dir(copyDir)); err == nil || a.OfferedAt == 0 {
		return nil
	}
	if a.ServiceUID != a.site.uid {
		a.ServiceUID = a.site.uid
		if err := a.write(); err != nil {
			return err
		}
	}
	if err := a.site.fetch(datadir.Restored, a.ID, a.dir(copyDir)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Undo restores the original state. The caller must be sure that the cluster has not created a
// volume from this attempt and never will.
func (a *Attempt) Undo() (err error) {
	if a.Stripped { // the volume has been deleted or released, with the only names of its files
		return a.Forget()
	}
	defer a.site.explain(&err)
	top, err := a.openTop()
	if err != nil {
		return err
	}
	defer top.close(&err)
	return a.undo(top)
}

func (a *Attempt) undo(top *dir) error {
	if err := a.Withdraw(); err != nil {
		return err
	}
	if err := a.restoreOwners(); err != nil {
		return err
	}
	if err := a.o.afterStep("given back"); err != nil {
		return err
	}
	entries, err := os.ReadDir(a.dir(oldDir))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		to := top.path(e.Name())
		if _, err := os.Lstat(to); err == nil {
			return fmt.Errorf("%s has been created again, and the original is in %s: move one of them away, and try again", to, a.dir(oldDir))
		}
		if err := os.Rename(a.dir(oldDir, e.Name()), to); err != nil {
			return err
		}
	}
	if err := os.Chtimes(top.path(), time.Unix(0, a.Atime), time.Unix(0, a.Mtime)); err != nil {
		return err
	}
	if err := top.f.Sync(); err != nil {
		return err
	}
	return a.Forget()
}

// Forget removes the remains of the attempt, including the old names of the files.
func (a *Attempt) Forget() (err error) {
	defer a.site.explain(&err)
	if a.OfferedAt != 0 { // the service may have moved directories into the replica that it could not empty itself
		err := seize(a.site.work, filepath.Join(a.ID, copyDir), a.ServiceUID, func(string, *file) error { return nil })
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove leftover files: %w", err)
		}
	}
	// Remove the journal last, because without it the other files would never be found.
	for _, name := range []string{ownersFile, copyDir, oldDir, backDir} {
		if err := os.RemoveAll(a.dir(name)); err != nil {
			return fmt.Errorf("remove leftover files: %w", err)
		}
	}
	return os.RemoveAll(a.dir())
}
