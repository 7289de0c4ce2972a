// Package adopt makes a volume of files that are there already, and a plain folder of a volume
// (Release). Nothing is copied: a file's content becomes an object of the volume's store by another
// name of the same file, and the other way round.
//
// The steps to a volume, in the folder adopt/ID of the node's data folder:
//
//  1. The store is built in it, with links to the files. The folder of people stays as it is.
//  2. The files are given to the service's user; each remembers whose it was.
//  3. What was in the folder of people is moved beside the store, so that nobody can change it any
//     more, and compared with what was there when it was linked.
//  4. The store goes to where the node looks for what was restored.
//  5. Who calls has the cluster make a volume of it.
//  6. The old names are removed.
//
// Until 5 all can be undone, whenever the process ended, and from then on it continues.
package adopt

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/datafolder"
	"holdfast/internal/store/diskstore"
	"holdfast/internal/vfs"
	"holdfast/internal/volume"
	"holdfast/internal/volumeserver"
)

// Options say what is taken over.
type Options struct {
	Data     string // the node's data folder
	Folder   string // that is taken over; both are clean, absolute and without symbolic links
	At       string // where it is in the volume
	Volume   string
	Handle   uint32 // the number in the volume's file handles
	Life     volume.Life
	UID, GID int // whom the node's files belong to
	// Say is told how far it is. Nil: nobody is.
	Say func(string)

	step func(name string) error // tests end there
}

func (o *Options) say(text string) {
	if o.Say != nil {
		o.Say(text)
	}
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
	ID string `json:"id"`
	// Folder is that of people, Volume what it becomes.
	Folder string `json:"folder"`
	Volume string `json:"volume"`
	// Atime and Mtime are the folder's own times.
	Atime int64 `json:"atime"`
	Mtime int64 `json:"mtime"`

	o Options
}

const (
	journalFile = "attempt.json"
	copyDir     = "copy" // the volume's copy
	oldDir      = "old"  // what was in the folder
)

func (a *Attempt) dir(names ...string) string {
	return filepath.Join(append([]string{a.o.Data, datafolder.Adopted, a.ID}, names...)...)
}

func (a *Attempt) restored() string { return filepath.Join(a.o.Data, datafolder.Restored, a.ID) }

// Lock keeps other processes from taking anything over here meanwhile. It refuses a data folder
// with links that would lead root out of it.
func (o *Options) Lock() (unlock func(), err error) {
	if err := o.checkFolders(); err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(o.Data)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	if err := root.MkdirAll(datafolder.Adopted, 0o700); err != nil {
		return nil, err
	}
	f, err := root.OpenFile(filepath.Join(datafolder.Adopted, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another command is taking files over on this node: wait until it has ended (%w)", err)
	}
	return func() { f.Close() }, nil
}

// Find returns the attempt at a folder that has not ended; nil if there is none.
func (o *Options) Find() (*Attempt, error) {
	entries, err := os.ReadDir(filepath.Join(o.Data, datafolder.Adopted))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		a := &Attempt{o: *o, ID: e.Name()}
		text, err := os.ReadFile(a.dir(journalFile))
		if errors.Is(err, os.ErrNotExist) {
			// Nothing was done yet, or all is over.
			_, _ = os.Remove(a.dir(journalFile+".tmp")), os.Remove(a.dir())
			continue
		}
		if err == nil {
			err = json.Unmarshal(text, a)
		}
		if err != nil {
			return nil, fmt.Errorf("read what was begun: %w", err)
		}
		if a.Folder == o.Folder {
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
	case datafolder.Volumes, datafolder.Trash, datafolder.Restored, datafolder.Spool, datafolder.Kept, datafolder.Adopted, datafolder.Released, "identity", "cluster":
		return true
	}
	return strings.HasPrefix(first, "ballast")
}

// Begin takes the folder over as far as that is possible without the cluster. If it fails, all is
// as it was.
func (o *Options) Begin(ctx context.Context) (*Attempt, error) {
	a := &Attempt{ID: rand.Text(), Folder: o.Folder, Volume: o.Volume, o: *o}
	err := a.begin(ctx)
	if err == nil || errors.Is(err, errCrash) {
		return a, err
	}
	if undone := a.Undo(); undone != nil {
		return nil, fmt.Errorf("%w; and it could not be undone yet: %w", err, undone)
	}
	return nil, fmt.Errorf("%w. The folder is as it was", err)
}

// errCrash is what tests let a step return that is the last one of a process.
var errCrash = errors.New("crash")

func (a *Attempt) begin(ctx context.Context) error {
	o := &a.o
	top, err := look(unix.AT_FDCWD, o.Folder)
	if err != nil {
		return &os.PathError{Op: "look at", Path: o.Folder, Err: err}
	}
	a.Atime, a.Mtime = top.atime, top.mtime
	if err := os.MkdirAll(a.dir(), 0o700); err != nil {
		return err
	}
	if err := a.write(); err != nil {
		return err
	}
	if err := o.did("journal"); err != nil {
		return err
	}
	var sum fingerprint
	err = volumeserver.Build(a.dir(copyDir), o.Handle, o.Volume, o.Life, func(st *diskstore.Disk, b *volume.Builder) (err error) {
		if sum, err = o.build(ctx, st, b); err != nil {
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
	if err := give(ctx, a.dir(copyDir), o.UID, o.GID, o.say); err != nil {
		return err
	}
	if err := o.did("owners"); err != nil {
		return err
	}
	if err := a.takeAway(); err != nil {
		return err
	}
	if users := Users(a.dir(oldDir), o.Data); len(users) > 0 {
		return fmt.Errorf("there are programs at work in %s: %s. Stop them, and try again", o.Folder, strings.Join(users, ", "))
	}
	now := fingerprint{seed: sum.seed}
	if err := now.look(ctx, a.dir(oldDir), func(string) bool { return false }); err != nil {
		return err
	}
	if now.sum != sum.sum {
		return fmt.Errorf("files in %s were changed meanwhile: stop what writes there, and try again", o.Folder)
	}
	// What people wrote last may be in memory only, and no log of the volume has it.
	o.say("waiting for the disk")
	if err := syncAll(a.dir()); err != nil {
		return err
	}
	if err := o.did("compared"); err != nil {
		return err
	}
	return a.Offer()
}

// write makes the attempt known to whoever comes next.
func (a *Attempt) write() error {
	text, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS(), a.dir(journalFile), text)
}

// syncAll makes all durable that is on a folder's file system.
func syncAll(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync the file system of %s: %w", dir, err)
	}
	return nil
}

// takeAway moves what is in the folder to where only we look.
func (a *Attempt) takeAway() error {
	if err := os.MkdirAll(a.dir(oldDir), 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(a.o.Folder)
	if err != nil {
		return err
	}
	for i, e := range entries {
		if a.o.stays(e.Name()) {
			continue
		}
		if err := os.Rename(filepath.Join(a.o.Folder, e.Name()), a.dir(oldDir, e.Name())); err != nil {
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
func (a *Attempt) Offer() error {
	parent := filepath.Dir(a.restored())
	if err := os.Mkdir(parent, 0o700); err == nil {
		err = os.Lchown(parent, a.o.UID, a.o.GID)
		if err != nil {
			return err
		}
	} else if !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := os.Rename(a.dir(copyDir), a.restored()); err != nil {
		return err
	}
	return errors.Join(vfs.OS().SyncDir(parent), vfs.OS().SyncDir(a.dir()))
}

// Withdraw takes the copy back, if the node has not fetched it.
func (a *Attempt) Withdraw() error {
	err := os.Rename(a.restored(), a.dir(copyDir))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// Undo makes all as it was. The cluster must have no volume of it, and get none.
func (a *Attempt) Undo() error {
	if err := a.Withdraw(); err != nil {
		return err
	}
	entries, err := os.ReadDir(a.dir(oldDir))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		to := filepath.Join(a.o.Folder, e.Name())
		if _, err := os.Lstat(to); err == nil {
			return fmt.Errorf("there is a new %s, and the one that was there is in %s: move one of them away, and try again", to, a.dir(oldDir))
		}
		if err := os.Rename(a.dir(oldDir, e.Name()), to); err != nil {
			return err
		}
	}
	if err := a.o.GiveBack(); err != nil {
		return err
	}
	if err := os.Chtimes(a.o.Folder, time.Unix(0, a.Atime), time.Unix(0, a.Mtime)); err != nil {
		return err
	}
	return a.Forget()
}

// Forget removes what is left of the attempt, the old names of the files among it.
func (a *Attempt) Forget() error {
	// Without the journal nobody would look for the rest.
	for _, name := range []string{copyDir, oldDir} {
		if err := os.RemoveAll(a.dir(name)); err != nil {
			return fmt.Errorf("remove what is left: %w", err)
		}
	}
	return os.RemoveAll(a.dir())
}
