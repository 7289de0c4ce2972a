package capacity

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"

	"holdfast/internal/storage/vfs"
)

// A node cannot start on a full disk: it writes down what it hears from the cluster, even that it
// need not keep a copy any more. So it keeps some space, and some inodes, that it gives up then,
// and when it works and the host refuses what must be stored.

const (
	ballastFile = "ballast"
	// ballastFolder holds ballastFiles empty files: host file systems can run out of inodes.
	ballastFolder = "ballast.files"
	ballastFiles  = 256
	// startFile and startFolder are as much again in small, for the next start alone: without it
	// nobody could delete anything where all disks are full.
	startFile   = "ballast.start"
	startFolder = "ballast.start.files"
	// triedFile finds out whether there is room for a start.
	triedFile = "ballast.tried"
	// ballastBytes is its size: room for some segments of the cluster's log, and its state.
	ballastBytes = 16 << 20
	// ballastShare: it is kept where it is at most one part in so many of what is free.
	ballastShare = 8
	// startRoom is with how much free space a node starts without more ado.
	startRoom = 8 << 20
	// startFiles is with how many free inodes it does.
	startFiles = 128
)

// PrepareStart gives up all of the ballast if the disk is too full for a node to start on, and
// reports whether it was.
func (d *Disk) PrepareStart() (full bool, err error) {
	free, total, err := d.Space()
	if err != nil {
		return false, err
	}
	files, err := d.Inodes()
	if err != nil {
		return false, err
	}
	if free >= startRoom && files.Enough(startFiles) {
		// A quota may leave less than the figures of the disk say.
		if err := errors.Join(d.reserve(triedFile, startRoom), d.remove(triedFile)); !IsFull(err) {
			return false, err
		}
	}
	d.Log.Warn("THE DISK IS FULL: free space, or enlarge it. The node starts with what it keeps free for this",
		"data", d.Data, "free", Text(free), "disk", Text(total), "free_inodes", files.Free)
	_, err = d.DropBallast()
	return true, errors.Join(err, d.DropStart())
}

// DropStart gives up what is kept for the next start, for what makes more room than that.
func (d *Disk) DropStart() error {
	if err := errors.Join(d.remove(startFile), d.remove(startFolder)); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

// DropBallast gives the ballast up, and reports whether there was any. Growth is refused from then
// on until there is room to keep it again.
func (d *Disk) DropBallast() (had bool, err error) {
	for _, name := range []string{ballastFile, ballastFolder} {
		if _, err := d.files().Stat(path.Join(d.Data, name)); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		had = true
		if err := d.remove(name); err != nil {
			return had, fmt.Errorf("free space: %w", err)
		}
	}
	if had {
		d.spent.Store(true)
	}
	return had, nil
}

// KeepBallast makes what there is not of the ballast, if there is enough room for it.
func (d *Disk) KeepBallast() error {
	share := uint64(ballastShare)
	if d.spent.Load() {
		share = 2 // growth waits for it
	}
	free, _, err := d.Space()
	if err != nil {
		return err
	}
	files, err := d.Inodes()
	if err != nil || free < share*ballastBytes || !files.Enough(share*ballastFiles) {
		return err
	}
	for _, b := range []struct {
		name string
		make func(name string) error
	}{
		{startFile, func(name string) error { return d.reserve(name, startRoom) }},
		{startFolder, func(name string) error { return d.reserveFiles(name, startFiles) }},
		{ballastFile, func(name string) error { return d.reserve(name, ballastBytes) }},
		{ballastFolder, func(name string) error { return d.reserveFiles(name, ballastFiles) }},
	} {
		if _, err := d.files().Stat(path.Join(d.Data, b.name)); err == nil {
			continue
		}
		err := b.make(b.name)
		if err == nil {
			err = d.files().SyncDir(d.Data) // the start after a power loss needs it, too
		}
		if err != nil {
			return fmt.Errorf("keep room for a full disk: %w", errors.Join(err, d.remove(b.name)))
		}
	}
	d.spent.Store(false)
	return nil
}

// reserveFiles makes a folder with that many empty files.
func (d *Disk) reserveFiles(name string, count int) error {
	folder := path.Join(d.Data, name)
	err := d.files().MkdirAll(folder)
	for i := 0; i < count && err == nil; i++ {
		var f vfs.File
		if f, err = d.files().Create(path.Join(folder, strconv.Itoa(i))); err == nil {
			err = f.Close()
		}
	}
	if err == nil {
		err = d.files().SyncDir(folder)
	}
	return err
}

// reserve makes a file of that size.
func (d *Disk) reserve(name string, bytes int64) error {
	f, err := d.files().Create(path.Join(d.Data, name))
	if err != nil {
		return err
	}
	err = f.Preallocate(0, bytes, false)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// remove removes a file, or a folder of files, that need not be there.
func (d *Disk) remove(name string) error {
	name = path.Join(d.Data, name)
	info, err := d.files().Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && info.Dir {
		var inside []string
		inside, err = d.files().List(name)
		for _, file := range inside {
			err = errors.Join(err, d.files().Remove(path.Join(name, file)))
		}
	}
	return errors.Join(err, d.files().Remove(name))
}
