// Package datadir defines the layout of a node's data directory.
package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clock"
	"holdfast/internal/storage/vfs"
)

// Subdirectories of the data directory.
const (
	Volumes  = "volumes" // one directory per volume
	Trash    = "trash"   // directories being deleted
	Restored = "restore" // volumes being restored
	Adopted  = "adopt"   // user files being converted to a volume
	Released = "release" // replicas that become plain directories when their volume is deleted
	// Kept holds replicas that were replaced. They are not deleted, because the decision to replace
	// them may have been wrong.
	Kept = "kept"
	// FastParts holds the logs and the metadata of replicas on other disks (package fastpart).
	FastParts = "fast-parts"
)

// Unfinished ends the name of a directory in Restored for as long as the node is writing it.
const Unfinished = ".part"

// Moving ends the name of an unfinished directory from which a move can continue (package
// relocate). Releases that cannot do that see only the suffix Unfinished, and delete it.
const Moving = ".move" + Unfinished

// GroupMark is an empty file that marks a directory as holding a failover group's volumes.
const GroupMark = "holdfast-volumes"

// HandleFile is the file that holds the number used in a volume's file handles, so that the volume
// can be read without its cluster. It exists in the directory of each volume that belongs to a
// failover group.
const HandleFile = "handle"

// stampFile is the file that identifies a volume. It exists in the directory of each volume that
// belongs to a failover group.
const stampFile = "stamp"

// SetStamp durably records which volume a directory holds (cluster.Volume.Stamp).
func SetStamp(dir, stamp string) error {
	return vfs.WriteFile(vfs.OS(), filepath.Join(dir, stampFile), []byte(stamp+"\n"))
}

// Stamp returns the stamp recorded by SetStamp, or "" if there is none.
func Stamp(dir string) (string, error) {
	text, err := os.ReadFile(filepath.Join(dir, stampFile))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(text)), err
}

// CheckStamp verifies that dir holds the volume with the given stamp.
func CheckStamp(dir, want string) error {
	got, err := Stamp(dir)
	if err != nil {
		return err
	}
	if got == want {
		return nil
	}
	return fmt.Errorf("%s contains the files of another volume with the same name and was left unchanged: "+
		"if this volume is new, delete it and create it again", dir)
}

// VolumeDirs returns the names of the directories in Volumes.
func (d *Dir) VolumeDirs() (names []string, err error) {
	entries, err := d.volumeEntries()
	for _, entry := range entries {
		if entry.IsDir() {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// Dir is a node's data directory, a named disk, or the directory of a failover group's volumes.
type Dir struct {
	Path string
	Log  *slog.Logger
	// FS holds the directory. If it is nil, the operating system's is used.
	FS FS

	emptying atomic.Bool // the trash is being emptied
}

// Files returns the file system that holds the directory.
func (d *Dir) Files() FS {
	if d.FS != nil {
		return d.FS
	}
	return OS()
}

// lockFile is the file that Lock locks.
const lockFile = "lock"

// Lock ensures that no other process uses the directory. The kernel releases the lock when the
// process exits for any reason.
func (d *Dir) Lock() (unlock func(), err error) {
	unlock, err = d.Files().Lock(d.Join(lockFile))
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, fmt.Errorf("the data directory %s is in use by another holdfast process: "+
			"stop that process first, or give this node its own directory (%w)", d.Path, err)
	}
	if err != nil {
		return nil, fmt.Errorf("open the data directory's lock file: %w", err)
	}
	return unlock, nil
}

// Join returns a path within the directory.
func (d *Dir) Join(names ...string) string {
	return filepath.Join(append([]string{d.Path}, names...)...)
}

// Volume returns the path of a volume's directory. The directory name consists of the volume's
// name, for readability, and its ID.
func (d *Dir) Volume(name string, id uint32) string {
	return d.Join(Volumes, name+"-"+strconv.FormatUint(uint64(id), 10))
}

// FindVolume looks up a volume's directory and name by ID. Both are "" if it is not found.
func (d *Dir) FindVolume(id uint32) (dir, name string, err error) {
	suffix := "-" + strconv.FormatUint(uint64(id), 10)
	entries, err := d.volumeEntries()
	for _, entry := range entries {
		if name, ok := strings.CutSuffix(entry.Name(), suffix); ok {
			return d.Join(Volumes, entry.Name()), name, nil
		}
	}
	return "", "", err
}

// volumeEntries lists Volumes, which need not exist. Like os.ReadDir, it may return both entries
// and an error.
func (d *Dir) volumeEntries() ([]os.DirEntry, error) {
	entries, err := d.Files().ReadDir(d.Join(Volumes))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// VolumeIDs returns the IDs of the volumes that have a directory.
func (d *Dir) VolumeIDs() ([]uint32, error) {
	entries, err := d.volumeEntries()
	var ids []uint32
	for _, entry := range entries {
		if id, ok := VolumeID(entry.Name()); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// VolumeID returns the ID in the name of a volume's directory.
func VolumeID(name string) (id uint32, ok bool) {
	number, err := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 32)
	return uint32(number), err == nil
}

// ToTrash moves a directory to the trash for later deletion. There it gets the given name with a
// unique suffix.
func (d *Dir) ToTrash(dir, name string) error {
	if err := d.Files().MkdirAll(d.Join(Trash)); err != nil {
		return err
	}
	return d.move(dir, d.Join(Trash, name+"."+clock.ID()))
}

// Discard durably removes a file or directory on the disk, if it exists.
func (d *Dir) Discard(path string) error {
	if _, err := d.Files().Lstat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	err := d.ToTrash(path, filepath.Base(path))
	if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
		return err
	}

	// Even the trash needs space.
	if err := d.Files().RemoveAll(path); err != nil {
		return err
	}
	return d.Files().SyncDir(filepath.Dir(path))
}

// DropUnfinished moves what a crash has left of restores to the trash. It must not run during a
// restore. A failure is only logged, because it costs nothing but space.
func (d *Dir) DropUnfinished() {
	entries, _ := d.Files().ReadDir(d.Join(Restored)) // it usually does not exist
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), Unfinished) || strings.HasSuffix(entry.Name(), Moving) {
			continue
		}
		dir := d.Join(Restored, entry.Name())
		if err := d.ToTrash(dir, entry.Name()); err != nil {
			d.Log.Error("failed to discard a partially restored volume", "directory", dir, "err", err)
		}
	}
}

// EmptyTrash deletes the contents of the trash in the background, because a volume may hold many
// files. The run function must call its argument asynchronously. Files that remain when ctx is
// canceled are left for the next call.
func (d *Dir) EmptyTrash(ctx context.Context, run func(f func())) error {
	entries, err := d.Files().ReadDir(d.Join(Trash))
	if errors.Is(err, os.ErrNotExist) || len(entries) == 0 {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the trash directory: %w", err)
	}

	if !d.emptying.CompareAndSwap(false, true) {
		// An earlier call is still at work.
		return nil
	}
	run(func() {
		defer d.emptying.Store(false)
		for _, entry := range entries {
			if err := d.removeAll(ctx, d.Join(Trash), entry); err != nil && ctx.Err() == nil {
				d.Log.Warn("failed to delete the remaining files of a volume", "directory", entry.Name(), "err", err)
			}
		}
	})
	return nil
}

// removeAll is an interruptible os.RemoveAll for an entry of the directory parent.
func (d *Dir) removeAll(ctx context.Context, parent string, entry fs.DirEntry) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	path := filepath.Join(parent, entry.Name())
	if entry.IsDir() {
		inside, _ := d.Files().ReadDir(path) // RemoveAll reports what is left
		for _, child := range inside {
			_ = d.removeAll(ctx, path, child)
		}
	}

	if err := ctx.Err(); err != nil {
		return err
	}
	return d.Files().RemoveAll(path)
}

// ReleaseMark marks the directory of a replica that is to become a plain directory (see package
// adopt).
const ReleaseMark = "to-release"

// ReleaseIfMarked checks whether a replica's directory contains ReleaseMark, and if so moves it to
// where package adopt expects it.
func (d *Dir) ReleaseIfMarked(dir string) (released bool, err error) {
	_, err = d.Files().Lstat(filepath.Join(dir, ReleaseMark))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	err = d.MoveInto(dir, d.Join(Released, filepath.Base(dir)))
	return true, err
}

// MoveToKept moves the directory of an unused replica to Kept and returns the new path.
func (d *Dir) MoveToKept(dir string, now time.Time) (string, error) {
	if err := d.makeDir(d.Join(Kept)); err != nil {
		return "", fmt.Errorf("create the directory for kept copies: %w", err)
	}

	to := d.Join(Kept, filepath.Base(dir)+"."+now.UTC().Format("20060102-150405"))
	if _, err := d.Files().Lstat(to); err == nil {
		// Another copy was kept within the same second.
		to += "." + clock.ID()
	}
	if err := d.move(dir, to); err != nil {
		return "", fmt.Errorf("move a copy aside: %w", err)
	}
	return to, nil
}

// MoveInto durably renames the directory from to the path to, and creates the parents of to if they
// are missing.
func (d *Dir) MoveInto(from, to string) error {
	if err := d.makeDir(filepath.Dir(to)); err != nil {
		return fmt.Errorf("create the volumes directory: %w", err)
	}
	return d.move(from, to)
}

// makeDir creates a directory, and makes its name durable, so that what moves into it is not lost
// with it.
func (d *Dir) makeDir(dir string) error {
	if err := d.Files().MkdirAll(dir); err != nil {
		return err
	}
	return d.Files().SyncDir(filepath.Dir(dir))
}

// move renames a directory durably.
func (d *Dir) move(from, to string) error {
	if err := d.Files().Rename(from, to); err != nil {
		return err
	}

	// The new name must be durable before the loss of the old one is.
	if err := d.Files().SyncDir(filepath.Dir(to)); err != nil {
		return err
	}
	return d.Files().SyncDir(filepath.Dir(from))
}
