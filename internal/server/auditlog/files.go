package auditlog

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/storage/vfs"
)

const (
	suffix = ".jsonl"
	// scratchName is the file that is being written to replace another.
	scratchName = "replacement.tmp"
	// maxLineBytes exceeds the longest line of release 1.0, which did not shorten records.
	maxLineBytes = 4 << 20
	// bufferBytes is the size of the buffers through which files are read and written.
	bufferBytes = 64 << 10
)

// logFile is a file of the log. It is responsible for the records from the number in its name up
// to that of the next file. Readers ignore any lines beyond, so a crash does no harm while files
// are split or joined.
type logFile struct {
	path        string
	first, last uint64 // last is math.MaxUint64 for the newest file
	size        int64
}

// pathOf returns the path of the file that starts at a record. The padding makes the names sort by
// number.
func pathOf(dir string, first uint64) string {
	return filepath.Join(dir, fmt.Sprintf("%020d%s", first, suffix))
}

// list returns the files of a log, oldest first.
func list(dir string) (files []logFile, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	for _, entry := range entries {
		number, ours := strings.CutSuffix(entry.Name(), suffix)
		first, err := strconv.ParseUint(number, 10, 64)
		if !ours || err != nil || first == 0 {
			continue
		}
		info, err := entry.Info()
		if err != nil {
			continue // it has just been deleted
		}

		if len(files) > 0 {
			files[len(files)-1].last = first - 1
		}
		files = append(files, logFile{
			path:  filepath.Join(dir, entry.Name()),
			first: first,
			last:  math.MaxUint64,
			size:  info.Size(),
		})
	}
	return files, nil
}

func totalBytes(files []logFile) (total int64) {
	for _, f := range files {
		total += f.size
	}
	return total
}

// scanLines returns a scanner of the complete lines in r, with their newlines.
func scanLines(r io.Reader) *bufio.Scanner {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, bufferBytes), maxLineBytes)
	lines.Split(func(data []byte, _ bool) (advance int, line []byte, err error) {
		if end := bytes.IndexByte(data, '\n'); end >= 0 {
			return end + 1, data[:end+1], nil
		}
		if len(data) >= maxLineBytes {
			return len(data), data, nil // damage must not hide the lines that follow
		}
		return 0, nil, nil
	})
	return lines
}

// A visitor receives a line and its number, and reports whether to go on. The line has its newline,
// has at most api.MaxAuditRecordBytes, and is valid only during the call.
type visitor func(seq uint64, line []byte) bool

// scan visits the lines of a file in ascending order. It skips those that are plainly damaged,
// which readers see as a jump of the numbers.
func (f logFile) scan(ctx context.Context, visit visitor) error {
	file, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // it has just been rotated away
	}
	if err != nil {
		return err
	}
	defer file.Close()

	previous := f.first - 1
	lines := scanLines(file)
	for ctx.Err() == nil && lines.Scan() {
		line := lines.Bytes()
		seq := keySeq.number(line)
		if seq <= previous || !bytes.HasSuffix(line, []byte("}\n")) {
			continue
		}

		if seq > f.last || len(line) > api.MaxAuditRecordBytes {
			seq, line = f.fit(line)
		}
		if seq <= previous {
			continue // fit has rejected the line
		}

		previous = seq
		if !visit(seq, line) {
			return nil
		}
	}
	return errors.Join(lines.Err(), ctx.Err())
}

// visitFirst visits only the first line that scan finds, if there is one.
func (f logFile) visitFirst(ctx context.Context, visit func(line []byte)) error {
	return f.scan(ctx, func(_ uint64, line []byte) (more bool) {
		visit(line)
		return false
	})
}

// fit shortens an overlong line of release 1.0, or cuts a gap that extends into the next file off
// at f.last. It returns the resulting record number and line, or 0 and nil for a line that is
// damaged or does not belong to f.
func (f logFile) fit(line []byte) (uint64, []byte) {
	var record api.AuditRecord
	if json.Unmarshal(line, &record) != nil {
		return 0, nil
	}

	if record.FirstMissing != 0 && record.FirstMissing <= f.last {
		record.Seq = min(record.Seq, f.last)
	}
	if record.Seq > f.last {
		return 0, nil
	}

	// encode expects the paths as they were before it quoted them.
	record.Path = unquote(record.Path)
	record.To = unquote(record.To)
	return record.Seq, encode(record)
}

// scanAfter visits the lines of a log whose numbers exceed after.
func scanAfter(ctx context.Context, files []logFile, after uint64, visit visitor) error {
	more := true
	for _, file := range files {
		if file.last <= after {
			continue
		}

		err := file.scan(ctx, func(seq uint64, line []byte) bool {
			if seq <= after {
				return true
			}
			more = visit(seq, line)
			return more
		})
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// replace creates or replaces a file atomically and durably. The writer that fill gets remembers
// its errors, so fill need not check them.
func replace(path string, fill func(out *bufio.Writer) error) error {
	dir := filepath.Dir(path)
	scratch := filepath.Join(dir, scratchName)
	file, err := os.OpenFile(scratch, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(scratch) }() // after a success, it has been renamed already
	defer file.Close()

	out := bufio.NewWriterSize(file, bufferBytes)
	if err := fill(out); err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}
	if err := file.Sync(); err != nil {
		return err
	}

	if err := os.Rename(scratch, path); err != nil {
		return err
	}
	return vfs.OS().SyncDir(dir)
}

// writeFiltered replaces the file at path by those lines of the given files that keep accepts.
func writeFiltered(ctx context.Context, path string, from []logFile, keep func(seq uint64, line []byte) bool) error {
	return replace(path, func(out *bufio.Writer) error {
		return scanAfter(ctx, from, 0 /* after */, func(seq uint64, line []byte) bool {
			if keep(seq, line) {
				_, _ = out.Write(line) // replace gets the error from Flush
			}
			return true
		})
	})
}

// everyLine makes filter keep all lines.
func everyLine(uint64, []byte) bool { return true }
