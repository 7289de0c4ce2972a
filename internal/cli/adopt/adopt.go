// Package adopt makes a volume of files that are there already, and a plain folder of a volume
// (Release). Nothing is copied: a file's content becomes an object of the volume's store by another
// name of the same file, and the other way round.
//
// The steps to a volume, in the folder adopt/ID of the node's data folder:
//
//  1. The store is built in it, with links to the files. The folder of people stays as it is.
//  2. What was in the folder of people is moved beside the store, so that nobody can change it any
//     more, and compared with what was there when it was linked.
//  3. It is written down whose the files are, and they are given to the service's user.
//  4. The store goes to where the node looks for what was restored.
//  5. Who calls has the cluster make a volume of it.
//  6. The old names are removed.
//
// Until 5 all can be undone, whenever the process ended, and from then on it continues.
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

	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
)

// Options say what is taken over.
type Options struct {
	Data   string // the node's data folder
	Folder string // that is taken over; both as Resolve returns them
	At     string // where it is in the volume
	Volume string
	Handle uint32 // the number in the volume's file handles
	Life   volume.Life
	// Say is told how far it is, and Warn what could not be put back as it was. Nil: nobody is.
	Say, Warn func(string)

	step func(name string) error // tests end there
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

func (o *Options) changed() error {
	return fmt.Errorf("files in %s were changed meanwhile: stop what writes there, and try again", o.Folder)
}

func (o *Options) did(step string) error {
	if o.step == nil {
		return nil
	}
	return o.step(step)
}

// Attempt is a folder being taken over. It outlives the process.
type Attempt struct {
	// ID is what the volume is restored from, to the cluster.
	ID string `json:"-"`
	// Folder is that of people, Volume what it becomes.
	Folder string `json:"folder"`
	Volume string `json:"volume"`
	// Atime and Mtime are the folder's own times.
	Atime int64 `json:"atime"`
	Mtime int64 `json:"mtime"`
	// Offered is since when the service can reach the files, by the clock of their file system.
	Offered int64 `json:"offered,omitempty"`
	// Service is the number of the user who had the copy last. It may differ among machines.
	Service uint32 `json:"service,omitempty"`

	o    Options
	site *Site
}

const (
	journalFile = "attempt.json"
	ownersFile  = "owners"
	copyDir     = "copy" // the volume's copy
	oldDir      = "old"  // what was in the folder
)

func (a *Attempt) dir(names ...string) string {
	return a.site.work.path(a.ID, filepath.Join(names...))
}

// Find returns the attempt at a folder that has not ended; nil if there is none.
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
		case !found: // nothing was done yet, all is over, or it is a release
			_, _ = os.Remove(a.dir(journalFile+".tmp")), os.Remove(a.dir())
		case a.Folder == o.Folder:
			return a, nil
		}
	}
	return nil, nil
}

// ErrOtherMount is returned by Check for a folder that is not where the data folder is.
var ErrOtherMount = errors.New("the folder and the node's data folder are not on one mounted file system")

// Check reports why the folder could not be taken over at all.
func (o *Options) Check() error {
	if below, err := filepath.Rel(o.Data, o.Folder); err == nil && (below == "." || isOwn(below)) {
		return fmt.Errorf("%s is the node's own: name the folder with people's files", o.Folder)
	}
	if below, err := filepath.Rel(o.Folder, o.Data); err == nil && below != ".." && !strings.HasPrefix(below, "../") && strings.Contains(below, "/") {
		return fmt.Errorf("the node's data folder %s is deep in %s: take over the folders beside it one by one", o.Data, o.Folder)
	}
	return o.sameMount()
}

func (o *Options) sameMount() error {
	var mounts [2]struct{ device, mount uint64 }
	for i, dir := range []string{o.Folder, o.Data} {
		var st unix.Statx_t
		if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_TYPE|unix.STATX_MNT_ID, &st); err != nil {
			return &os.PathError{Op: "look at", Path: dir, Err: err}
		}
		if st.Mode&unix.S_IFMT != unix.S_IFDIR {
			return fmt.Errorf("%s is not a folder", dir)
		}
		mounts[i].device, mounts[i].mount = unix.Mkdev(st.Dev_major, st.Dev_minor), st.Mnt_id
	}
	if mounts[0] != mounts[1] {
		return ErrOtherMount
	}
	return nil
}

// isOwn reports whether a path in the data folder is the node's.
func isOwn(below string) bool {
	first, _, _ := strings.Cut(below, "/")
	switch first {
	case datadir.Volumes, datadir.Trash, datadir.Restored, datadir.Spool, datadir.Kept, datadir.Adopted, datadir.Released, "identity", "cluster":
		return true
	}
	return strings.HasPrefix(first, "ballast")
}

// Begin takes the folder over as far as that is possible without the cluster. If it fails, all is
// as it was.
func (s *Site) Begin(ctx context.Context, o *Options) (_ *Attempt, err error) {
	defer s.explain(&err)
	a := &Attempt{ID: rand.Text(), Folder: o.Folder, Volume: o.Volume, o: *o, site: s}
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
		return nil, fmt.Errorf("%w; and it could not be undone yet: %w", err, undone)
	}
	return nil, fmt.Errorf("%w. The folder is as it was", err)
}

// errCrash is what tests let a step return that is the last one of a process.
var errCrash = errors.New("crash")

// openTop opens the folder of people.
func (a *Attempt) openTop() (*folder, error) {
	top, err := openFolder(a.Folder)
	if err != nil {
		return nil, err
	}
	st, err := top.stat()
	if err == nil && isPrivate(st.uid, uint32(st.mode)) {
		err = fmt.Errorf("%s has the mode %o, like the folder in which this command works: find out who has renamed that, or `chmod -t` this one", a.Folder, privateMode)
	}
	if err != nil {
		top.close(&err)
		return nil, err
	}
	return top, nil
}

func (a *Attempt) begin(ctx context.Context, top *folder) error {
	o := &a.o
	st, err := top.stat()
	if err != nil {
		return &os.PathError{Op: "look at", Path: o.Folder, Err: err}
	}
	a.Atime, a.Mtime = st.atime, st.mtime
	if err := a.write(); err != nil {
		return err
	}
	if err := o.did("journal"); err != nil {
		return err
	}
	var sum fingerprint
	err = volumeserver.Build(a.dir(copyDir), o.Handle, o.Volume, o.Life, func(st *diskstore.Disk, b *volume.Builder) (err error) {
		if sum, err = o.build(ctx, top, st, b); err != nil {
			return err
		}
		return o.did("links")
	})
	if err != nil {
		return err
	}
	if err := o.did("store"); err != nil {
		return err
	}
	if err := a.takeAway(top); err != nil {
		return err
	}
	if users := Users(filepath.Join(a.site.work.name, a.ID, oldDir), o.Data); len(users) > 0 {
		return fmt.Errorf("there are programs at work in %s: %s. Stop them, and try again", o.Folder, strings.Join(users, ", "))
	}
	if err := a.noteOwners(ctx, sum); err != nil {
		return err
	}
	if err := o.did("compared"); err != nil {
		return err
	}
	if err := a.give(ctx); err != nil {
		return err
	}
	// No log of the volume has the new owners, or what people wrote last.
	o.say("waiting for the disk")
	if err := top.syncAll(); err != nil {
		return err
	}
	if err := o.did("owners"); err != nil {
		return err
	}
	if a.Offered, err = a.nextTick(); err != nil {
		return err
	}
	a.Service = a.site.uid
	if err := a.write(); err != nil {
		return err
	}
	return a.Offer()
}

// write makes the attempt known to whoever comes next.
func (a *Attempt) write() error { return a.site.write(a.ID, journalFile, a) }

// takeAway moves what is in the folder to where only we look.
func (a *Attempt) takeAway(top *folder) error {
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
			if err := a.o.did("moving"); err != nil {
				return err
			}
		}
	}
	return nil
}

// Offer puts the copy where the node looks for it when the cluster has the volume.
func (a *Attempt) Offer() (err error) {
	s := a.site
	defer s.explain(&err)
	if _, err := os.Lstat(a.dir(copyDir)); errors.Is(err, os.ErrNotExist) {
		return nil // it is there, or the node has fetched it
	}
	if _, err := os.Lstat(s.data.path(datadir.Restored)); errors.Is(err, os.ErrNotExist) {
		// It gets its owner here, where nobody can put another folder in its place.
		made := a.dir(datadir.Restored)
		if err := errors.Join(os.MkdirAll(made, 0o700), os.Lchown(made, int(s.uid), int(s.gid))); err != nil {
			return err
		}
		if err := os.Rename(made, s.data.path(datadir.Restored)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return s.inService(datadir.Restored, func(d *folder) error {
		if err := os.Rename(a.dir(copyDir), d.path(a.ID)); err != nil {
			return err
		}
		return errors.Join(d.f.Sync(), s.data.f.Sync(), vfs.OS().SyncDir(a.dir()))
	})
}

// Withdraw takes the copy back, if the node has not fetched it.
func (a *Attempt) Withdraw() (err error) {
	defer a.site.explain(&err)
	if _, err := os.Lstat(a.dir(copyDir)); err == nil || a.Offered == 0 {
		return nil
	}
	if a.Service != a.site.uid {
		a.Service = a.site.uid
		if err := a.write(); err != nil {
			return err
		}
	}
	if err := a.site.fetch(datadir.Restored, a.ID, a.dir(copyDir)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Undo makes all as it was. The cluster must have no volume of it, and get none.
func (a *Attempt) Undo() (err error) {
	defer a.site.explain(&err)
	top, err := a.openTop()
	if err != nil {
		return err
	}
	defer top.close(&err)
	return a.undo(top)
}

func (a *Attempt) undo(top *folder) error {
	if err := a.Withdraw(); err != nil {
		return err
	}
	if err := a.giveBack(); err != nil {
		return err
	}
	if err := a.o.did("given back"); err != nil {
		return err
	}
	entries, err := os.ReadDir(a.dir(oldDir))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		to := top.path(e.Name())
		if _, err := os.Lstat(to); err == nil {
			return fmt.Errorf("there is a new %s, and the one that was there is in %s: move one of them away, and try again", to, a.dir(oldDir))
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

// Forget removes what is left of the attempt, the old names of the files among it.
func (a *Attempt) Forget() (err error) {
	defer a.site.explain(&err)
	if a.Offered != 0 { // the service may have moved folders there that it could not empty itself
		err := seize(a.site.work, filepath.Join(a.ID, copyDir), a.Service, func(string, *file) error { return nil })
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove what is left: %w", err)
		}
	}
	// Without the journal nobody would look for the rest.
	for _, name := range []string{ownersFile, copyDir, oldDir} {
		if err := os.RemoveAll(a.dir(name)); err != nil {
			return fmt.Errorf("remove what is left: %w", err)
		}
	}
	return os.RemoveAll(a.dir())
}
