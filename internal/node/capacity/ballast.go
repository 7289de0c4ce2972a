package capacity

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"

	"github.com/dustin/go-humanize"

	"holdfast/internal/storage/vfs"
)

// A node cannot start on a full disk, because it must record everything it receives from the
// cluster, including the instruction to delete a replica. It therefore reserves some space and
// inodes as ballast. It releases the ballast when it starts on a full disk, and when the host
// refuses a required write at run time.

const (
	ballastFile = "ballast"
	// ballastDir holds ballastFiles empty files, because host file systems can run out of inodes.
	ballastDir   = "ballast.files"
	ballastFiles = 256
	// startFile and startDir are a smaller ballast that is reserved for the next start. Without it,
	// nothing could be deleted when all disks are full.
	startFile = "ballast.start"
	startDir  = "ballast.start.files"
	// probeFile is written to test whether there is enough space to start.
	probeFile = "ballast.tried"
	// ballastBytes is the size of the ballast, enough for the cluster's state and a few segments of
	// its log.
	ballastBytes = 16 << 20
	// ballastShare limits the ballast to 1/ballastShare of the free space. If there is too little
	// free space for that, no ballast is created.
	ballastShare = 8
	// startSpace is the free space in bytes that a node needs to start without releasing the
	// ballast.
	startSpace = 8 << 20
	// startFiles is the corresponding number of free inodes.
	startFiles = 128
	// fullBallastInodes is the smallest number of inodes for which a file system gets the full
	// ballastFiles and startFiles.
	fullBallastInodes = 4096
)

// scaled reduces a number of ballast files in proportion on a file system with few inodes, which
// would otherwise never have room for a ballast.
func (i Inodes) scaled(files uint64) uint64 {
	if i.Total == 0 || i.Total >= fullBallastInodes {
		return files
	}
	return files * i.Total / fullBallastInodes
}

// PrepareStart reports whether the disk is too full for a node to start and, if so, releases all
// ballast.
func (d *Disk) PrepareStart() (full bool, err error) {
	free, total, err := d.Space()
	if err != nil {
		return false, err
	}
	files, err := d.Inodes()
	if err != nil {
		return false, err
	}
	if free >= startSpace && files.Enough(files.scaled(startFiles)) {
		// A quota may allow less than the disk statistics show.
		if err := errors.Join(d.reserve(probeFile, startSpace), d.remove(probeFile)); !IsFull(err) {
			return false, err
		}
	}
	d.Log.Warn("the disk is full: free space or enlarge it. The node is starting with the space it reserved for this case",
		"data", d.Data, "free", humanize.IBytes(free), "disk", humanize.IBytes(total), "free_inodes", files.Free)
	_, err = d.DropBallast()
	return true, errors.Join(err, d.DropStart())
}

// DropStart releases the space reserved for the next start. Use it only before an operation that
// frees more space than that.
func (d *Disk) DropStart() error {
	if err := errors.Join(d.remove(startFile), d.remove(startDir)); err != nil {
		return fmt.Errorf("free space: %w", err)
	}
	return nil
}

// DropBallast releases the ballast and reports whether there was any. Volumes then cannot grow
// until there is enough space to recreate the ballast.
func (d *Disk) DropBallast() (had bool, err error) {
	for _, name := range []string{ballastFile, ballastDir} {
		if _, err := d.files().Stat(path.Join(d.Data, name)); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		had = true
		if err := d.remove(name); err != nil {
			return had, fmt.Errorf("free space: %w", err)
		}
	}
	if had {
		d.ballastUsed.Store(true)
	}
	return had, nil
}

// KeepBallast creates any missing ballast, if there is enough space.
func (d *Disk) KeepBallast() error {
	share := uint64(ballastShare)
	if d.ballastUsed.Load() {
		share = 2 // recreate it sooner, because volumes cannot grow without it
	}
	free, _, err := d.Space()
	if err != nil {
		return err
	}
	files, err := d.Inodes()
	if err != nil || free < share*ballastBytes || !files.Enough(share*files.scaled(ballastFiles)) {
		return err
	}
	for _, b := range []struct {
		name string
		make func(name string) error
	}{
		{startFile, func(name string) error { return d.reserve(name, startSpace) }},
		{startDir, func(name string) error { return d.reserveFiles(name, files.scaled(startFiles)) }},
		{ballastFile, func(name string) error { return d.reserve(name, ballastBytes) }},
		{ballastDir, func(name string) error { return d.reserveFiles(name, files.scaled(ballastFiles)) }},
	} {
		if _, err := d.files().Stat(path.Join(d.Data, b.name)); err == nil {
			continue
		}
		err := b.make(b.name)
		if err == nil {
			err = d.files().SyncDir(d.Data) // a start after a power loss needs the ballast too
		}
		if err != nil {
			return fmt.Errorf("reserve space for a full disk: %w", errors.Join(err, d.remove(b.name)))
		}
	}
	d.ballastUsed.Store(false)
	return nil
}

// reserveFiles creates a directory with count empty files.
func (d *Disk) reserveFiles(name string, count uint64) error {
	dir := path.Join(d.Data, name)
	err := d.files().MkdirAll(dir)
	for i := uint64(0); i < count && err == nil; i++ {
		var f vfs.File
		if f, err = d.files().Create(path.Join(dir, strconv.FormatUint(i, 10))); err == nil {
			err = f.Close()
		}
	}
	if err == nil {
		err = d.files().SyncDir(dir)
	}
	return err
}

// reserve creates a file of the given size.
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

// remove removes a file or a directory of files, if it exists.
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
