package adopt

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/internal/cluster/config"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Release is the conversion of a volume's replica into a plain directory, the reverse of an
// adoption. It survives the exit of the process.
//
// The release is recorded, and a marker is placed in the volume's only replica. The caller then
// asks the cluster to delete the volume, and the marker makes the node keep the replica. The
// replica is seized from the service. A directory is built from it with hard links to the file
// contents, and is renamed into place when complete. Finally the replica is removed.
type Release struct {
	Volume string `json:"volume"`
	Handle uint32 `json:"handle"` // the number that identifies the volume in file handles
	To     string `json:"to"`     // the directory to create
	// Spec is the volume's configuration, if it is known.
	Spec *config.VolumeSpec `json:"spec,omitempty"`
	// Copy is the name of the replica's directory, and ServiceUID is the UID that owned it.
	Copy       string `json:"copy"`
	ServiceUID uint32 `json:"service"`
	// Seized is set once the service can no longer create, rename or remove files in the replica,
	// and all its files have been verified to be owned by the service.
	Seized bool `json:"seized,omitempty"`
	// Built is set once the directory is complete and at most the final rename remains.
	Built bool `json:"built,omitempty"`
	// At is the path within the volume that To stands for. If the volume has a directory there,
	// that directory becomes To, and restDir gets everything else. If not, the volume's root
	// becomes To, and At is cleared when Built is set.
	At string `json:"at,omitempty"`
	// Times holds the access and modification times of the directory once its entries are being
	// moved one by one, which changes them.
	Times []int64 `json:"times,omitempty"`

	// Lose is called for each item that is omitted because the file system cannot store it. If Lose
	// is nil, such an item is an error.
	Lose func(what error) `json:"-"`

	// Warn reports files that did not get their expected paths. It may be nil.
	Warn func(string) `json:"-"`

	site     *Site
	stepHook func(name string) error // lets tests simulate a crash after a step
	// firstAttempt means that BeginRelease has found the replica unmarked.
	firstAttempt bool
}

const (
	releaseFile = "release.json"
	plainDir    = "plain" // the directory under construction
)

// releaseDir returns the name of the work directory for releasing a volume.
func releaseDir(volume string) string { return "release." + url.PathEscape(volume) }

// dir returns a path within the release's work directory.
func (r *Release) dir(names ...string) string {
	return r.site.work.path(releaseDir(r.Volume), filepath.Join(names...))
}

// write persists the release so that a later process can find it.
func (r *Release) write() error { return r.site.write(releaseDir(r.Volume), releaseFile, r) }

// afterStep marks a point at which tests can simulate a crash.
func (r *Release) afterStep(step string) error {
	if r.stepHook == nil {
		return nil
	}
	return r.stepHook(step)
}

// Copy is the replica being released. It is implemented by *volumeserver.StoredReplica.
type Copy interface {
	// Read calls use with the volume's state. The state includes all changes up to the time given
	// by the until argument. Only damaged blocks may have patches.
	Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) error
	// Object returns the host file that holds the content of a non-inline file. whole reports
	// whether that host file holds all of the content.
	Object(ino schema.Ino) (path string, whole bool)
}

// CheckRelease returns an error if the replica cannot be turned into a directory. It runs while the
// volume is still being served, to catch problems that could not be fixed later.
func (s *Site) CheckRelease(release *Release) error {
	if err := s.checkDestination(release.To); err != nil {
		return err
	}
	if !isName(release.Copy) {
		return fmt.Errorf("invalid volume directory name %q", release.Copy)
	}
	return s.withServiceDir(filepath.Join(datadir.Volumes, release.Copy), s.checkReplica)
}

// checkInodes returns an error if a disk cannot hold a number of files besides what it has. Small
// files take no inode in a volume. The others keep theirs, so the replica's files are deducted.
func (s *Site) checkInodes(release *Release, files uint64, disk capacity.Inodes) error {
	if disk.Enough(files) {
		return nil
	}

	var reused uint64
	err := s.withServiceDir(filepath.Join(datadir.Volumes, release.Copy), func(replica *dir) error {
		return walk(replica, skipNothing, func(_ *file, entries []*file) error {
			reused += uint64(len(entries))
			return nil
		})
	})
	if err != nil {
		return err
	}

	if needed := files - min(files, reused); !disk.Enough(needed) {
		return fmt.Errorf("the files need at least %d more inodes, but only %d are free in %s: "+
			"remove files, or enlarge the file system", needed, disk.Free, s.data.name)
	}
	return nil
}

// checkDestination returns an error unless a directory is new or empty, and can have hard links to
// the site's files.
func (s *Site) checkDestination(to string) error {
	place := Options{Data: s.data.name, Dir: to}
	entries, err := os.ReadDir(to)
	if errors.Is(err, os.ErrNotExist) {
		place.Dir = filepath.Dir(to)
	} else if err != nil {
		return err
	}

	if err := place.sameMount(); err != nil {
		return err
	}
	if belongsToNode(s.data.name, to) {
		return fmt.Errorf("%s belongs to the node: specify another directory", to)
	}

	for _, entry := range entries {
		if !place.staysInPlace(entry.Name()) {
			return fmt.Errorf("%s is not empty, because it contains %q: specify a new directory", to, entry.Name())
		}
	}
	return nil
}

// checkReplica returns an error if a replica has a file that the service did not create, or an
// object that cannot become a plain file.
func (s *Site) checkReplica(replica *dir) error {
	replicaPath := replica.name
	objectsPath := filepath.Join(replicaPath, "store", "objects")

	return walk(replica, skipNothing, func(parent *file, entries []*file) error {
		parentPath := parent.openDir.name
		for _, entry := range entries {
			if parent.isTop && entry.name == datadir.ReleaseMark {
				continue // created by an earlier BeginRelease
			}

			path := filepath.Join(parentPath, entry.name)
			isObject := within(path, objectsPath)
			isSpecial := !entry.isDir() && !entry.isRegular()
			hasOtherLinks := entry.isRegular() && entry.links > 1
			switch {
			case entry.uid != s.uid || isSpecial:
				return errNotServiceFile(path)
			case isObject && strings.HasSuffix(entry.name, ".d"): // the store's directory for further chunks
				return errors.New("a file is so large that the volume stores it in several parts: " +
					"copy it through a client, then remove it")
			case isObject && hasOtherLinks && !isPack(entry.name):
				return errOtherLinks(path)
			}
		}
		return nil
	})
}

// isPack reports whether an object's file is a pack (see content.IsPack), to which the log may have
// a hard link. A pack does not become part of the directory.
func isPack(name string) bool {
	id, _ := strconv.ParseUint(name, 16, 64) // the store names each file after its object's ID
	_, pack := content.IsPack(id)
	return pack
}

func errOtherLinks(object string) error {
	return fmt.Errorf("%q has another hard link, whose owner would change too. "+
		"If `holdfast volume adopt` was interrupted, run it again. "+
		"Otherwise remove the link (`find -samefile` finds it)", object)
}

// BeginRelease records a release and marks its replica. The node keeps a marked replica when the
// volume is deleted. The marker must stay once that has been requested, because an unanswered
// delete command may take effect at any later time.
func (s *Site) BeginRelease(release *Release) (err error) {
	defer s.explain(&err)

	release.site = s
	if err := release.write(); err != nil {
		return err
	}

	return s.withServiceDir(filepath.Join(datadir.Volumes, release.Copy), func(replica *dir) error {
		err := create(replica.path(datadir.ReleaseMark), nil)
		if err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
		release.firstAttempt = err == nil
		return replica.file.Sync()
	})
}

// withdraw undoes BeginRelease for a caller that has not asked to delete the volume. It does
// nothing if an earlier attempt may have asked.
func (r *Release) withdraw() error {
	if !r.firstAttempt {
		return nil
	}

	err := r.site.withServiceDir(filepath.Join(datadir.Volumes, r.Copy), func(replica *dir) error {
		if err := os.Remove(replica.path(datadir.ReleaseMark)); err != nil {
			return err
		}
		return replica.file.Sync()
	})
	if err != nil {
		return fmt.Errorf("withdraw the release: %w", err)
	}
	return os.Remove(r.dir(releaseFile))
}

// Releasing reports whether a release of the volume has been recorded in the data directory, and so
// may be in progress.
func Releasing(data, volume string) bool {
	_, err := os.Lstat(filepath.Join(data, datadir.Adopted, releaseDir(volume), releaseFile))
	return err == nil
}

// FindRelease returns the volume's unfinished release. It returns nil if there is none, or if the
// node has not handed over the replica yet. A replica that the node has handed over is moved into
// the work directory.
func (s *Site) FindRelease(volume string) (_ *Release, err error) {
	defer s.explain(&err)

	release := &Release{site: s}
	if found, err := s.read(releaseDir(volume), releaseFile, release); !found {
		return nil, err
	}

	// Once the directory is built, the replica may already have been removed.
	_, err = os.Lstat(release.dir(copyDir))
	if err == nil || release.Built {
		return release, nil
	}

	if !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	// The node moves a marked replica to datadir.Released when its volume is deleted.
	err = release.fetch(datadir.Released)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return release, nil
}

// fetch moves the replica from the service's directory named from into the work directory.
func (r *Release) fetch(from string) error {
	r.ServiceUID = r.site.uid
	if err := r.write(); err != nil {
		return err
	}
	return r.site.fetch(from, r.Copy, r.dir(copyDir))
}

// Finish creates the plain directory and then removes the replica. It calls open to read the
// replica. Finish can be called again after an error or a crash.
func (r *Release) Finish(
	ctx context.Context, open func(dir string) Copy, privileged Privileged, say func(string),
) (err error) {
	defer r.site.explain(&err)

	if !r.Seized {
		say("taking ownership of the files from the service")
		if err := r.seize(ctx); err != nil {
			return err
		}
		if err := r.commitStep(&r.Seized, "seized"); err != nil {
			return err
		}
	}

	if !r.Built {
		// Root must not write at a path that the service has chosen.
		if hasFastPart(r.dir(copyDir)) {
			return fmt.Errorf("the volume was deleted before its metadata had left the fast part: copy the contents "+
				"of the directory that %s names next to that file, and delete the file",
				r.dir(copyDir, fastpart.Pointer))
		}

		replica := open(r.dir(copyDir))
		if err := r.build(ctx, replica, privileged, say); err != nil {
			return err
		}
		if err := r.commitStep(&r.Built, "built"); err != nil {
			return err
		}
	}

	err = r.moveIntoPlace()
	if err == nil {
		err = r.moveRest()
	}
	if err != nil {
		return fmt.Errorf("%w. The released files that are not there yet are in %s", err, r.dir(plainDir))
	}
	if err := r.afterStep("named"); err != nil {
		return err
	}

	// Remove the record last, because without it the other files would never be found.
	err = errors.Join(
		os.RemoveAll(r.dir(copyDir)),
		os.RemoveAll(r.dir(plainDir)),
	)
	if err != nil {
		return err
	}
	return os.RemoveAll(r.dir())
}

// hasFastPart reports whether the replica in dir may have its metadata on another disk.
func hasFastPart(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, fastpart.Pointer))
	return !errors.Is(err, os.ErrNotExist)
}

// commitStep syncs the changes of a step to disk, and then records the step by setting done, which
// is a field of r.
func (r *Release) commitStep(done *bool, step string) error {
	if err := r.site.work.syncAll(); err != nil {
		return err
	}

	*done = true
	if err := r.write(); err != nil {
		return err
	}
	return r.afterStep(step)
}

// seize takes the replica from the service, and checks that it has only the service's regular
// files.
func (r *Release) seize(ctx context.Context) error {
	replicaDir := filepath.Join(releaseDir(r.Volume), copyDir)
	// The marker is exempt, because this command has created it and never opens it.
	mark := filepath.Join(r.site.work.name, replicaDir, datadir.ReleaseMark)

	return seize(r.site.work, replicaDir, r.ServiceUID, func(path string, entry *file) error {
		isServiceFile := entry.isRegular() && entry.uid == r.ServiceUID
		if path != mark && !isServiceFile {
			return errNotServiceFile(path)
		}
		return errors.Join(ctx.Err(), r.afterStep("seizing"))
	})
}

// build creates plainDir from the replica. It discards what an earlier call has left.
func (r *Release) build(ctx context.Context, replica Copy, privileged Privileged, say func(string)) error {
	if err := os.RemoveAll(r.dir(plainDir)); err != nil {
		return err
	}

	return replica.Read(ctx, func(ctx context.Context, source *volume.Volume, _ time.Time) error {
		lost, err := source.Unpack(ctx, func(bytes uint64) {
			say("verifying the file data: " + humanize.IBytes(bytes))
		})
		if err != nil {
			return err
		}

		releaser := &releaser{
			replica:    replica,
			volume:     source,
			top:        r.dir(plainDir),
			privileged: privileged,
			reportLoss: r.Lose,
			pathByIno:  map[schema.Ino]string{},
			lostBlocks: lost,
			say:        say,
		}
		if err := releaser.run(ctx); err != nil {
			return err
		}

		// If the volume has no directory at that path, its root becomes the destination.
		if !releaser.hasDir(r.At) {
			r.At = ""
		}
		return r.afterStep("links")
	})
}

// restDir is the directory within To for the files that were not at or below At. Only root can
// enter it, because the clients of To may have had no access to them.
const restDir = "other-files"

// Path returns the path that a file of the volume has after the release. The result is false for
// a path that is not at or below At.
func (r *Release) Path(inVolume string) (string, bool) {
	if r.At != "" && !within(inVolume, r.At) {
		return "", false
	}
	return filepath.Join(r.To, strings.TrimPrefix(inVolume, r.At)), true
}

// moveRest moves the files that were not at or below At into place, if there are any.
func (r *Release) moveRest() (err error) {
	if r.At == "" {
		return nil
	}

	// Directories that only led to At are not worth keeping.
	rest := r.dir(plainDir)
	for path := r.dir(plainDir, r.At); len(path) >= len(rest); path = filepath.Dir(path) {
		_ = unix.Rmdir(path) // fails if something is left
	}
	if _, err := os.Lstat(rest); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	// Only root may enter the directory, because the clients of To may have had no access to these
	// files.
	err = errors.Join(
		os.Lchown(rest, os.Geteuid(), os.Getegid()),
		os.Chmod(rest, 0o700),
	)
	if err != nil {
		return err
	}

	to, err := openDir(r.To)
	if err != nil {
		return err
	}
	defer to.close(&err)

	name, err := moveAs(rest, to, restDir)
	if err != nil {
		return err
	}
	r.warn(fmt.Sprintf("the files of the volume that were not in %s are in %s", r.At, filepath.Join(r.To, name)))
	return to.syncAll()
}

// moveAs moves a file into a directory under the given name or, if that is taken, under a similar
// name, which it returns.
func moveAs(from string, to *dir, name string) (string, error) {
	candidate := name
	for suffix := 1; ; suffix++ {
		err := unix.Renameat2(unix.AT_FDCWD, from, to.fd(), candidate, unix.RENAME_NOREPLACE)
		if err == nil {
			return candidate, nil
		}
		if !errors.Is(err, unix.EEXIST) {
			return "", &os.PathError{Op: "make", Path: filepath.Join(to.name, candidate), Err: err}
		}

		// A long name is shortened to leave room for the suffix.
		candidate = fmt.Sprintf("%.240s.%d", name, suffix)
	}
}

func (r *Release) warn(text string) {
	if r.Warn != nil {
		r.Warn(text)
	}
}

// moveIntoPlace moves the files to their destination, unless that has already been done.
func (r *Release) moveIntoPlace() (err error) {
	above, err := openDir(filepath.Dir(r.To))
	if err != nil {
		return err
	}
	defer above.close(&err)

	from := r.dir(plainDir, r.At)
	if _, err := os.Lstat(from); errors.Is(err, os.ErrNotExist) {
		// An earlier call has renamed it, but may have ended before the sync.
		return above.file.Sync()
	}

	err = unix.Rename(from, above.path(filepath.Base(r.To)))
	switch {
	case err == nil:
		return above.file.Sync()
	case slices.Contains([]error{unix.ENOTEMPTY, unix.EEXIST, unix.EXDEV, unix.EBUSY}, err):
		// The destination is a mount point, or contains the data directory.
		return r.moveEntries(from)
	default:
		return &os.PathError{Op: "make", Path: r.To, Err: err}
	}
}

// moveEntries moves the entries of from into the existing destination, which takes the place of
// from.
func (r *Release) moveEntries(from string) (err error) {
	to, err := openDir(r.To)
	if err != nil {
		return err
	}
	defer to.close(&err)

	top, err := statAt(unix.AT_FDCWD, from)
	if err != nil {
		return &os.PathError{Op: "stat", Path: from, Err: err}
	}
	attrs, err := readAttributes(from)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}

	// Moving an entry changes the times of from, so a repeated call needs the recorded ones.
	inode := top.inode(&attrs)
	if len(r.Times) != 2 {
		r.Times = []int64{inode.Atime, inode.Mtime}
		if err := r.write(); err != nil {
			return err
		}
	}
	inode.Atime = r.Times[0]
	inode.Mtime = r.Times[1]

	// The permissions come first, so that the files are never less protected than in the volume.
	releaser := &releaser{reportLoss: r.Lose}
	self := to.path() + "." // the directory itself, and not its symlink in /proc/self/fd
	xattrsErr := releaser.setXattrs(r.To, self, attrs.user)
	attributesErr := releaser.setAttributes(r.To, self, inode)
	if err := firstError(xattrsErr, attributesErr); err != nil {
		return err
	}

	for _, entry := range entries {
		name, err := moveAs(filepath.Join(from, entry.Name()), to, entry.Name())
		if err != nil {
			return err
		}
		if name != entry.Name() {
			r.warn(fmt.Sprintf("%q exists, so the volume's file of that name is now %q",
				filepath.Join(r.To, entry.Name()), name))
		}
		if err := r.afterStep("entry"); err != nil {
			return err
		}
	}

	// The moves have changed the times of the destination.
	attributesErr = releaser.setAttributes(r.To, self, inode)
	syncErr := to.syncAll()
	return firstError(attributesErr, syncErr)
}
