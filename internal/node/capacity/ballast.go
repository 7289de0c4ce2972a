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
	// ballastShare says how much must be free for a first ballast, in multiples of the smallest.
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

// ballastSize returns the bytes of the ballast on a disk of the given size. It is for the writes
// that are in flight when another program fills the disk, and for the checkpoints afterward.
func ballastSize(total uint64) uint64 { return min(max(total/64, 16<<20), 128<<20) }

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
		d.ballast.Store(0)
	}
	return had, nil
}

// KeepBallast creates any missing ballast, if there is enough space.
func (d *Disk) KeepBallast() error {
	share := uint64(ballastShare)
	if d.ballastUsed.Load() {
		share = 2 // recreate it sooner, because volumes cannot grow without it
	}
	if info, err := d.files().Stat(path.Join(d.Data, ballastFile)); err == nil {
		d.ballast.Store(uint64(info.Size))
	}
	free, total, err := d.Space()
	if err != nil {
		return err
	}
	files, err := d.Inodes()
	size := ballastSize(total)
	if err != nil || free < size+(share-1)*ballastSize(0) || !files.Enough(share*files.scaled(ballastFiles)) {
		return err
	}
	for _, b := range []struct {
		name string
		make func(name string) error
	}{
		{startFile, func(name string) error { return d.reserve(name, startSpace) }},
		{startDir, func(name string) error { return d.reserveFiles(name, files.scaled(startFiles)) }},
		{ballastFile, func(name string) error { return d.reserve(name, int64(size)) }},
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
	d.ballast.CompareAndSwap(0, size)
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
