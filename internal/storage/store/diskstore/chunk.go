package diskstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// Clients may write at any offset up to MaxFileBytes, and every replica must accept the write.
// Chunks must therefore fit the file size limit of the host file system: 4 TiB on ext4 with 1 KiB
// blocks (used for small disks), and 16 GiB on ext3.

const (
	// chunksFile holds log2 of the chunk size, if that differs from chunkBits.
	chunksFile = "chunks"
	// minChunkBits gives the smallest chunk size for which fileKey can number all chunks. Every
	// host supports it.
	minChunkBits = 31
)

// chunkSize returns the chunk size in bytes.
func (o *objects) chunkSize() int64 { return 1 << o.offsetBits }

// locate returns the host file that holds an offset of an object, and the offset within that file.
func (o *objects) locate(id uint64, off int64) (key fileKey, fileOff int64) {
	return fileKey{id: id, chunk: uint32(off >> o.offsetBits)}, off & (o.chunkSize() - 1)
}

// chooseChunkBits returns log2 of a store's chunk size. The size is fitted to the host while the
// store is empty, and recorded, because an object read with another chunk size returns wrong data.
// dir is the store's directory, and root the directory of its objects.
func chooseChunkBits(dir, root string) (uint, error) {
	bits, err := readChunkBits(dir)
	if err != nil {
		return 0, err
	}
	usedShards, err := vfs.OS().List(root)
	if err != nil {
		return bits, err
	}
	if len(usedShards) > 0 {
		return bits, nil
	}

	fitted, err := hostBits(dir, bits)
	if err != nil {
		return bits, err
	}
	if fitted == bits {
		return bits, nil
	}
	err = vfs.WriteFile(vfs.OS(), filepath.Join(dir, chunksFile), fmt.Appendln(nil, fitted))
	return fitted, err
}

// readChunkBits returns log2 of the recorded chunk size, or the default if none is recorded.
func readChunkBits(dir string) (uint, error) {
	path := filepath.Join(dir, chunksFile)
	text, err := os.ReadFile(path)
	if isNotExist(err) {
		return chunkBits, nil
	}
	if err != nil {
		return 0, fmt.Errorf("store: %w", err)
	}

	bits, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 8)
	if err != nil || bits < minChunkBits || bits > chunkBits {
		return 0, fmt.Errorf("store: %s contains %q, which is not a valid chunk size", path, text)
	}
	return uint(bits), nil
}

// hostBits returns log2 of the host's maximum file size, capped at bits. It finds the size by
// extending a temporary sparse file in dir.
func hostBits(dir string, bits uint) (uint, error) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		return 0, fmt.Errorf("store: get the file size limit: %w", err)
	}

	// Probing beyond the limit would raise SIGXFSZ.
	for bits > minChunkBits && limit.Cur < 1<<bits {
		bits--
	}

	probe, err := os.Create(filepath.Join(dir, "largest"))
	if err != nil {
		return 0, fmt.Errorf("store: probe the maximum file size: %w", err)
	}
	err = probe.Truncate(1 << bits)
	for errors.Is(err, unix.EFBIG) && bits > minChunkBits {
		bits--
		err = probe.Truncate(1 << bits)
	}

	err = errors.Join(err, probe.Close(), os.Remove(probe.Name()))
	if err != nil {
		return 0, fmt.Errorf("store: probe the maximum file size: %w", err)
	}
	return bits, nil
}
