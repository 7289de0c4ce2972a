package content

import (
	"bytes"
	"cmp"
	"sync/atomic"
)

// preloadAheadBytes of chunk records describe up to about 100 MiB of file data.
const preloadAheadBytes = 128 << 10

// Preloader brings records into memory for a job that goes through the files in ascending order.
// Txn.Plan would seek for each of their blocks, and do so under the volume's lock. A Preloader is
// safe for concurrent use, and the zero value is ready.
type Preloader struct {
	chunks, placed readAhead
}

// Preload reads the records for the plans of ascending ranges, with one scan for each kind. Now and
// then it also reads those that follow, so that most calls need not take the disk away from the
// file data. It leaves errors to the plans.
func (p *Preloader) Preload(records Scanner, ranges []Range) {
	if len(ranges) == 0 {
		return
	}
	first, last := ranges[0], ranges[len(ranges)-1]
	if cmp.Or(cmp.Compare(first.File, last.File), cmp.Compare(first.First, last.First)) >= 0 {
		return
	}

	scan := func(ahead *readAhead, prefix byte, from, to uint64) {
		// Ranges that are far apart are not worth all the records between them.
		room := Bytes(ranges) / BlockBytes
		end := Key(prefix, last.File, to)
		_ = records.Scan(Key(prefix, first.File, from), end, func(_, _ []byte) bool {
			room--
			return room > 0
		})
		if room > 0 {
			ahead.reach(records, end)
		}
	}
	scan(&p.chunks, PrefixChunk, first.First/ChunkBlocks, chunksTo(last.End))
	scan(&p.placed, prefixPlaced, first.First, last.End+1)
}

// readAhead remembers which records of one kind were last read before they were needed.
type readAhead struct {
	last atomic.Pointer[keyRange]
}

// keyRange is the keys [start, end).
type keyRange struct{ start, end []byte }

func (r *keyRange) contains(key []byte) bool {
	return r != nil && bytes.Compare(r.start, key) <= 0 && bytes.Compare(key, r.end) < 0
}

// reach reads the records from key on, unless the last call has got beyond key.
func (r *readAhead) reach(records Scanner, key []byte) {
	if r.last.Load().contains(key) {
		return
	}

	read := keyRange{start: key, end: []byte{key[0] + 1}}
	room := preloadAheadBytes
	_ = records.Scan(read.start, read.end, func(key, value []byte) bool {
		room -= len(key) + len(value)
		if room <= 0 {
			read.end = bytes.Clone(key)
		}
		return room > 0
	})
	r.last.Store(&read)
}
