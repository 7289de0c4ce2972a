package nodetest

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// Disk is the space by which a node admits writes, whatever the real disk has. It fills up with
// their files, but refuses no write; see Options.Tmpfs. It is huge until it is resized.
type Disk struct {
	mu            sync.Mutex
	size          uint64
	after, shrunk uint64
}

// Resize sets the size, in bytes.
func (d *Disk) Resize(size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.size = size
}

// ResizeWhen changes the size once more than used bytes are in use, as if another program took the
// space at that moment.
func (d *Disk) ResizeWhen(used, size uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.after = used
	d.shrunk = size
}

// Space implements node.Tuning.Space.
func (d *Disk) Space(data string) (free, total uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.size == 0 {
		return 1 << 40, 1 << 40, nil
	}
	used := Usage(filepath.Join(data, datadir.Volumes)) + Usage(filepath.Join(data, datadir.Trash))
	if d.after > 0 && used > d.after {
		d.size = d.shrunk
		d.after = 0
	}
	return d.size - min(d.size, used), d.size, nil
}

// Usage returns the total size of the files in a directory, in bytes.
func Usage(dir string) (n uint64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil // the file was removed in the meantime
		}
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			n += uint64(info.Sys().(*syscall.Stat_t).Blocks) * 512
		}
		return nil
	})
	return n
}

// lightBallast creates a ballast that takes neither space nor inodes. Disk would not count them,
// and reserving them is a quarter of a test's work.
type lightBallast struct{ vfs.FS }

func (b lightBallast) Create(name string) (vfs.File, error) {
	if dir := filepath.Dir(name); filepath.Base(filepath.Dir(dir)) == "ballast" {
		name = filepath.Join(dir, "all")
	}
	f, err := b.FS.Create(name)
	return unreserved{f}, err
}

type unreserved struct{ vfs.File }

func (unreserved) Preallocate(_, _ int64) error { return nil }

// makeDir creates the cluster's directory. In virtual time, each sync stops the whole cluster and
// proves nothing, so the directory is in memory if there is room and TMPDIR is not set.
func (c *Cluster) makeDir() {
	const memory, room = "/dev/shm", 2 << 30
	parent := os.Getenv("TMPDIR")
	var space unix.Statfs_t
	if parent == "" && wait.Virtual() && unix.Statfs(memory, &space) == nil && space.Bavail*uint64(space.Bsize) >= room && unix.Access(memory, unix.W_OK) == nil {
		parent = memory
	}
	dir, err := os.MkdirTemp(parent, "holdfast-test-")
	c.Must(err)
	c.Dir = dir
	c.T.Cleanup(func() {
		for _, n := range c.all {
			if c.Options.Tmpfs != "" {
				c.Must(unix.Unmount(n.Dir, unix.MNT_DETACH))
			}
		}
		c.Must(os.RemoveAll(dir))
	})
}

// crashedSuffix names the copy of a directory as it was at a crash.
const crashedSuffix = ".crashed"

// save copies directories while all other goroutines are waiting.
func (c *Cluster) save(dirs []string) {
	c.exiting.Lock()
	defer c.exiting.Unlock()
	synctest.Wait()
	for _, dir := range dirs {
		if err := CopyDir(dir, dir+crashedSuffix); err != nil {
			c.T.Error(err)
		}
	}
}

// restore puts back what save has copied.
func (c *Cluster) restore(dirs []string) {
	for _, dir := range dirs {
		err := os.RemoveAll(dir)
		if err == nil {
			err = os.Rename(dir+crashedSuffix, dir)
		} else if errors.Is(err, unix.EBUSY) { // an empty mount point remains
			err = errors.Join(CopyDir(dir+crashedSuffix, dir), os.RemoveAll(dir+crashedSuffix))
		}
		if err != nil {
			c.T.Error(err)
		}
	}
}

// CopyDir copies a directory, and preserves hard links, holes and reserved space.
func CopyDir(from, to string) error {
	copies := map[uint64]string{} // by inode
	return filepath.Walk(from, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		target, stat := to+path[len(from):], info.Sys().(*syscall.Stat_t)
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
	if err = dst.Truncate(stat.Size); err == nil && stat.Size > 0 && stat.Blocks*512 >= stat.Size {
		err = dst.Preallocate(0, stat.Size)
	}
	for start, end := int64(0), int64(0); err == nil; {
		if start, err = src.Seek(end, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return nil
		} else if err == nil {
			end, err = src.Seek(start, unix.SEEK_HOLE)
		}
		if err == nil {
			_, err = io.Copy(io.NewOffsetWriter(dst, start), io.NewSectionReader(src, start, end-start))
		}
	}
	return err
}
