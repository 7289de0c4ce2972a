package diskstore

import (
	"bytes"
	"hash/maphash"
	"math"
	"sync"
	"sync/atomic"

	"holdfast/internal/storage/store"
)

// recordCache holds the results of lookups in Pebble, including those that found nothing. Stores
// share it, each through its own storeRecords. Only lookups add to it, and writes update what is
// there.
type recordCache struct {
	shards  [recordShards]recordShard
	lastTag atomic.Uint64
}

const recordShards = 64

// recordShard evicts as S3-FIFO does. A new record is on trial, and is dropped soon unless it is
// read again, so a pass over many records leaves the hot ones alone.
type recordShard struct {
	maxBytes int

	mu          sync.Mutex
	records     map[uint64]record // by the hash of the key; of two with the same hash, the later stays
	trial, main []uint64          // queues of hashes, oldest first; each record is in one of them
	bytes       int
	trials      uint // the number that have ended
}

// record is the state of a key in Pebble. The garbage collector sees one object without pointers.
type record struct {
	data     []byte // the key and then the value; never changed, since readers keep the value
	tag      uint64 // see storeRecords.kindTags
	keyBytes uint32
	exists   bool
	reused   bool // since it entered its queue
}

func newRecord(tag uint64, key, value []byte, exists bool) record {
	data := make([]byte, 0, len(key)+len(value))
	data = append(data, key...)
	data = append(data, value...)
	return record{data: data, tag: tag, keyBytes: uint32(len(key)), exists: exists}
}

func (r record) key() []byte { return r.data[:r.keyBytes] }

// result returns what Get returns for the record.
func (r record) result() ([]byte, error) {
	if !r.exists {
		return nil, store.ErrNotFound
	}
	if len(r.data) == int(r.keyBytes) {
		return nil, nil
	}
	return r.data[r.keyBytes:], nil
}

// size estimates the memory that r takes, with what the allocator adds by rounding up.
func (r record) size() int {
	const overhead = 112
	return overhead + len(r.data) + len(r.data)/8
}

func (c *recordCache) init(maxBytes int64) {
	for i := range c.shards {
		c.shards[i].maxBytes = int(maxBytes / recordShards)
		c.shards[i].records = map[uint64]record{}
	}
}

// size returns the memory that the records take.
func (c *recordCache) size() (total int64) {
	for i := range c.shards {
		shard := &c.shards[i]
		shard.mu.Lock()
		total += int64(shard.bytes)
		shard.mu.Unlock()
	}
	return total
}

// putLocked adds or replaces a record, and evicts others to make room for it.
func (s *recordShard) putLocked(hash uint64, added record) {
	if added.size() > s.maxBytes/4 {
		// It would displace too many others. The zero record matches no key.
		added = record{}
	}

	if old, ok := s.records[hash]; ok {
		s.bytes -= old.size()
		added.reused = old.reused
	} else {
		s.trial = append(s.trial, hash)
	}
	s.records[hash] = added
	s.bytes += added.size()

	for s.bytes > s.maxBytes {
		s.reviewOldestLocked()
	}
}

// reviewOldestLocked evicts the oldest record of a queue, or moves it to the end of the main queue.
func (s *recordShard) reviewOldestLocked() {
	// A few records pass their trial without being read. Otherwise a new working set that is larger
	// than the trial queue could never replace an old one.
	const mainPerTrial, passOneIn = 3, 16
	queue := &s.main
	passes := false
	if len(s.trial)*mainPerTrial > len(s.main) {
		queue = &s.trial
		s.trials++
		passes = s.trials%passOneIn == 0
	}

	hash := (*queue)[0]
	*queue = (*queue)[1:]
	oldest := s.records[hash]
	if !oldest.reused && !passes {
		delete(s.records, hash)
		s.bytes -= oldest.size()
		return
	}

	oldest.reused = false
	s.records[hash] = oldest
	s.main = append(s.main, hash)
}

// storeRecords is one store's part of a recordCache.
type storeRecords struct {
	cache *recordCache
	seed  maphash.Seed
	// A hash table cannot find the keys of a deleted range. A record is therefore valid only if it
	// has the higher of the tags of its kind and its group, and the deletion raises one of those.
	// No two stores use the same tag.
	kindTags  [math.MaxUint8 + 1]atomic.Uint64
	groupTags [groupSlots]atomic.Uint64 // by hash
}

const (
	// groupBytes is the length of the prefix that the keys of a group share: a kind and a file.
	groupBytes = 1 + 8
	groupSlots = 1024
)

// kindOf returns the first byte of a key, by which the store's users tell their records apart.
func kindOf(key []byte) int {
	if len(key) == 0 {
		return 0
	}
	return int(key[0])
}

// lastKindBefore returns the highest kind that a key below hi can have.
func lastKindBefore(hi []byte) int {
	if len(hi) == 1 {
		return max(kindOf(hi)-1, 0)
	}
	return kindOf(hi)
}

func (r *storeRecords) init(cache *recordCache) {
	r.cache = cache
	r.seed = maphash.MakeSeed()
	r.invalidate(0, math.MaxUint8)
}

// invalidate forgets the records of the kinds from first to last.
func (r *storeRecords) invalidate(first, last int) {
	tag := r.cache.lastTag.Add(1)
	for kind := first; kind <= last; kind++ {
		r.kindTags[kind].Store(tag)
	}
}

// invalidateRange forgets at least the records in [lo, hi).
func (r *storeRecords) invalidateRange(lo, hi []byte) {
	if len(lo) >= groupBytes && bytes.HasPrefix(hi, lo[:groupBytes]) {
		r.groupTag(lo).Store(r.cache.lastTag.Add(1))
		return
	}
	r.invalidate(kindOf(lo), lastKindBefore(hi))
}

func (r *storeRecords) groupTag(key []byte) *atomic.Uint64 {
	// Files have consecutive numbers, which this spreads evenly.
	var hash uint
	for _, b := range key[:min(len(key), groupBytes)] {
		hash = hash*257 + uint(b)
	}
	return &r.groupTags[hash%groupSlots]
}

// tag returns the tag that a valid record of key has.
func (r *storeRecords) tag(key []byte) uint64 {
	return max(r.kindTags[kindOf(key)].Load(), r.groupTag(key).Load())
}

func (r *storeRecords) locate(key []byte) (shard *recordShard, hash uint64) {
	hash = maphash.Bytes(r.seed, key)
	return &r.cache.shards[hash%recordShards], hash
}

// get returns the record of a key, if it is cached.
func (r *storeRecords) get(key []byte) (record, bool) {
	shard, hash := r.locate(key)
	shard.mu.Lock()
	defer shard.mu.Unlock()

	found := shard.records[hash]
	if found.tag != r.tag(key) || !bytes.Equal(found.key(), key) {
		return record{}, false
	}
	if !found.reused {
		found.reused = true
		shard.records[hash] = found
	}
	return found, true
}

// learn adds a record that was read from Pebble, if isCurrent reports that no write has begun
// since. A write that begins after that call finds the record and updates it.
func (r *storeRecords) learn(read record, isCurrent func() bool) {
	shard, hash := r.locate(read.key())
	shard.mu.Lock()
	defer shard.mu.Unlock()

	if isCurrent() {
		shard.putLocked(hash, read)
	}
}

// committed applies changes that Pebble has accepted to the records that are cached.
func (r *storeRecords) committed(ops []store.Op) {
	for _, op := range ops {
		if op.Kind == store.OpDeleteRange {
			r.invalidateRange(op.Key, op.Value)
			continue
		}

		shard, hash := r.locate(op.Key)
		shard.mu.Lock()
		if _, ok := shard.records[hash]; ok {
			shard.putLocked(hash, newRecord(r.tag(op.Key), op.Key, op.Value, op.Kind == store.OpSet))
		}
		shard.mu.Unlock()
	}
}
