package diskstore

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"math/bits"
	"slices"
	"sync/atomic"

	"holdfast/internal/storage/store"
)

// stagedTable holds the latest batches before they are written to Pebble. Most requests change the
// same few keys, such as the applied index, a session slot or a directory. Only the last version of
// each reaches Pebble, which would otherwise have to store the old ones and search past them.
//
// Its keys are in a hash table for lookups, and in a skip list for scans. One writer at a time adds
// to both, and nothing is removed. Readers take no lock: they ignore the versions of batches that
// were incomplete when they began.
type stagedTable struct {
	buckets [spillKeys]atomic.Pointer[stagedKey]
	head    stagedKey
	batches atomic.Uint64 // the number of complete batches

	// Only the writer uses the remaining fields.
	keys          int
	bytes         int // see stagedSize
	spareKeys     []stagedKey
	spareVersions []stagedVersion
}

// stagedLevels suits some thousands of keys, since each level has a quarter of those beneath it.
const stagedLevels = 6

// stagedSeed keeps clients from choosing keys that unbalance a table.
var stagedSeed = maphash.MakeSeed()

type stagedKey struct {
	prefix       keyPrefix
	next         [stagedLevels]atomic.Pointer[stagedKey]
	key          []byte
	newest       atomic.Pointer[stagedVersion]
	nextInBucket *stagedKey
}

// keyPrefix is the start of a key, padded with zeros. It decides most comparisons without the miss
// in the CPU's cache that reading the key would cost.
type keyPrefix struct{ high, middle, low uint64 }

func prefixOf(key []byte) keyPrefix {
	var padded [24]byte
	copy(padded[:], key)
	return keyPrefix{
		high:   binary.BigEndian.Uint64(padded[:]),
		middle: binary.BigEndian.Uint64(padded[8:]),
		low:    binary.BigEndian.Uint64(padded[16:]),
	}
}

// keyLess reports whether the key a sorts before b, given their prefixes.
func keyLess(prefixA, prefixB *keyPrefix, a, b []byte) bool {
	switch {
	case prefixA.high != prefixB.high:
		return prefixA.high < prefixB.high
	case prefixA.middle != prefixB.middle:
		return prefixA.middle < prefixB.middle
	case prefixA.low != prefixB.low:
		return prefixA.low < prefixB.low
	default:
		return string(a) < string(b)
	}
}

type stagedVersion struct {
	batch uint64
	kind  store.OpKind // OpSet or OpDelete
	value []byte
	older *stagedVersion
}

// asOf returns the key's version after the given number of batches, or nil if it had none.
func (k *stagedKey) asOf(batches uint64) *stagedVersion {
	version := k.newest.Load()
	for version != nil && version.batch > batches {
		version = version.older
	}
	return version
}

// seek returns the first key that is not less than key, or nil. If path is not nil, it receives the
// predecessor at each level.
func (t *stagedTable) seek(key []byte, path *[stagedLevels]*stagedKey) *stagedKey {
	prefix := prefixOf(key)
	before := &t.head
	var after *stagedKey
	for level := stagedLevels - 1; level >= 0; level-- {
		next := before.next[level].Load()
		for next != nil && next != after && keyLess(&next.prefix, &prefix, next.key, key) {
			before = next
			next = before.next[level].Load()
		}

		after = next
		if path != nil {
			path[level] = before
		}
	}
	return after
}

// find returns the entry of a key or nil, and the key's hash.
func (t *stagedTable) find(key []byte) (found *stagedKey, hash uint64) {
	hash = maphash.Bytes(stagedSeed, key)
	found = t.buckets[hash%spillKeys].Load()
	for found != nil && !bytes.Equal(found.key, key) {
		found = found.nextInBucket
	}
	return found, hash
}

// get returns the current version of a key, or nil. A nil table is empty.
func (t *stagedTable) get(key []byte) *stagedVersion {
	if t == nil {
		return nil
	}

	found, _ := t.find(key)
	if found == nil {
		return nil
	}
	return found.asOf(t.batches.Load())
}

// add adds a copy of a batch that deletes no range.
func (t *stagedTable) add(ops []store.Op) {
	batch := t.batches.Load() + 1
	copies := make(arena, 0, payloadSize(ops))
	for i := range ops {
		op := &ops[i]
		version := takeSpare(&t.spareVersions)
		version.batch = batch
		version.kind = op.Kind
		version.value = copies.clone(op.Value)

		entry := t.findOrInsert(op.Key, &copies)
		version.older = entry.newest.Load()
		entry.newest.Store(version)
	}

	t.bytes += stagedSize(ops)
	t.batches.Store(batch)
}

// findOrInsert returns the entry of a key. A new one has no version, and has its key in copies.
func (t *stagedTable) findOrInsert(key []byte, copies *arena) *stagedKey {
	found, hash := t.find(key)
	if found != nil {
		return found
	}

	added := takeSpare(&t.spareKeys)
	added.key = copies.clone(key)
	added.prefix = prefixOf(key)
	t.keys++

	bucket := &t.buckets[hash%spillKeys]
	added.nextInBucket = bucket.Load()
	bucket.Store(added)

	// The lowest level comes first, so that a reader can descend from wherever it meets the key.
	var path [stagedLevels]*stagedKey
	t.seek(key, &path)
	levels := min(1+bits.LeadingZeros64(hash)/2, stagedLevels)
	for level := range levels {
		link := &path[level].next[level]
		added.next[level].Store(link.Load())
		link.Store(added)
	}
	return added
}

// newestOps returns the last change of each key, in order. The table must no longer be added to.
func (t *stagedTable) newestOps() []store.Op {
	ops := make([]store.Op, 0, t.keys)
	for entry := t.head.next[0].Load(); entry != nil; entry = entry.next[0].Load() {
		version := entry.newest.Load()
		ops = append(ops, store.Op{Kind: version.kind, Key: entry.key, Value: version.value})
	}
	return ops
}

// stagedCursor is a position in one state of a stagedTable.
type stagedCursor struct {
	at      *stagedKey // nil at the end
	batches uint64
}

// cursor returns a cursor at the first key from lo. A nil table is empty.
func (t *stagedTable) cursor(lo []byte) stagedCursor {
	if t == nil {
		return stagedCursor{}
	}

	// The count is read first, so that seek finds all keys of those batches.
	batches := t.batches.Load()
	return stagedCursor{at: t.seek(lo, nil /* path */), batches: batches}
}

// take passes over key if the cursor is there, and returns its version. Otherwise, or if the key is
// newer than the cursor, it returns nil.
func (c *stagedCursor) take(key []byte) *stagedVersion {
	entry := c.at
	if entry == nil || !bytes.Equal(entry.key, key) {
		return nil
	}
	c.at = entry.next[0].Load()
	return entry.asOf(c.batches)
}

// takeSpare returns a zero value from spare, which it refills with many at once.
func takeSpare[T any](spare *[]T) *T {
	if len(*spare) == 0 {
		*spare = make([]T, 64)
	}
	taken := &(*spare)[0]
	*spare = (*spare)[1:]
	return taken
}

// payloadSize returns the bytes in the keys and values of ops.
func payloadSize(ops []store.Op) (size int) {
	for i := range ops {
		size += len(ops[i].Key) + len(ops[i].Value)
	}
	return size
}

// stagedSize estimates the memory that ops take in a stagedTable.
func stagedSize(ops []store.Op) int {
	const overhead = 128
	return payloadSize(ops) + len(ops)*overhead
}

// arena lets copies share an allocation.
type arena []byte

// clone returns a copy of b without spare capacity, or nil if b is empty.
func (a *arena) clone(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	*a = append(*a, b...)
	return slices.Clip((*a)[len(*a)-len(b):])
}
