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

// Clients may write at any offset up to MaxFileBytes, on every replica. So chunks are as small as
// the host's file system demands: ext4 with blocks of 1 KiB, which small disks get, ends at 4 TiB,
// ext3 at 16 GiB.

const (
	// chunksFile holds the bits of an offset within a chunk, if they are not chunkBits.
	chunksFile = "chunks"
	// leastChunkBits is what fileKey has numbers for, and every host can hold.
	leastChunkBits = 31
)

// chunk is the size of a chunk in bytes.
func (o *objects) chunk() int64 { return 1 << o.bits }

// chooseChunks returns how large the chunks of a store are: as they were, unless the host cannot
// hold that and no object needs it yet.
func chooseChunks(dir, root string) (uint, error) {
	bits, err := readChunks(dir)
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
	return most, writeChunks(dir, most)
}

func readChunks(dir string) (uint, error) {
	b, err := os.ReadFile(filepath.Join(dir, chunksFile))
	if isNotExist(err) {
		return chunkBits, nil
	}
	if err != nil {
		return 0, fmt.Errorf("store: %w", err)
	}
	bits, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 8)
	if err != nil || bits < leastChunkBits || bits > chunkBits {
		return 0, fmt.Errorf("store: %s holds %q, not the size of chunks", filepath.Join(dir, chunksFile), b)
	}
	return uint(bits), nil
}

// writeChunks is durable: an object that lies in chunks of another size reads as something else.
func writeChunks(dir string, bits uint) error {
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

// hostBits returns how large a file may be on the host, in bits, bits at most.
func hostBits(dir string, bits uint) (uint, error) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		return 0, fmt.Errorf("store: ask for the largest file: %w", err)
	}
	for bits > leastChunkBits && limit.Cur < 1<<bits { // to try that out would end the process
		bits--
	}
	f, err := os.Create(filepath.Join(dir, "largest"))
	if err != nil {
		return 0, fmt.Errorf("store: try the largest file: %w", err)
	}
	for err = f.Truncate(1 << bits); errors.Is(err, unix.EFBIG) && bits > leastChunkBits; err = f.Truncate(1 << bits) {
		bits--
	}
	if err = errors.Join(err, f.Close(), os.Remove(f.Name())); err != nil {
		return 0, fmt.Errorf("store: try the largest file: %w", err)
	}
	return bits, nil
}

// errBeyond ends the search of anyBeyond.
var errBeyond = errors.New("found")

// anyBeyond reports whether an object has more than one chunk, or one that is larger than size.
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
		return false, fmt.Errorf("store: look at the size of objects: %w", err)
	}
	return false, nil
}
