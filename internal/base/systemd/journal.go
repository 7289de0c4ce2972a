package systemd

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"syscall"
)

// IsJournal reports whether f is connected to the journal (systemd.exec(5), $JOURNAL_STREAM).
func IsJournal(f *os.File) bool {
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

// Journal prefixes each log record with its sd-daemon(3) priority, so that `journalctl -p warning`
// works. Each write must be one record of slog's text or JSON handler, without the time, which
// makes the level its first field.
type Journal struct{ W io.Writer }

var priorities = map[string]string{"ERROR": "<3>", "WARN": "<4>", "INFO": "<6>", "DEBUG": "<7>"}

// Write implements io.Writer.
func (j Journal) Write(record []byte) (int, error) {
	priority := priorities[string(levelOf(record))]
	line := append([]byte(priority), record...)
	if _, err := j.W.Write(line); err != nil {
		return 0, err
	}
	return len(record), nil
}

// levelOf returns the level with which a record in text or JSON begins.
func levelOf(record []byte) []byte {
	rest := bytes.TrimPrefix(record, []byte("level="))
	rest = bytes.TrimPrefix(rest, []byte(`{"level":"`))
	end := bytes.IndexAny(rest, ` "`)
	if end < 0 {
		return nil
	}
	return rest[:end]
}
