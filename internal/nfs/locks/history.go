package locks

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

const (
	// historyBuckets is a prime, so that files whose inode numbers have a regular stride spread
	// evenly.
	historyBuckets = 2039
	// periodsPerAge is the number of periods into which the history divides Limits.OldAge.
	periodsPerAge = 3
)

// history is the replicated record of the files that were locked, unlocked or recalled within
// Limits.OldAge. Such a file is not old, although its ctime may be.
//
// The history never misses a file, and its size is fixed however many files are locked. In return
// it may include other files, which only costs them their delegations. For each bucket of inode
// numbers and each period, it keeps the lowest and the highest number that was recorded. A stream
// of new files that are locked, such as a web application's sessions, thus never covers the older
// code beside them, as it would in a Bloom filter. A file that is locked all the time causes one
// write in each period.
type history struct {
	records  *recordWriter
	periodNS int64
	// now is the time of the entry that is being applied, or 0 if its cluster version has no
	// history.
	now     int64
	buckets map[uint64]historyBucket
	writes  uint64 // counts the changes of buckets, for Scan
}

// historyBucket is a ring with the spans of the current period and of those that precede it.
type historyBucket [periodsPerAge + 1]historySpan

// historySpan is an inclusive range of inode numbers.
type historySpan struct {
	period    int64
	low, high schema.Ino
}

func (s historySpan) contains(ino schema.Ino) bool { return s.low <= ino && ino <= s.high }

func newHistory(records *recordWriter, ageNS int64) *history {
	return &history{
		records:  records,
		periodNS: ageNS/periodsPerAge + 1, // Rounding down would forget files too early.
		buckets:  make(map[uint64]historyBucket),
	}
}

// record adds a file at the time of the current entry.
func (h *history) record(kv KV, ino schema.Ino) {
	if h.now <= 0 {
		return
	}

	period := h.now / h.periodNS
	number := uint64(ino) % historyBuckets
	bucket := h.buckets[number]
	span := &bucket[period%int64(len(bucket))]
	switch {
	case span.period != period:
		*span = historySpan{period: period, low: ino, high: ino}
	case span.contains(ino):
		return
	default:
		span.low = min(span.low, ino)
		span.high = max(span.high, ino)
	}
	h.buckets[number] = bucket
	h.writes++

	e := h.records.resetValue()
	for _, stored := range bucket {
		e.Int64(stored.period)
		e.Uint64(uint64(stored.low))
		e.Uint64(uint64(stored.high))
	}
	kv.Put(h.records.numberKey(keyHistory, number), e.Bytes())
}

// load loads a bucket from its stored record.
func (h *history) load(key []byte, d *xdr.Decoder) {
	var bucket historyBucket
	for i := range bucket {
		bucket[i] = historySpan{period: d.Int64(), low: schema.Ino(d.Uint64()), high: schema.Ino(d.Uint64())}
	}
	h.buckets[keyNumber(key)] = bucket
}

// RecentlyLocked reports whether a file may have been locked, unlocked or recalled within
// Limits.OldAge before now, a Unix time in nanoseconds. It stays true for up to a third longer.
func (t *Delegations) RecentlyLocked(ino schema.Ino, now int64) bool {
	history := t.index.history
	earliest := now/history.periodNS - periodsPerAge
	for _, span := range history.buckets[uint64(ino)%historyBuckets] {
		if span.period >= earliest && span.contains(ino) {
			return true
		}
	}
	return false
}

// IsOld reports whether a file has been neither changed nor locked within Limits.OldAge before now,
// a Unix time in nanoseconds. It goes by the ctime, because tar and rsync set the mtime back.
// An empty file is never old, because it may be a lock file whose locks the server has yet to see.
func (t *Delegations) IsOld(inode *schema.Inode, now int64) bool {
	return inode.Size > 0 && inode.Ctime <= now-t.limits.OldAge && !t.RecentlyLocked(inode.Ino, now)
}
