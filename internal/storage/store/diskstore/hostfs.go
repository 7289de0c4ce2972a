package diskstore

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// hostFS is the file system that holds the objects.
type hostFS struct {
	// dir stays open, because syncfs reports the errors since its descriptor was opened.
	dir         *os.File
	device      uint64
	isExt4OrXFS bool
}

func openHostFS(path string) (hostFS, error) {
	var file unix.Stat_t
	var system unix.Statfs_t
	if err := errors.Join(unix.Stat(path, &file), unix.Statfs(path, &system)); err != nil {
		return hostFS{}, fmt.Errorf("store: examine %s: %w", path, err)
	}

	dir, err := os.Open(path)
	if err != nil {
		return hostFS{}, fmt.Errorf("store: %w", err)
	}
	isExt4OrXFS := system.Type == unix.EXT4_SUPER_MAGIC || system.Type == unix.XFS_SUPER_MAGIC
	return hostFS{dir: dir, device: file.Dev, isExt4OrXFS: isExt4OrXFS}, nil
}

func (h hostFS) sync() error {
	return vfs.IgnoringEINTR(func() error { return unix.Syncfs(int(h.dir.Fd())) })
}

// completedWrites returns how many writes the block device has completed for anyone. It returns 0
// if there is no single device, as with Btrfs and ZFS.
func (h hostFS) completedWrites() uint64 {
	const writesField = 4
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(h.device), unix.Minor(h.device)))
	fields := strings.Fields(string(text))
	if err != nil || len(fields) <= writesField {
		return 0
	}

	writes, _ := strconv.ParseUint(fields[writesField], 10, 64) // 0 if it is malformed
	return writes
}
