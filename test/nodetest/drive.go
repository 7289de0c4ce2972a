package nodetest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"holdfast/internal/base/wait"
)

// A Drive is a disk of a node's machine, with a file system that can be mounted on a directory.
//
// Mounting renames a directory, so an unmount is a lazy one: open files stay on the drive, and
// paths lead to the bare mount point. A drive hangs and fails in the node's datadir.FS, in the logs
// and in the stores. A move's own copying does not notice.
type Drive struct {
	// Disk is its size.
	Disk

	drives *Drives
	shelf  string // where its files are while it is not mounted

	// drives.mu guards the remaining fields.
	mountPoint string // "" unless it is mounted
	hangs      bool
	fails      bool
	failures   int // the number of calls of Fail
}

// Drives is the storage of a node's machine: its Drives, and the system's disk, which has all other
// paths. The zero value is ready for use.
type Drives struct {
	mu      sync.Mutex
	all     []*Drive
	changed wait.Changes
	// interrupt is the argument of Interrupt.
	interrupt func(Change) error
	// unflushed lists the changes that a power cut would undo, oldest first.
	unflushed []*unflushed
}

// NewDrive creates the directory mountPoint, and mounts an empty drive there.
func (n *Node) NewDrive(mountPoint string) *Drive {
	drives := &n.Drives
	drives.mu.Lock()
	drive := &Drive{drives: drives, shelf: fmt.Sprintf("%s-drive-%d", n.Dir, len(drives.all))}
	drives.all = append(drives.all, drive)
	drives.mu.Unlock()

	n.cluster.Must(os.MkdirAll(mountPoint, 0o700), os.Mkdir(drive.shelf, 0o700))
	n.cluster.Must(drive.Mount(mountPoint))
	return drive
}

// MountPoint returns the directory on which the drive is mounted, or "".
func (d *Drive) MountPoint() string {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()
	return d.mountPoint
}

// Dir returns the directory that has the drive's files now.
func (d *Drive) Dir() string {
	if mountPoint := d.MountPoint(); mountPoint != "" {
		return mountPoint
	}
	return d.shelf
}

// Mount mounts the drive on a bare mount point, whose contents it hides. That ends a failure.
func (d *Drive) Mount(mountPoint string) error {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()

	if err := os.Rename(mountPoint, hiddenName(mountPoint)); err != nil {
		return err
	}
	d.mountPoint = mountPoint
	d.fails = false
	return os.Rename(d.shelf, mountPoint)
}

// hiddenName returns where a bare mount point is while a drive is mounted on it.
func hiddenName(mountPoint string) string {
	return filepath.Join(filepath.Dir(filepath.Dir(mountPoint)), ".hidden-"+strings.ReplaceAll(mountPoint, "/", "-"))
}

// Unmount leaves the bare mount point, if the drive is mounted. It flushes all changes.
func (d *Drive) Unmount() error {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()

	mountPoint := d.mountPoint
	if mountPoint == "" {
		return nil
	}
	d.drives.takeUnflushedLocked(mountPoint)
	d.mountPoint = ""
	if err := os.Rename(mountPoint, d.shelf); err != nil {
		return err
	}
	return os.Rename(hiddenName(mountPoint), mountPoint)
}

// Hang blocks all access until Release is called, or the node is asked to stop.
func (d *Drive) Hang() { d.setHangs(true) }

// Release ends a hang.
func (d *Drive) Release() { d.setHangs(false) }

func (d *Drive) setHangs(hangs bool) {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()
	d.hangs = hangs
	d.drives.changed.Signal()
}

// Fail loses what was not flushed, and makes all access fail until the drive is mounted again. The
// logs and stores that are open keep failing, as files of the failed mount do.
func (d *Drive) Fail() error {
	d.drives.mu.Lock()
	d.fails = true
	d.failures++
	mountPoint := d.mountPoint
	d.drives.mu.Unlock()

	if mountPoint == "" {
		return nil
	}
	return d.drives.loseUnflushed(mountPoint)
}

// Hangs reports whether access is blocked.
func (d *Drive) Hangs() bool {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()
	return d.hangs
}

// Fails reports whether access fails.
func (d *Drive) Fails() bool {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()
	return d.fails
}

func (d *Drive) failureCount() int {
	d.drives.mu.Lock()
	defer d.drives.mu.Unlock()
	return d.failures
}

// At returns the drive that has a path, or nil if that is on the system's disk.
func (ds *Drives) At(path string) *Drive {
	ds.mu.Lock()
	defer ds.mu.Unlock()

	for _, drive := range ds.all {
		if drive.mountPoint != "" && isWithin(path, drive.mountPoint) {
			return drive
		}
	}
	return nil
}

// isWithin reports whether path is dir or below it. Every path is within "".
func isWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// ReleaseAll ends all hangs.
func (ds *Drives) ReleaseAll() {
	for _, drive := range ds.list() {
		drive.Release()
	}
}

func (ds *Drives) list() []*Drive {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return slices.Clone(ds.all)
}

// access is what a node's process does to reach the drives.
type access struct {
	drives *Drives
	// ended is closed once the process has been killed. Its goroutines then no longer hang.
	ended chan struct{}
}

// to waits and fails as the drive of a path does.
func (a access) to(path string) error { return a.toDrive(a.drives.At(path), path) }

// toDrive is like to for a file that was opened on a drive, which is nil for the system's disk.
func (a access) toDrive(drive *Drive, path string) error {
	if drive == nil {
		return nil
	}

	for {
		changed := a.drives.changed.Next()
		if !drive.Hangs() || wait.Ended(a.ended) {
			break
		}
		select {
		case <-changed:
		case <-a.ended:
		}
	}

	if drive.Fails() {
		return &os.PathError{Op: "access", Path: path, Err: syscall.EIO}
	}
	return nil
}

// openDir is a directory on a drive whose files a node has open.
type openDir struct {
	access access
	drive  *Drive
	dir    string
	// failures is the drive's failureCount when the files were opened.
	failures int
}

func (a access) open(drive *Drive, dir string) openDir {
	return openDir{access: a, drive: drive, dir: dir, failures: drive.failureCount()}
}

// check waits and fails as the open files do.
func (o openDir) check() error {
	if err := o.access.toDrive(o.drive, o.dir); err != nil {
		return err
	}
	if o.drive.failureCount() != o.failures {
		return &os.PathError{Op: "access", Path: o.dir, Err: syscall.EIO}
	}
	return nil
}

// A Change is a change that a node is about to make to the names on a disk, or to their durability.
type Change struct {
	// Op is the name of the method of datadir.FS.
	Op, Path string
	// Killed is closed when the node's process has been killed.
	Killed <-chan struct{}
}

// Interrupt has f called before each change, other than to the ballast and within the trash. f may
// block, and an error makes the change fail. It may be nil.
func (ds *Drives) Interrupt(f func(Change) error) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.interrupt = f
}

// unflushed is a change that is not durable yet.
type unflushed struct {
	path string
	// flushedBy is the directory or the file whose sync makes it durable, or else the store.
	flushedBy any
	object    uint64 // in that store
	undo      func() error
}

func (ds *Drives) remember(change *unflushed) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.unflushed = append(ds.unflushed, change)
}

// flush makes the chosen changes durable.
func (ds *Drives) flush(chosen func(*unflushed) bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.unflushed = slices.DeleteFunc(ds.unflushed, chosen)
}

// takeUnflushedLocked removes the changes within a directory from the list, and returns them.
func (ds *Drives) takeUnflushedLocked(dir string) (taken []*unflushed) {
	ds.unflushed = slices.DeleteFunc(ds.unflushed, func(change *unflushed) bool {
		if isWithin(change.path, dir) {
			taken = append(taken, change)
		}
		return isWithin(change.path, dir)
	})
	return taken
}

// loseUnflushed undoes the changes within a directory that are not durable.
func (ds *Drives) loseUnflushed(dir string) error {
	ds.mu.Lock()
	lost := ds.takeUnflushedLocked(dir)
	ds.mu.Unlock()

	for _, change := range slices.Backward(lost) {
		if err := change.undo(); err != nil {
			return fmt.Errorf("lose a change of %s: %w", change.path, err)
		}
	}
	return nil
}
