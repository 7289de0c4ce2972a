package wal

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/buffers"
)

// cache holds the newest entries of the log, up to a byte limit. It shares their data with the
// caller that appended them.
type cache struct {
	limit   int64
	bytes   int64
	entries []raftpb.Entry // consecutive entries, ending with the log's last entry
}

// entryOverhead is the approximate cost of an entry in memory and on disk, excluding its data.
const entryOverhead = 48

func cost(e *raftpb.Entry) int64 { return int64(len(e.Data)) + entryOverhead }

// add appends an entry, evicting old entries as needed.
func (c *cache) add(e raftpb.Entry) {
	if c.limit < 0 {
		return // The cache is disabled.
	}
	c.entries = append(c.entries, e)
	c.bytes += cost(&e)
	c.shrink(c.limit)
}

// shrink drops the oldest entries until the cache is within the given number of bytes.
func (c *cache) shrink(maxBytes int64) {
	for len(c.entries) > 0 && c.bytes > maxBytes {
		c.dropFirst()
	}
}

func (c *cache) dropFirst() {
	c.bytes -= cost(&c.entries[0])
	c.entries[0] = raftpb.Entry{} // The backing array would otherwise keep the data alive.
	c.entries = c.entries[1:]
}

// cut drops the entries from index on.
func (c *cache) cut(index uint64) {
	for n := len(c.entries); n > 0 && c.entries[n-1].Index >= index; n-- {
		c.bytes -= cost(&c.entries[n-1])
		c.entries[n-1] = raftpb.Entry{}
		c.entries = c.entries[:n-1]
	}
}

// forget drops the entries up to index.
func (c *cache) forget(index uint64) {
	for len(c.entries) > 0 && c.entries[0].Index <= index {
		c.dropFirst()
	}
}

// from returns the cached entries with indexes >= index.
func (c *cache) from(index uint64) []raftpb.Entry {
	if len(c.entries) == 0 {
		return nil
	}

	first := c.entries[0].Index
	if index <= first {
		return c.entries
	}
	skip := min(index-first, uint64(len(c.entries)))
	return c.entries[skip:]
}

// isReleasable reports whether an entry is large enough for Release to hand its buffer back.
func isReleasable(e *raftpb.Entry) bool { return len(e.Data) >= buffers.MinBytes }

// Release evicts the large cached entries in (after, upTo], along with all earlier entries, so that
// they are read from disk from then on. It passes the buffers of the large entries to reuse, which
// must not call the Log. The caller must ensure that no result of Outline still refers to those
// buffers.
func (l *Log) Release(after, upTo uint64, reuse func(data []byte)) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, entry := range l.cache.from(after + 1) {
		if entry.Index > upTo {
			return
		}
		if isReleasable(&entry) {
			l.cache.forget(entry.Index)
			reuse(entry.Data)
		}
	}
}
