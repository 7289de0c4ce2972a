// Package datadir knows what is where in a node's data folder.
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

// What is in the data folder.
const (
	Volumes  = "volumes" // a folder for each volume
	Trash    = "trash"   // what is being deleted
	Restored = "restore" // what is being restored
	Spool    = "spool"   // what a backup in progress has to add
	Adopted  = "adopt"   // files of people that become a volume, until that is done
	Released = "release" // copies of volumes that become plain folders, when the volume is deleted
	// Kept are copies that were replaced by others and are not deleted: whoever decided may have
	// been wrong.
	Kept = "kept"
)

// GroupMark is an empty file in the folder of a failover group's volumes, which says that it is
// one.
const GroupMark = "holdfast-volumes"

// HandleFile is in the folder of a failover group's volume, and has the number in its file handles.
// With that it can be read without its cluster.
const HandleFile = "handle"

// stampFile is in the folder of a failover group's volume, and says which volume that is.
const stampFile = "stamp"

// SetStamp durably notes which volume a folder has (cluster.Volume.Stamp).
func SetStamp(dir, stamp string) error {
	return vfs.WriteFile(vfs.OS(), filepath.Join(dir, stampFile), []byte(stamp+"\n"))
}

// Stamp returns what SetStamp has noted; "" if nothing.
func Stamp(dir string) (string, error) {
	text, err := os.ReadFile(filepath.Join(dir, stampFile))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(text)), err
}

// CheckStamp makes sure that a folder has that very volume.
func CheckStamp(dir, want string) error {
	if got, err := Stamp(dir); err != nil || got == want {
		return err
	}
	return fmt.Errorf("%s has the files of another volume of that name, and is left as it is: if this one is new, delete it and make it again", dir)
}

// VolumeFolders returns the names of the folders in Volumes.
func (d *Folder) VolumeFolders() (names []string, err error) {
	entries, err := os.ReadDir(d.Join(Volumes))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// Folder is the data folder of one node, or the folder of a failover group's volumes.
type Folder struct {
	Path  string
	Clock clock.System
	Log   *slog.Logger

	emptying atomic.Bool // the trash is being deleted
}

// Lock makes sure that no other process uses the folder. The kernel drops the lock when the process
// ends, however it ends.
func (d *Folder) Lock() (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Join(d.Path, "lock"), os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the data folder's lock: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("the data folder %s is in use by another holdfast process: stop that one first, or give this node a folder of its own (%w)", d.Path, err)
	}
	return func() { f.Close() }, nil
}

// Join returns the path of something in the folder.
func (d *Folder) Join(names ...string) string {
	return filepath.Join(append([]string{d.Path}, names...)...)
}

// Volume returns the folder of a volume, which has its name, for people, and its number.
func (d *Folder) Volume(name string, id uint32) string {
	return d.Join(Volumes, name+"-"+strconv.FormatUint(uint64(id), 10))
}

// FindVolume returns the folder of a volume and its name, by its number alone; "" if there is none.
func (d *Folder) FindVolume(id uint32) (dir, name string, err error) {
	entries, err := os.ReadDir(d.Join(Volumes))
	if errors.Is(err, os.ErrNotExist) {
		return "", "", nil
	}
	if err != nil {
		return "", "", err
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), "-"+strconv.FormatUint(uint64(id), 10)); ok {
			return d.Join(Volumes, e.Name()), name, nil
		}
	}
	return "", "", nil
}

// VolumeIDs returns the numbers of the volumes that have a folder.
func (d *Folder) VolumeIDs() ([]uint32, error) {
	entries, err := os.ReadDir(d.Join(Volumes))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var ids []uint32
	for _, e := range entries {
		number := e.Name()[strings.LastIndexByte(e.Name(), '-')+1:]
		if id, err := strconv.ParseUint(number, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids, err
}

// ToTrash puts a folder aside, to be deleted.
func (d *Folder) ToTrash(dir, name string) error {
	if err := os.MkdirAll(d.Join(Trash), 0o700); err != nil {
		return err
	}
	return move(dir, d.Join(Trash, name+"."+d.Clock.ID()))
}

// EmptyTrash deletes what ToTrash has put aside, in the background: a volume may hold many files.
// run runs a function there. What is left when ctx ends waits for the next time.
func (d *Folder) EmptyTrash(ctx context.Context, run func(f func())) error {
	entries, err := os.ReadDir(d.Join(Trash))
	if errors.Is(err, os.ErrNotExist) || len(entries) == 0 {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the folder of what is being deleted: %w", err)
	}
	if !d.emptying.CompareAndSwap(false, true) {
		return nil
	}
	run(func() {
		defer d.emptying.Store(false)
		for _, e := range entries {
			if err := removeAll(ctx, d.Join(Trash, e.Name())); err != nil && ctx.Err() == nil {
				d.Log.Warn("cannot delete what is left of a volume", "folder", e.Name(), "err", err)
			}
		}
	})
	return nil
}

// removeAll is os.RemoveAll that can be interrupted.
func removeAll(ctx context.Context, dir string) error {
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			_ = os.Remove(path) // it is tried again below, and reported
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

// ReleaseMark is in the folder of a volume's copy that is to become a plain folder (package adopt).
const ReleaseMark = "to-release"

// Release puts the folder of a copy where package adopt looks for it, if it is to become a plain
// folder.
func (d *Folder) Release(dir string) (released bool, err error) {
	if _, err := os.Lstat(filepath.Join(dir, ReleaseMark)); err != nil {
		if errors.Is(err, os.ErrNotExist) {
			err = nil
		}
		return false, err
	}
	return true, d.Fetch(dir, d.Join(Released, filepath.Base(dir)))
}

// Keep puts the folder of a copy aside that is not used any more, and returns where it is then.
func (d *Folder) Keep(dir string, now time.Time) (string, error) {
	if err := os.MkdirAll(d.Join(Kept), 0o700); err != nil {
		return "", fmt.Errorf("make the folder of copies that are kept: %w", err)
	}
	to := d.Join(Kept, filepath.Base(dir)+"."+now.UTC().Format("20060102-150405"))
	if _, err := os.Lstat(to); err == nil {
		to += "." + d.Clock.ID()
	}
	if err := move(dir, to); err != nil {
		return "", fmt.Errorf("put a copy aside: %w", err)
	}
	return to, nil
}

// Fetch puts a folder where a volume's state is looked for.
func (d *Folder) Fetch(from, to string) error {
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return fmt.Errorf("make the folder of volumes: %w", err)
	}
	return move(from, to)
}

// move renames a folder durably.
func move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(vfs.OS().SyncDir(filepath.Dir(from)), vfs.OS().SyncDir(filepath.Dir(to)))
}
