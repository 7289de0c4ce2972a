package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
)

const (
	// batchRecords limits the records that are in memory at once. While the files cannot be
	// written, that many are kept in the metadata.
	batchRecords = 1 << 17
	// The files are synced, and the records dropped from the metadata, after syncRecords or
	// syncInterval.
	syncRecords, syncInterval = 1 << 14, time.Minute
	// searchTime limits the search for names that are not where their inodes say.
	searchTime = 50 * time.Millisecond
	// A file has a fileShare-th of the log's size or of the reserve, and at most maxFileBytes.
	fileShare, maxFileBytes = 16, 64 << 20
	// fullDiskFiles is the number of files to which the log may still grow on a full disk.
	fullDiskFiles = 3
	suffix        = ".jsonl"
)

// Trail is the part of a volume.Volume that a Writer uses.
type Trail interface {
	Name() string
	AuditPosition() (seq, event uint64)
	AuditTrail(f *locate.Finder, after uint64, limit int, search func() bool) ([]locate.Audited, error)
	DropAuditTrail(last uint64) error
}

// Writer moves a replica's records to its files, each of which is named after the number of its
// first record. It is safe for concurrent use.
type Writer struct {
	Dir    string
	Volume Trail
	Spec   func() *config.VolumeSpec
	// Full reports whether the disk has no more than the volume's reserve free.
	Full func() bool

	mu     wait.Mutex
	opened bool
	file   *os.File // the newest; nil if there is none
	size   int64
	// last is the last record in the files.
	last     api.AuditRecord
	dropped  uint64 // the records up to this one are no longer in the metadata
	syncedAt time.Time
	finder   locate.Finder
	forward  forwarder
}

// Write writes the records that have been applied. It returns separate errors for the files, and
// for the journal or syslog. What it could not write to the files is written by a later call.
func (w *Writer) Write(ctx context.Context) (files, forwarding error) {
	applied, _ := w.Volume.AuditPosition()
	if applied == 0 {
		return nil, nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.open()
	for err == nil && w.last.Seq < applied && ctx.Err() == nil {
		err = w.writeBatch(ctx, applied)
	}
	if err == nil && w.dropped < w.last.Seq && (w.last.Seq-w.dropped >= syncRecords || time.Since(w.syncedAt) >= syncInterval) {
		if err = w.sync(); err == nil {
			err = w.drop(w.last.Seq)
		}
	}
	if err != nil {
		_ = w.close() // the next call finds out what the file has
		if applied-min(w.dropped, applied) > 2*batchRecords {
			err = errors.Join(err, w.drop(applied-batchRecords))
		}
		err = fmt.Errorf("write the audit log: %w", err)
	}
	return err, w.forward.err
}

func (w *Writer) drop(last uint64) error {
	w.dropped, w.syncedAt = last, time.Now()
	return w.Volume.DropAuditTrail(last)
}

func (w *Writer) sync() error {
	if w.file == nil {
		return nil
	}
	return cmp.Or(w.file.Sync(), vfs.OS().SyncDir(w.Dir))
}

// writeBatch writes the next records. applied is the number of one that has been applied.
func (w *Writer) writeBatch(ctx context.Context, applied uint64) error {
	began := time.Now()
	records, err := w.Volume.AuditTrail(&w.finder, w.last.Seq, batchRecords, func() bool { return time.Since(began) < searchTime })
	if err != nil {
		return err
	}
	var lines bytes.Buffer
	encoder, last, spec := json.NewEncoder(&lines), w.last, w.Spec()
	encoder.SetEscapeHTML(false)
	fileBytes := int64(min(min(spec.AuditSize, spec.Reserve)/fileShare, maxFileBytes))
	flush := func() error {
		// Forwarding comes first, so that a crash repeats lines there rather than omits them.
		w.forward.send(ctx, spec.AuditTo, w.Volume.Name(), lines.Bytes())
		err := w.append(lines.Bytes(), fileBytes, int64(spec.AuditSize))
		if lines.Reset(); err == nil {
			w.last = last
		}
		return err
	}
	add := func(r api.AuditRecord) {
		r.Volume, last = w.Volume.Name(), r
		_ = encoder.Encode(&r) // strings and numbers can always be encoded
	}
	for i := range records {
		r := describe(&records[i])
		if r.Seq > last.Seq+1 {
			add(gapOf(last.Seq+1, r.Seq-1, last.Time, r.Time))
		}
		if add(r); w.size%fileBytes+int64(lines.Len()) >= fileBytes {
			if err := flush(); err != nil {
				return err
			}
		}
	}
	if len(records) == 0 {
		add(gapOf(last.Seq+1, applied, last.Time, time.Now().UTC()))
	}
	return flush()
}

// gapOf returns the record that stands for the missing ones from first to last.
func gapOf(first, last uint64, since, until time.Time) api.AuditRecord {
	return api.AuditRecord{Time: until, Seq: last, Op: schema.AuditGap, Detail: "records are missing", FirstMissing: first, Since: since}
}

func describe(r *locate.Audited) api.AuditRecord {
	line := api.AuditRecord{
		Time: time.Unix(0, r.Time).UTC(), Seq: r.Seq, Op: r.Op, Result: "ok", Export: r.Export,
		User: r.User, Principal: lossless(r.Principal), Path: lossless(r.Path), To: lossless(r.NewPath), Inode: uint64(r.Ino.Real()), Detail: r.Detail,
	}
	if r.Ino.IsVirtual() || r.At.Dir.IsVirtual() {
		line.Detail = strings.TrimPrefix(r.Detail+", in a snapshot", ", ")
	}
	if line.Detail = lossless(line.Detail); r.Client.IsValid() {
		line.Client = r.Client.String()
	}
	if r.Op == schema.AuditGap {
		line.Result = ""
	} else if r.Status != volume.OK {
		line.Result = r.Status.String()
	}
	return line
}

// lossless quotes a text that JSON cannot represent.
func lossless(text string) string {
	if utf8.ValidString(text) {
		return text
	}
	return strconv.Quote(text)
}

// append writes lines that follow w.last. If the file has fileBytes, they go to a new one.
func (w *Writer) append(lines []byte, fileBytes, totalBytes int64) (err error) {
	if len(lines) == 0 {
		return nil
	}
	if w.file == nil || w.size >= fileBytes {
		if err := cmp.Or(w.sync(), w.close(), os.MkdirAll(w.Dir, 0o700), w.prune(totalBytes-fileBytes)); err != nil {
			return err
		}
		w.file, err = os.OpenFile(filepath.Join(w.Dir, fmt.Sprintf("%020d%s", w.last.Seq+1, suffix)), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		if w.size, w.opened = 0, true; err != nil {
			return err
		}
	}
	n, err := w.file.Write(lines)
	w.size += int64(n)
	return err
}

// prune deletes the oldest files until the others fit in keep bytes. On a full disk, it deletes one
// anyway, so that deletions are recorded without eating up the reserve.
func (w *Writer) prune(keep int64) error {
	files, err := list(w.Dir)
	var total int64
	for _, f := range files {
		total += f.size
	}
	for full := len(files) >= fullDiskFiles && w.Full(); err == nil && len(files) > 1 && (total > keep || full); full = false {
		err = os.Remove(files[0].path)
		total, files = total-files[0].size, files[1:]
	}
	return err
}

// logFile is a file of the log.
type logFile struct {
	path     string
	first    uint64
	size     int64
	modified time.Time
}

// list returns the files of a log, oldest first.
func list(dir string) (files []logFile, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		number, ours := strings.CutSuffix(e.Name(), suffix)
		first, notNumber := strconv.ParseUint(number, 10, 64)
		if info, gone := e.Info(); ours && notNumber == nil && first > 0 && gone == nil {
			files = append(files, logFile{filepath.Join(dir, e.Name()), first, info.Size(), info.ModTime()})
		}
	}
	return files, err
}

// open finds the last record, and cuts off what a crash has left after it.
func (w *Writer) open() error {
	if w.opened {
		return nil
	}
	files, err := list(w.Dir)
	if err != nil || len(files) == 0 {
		w.opened = err == nil
		return err
	}
	newest := files[len(files)-1]
	text, err := os.ReadFile(newest.path)
	if err != nil {
		return err
	}
	text, _, _ = bytes.Cut(text, []byte{0}) // unsynced blocks can read as zeros
	for w.last = (api.AuditRecord{Seq: newest.first - 1}); len(text) > 0; {
		start := bytes.LastIndexByte(text[:len(text)-1], '\n') + 1
		if text[len(text)-1] == '\n' && json.Unmarshal(text[start:], &w.last) == nil {
			break
		}
		text = text[:start]
	}
	if w.file, err = os.OpenFile(newest.path, os.O_WRONLY|os.O_APPEND, 0); err != nil {
		return err
	}
	w.size, w.opened = int64(len(text)), true
	return w.file.Truncate(w.size)
}

func (w *Writer) close() (err error) {
	if w.file != nil {
		err = w.file.Close()
	}
	w.file, w.opened = nil, false
	return err
}

// Close releases the Writer's files and sockets.
func (w *Writer) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forward.close()
	return w.close()
}
