package wal

import (
	"math"
	"slices"
	"sync"
)

// Memory bounds what the logs of a process hold in memory together (Options.Memory). Those that
// were not appended to for longest give theirs up first.
type Memory struct {
	limit int64

	// mu comes before a Log's mu.
	mu   sync.Mutex
	used int64  // the sum of Log.held
	logs []*Log // that to which was appended last is the last one
}

// NewMemory returns room for bytes.
func NewMemory(bytes int64) *Memory { return &Memory{limit: bytes} }

// note looks at what a log holds that was appended to, and makes room for it.
func (m *Memory) note(l *Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.logs); n == 0 || m.logs[n-1] != l {
		m.logs = append(m.withoutLocked(l), l)
	}
	m.holdLocked(l, math.MaxInt64)
	for _, other := range m.logs {
		if m.used <= m.limit {
			return
		}
		m.holdLocked(other, other.held-(m.used-m.limit))
	}
}

// holdLocked has a log hold at most so many bytes. m.mu is held.
func (m *Memory) holdLocked(l *Log, most int64) {
	l.mu.Lock()
	l.cache.shrink(most)
	held := l.cache.bytes
	l.mu.Unlock()
	m.used += held - l.held
	l.held = held
}

// leave forgets a log that is closed.
func (m *Memory) leave(l *Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logs = m.withoutLocked(l)
	m.used -= l.held
	l.held = 0
}

func (m *Memory) withoutLocked(l *Log) []*Log {
	return slices.DeleteFunc(m.logs, func(other *Log) bool { return other == l })
}
