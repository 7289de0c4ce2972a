// Package content maps the blocks of files to objects of a store, and keeps a checksum of each
// block. It holds no locks and starts no goroutines; package volume calls it for each log entry and
// each read. DESIGN.md explains the records, and why they survive crashes.
package content

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

const (
	// BlockBytes is the unit of checksums and of space.
	BlockBytes = 4096
	// ChunkBlocks is the number of blocks in one chunk record.
	ChunkBlocks = 64
	// MaxBlocks is the number of blocks in the largest file.
	MaxBlocks = 1 << 63 / BlockBytes
)

// Key prefixes in the metadata store. A key continues with a file or pack and a number, each a
// big-endian u64.
const (
	PrefixChunk     = 'b' // file, chunk -> chunk
	PrefixAllocated = 'g' // file, end block -> extent
	PrefixPatch     = 'h' // file, block -> patch

	// The other records differ between replicas.
	prefixPlaced  = 'q' // file, end block -> extent in a pack or a bundle
	prefixMissing = 'r' // file, end block -> extent
	prefixLive    = 's' // pack, end block -> extent
	prefixUnswept = 't' // pack, 0 -> index of the last change to the pack's live ranges
	prefixCount   = 'u' // object, one of the counts below -> number of blocks
	prefixFreed   = 'z' // object, end block -> Freed

	keyBytes = 17
)

// The numbers of blocks that are stored under prefixCount.
const (
	countMissing = 0 // those that the replica lacks; the object is 0
	countFilled  = 1 // those that a series of bundles has handed out
	countSwept   = 2 // those of a bundle whose space has returned to the host
)

// sumBytes is the size of an encoded checksum.
const sumBytes = 4

// packBit distinguishes the object of a pack from the home object of a file.
const packBit = 1 << 63

// IsPack reports whether an object is a pack or a bundle, and if so returns its number.
func IsPack(object uint64) (pack uint64, ok bool) { return object &^ packBit, object&packBit != 0 }

// ErrCorrupt is returned for a record that this program cannot have written.
var ErrCorrupt = errors.New("volume: metadata is corrupt")

func corrupt(what string, key []byte) error { return fmt.Errorf("%w: %s %x", ErrCorrupt, what, key) }

// File holds the fields of an inode that this package maintains.
type File struct {
	ID   uint64 // the inode number, which is also the number of the home object
	Size uint64
	// Blocks counts the blocks that hold data or are allocated. Unwritten counts those among them
	// that hold no data.
	Blocks, Unwritten uint64
	// Packed is set if a replica may keep some of the file's blocks in packs. Any file may have
	// blocks in bundles.
	Packed bool
}

// Dense reports whether every block of f holds data.
func (f *File) Dense() bool { return f.Unwritten == 0 && f.Blocks == BlocksTo(f.Size) }

// Simple reports whether f has no extents in packs and no allocated ranges, so that Remove takes
// the same time for any size, unless a Move has reordered its blocks.
func (f *File) Simple() bool { return !f.Packed && f.Unwritten == 0 }

// Range is the blocks [First, End) of a file.
type Range struct{ File, First, End uint64 }

// Blocks returns the number of blocks in r.
func (r Range) Blocks() uint64 { return r.End - r.First }

// Bytes returns the total size of ranges.
func Bytes(ranges []Range) (bytes uint64) {
	for _, r := range ranges {
		bytes += r.Blocks() * BlockBytes
	}
	return bytes
}

// appendBlock adds a block to a sorted list of ranges.
func appendBlock(all []Range, file, block uint64) []Range {
	if last := len(all) - 1; last >= 0 && all[last].File == file && all[last].End == block {
		all[last].End++
		return all
	}
	return append(all, Range{File: file, First: block, End: block + 1})
}

// BlocksTo returns the number of blocks in a file of the given size.
func BlocksTo(size uint64) uint64 { return (size + BlockBytes - 1) / BlockBytes }

// Key returns the key of a record.
func Key(prefix byte, id, n uint64) []byte { return putKey(new([keyBytes]byte), prefix, id, n) }

// putKey is like Key, but uses the caller's buffer.
func putKey(buf *[keyBytes]byte, prefix byte, id, n uint64) []byte {
	buf[0] = prefix
	binary.BigEndian.PutUint64(buf[1:], id)
	binary.BigEndian.PutUint64(buf[9:], n)
	return buf[:]
}

// splitKey is the inverse of Key.
func splitKey(key []byte) (id, n uint64, err error) {
	if len(key) != keyBytes {
		return 0, 0, corrupt("key", key)
	}
	return binary.BigEndian.Uint64(key[1:]), binary.BigEndian.Uint64(key[9:]), nil
}

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	zeros      [BlockBytes]byte
	zeroSum    = crc32.Checksum(zeros[:], castagnoli)
)

// sumAt returns the checksum of a block that holds data at the offset at, and zeros elsewhere.
func sumAt(at uint64, data []byte) uint32 {
	if len(data) == BlockBytes {
		return crc32.Checksum(data, castagnoli)
	}

	sum := crc32.Checksum(zeros[:at], castagnoli)
	sum = crc32.Update(sum, castagnoli, data)
	return crc32.Update(sum, castagnoli, zeros[at+uint64(len(data)):])
}
