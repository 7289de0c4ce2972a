package nodetest

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

const (
	// hugeBytes is the size of a Disk that has not been resized.
	hugeBytes = 1 << 40
	// statBlockBytes is the unit of Stat_t.Blocks.
	statBlockBytes = 512
)

// Disk simulates the size of a node's disk, by which the node decides whether to admit writes. It
// fills up with the volumes' files, but refuses no write itself; for that, see Options.Tmpfs. It is
// huge until it is resized, and takes no time until SetSpeed is called.
type Disk struct {
	mu   sync.Mutex
	size uint64
	// crowdedPercent is the argument of Crowd.
	crowdedPercent uint64
	// The size becomes nextSize once more than resizeAbove bytes are in use, unless that is 0.
	resizeAbove, nextSize uint64

	speed      Speed
	dirtyBytes int // written since the last flush
}

// Resize sets the size, in bytes.
func (d *Disk) Resize(size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.size = size
	d.crowdedPercent = 0
}

// Crowd makes the disk huge, and lets other programs take a part of it until it is resized.
func (d *Disk) Crowd(percent uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.size = 0
	d.crowdedPercent = percent
}

// Limited reports whether the disk has a size, or is crowded.
func (d *Disk) Limited() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.size != 0 || d.crowdedPercent != 0
}

// ResizeWhen changes the size once more than used bytes are in use, as if another program took the
// space at that moment.
func (d *Disk) ResizeWhen(used, size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.resizeAbove = used
	d.nextSize = size
}

// Space implements node.Tuning.Space. data is the node's data directory. A change of size that
// ResizeWhen has scheduled happens here, once, because only this method measures the usage.
func (d *Disk) Space(data string) (free, total uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.size == 0 {
		return hugeBytes - hugeBytes/100*d.crowdedPercent, hugeBytes, nil // It has not been resized.
	}

	used := Usage(filepath.Join(data, datadir.Volumes)) + Usage(filepath.Join(data, datadir.Trash))
	used += Usage(filepath.Join(data, datadir.FastParts))
	if d.resizeAbove > 0 && used > d.resizeAbove {
		d.size = d.nextSize
		d.resizeAbove = 0
	}
	return d.size - min(d.size, used), d.size, nil
}

// Usage returns the disk space that is allocated to the files below a directory, in bytes.
func Usage(dir string) (total uint64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil // The file was removed in the meantime.
		}
		if info, err := entry.Info(); err == nil && info.Mode().IsRegular() {
			total += uint64(info.Sys().(*syscall.Stat_t).Blocks) * statBlockBytes
		}
		return nil
	})
	return total
}

// lightBallast creates a ballast that takes neither space nor inodes. Disk would not count them,
// and reserving them is a quarter of a test's work.
type lightBallast struct{ datadir.FS }

// Create leaves out the hundreds of numbered files that reserve inodes. Other files reserve no
// space.
func (b lightBallast) Create(name string) (vfs.File, error) {
	inBallast := filepath.Base(filepath.Dir(filepath.Dir(name))) == "ballast"
	if _, err := strconv.Atoi(filepath.Base(name)); err == nil && inBallast {
		return omitted{}, nil
	}

	file, err := b.FS.Create(name)
	return unreserved{file}, err
}

// omitted stands for an empty file that was not created. It can only be closed.
type omitted struct{ vfs.File }

// Close does nothing.
func (omitted) Close() error { return nil }

// unreserved is a file that ignores requests to reserve space.
type unreserved struct{ vfs.File }

// Preallocate does nothing.
func (unreserved) Preallocate(_, _ int64) error { return nil }

// makeDir creates the cluster's directory. In virtual time, each sync stops the whole cluster and
// proves nothing, so the directory is in memory if there is room and TMPDIR is not set.
func (c *Cluster) makeDir() {
	parent := os.Getenv("TMPDIR")
	if parent == "" && wait.InVirtualTime() && memoryHasRoom() {
		parent = memoryDir
	}

	dir, err := os.MkdirTemp(parent, "holdfast-test-")
	c.Must(err)
	c.Dir = dir

	c.T.Cleanup(func() {
		for _, member := range c.all {
			if c.Options.Tmpfs != "" {
				c.Must(unix.Unmount(member.Dir, unix.MNT_DETACH))
			}
			if c.Options.FastTmpfs != "" {
				c.Must(unix.Unmount(member.Dir+fastSuffix, unix.MNT_DETACH))
			}
		}
		c.Must(os.RemoveAll(dir))
	})
}

// memoryDir is a directory whose files are in memory.
const memoryDir = "/dev/shm"

// memoryHasRoom reports whether memoryDir is writable and has room for a cluster.
func memoryHasRoom() bool {
	const room = 2 << 30
	var space unix.Statfs_t
	if err := unix.Statfs(memoryDir, &space); err != nil {
		return false
	}
	return space.Bavail*uint64(space.Bsize) >= room && unix.Access(memoryDir, unix.W_OK) == nil
}

// crashedSuffix names the copy of a directory as it was at a crash.
const crashedSuffix = ".crashed"

// save copies each directory, as a crash would leave it, to its name with crashedSuffix. It first
// lets all other goroutines block, so that no file changes meanwhile, and calls crash. The lock is
// needed because synctest.Wait allows only one caller at a time.
func (c *Cluster) save(dirs []string, crash func() error) {
	c.exiting.Lock()
	defer c.exiting.Unlock()

	synctest.Wait()
	if err := crash(); err != nil {
		c.T.Error(err)
	}
	for _, dir := range dirs {
		if err := CopyDir(dir, dir+crashedSuffix); err != nil {
			c.T.Error(err)
		}
	}
}

// restore puts back what save has copied.
func (c *Cluster) restore(dirs []string) {
	for _, dir := range dirs {
		if err := replaceDir(dir, dir+crashedSuffix); err != nil {
			c.T.Error(err)
		}
	}
}

// replaceDir replaces dir, which may be a mount point, with the directory saved.
func replaceDir(dir, saved string) error {
	err := os.RemoveAll(dir)
	if errors.Is(err, unix.EBUSY) {
		// An empty mount point remains.
		copyErr := CopyDir(saved, dir)
		removeErr := os.RemoveAll(saved)
		return errors.Join(copyErr, removeErr)
	}
	if err != nil {
		return err
	}
	return os.Rename(saved, dir)
}

// CopyDir copies a directory, and preserves hard links, holes and reserved space.
func CopyDir(from, to string) error {
	copies := map[uint64]string{} // by inode
	return filepath.Walk(from, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}

		target := to + path[len(from):]
		stat := info.Sys().(*syscall.Stat_t)
		switch {
		case info.IsDir():
			return os.MkdirAll(target, info.Mode())
		case copies[stat.Ino] != "":
			return os.Link(copies[stat.Ino], target)
		}
		copies[stat.Ino] = target
		return copyFile(path, target, stat)
	})
}

// copyFile copies the data of a file, and leaves out its holes.
func copyFile(from, to string, stat *syscall.Stat_t) error {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()

	dst, err := vfs.OS().Create(to)
	if err != nil {
		return err
	}
	defer dst.Close()

	if err := dst.Truncate(stat.Size); err != nil {
		return err
	}

	// SEEK_DATA may skip space that is reserved but unwritten, so that is reserved separately.
	fullyAllocated := stat.Size > 0 && stat.Blocks*statBlockBytes >= stat.Size
	if fullyAllocated {
		if err := dst.Preallocate(0, stat.Size); err != nil {
			return err
		}
	}

	var end int64
	for {
		start, err := src.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil // No more data follows.
		}
		if err != nil {
			return err
		}
		end, err = src.Seek(start, unix.SEEK_HOLE)
		if err != nil {
			return err
		}

		if _, err := io.Copy(io.NewOffsetWriter(dst, start), io.NewSectionReader(src, start, end-start)); err != nil {
			return err
		}
	}
}
