package diagnostics

import (
	"bytes"
	"log/slog"
	"sync"
)

// tailBytes is the size of each of the two buffers that a Tail fills in turn.
const tailBytes = 256 << 10

// Tail keeps the end of a log in memory, so that a report needs neither the journal nor a login on
// the machine. The zero value is ready to use.
type Tail struct {
	mu                sync.Mutex
	previous, current []byte
}

// Attach returns a logger that writes to both t and log. t gets all but the debug messages,
// whatever the level of log.
func (t *Tail) Attach(log *slog.Logger) *slog.Logger {
	return slog.New(slog.NewMultiHandler(slog.NewTextHandler(t, nil), log.Handler()))
}

// Write appends one line. A line that is too long is dropped rather than cut, because half of a
// secret would not be recognized.
func (t *Tail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(line) > tailBytes {
		return len(line), nil
	}

	if len(t.current)+len(line) > tailBytes {
		reused := t.previous[:0]
		t.previous = t.current
		t.current = reused
	}
	t.current = append(t.current, line...)
	return len(line), nil
}

// Bytes returns a copy of the lines, oldest first.
func (t *Tail) Bytes() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return bytes.Join([][]byte{t.previous, t.current}, nil)
}
