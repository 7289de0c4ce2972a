package diskstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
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

// chooseChunkBits returns log2 of a store's chunk size. It keeps the previous size, unless the host
// cannot hold files that large and no object depends on that size yet.
func chooseChunkBits(dir, root string) (uint, error) {
	bits, err := readChunkBits(dir)
	if err != nil {
		return 0, err
	}
	most, err := hostBits(dir, bits)
	if err != nil || most == bits {
		return bits, err
	}
	if large, err := anyBeyond(root, 1<<most); err != nil || large {
		return bits, err
	}
	return most, writeChunkBits(dir, most)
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

// writeChunkBits records the chunk size durably, because an object read with the wrong chunk size
// returns wrong data.
func writeChunkBits(dir string, bits uint) error {
	name := filepath.Join(dir, chunksFile)
	f, err := os.Create(name + ".new")
	if err == nil {
		_, err = fmt.Fprintln(f, bits)
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if err == nil {
		err = os.Rename(name+".new", name)
	}
	if err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return syncDir(dir)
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
	if err = errors.Join(err, f.Close(), os.Remove(f.Name())); err != nil {
		return 0, fmt.Errorf("store: probe the maximum file size: %w", err)
	}
	return bits, nil
}

// errBeyond stops the walk in anyBeyond.
var errBeyond = errors.New("found")

// anyBeyond reports whether any object has more than one chunk, or a chunk larger than size.
func anyBeyond(root string, size int64) (bool, error) {
	err := filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if e.IsDir() {
			if strings.HasSuffix(path, chunkSuffix) {
				return errBeyond
			}
			return nil
		}
		info, err := e.Info()
		if err == nil && info.Size() > size {
			err = errBeyond
		}
		return err
	})
	if errors.Is(err, errBeyond) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("store: check object sizes: %w", err)
	}
	return false, nil
}
