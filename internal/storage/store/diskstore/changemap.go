package diskstore

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// A change map is a file that says which regions of a store's objects may have changed since it was
// created, like the write-intent bitmap of a RAID. It lets a Duplicate continue the work of an
// earlier one without reading what that has copied. Times of modification would not do: the clock
// can step, and fdatasync does not save them.
//
// The store has one map, and its duplicate another with the same ID. Bits are only ever set, so a
// write that a crash has torn loses none that was durable. Regions share bits, which bounds the
// size, and at worst has a region copied again needlessly. The file has the bitmap inverted, so
// that a part which a repair of the file system has zeroed counts as changed.
//
// A release that does not know the maps would change objects without setting bits, so none may be
// kept while one can still run (Duplicate.StartsOver). Both files are in the trash.
const (
	changesFile  = "changes"  // the map of a store
	progressFile = "progress" // the map of a duplicate

	// The file starts with the ID and the position, which takes two numbers. Each is a u64.
	mapHeaderBytes = 3 * 8
	bitmapBytes    = 1 << 20

	mapRegionBytes = 4 << 20
	// A change of more than maxSpanBytes counts as one of the whole object, which has one bit.
	maxSpanBytes = 256 * mapRegionBytes
	allRegions   = math.MaxUint64
)

// objectSpan is the part of an object that a change affects.
type objectSpan struct {
	id          uint64
	off, length int64
}

func wholeObject(id uint64) objectSpan { return objectSpan{id: id, length: math.MaxInt64} }

// position is how far the pass of a Duplicate has come, in the order of ListObjects.
type position struct {
	rank uint64 // of the object
	off  int64
}

var endOfPass = position{rank: math.MaxUint64, off: math.MaxInt64}

func positionAt(id uint64, off int64) position {
	const shardBits = 8 // the last of the ID, which are sorted first
	return position{rank: bits.RotateLeft64(id, -shardBits), off: off}
}

func (p position) before(other position) bool {
	return p.rank < other.rank || (p.rank == other.rank && p.off < other.off)
}

// changes is the content of a change map.
type changes struct {
	id uint64 // 0 matches no map
	// copied is the position before which all objects were once durable on a duplicate.
	copied position
	bitmap []byte
}

func noChanges(id uint64) changes { return changes{id: id, bitmap: make([]byte, bitmapBytes)} }

// readChanges reads a change map. One that is missing or incomplete has the ID 0.
func readChanges(path string) (changes, error) {
	data, err := vfs.Await(func() ([]byte, error) { return os.ReadFile(path) })
	if isNotExist(err) {
		err = nil
	}
	if err != nil || len(data) != mapHeaderBytes+bitmapBytes {
		return changes{}, err
	}

	number := func(i int) uint64 { return binary.BigEndian.Uint64(data[8*i:]) }
	copied := position{rank: number(1), off: int64(number(2))}
	return changes{id: number(0), copied: copied, bitmap: inverted(data[mapHeaderBytes:])}, nil
}

// inverted converts a bitmap, or a part of it, to or from its form in the file.
func inverted(bitmap []byte) []byte {
	result := make([]byte, len(bitmap))
	for i, set := range bitmap {
		result[i] = ^set
	}
	return result
}

func (c *changes) header() []byte {
	header := binary.BigEndian.AppendUint64(nil, c.id)
	header = binary.BigEndian.AppendUint64(header, c.copied.rank)
	return binary.BigEndian.AppendUint64(header, uint64(c.copied.off))
}

// bitOf returns the place of a region's bit in the bitmap. It is part of the format.
func bitOf(id, region uint64) (index int, mask byte) {
	// This is the finalizer of SplitMix64.
	mix := func(x uint64) uint64 {
		x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>27) * 0x94d049bb133111eb
		return x ^ x>>31
	}
	bit := mix(mix(id)+region) % (8 * bitmapBytes)
	return int(bit / 8), 1 << (bit % 8)
}

func (c *changes) has(id, region uint64) bool {
	index, mask := bitOf(id, region)
	return c.bitmap[index]&mask != 0
}

// mayReuse reports whether a duplicate may have any current data of an object.
func (c *changes) mayReuse(id uint64) bool {
	return positionAt(id, 0).before(c.copied) && !c.has(id, allRegions)
}

// isCurrent reports whether a duplicate has the region at off of an object that it may reuse.
func (c *changes) isCurrent(id uint64, off int64) bool {
	region := off / mapRegionBytes
	wasCopied := !c.copied.before(positionAt(id, (region+1)*mapRegionBytes))
	return wasCopied && !c.has(id, uint64(region))
}

// changeMap is an open change map. It is safe for concurrent use.
type changeMap struct {
	file   *os.File
	syncMu sync.Mutex // held by sync, so that no call returns before an earlier one

	mu sync.Mutex
	changes
	unsynced bool
	err      error // the first of the file, which may lack bits from then on
}

// openChangeMap opens the map at path. It returns nil if there is none.
func openChangeMap(path string) (*changeMap, error) {
	content, err := readChanges(path)
	if err != nil || content.id == 0 {
		return nil, err
	}
	file, err := vfs.Await(func() (*os.File, error) { return os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0) })
	if err != nil {
		return nil, err
	}

	// Bits may be only in the page cache. After a failed sync, even the next one would skip them.
	opened := &changeMap{file: file, changes: content}
	opened.writeAllLocked()
	return opened, nil
}

// createChangeMap durably replaces the map at path by an empty one with a new ID. The whole file is
// written, so that setting a bit needs no space.
func createChangeMap(path string) (*changeMap, error) {
	if err := removeChangeMap(path); err != nil {
		return nil, err
	}
	file, err := vfs.Await(func() (*os.File, error) {
		return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	})
	if err != nil {
		return nil, err
	}

	var id [8]byte
	_, _ = rand.Read(id[:]) // it never fails
	created := &changeMap{file: file, changes: noChanges(binary.BigEndian.Uint64(id[:]) | 1)}
	created.writeAllLocked()
	if err := errors.Join(created.sync(), syncDir(filepath.Dir(path))); err != nil {
		return nil, errors.Join(err, file.Close(), os.Remove(path))
	}
	return created, nil
}

// removeChangeMap durably removes the map at path, if there is one.
func removeChangeMap(path string) error {
	if err := os.Remove(path); err != nil && !isNotExist(err) {
		return err
	}

	// An earlier call may have removed the file, and failed here.
	if err := syncDir(filepath.Dir(path)); err != nil && !isNotExist(err) {
		return err
	}
	return nil
}

func (m *changeMap) writeLocked(data []byte, off int) {
	if m.err != nil {
		return
	}
	m.unsynced = true
	if _, err := m.file.WriteAt(data, int64(off)); err != nil {
		m.err = fmt.Errorf("store: record a change: %w", err)
	}
}

func (m *changeMap) writeAllLocked() { m.writeLocked(slices.Concat(m.header(), inverted(m.bitmap)), 0) }

// mark sets the bits of a span. They are durable after the next sync.
func (m *changeMap) mark(span objectSpan) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if span.length > maxSpanBytes {
		m.setLocked(span.id, allRegions)
		return m.err
	}
	end := uint64(span.off) + uint64(span.length)
	for region := uint64(span.off) / mapRegionBytes; region*mapRegionBytes < end; region++ {
		m.setLocked(span.id, region)
	}
	return m.err
}

func (m *changeMap) setLocked(id, region uint64) {
	if index, mask := bitOf(id, region); m.bitmap[index]&mask == 0 {
		m.bitmap[index] |= mask
		m.writeLocked(inverted(m.bitmap[index:index+1]), mapHeaderBytes+index)
	}
}

// advance records that the objects before a position are durable on the duplicate.
func (m *changeMap) advance(to position) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.copied.before(to) {
		m.copied = to
		m.writeLocked(m.header(), 0)
	}
	return m.err
}

// absorb durably adds the changes of a store to the map of its duplicate, and returns a copy of the
// result. If the IDs differ, nothing is known of what the duplicate holds, so none of it counts as
// copied.
func (m *changeMap) absorb(store changes) (changes, error) {
	m.mu.Lock()
	if store.id == 0 || store.id != m.id {
		m.changes = noChanges(store.id)
	}
	for i, set := range store.bitmap {
		m.bitmap[i] |= set
	}
	m.writeAllLocked()
	result := m.changes
	result.bitmap = slices.Clone(m.bitmap)
	m.mu.Unlock()

	return result, m.sync()
}

// sync makes the map durable.
func (m *changeMap) sync() error {
	m.syncMu.Lock()
	defer m.syncMu.Unlock()

	m.mu.Lock()
	unsynced := m.unsynced
	m.unsynced = false
	m.mu.Unlock()

	var err error
	if unsynced {
		err = m.file.Sync()
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil {
		m.err = err
	}
	return m.err
}
