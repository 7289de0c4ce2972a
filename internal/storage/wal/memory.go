package wal

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// Memory bounds the combined cache size of a process's logs (see Options.Memory). Entries are
// evicted first from the log that has gone longest without an append.
type Memory struct {
	limit int64

	// mu is acquired before a Log's mu.
	mu   sync.Mutex
	used atomic.Int64 // the sum of Log.accountedBytes; Bytes reads it without mu
	logs []*Log       // the most recently appended log is last
}

// NewMemory returns a Memory with a limit of bytes.
func NewMemory(bytes int64) *Memory { return &Memory{limit: bytes} }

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

	for _, other := range m.logs {
		if m.Bytes() <= m.limit {
			return
		}
		excess := m.Bytes() - m.limit
		m.shrinkLocked(other, other.accountedBytes-excess)
	}
}

// shrinkLocked shrinks a log's cache to the given number of bytes. m.mu must be held.
func (m *Memory) shrinkLocked(l *Log, maxBytes int64) {
	l.mu.Lock()
	l.cache.shrink(maxBytes)
	held := l.cache.bytes
	l.mu.Unlock()

	m.used.Add(held - l.accountedBytes)
	l.accountedBytes = held
}

// remove removes a closed log.
func (m *Memory) remove(l *Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs = m.withoutLocked(l)
	m.used.Add(-l.accountedBytes)
	l.accountedBytes = 0
}

// withoutLocked removes l from m.logs in place, so the caller must assign the result to m.logs.
// m.mu must be held.
func (m *Memory) withoutLocked(l *Log) []*Log {
	return slices.DeleteFunc(m.logs, func(other *Log) bool { return other == l })
}
