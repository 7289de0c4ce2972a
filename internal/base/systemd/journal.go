package systemd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"syscall"
)

// ToJournal reports whether f is connected to the journal (systemd.exec(5), $JOURNAL_STREAM).
func ToJournal(f *os.File) bool {
	var device, inode uint64
	if _, err := fmt.Sscanf(os.Getenv("JOURNAL_STREAM"), "%d:%d", &device, &inode); err != nil {
		return false
	}
	info, err := f.Stat()
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Dev == device && stat.Ino == inode
}

// priorities lists the sd-daemon(3) priority prefixes, which the journal parses from the start of a
// line.
var priorities = []struct {
	level  slog.Level // applies to this level and above
	prefix string
}{{slog.LevelError, "<3>"}, {slog.LevelWarn, "<4>"}, {slog.LevelInfo, "<6>"}}

const debugPrefix = "<7>"

func prefix(level slog.Level) string {
	for _, p := range priorities {
		if level >= p.level {
			return p.prefix
		}
	}
	return debugPrefix
}

// JournalHandler returns a handler that prefixes each line with its priority, so that `journalctl
// -p warning` works. It calls make to create one underlying handler per priority.
func JournalHandler(w io.Writer, make func(w io.Writer) slog.Handler) slog.Handler {
	h := &journalHandler{by: map[string]slog.Handler{debugPrefix: make(&prefixWriter{w, debugPrefix})}}
	for _, p := range priorities {
		h.by[p.prefix] = make(&prefixWriter{w, p.prefix})
	}
	return h
}

type journalHandler struct{ by map[string]slog.Handler }

func (h *journalHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.by[prefix(level)].Enabled(ctx, level)
}

func (h *journalHandler) Handle(ctx context.Context, r slog.Record) error {
	return h.by[prefix(r.Level)].Handle(ctx, r)
}

func (h *journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return h.with(func(by slog.Handler) slog.Handler { return by.WithAttrs(attrs) })
}

func (h *journalHandler) WithGroup(name string) slog.Handler {
	return h.with(func(by slog.Handler) slog.Handler { return by.WithGroup(name) })
}

func (h *journalHandler) with(change func(slog.Handler) slog.Handler) slog.Handler {
	changed := &journalHandler{by: make(map[string]slog.Handler, len(h.by))}
	for p, by := range h.by {
		changed.by[p] = change(by)
	}
	return changed
}

// prefixWriter prepends a prefix to each write. The slog handlers emit each record in a single
// write.
type prefixWriter struct {
	w      io.Writer
	prefix string
}

func (p *prefixWriter) Write(b []byte) (int, error) {
	if _, err := p.w.Write(append([]byte(p.prefix), b...)); err != nil {
		return 0, err
	}
	return len(b), nil
}
