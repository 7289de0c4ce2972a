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

// chunk returns the chunk size in bytes.
func (o *objects) chunk() int64 { return 1 << o.bits }

// chooseChunkBits returns log2 of a store's chunk size. The size is fitted to the host while the
// store is empty, and recorded, because an object read with another chunk size returns wrong data.
func chooseChunkBits(dir, root string) (uint, error) {
	bits, err := readChunkBits(dir)
	if err != nil {
		return 0, err
	}
	if shards, err := vfs.OS().List(root); err != nil || len(shards) > 0 {
		return bits, err
	}
	most, err := hostBits(dir, bits)
	if err != nil || most == bits {
		return bits, err
	}
	return most, vfs.WriteFile(vfs.OS(), filepath.Join(dir, chunksFile), fmt.Appendln(nil, most))
}

func readChunkBits(dir string) (uint, error) {
	b, err := os.ReadFile(filepath.Join(dir, chunksFile))
	if isNotExist(err) {
		return chunkBits, nil
	}
	if err != nil {
		return 0, fmt.Errorf("store: %w", err)
	}
	bits, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 8)
	if err != nil || bits < minChunkBits || bits > chunkBits {
		return 0, fmt.Errorf("store: %s contains %q, which is not a valid chunk size", filepath.Join(dir, chunksFile), b)
	}
	return uint(bits), nil
}

// hostBits returns log2 of the host's maximum file size, capped at bits.
func hostBits(dir string, bits uint) (uint, error) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		return 0, fmt.Errorf("store: get the file size limit: %w", err)
	}
	for bits > minChunkBits && limit.Cur < 1<<bits { // probing beyond the limit would kill the process
		bits--
	}
	f, err := os.Create(filepath.Join(dir, "largest"))
	if err != nil {
		return 0, fmt.Errorf("store: probe the maximum file size: %w", err)
	}
	for err = f.Truncate(1 << bits); errors.Is(err, unix.EFBIG) && bits > minChunkBits; err = f.Truncate(1 << bits) {
		bits--
	}
	err = errors.Join(err, f.Close(), os.Remove(f.Name()))
	if err != nil {
		return 0, fmt.Errorf("store: probe the maximum file size: %w", err)
	}
	return bits, nil
}
