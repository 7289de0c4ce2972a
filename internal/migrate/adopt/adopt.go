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
	// Say receives progress messages. It may be nil.
	Say func(string)
	// Warn reports anything that could not be restored to its original state. It may be nil.
	Warn func(string)

	stepHook func(name string) error // lets tests simulate a crash after a step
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
	return fmt.Errorf("files in %s changed during the operation: stop the programs that write there, and try again",
		o.Dir)
}

// afterStep marks a point at which tests can simulate a crash.
func (o *Options) afterStep(step string) error {
	if o.stepHook == nil {
		return nil
	}
	return o.stepHook(step)
}

// Attempt is an adoption in progress. It survives the exit of the process.
type Attempt struct {
	// ID identifies the attempt. The cluster records it as the source from which the volume is
	// restored.
	ID string `json:"-"`
	// Dir is the source directory, and Volume is the volume that it becomes.
	Dir    string `json:"dir"`
	Volume string `json:"volume"`
	// Handle is Options.Handle. Unlike ID, the volume keeps it when it is replicated or recovered.
	Handle uint32 `json:"handle,omitempty"`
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

	options Options
	site    *Site
}

const (
	journalFile = "attempt.json"
	ownersFile  = "owners"
	copyDir     = "copy" // the volume's replica
	oldDir      = "old"  // the original contents of the source directory
)

// dir returns a path within the attempt's work directory.
func (a *Attempt) dir(names ...string) string {
	return a.site.work.path(a.ID, filepath.Join(names...))
}

// Find returns the unfinished attempt to adopt options.Dir, or nil if there is none. On the way, it
// removes the empty work directories that other attempts have left.
func (s *Site) Find(options *Options) (_ *Attempt, err error) {
	defer s.explain(&err)

	entries, err := os.ReadDir(s.work.path())
	if err != nil {
		return nil, err
	}

	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}

		attempt := &Attempt{options: *options, site: s, ID: entry.Name()}
		found, err := s.read(attempt.ID, journalFile, attempt)
		switch {
		case err != nil:
			return nil, err
		case !found:
			// An attempt that has not started or has already finished leaves such a directory. That
			// of a release is not empty, so it stays.
			_ = os.Remove(attempt.dir(journalFile + ".tmp"))
			_ = os.Remove(attempt.dir())
		case attempt.Dir == options.Dir:
			return attempt, nil
		}
	}
	return nil, nil
}

// ErrOtherMount is returned by Check for a directory that is not on the same mount as the data
// directory.
var ErrOtherMount = errors.New("the directory and the node's data directory are not on the same mounted file system")

// Check returns an error if the directory cannot be adopted at all.
func (o *Options) Check() error {
	if belongsToNode(o.Data, o.Dir) {
		return fmt.Errorf("%s belongs to the node: specify the directory that contains the users' files", o.Dir)
	}
	// An adoption moves whole entries of the directory, so it can leave the data directory in place
	// only if that is one of them.
	if isNestedDeep(o.Data, o.Dir) {
		return fmt.Errorf(
			"the node's data directory %s is nested deep inside %s: adopt the directories next to it one by one",
			o.Data, o.Dir)
	}
	return o.sameMount()
}

// isNestedDeep reports whether path is at least two levels below dir.
func isNestedDeep(path, dir string) bool {
	below, err := filepath.Rel(dir, path)
	if err != nil {
		return false
	}
	outside := below == ".." || strings.HasPrefix(below, "../")
	return !outside && strings.Contains(below, "/")
}

// sameMount returns ErrOtherMount unless files can be hard-linked between the source directory and
// the data directory.
func (o *Options) sameMount() error {
	sourceMount, err := mountOf(o.Dir)
	if err != nil {
		return err
	}

	// There may be no node or group yet. Then the nearest existing ancestor counts.
	data := o.Data
	dataMount, err := mountOf(data)
	for errors.Is(err, unix.ENOENT) && data != filepath.Dir(data) {
		data = filepath.Dir(data)
		dataMount, err = mountOf(data)
	}
	if err != nil {
		return err
	}

	if sourceMount != dataMount {
		return ErrOtherMount
	}
	return nil
}

// mountID identifies a mounted file system.
type mountID struct{ device, mount uint64 }

// mountOf returns the mount that a directory is on.
func mountOf(dir string) (mountID, error) {
	var stat unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_TYPE|unix.STATX_MNT_ID, &stat); err != nil {
		return mountID{}, &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		return mountID{}, fmt.Errorf("%s is not a directory", dir)
	}
	return mountID{device: unix.Mkdev(stat.Dev_major, stat.Dev_minor), mount: stat.Mnt_id}, nil
}

// belongsToNode reports whether path is the data directory itself, or a part of it that the node
// uses.
func belongsToNode(data, path string) bool {
	below, err := filepath.Rel(data, path)
	if err != nil {
		return false
	}
	if below == "." {
		return true
	}

	first, _, _ := strings.Cut(below, "/")
	switch first {
	case datadir.Volumes, datadir.Trash, datadir.Restored, datadir.Kept, datadir.Adopted, datadir.Released, "identity",
		datadir.FastParts, "cluster":
		return true
	}

	// The space that the node sets aside is in the directory "ballast" and in files such as
	// "ballast.tried".
	return strings.HasPrefix(first, "ballast")
}

// Begin performs the steps of an adoption that do not involve the cluster. If it fails, it undoes
// its changes.
func (s *Site) Begin(ctx context.Context, options *Options) (_ *Attempt, err error) {
	defer s.explain(&err)

	attempt := &Attempt{
		ID: rand.Text(), Dir: options.Dir, Volume: options.Volume, Handle: options.Handle,
		options: *options, site: s,
	}
	top, err := attempt.openTop()
	if err != nil {
		return nil, err
	}
	defer top.close(&err)

	err = attempt.begin(ctx, top)
	// A simulated crash skips the undo, as a real one would.
	if err == nil || errors.Is(err, errCrash) {
		return attempt, err
	}

	if undoErr := attempt.undo(top); undoErr != nil {
		return nil, fmt.Errorf("%w; the undo also failed: %w", err, undoErr)
	}
	return nil, fmt.Errorf("%w. The directory is unchanged", err)
}

// errCrash is returned by a test's step hook to simulate a crash of the process.
var errCrash = errors.New("crash")

// openTop opens the source directory. It refuses one that is marked as private, because the service
// could have renamed a work directory to take its place.
func (a *Attempt) openTop() (*dir, error) {
	top, err := openDir(a.Dir)
	if err != nil {
		return nil, err
	}

	stat, err := top.stat()
	if err == nil && isPrivate(stat.uid, uint32(stat.mode)) {
		err = fmt.Errorf("%s has mode %o, like this command's work directory: "+
			"check whether the work directory was renamed, or run `chmod -t` on this one", a.Dir, privateMode)
	}
	if err != nil {
		top.close(&err)
		return nil, err
	}
	return top, nil
}

// begin takes steps 1 to 4 of the package's description. It leaves the undo to its caller.
func (a *Attempt) begin(ctx context.Context, top *dir) error {
	options := &a.options

	// The attempt is recorded before anything changes, so that a later process can undo it.
	stat, err := top.stat()
	if err != nil {
		return &os.PathError{Op: "stat", Path: options.Dir, Err: err}
	}
	a.Atime = stat.atime
	a.Mtime = stat.mtime
	if err := a.write(); err != nil {
		return err
	}
	if err := options.afterStep("journal"); err != nil {
		return err
	}

	var linked fingerprint
	fill := func(store *diskstore.Disk, target *volume.Builder) (err error) {
		linked, err = options.build(ctx, top, store, target)
		if err != nil {
			return err
		}
		return options.afterStep("links")
	}
	err = volumeserver.Build(a.dir(copyDir), options.Handle, options.Volume, options.Epoch, fill)
	if err != nil {
		return err
	}
	if err := options.afterStep("store"); err != nil {
		return err
	}

	// After the move, only a program that already has something open can change the files.
	if err := a.moveAside(top); err != nil {
		return err
	}
	if users := ProgramsUsing(filepath.Join(a.site.work.name, a.ID, oldDir), options.Data); len(users) > 0 {
		return fmt.Errorf("%s is in use by these programs: %s. Stop them, and try again",
			options.Dir, strings.Join(users, ", "))
	}
	if err := a.recordOwners(ctx, linked); err != nil {
		return err
	}
	if err := options.afterStep("compared"); err != nil {
		return err
	}

	if err := a.chownToService(ctx); err != nil {
		return err
	}

	// The ownership changes and the users' latest writes are not in the volume's log, so they must
	// be synced explicitly.
	options.say("syncing to disk")
	if err := top.syncAll(); err != nil {
		return err
	}
	if err := options.afterStep("owners"); err != nil {
		return err
	}

	// An undo compares ctimes with OfferedAt to tell whether the service has changed a program.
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

	for i, entry := range entries {
		if a.options.staysInPlace(entry.Name()) {
			continue
		}
		if err := os.Rename(top.path(entry.Name()), a.dir(oldDir, entry.Name())); err != nil {
			return err
		}
		if i == 0 {
			// Tests can crash here, with only some of the entries moved.
			if err := a.options.afterStep("moving"); err != nil {
				return err
			}
		}
	}
	return nil
}

// Offer moves the replica to the directory where the node will look for it after the cluster has
// created the volume.
func (a *Attempt) Offer() (err error) {
	site := a.site
	defer site.explain(&err)

	if _, err := os.Lstat(a.dir(copyDir)); errors.Is(err, os.ErrNotExist) {
		return nil // already offered, or already picked up by the node
	}

	if _, err := os.Lstat(site.data.path(datadir.Restored)); errors.Is(err, os.ErrNotExist) {
		// Create and chown the directory inside the private work directory, where no other user can
		// replace it.
		made := a.dir(datadir.Restored)
		err := errors.Join(
			os.MkdirAll(made, 0o700),
			os.Lchown(made, int(site.uid), int(site.gid)),
		)
		if err != nil {
			return err
		}
		if err := os.Rename(made, site.data.path(datadir.Restored)); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}

	return site.withServiceDir(datadir.Restored, func(restored *dir) error {
		if err := os.Rename(a.dir(copyDir), restored.path(a.ID)); err != nil {
			return err
		}
		return errors.Join(restored.file.Sync(), site.data.file.Sync(), vfs.OS().SyncDir(a.dir()))
	})
}

// wasOffered reports whether the service may have had access to the files.
func (a *Attempt) wasOffered() bool { return a.OfferedAt != 0 }

// Withdraw is the inverse of Offer. It does nothing if the node has already picked up the replica.
func (a *Attempt) Withdraw() (err error) {
	defer a.site.explain(&err)

	_, statErr := os.Lstat(a.dir(copyDir))
	alreadyWithdrawn := statErr == nil
	if alreadyWithdrawn || !a.wasOffered() {
		return nil
	}

	// A group's storage may have moved to a machine where the service has another UID. Forget needs
	// the current one to take the replica from the service.
	if a.ServiceUID != a.site.uid {
		a.ServiceUID = a.site.uid
		if err := a.write(); err != nil {
			return err
		}
	}

	err = a.site.fetch(datadir.Restored, a.ID, a.dir(copyDir))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// Undo restores the original state. The caller must be sure that the cluster has not created a
// volume from this attempt and never will.
func (a *Attempt) Undo() (err error) {
	if a.Stripped {
		// The volume has been deleted or released, and with it the only names of its files.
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

// undo gives the files back to their owners, and moves them back into top. It can be repeated after
// a crash.
func (a *Attempt) undo(top *dir) error {
	if err := a.Withdraw(); err != nil {
		return err
	}
	if err := a.restoreOwners(); err != nil {
		return err
	}
	if err := a.options.afterStep("given back"); err != nil {
		return err
	}

	entries, err := os.ReadDir(a.dir(oldDir))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, entry := range entries {
		to := top.path(entry.Name())
		if _, err := os.Lstat(to); err == nil {
			return fmt.Errorf(
				"%s has been created again, and the original is in %s: move one of them away, and try again",
				to, a.dir(oldDir))
		}
		if err := os.Rename(a.dir(oldDir, entry.Name()), to); err != nil {
			return err
		}
	}

	// Moving the entries has changed the times of the directory itself.
	if err := os.Chtimes(top.path(), time.Unix(0, a.Atime), time.Unix(0, a.Mtime)); err != nil {
		return err
	}
	if err := top.file.Sync(); err != nil {
		return err
	}
	return a.Forget()
}

// Forget removes the remains of the attempt, including the old names of the files.
func (a *Attempt) Forget() (err error) {
	defer a.site.explain(&err)

	// The service may have moved directories into the replica that it could not empty itself.
	if a.wasOffered() {
		acceptAll := func(string, *file) error { return nil }
		err := seize(a.site.work, filepath.Join(a.ID, copyDir), a.ServiceUID, acceptAll)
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
