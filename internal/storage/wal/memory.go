package wal

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// Memory bounds the combined cache size of a process's logs (see Options.Memory). Entries are
// evicted first from the log that has gone longest without an append.
//
// Entries that are not committed yet may exceed the limit, by a limit of their own. They are about
// to be applied, so evicting one only means reading it back into a new buffer. On a leader, it does
// not even free memory, because the request still has the data.
type Memory struct {
	limit, uncommittedLimit int64

	// mu is acquired before a Log's mu.
	mu          sync.Mutex
	used        atomic.Int64 // the sum of Log.accounted.bytes; Bytes reads it without mu
	uncommitted int64        // the sum of Log.accounted.uncommitted
	logs        []*Log       // the most recently appended log is last
}

// cacheUsage is the size of a log's cache in bytes, and the part of it that is not committed.
type cacheUsage struct{ bytes, uncommitted int64 }

// NewMemory returns a Memory with a limit of bytes, and uncommittedBytes more for entries that are
// not committed.
func NewMemory(bytes, uncommittedBytes int64) *Memory {
	return &Memory{limit: bytes, uncommittedLimit: uncommittedBytes}
}

// Bytes returns the size of the cached entries.
func (m *Memory) Bytes() int64 { return m.used.Load() }

// account updates the usage of a log after an append, and evicts entries to stay within the limit.
func (m *Memory) account(l *Log) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// The log moves to the end of the list, where it is the last to lose entries.
	if n := len(m.logs); n == 0 || m.logs[n-1] != l {
		m.logs = append(m.withoutLocked(l), l)
	}

	// This call evicts nothing. It only brings the log's usage up to date.
	m.shrinkLocked(l, math.MaxInt64)

	// An idle log never learns that its last entries are committed. So the uncommitted entries
	// beyond their limit are those of the idlest logs, and are evicted like any others.
	unprotected := max(m.uncommitted-m.uncommittedLimit, 0)
	for _, other := range m.logs {
		excess := m.excessLocked()
		if excess <= 0 {
			return
		}

		usage := other.accounted
		protected := max(usage.uncommitted-unprotected, 0)
		unprotected -= usage.uncommitted - protected
		if usage.bytes > protected {
			m.shrinkLocked(other, max(usage.bytes-excess, protected))
		}
	}
}

// excessLocked returns how many bytes must be evicted. m.mu must be held.
func (m *Memory) excessLocked() int64 {
	return m.Bytes() - m.limit - min(m.uncommitted, m.uncommittedLimit)
}

// shrinkLocked shrinks a log's cache to the given number of bytes. m.mu must be held.
func (m *Memory) shrinkLocked(l *Log, maxBytes int64) {
	l.mu.Lock()
	l.cache.shrink(maxBytes)
	usage := cacheUsage{bytes: l.cache.bytes}
	uncommitted := l.cache.from(l.hard.Commit + 1)
	for i := range uncommitted {
		usage.uncommitted += cost(&uncommitted[i])
	}
	l.mu.Unlock()

	m.recordLocked(l, usage)
}

// recordLocked replaces what is accounted for a log. m.mu must be held.
func (m *Memory) recordLocked(l *Log, usage cacheUsage) {
	m.used.Add(usage.bytes - l.accounted.bytes)
	m.uncommitted += usage.uncommitted - l.accounted.uncommitted
	l.accounted = usage
}

// remove removes a closed log.
func (m *Memory) remove(l *Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs = m.withoutLocked(l)
	m.recordLocked(l, cacheUsage{})
}

// withoutLocked removes l from m.logs in place, so the caller must assign the result to m.logs.
// m.mu must be held.
func (m *Memory) withoutLocked(l *Log) []*Log {
	return slices.DeleteFunc(m.logs, func(other *Log) bool { return other == l })
}
