package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/volume/locate"
)

const (
	// slowingBacklog is the number of unwritten records from which their clients are slowed down.
	slowingBacklog = 1 << 15
	// holdingBacklog is the number of unwritten records from which those clients wait for as long
	// as the Writer makes progress, which means that it has written a batch within stallTime.
	holdingBacklog = 1 << 16
	stallTime      = 30 * time.Second
	// keptBacklog is the number of records that stay in the metadata if they cannot be written in
	// time. Twice as many may accumulate before the oldest are dropped.
	keptBacklog = 1 << 17
	// The files are synced, and the records dropped from the metadata, after syncRecords or
	// syncInterval.
	syncRecords  = 1 << 14
	syncInterval = time.Minute
	// searchTime limits the search for names that are not where their inodes say.
	searchTime = 50 * time.Millisecond
	// A file is full at 1/fileShare of audit_size or of the volume's reserve, whichever is smaller,
	// and at maxFileBytes at the latest.
	fileShare    = 16
	maxFileBytes = 64 << 20
	// progressName is the file that holds a Writer's progress.
	progressName = "progress.json"
)

// Trail is the part of a volume.Volume that a Writer uses.
type Trail interface {
	Name() string
	AuditPosition() (seq, event uint64)
	AuditTrail(f *locate.Finder, after uint64, search func() bool, visit func(*locate.Audited)) error
	DropAuditTrail(last uint64) error
}

// Writer moves a replica's records to its files. It is safe for concurrent use.
type Writer struct {
	Dir    string
	Volume Trail
	Spec   func() *config.VolumeSpec
	// ConfirmSpec returns nil once Spec is current enough to delete records by it.
	ConfirmSpec func(ctx context.Context) error
	// IsDiskFull reports whether the disk has no more than the volume's reserve free.
	IsDiskFull func() bool

	// These fields are read without waiting for the disk.
	pace atomic.Pointer[pace] // nil unless the last batch was written
	loss atomic.Pointer[loss]

	fetchMu wait.Mutex // serializes Fetch

	mu     wait.Mutex // guards the files and the following fields
	opened bool
	file   *os.File // the newest; nil if there is none
	size   int64
	// lastSeq and lastTime describe the last record in the files.
	lastSeq     uint64
	lastTime    time.Time
	droppedUpTo uint64 // the records up to this one are no longer in the metadata
	syncedAt    time.Time
	finder      locate.Finder
	forward     forwarder
	// wholeUpTo is the record number up to which the files have no gap that another copy could
	// fill. It is saved as progress.Whole.
	wholeUpTo uint64
	// gaplessFrom, unless it is 0, is a number from which on the files have no gap.
	gaplessFrom uint64
	// pruneErr is why the last pruning failed. It is not tried again before pruneAt.
	pruneErr      error
	pruneAt       time.Time
	savedProgress *progress // nil until it has been read
	// confirmAt is the time before which a failed ConfirmSpec is not tried again.
	confirmAt time.Time
	// skipped spans the records that limitBacklog has dropped before they were written.
	skipped Range
	// skipCause is reported if no other copy has those records.
	skipCause api.AuditLoss
}

// progress is what a Writer remembers across restarts. Losing it loses no record.
type progress struct {
	// Whole is the number up to which the files have no gap that another copy could fill.
	Whole uint64 `json:"whole"`
	// Unsent is the first record that the journal or syslog has not taken, or 0.
	Unsent uint64 `json:"unsent,omitempty"`
	Loss   *loss  `json:"loss,omitempty"`
}

// pace describes the last batch that a Writer has written.
type pace struct {
	at      time.Time
	lastSeq uint64 // its last record
	records int
	clients map[netip.Addr]int // the number of records of each client
}

// Write writes the records that have been applied. It returns separate errors for the files, and
// for the journal or syslog. What it could not write to either is written by a later call.
func (w *Writer) Write(ctx context.Context) (filesErr, forwardErr error) {
	applied, _ := w.Volume.AuditPosition()
	if applied == 0 {
		return nil, nil
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if err := w.writeUpTo(ctx, applied); err != nil {
		w.pace.Store(nil)
		_ = w.close() // the next call finds out what the file has
		filesErr = fmt.Errorf("write the audit log: %w", err)
	}
	if ctx.Err() == nil {
		limitErr := w.limitBacklog()
		filesErr = errors.Join(filesErr, limitErr)
	}

	w.saveProgress()
	return filesErr, w.forward.err
}

// writeUpTo writes the records up to the number applied. From time to time, it syncs the files and
// drops what they have from the metadata.
func (w *Writer) writeUpTo(ctx context.Context, applied uint64) error {
	if err := w.open(); err != nil {
		return err
	}

	w.forward.configure(w.Spec().AuditTo, w.Volume.Name())
	w.forward.catchUp(ctx, w.Dir)

	for w.lastSeq < applied && ctx.Err() == nil {
		if err := w.writeBatch(ctx, applied); err != nil {
			return err
		}
	}

	due := w.lastSeq >= w.droppedUpTo+syncRecords || time.Since(w.syncedAt) >= syncInterval
	if w.lastSeq <= w.droppedUpTo || !due {
		return nil
	}

	if err := w.sync(); err != nil {
		return err
	}
	return w.drop(w.lastSeq)
}

// SkipWrite is called in place of Write while writing is turned off, so that no client waits for
// it.
func (w *Writer) SkipWrite() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.pace.Store(nil)
	return w.limitBacklog()
}

// limitBacklog keeps unwritten records from filling the metadata. Those that it drops become a
// gap, which Fetch fills from a copy that has kept up.
func (w *Writer) limitBacklog() error {
	applied, _ := w.Volume.AuditPosition()
	if applied <= w.droppedUpTo+2*keptBacklog {
		return nil
	}

	last := applied - keptBacklog
	if last > w.lastSeq {
		w.skipped = Range{First: cmp.Or(w.skipped.First, w.lastSeq+1), Last: last}
		w.skipCause = api.AuditLoss{DiskFull: w.IsDiskFull()}
	}
	return w.drop(last)
}

// blameSkip notes which user, client and export have probably caused the records that limitBacklog
// has dropped. Those records are gone, so it judges by the lines that follow them.
func (w *Writer) blameSkip(lines [][]byte) {
	used := newUsage()
	for _, line := range lines {
		used.bytes[used.sourceOf(line)] += int64(len(line))
	}

	w.skipCause.User = used.dominant(byUser)
	w.skipCause.Client = used.dominant(byClient)
	w.skipCause.Export = used.dominant(byExport)
}

// noteLacking is given a range of records that no copy has. It reports as lost those among them
// that limitBacklog has dropped on this node.
func (w *Writer) noteLacking(lacking Range) {
	w.mu.Lock()
	defer w.mu.Unlock()

	first := max(lacking.First, w.skipped.First)
	last := min(lacking.Last, w.skipped.Last)
	if first > last {
		return
	}

	lost := w.skipCause
	lost.Records = int(last - first + 1)
	w.NoteLoss(lost)
}

// ShouldDelay reports whether a client should wait, because at least slowingBacklog records are
// unwritten, and the client had at least as many records in the last batch as that batch's average
// client. It does not block.
func (w *Writer) ShouldDelay(client netip.Addr) bool {
	batch := w.pace.Load()
	if batch == nil {
		return false
	}
	belowShare := batch.clients[client]*len(batch.clients) < batch.records
	if belowShare {
		return false
	}

	applied, _ := w.Volume.AuditPosition()
	return applied >= batch.lastSeq+slowingBacklog
}

// Overwhelmed reports whether short delays have failed to limit the backlog, although the Writer
// is working. A client with many connections can cause that. It does not block.
func (w *Writer) Overwhelmed() bool {
	batch := w.pace.Load()
	if batch == nil || time.Since(batch.at) >= stallTime {
		return false
	}

	applied, _ := w.Volume.AuditPosition()
	return applied >= batch.lastSeq+holdingBacklog
}

// drop deletes the records up to the number last from the metadata. It also restarts syncInterval.
func (w *Writer) drop(last uint64) error {
	w.droppedUpTo = last
	w.syncedAt = time.Now()
	return w.Volume.DropAuditTrail(last)
}

// sync makes the newest file durable. That includes its name, because the file may be new.
func (w *Writer) sync() error {
	if w.file == nil {
		return nil
	}
	if err := w.file.Sync(); err != nil {
		return err
	}
	return vfs.OS().SyncDir(w.Dir)
}

// writeBatch forwards and writes one batch of the records after w.lastSeq. All records up to the
// number applied are known to have been made, so those that the metadata lacks become a gap.
func (w *Writer) writeBatch(ctx context.Context, applied uint64) error {
	began := time.Now()
	maySearch := func() bool { return time.Since(began) < searchTime }

	var lines [][]byte
	var batch encoder
	clients := map[netip.Addr]int{}
	err := w.Volume.AuditTrail(&w.finder, w.lastSeq, maySearch, func(stored *locate.Audited) {
		record := describe(stored)
		record.Volume = w.Volume.Name()
		lines = append(lines, batch.encode(record))
		clients[stored.Client]++
	})
	if err != nil {
		return err
	}

	slices.Reverse(lines) // AuditTrail visits the newest record first
	if w.lastSeq < w.skipped.Last {
		w.blameSkip(lines)
	}

	lines = w.markGaps(lines, applied)

	// Forwarding comes first, so that a crash repeats lines there rather than omits them.
	w.forward.send(ctx, lines)
	for rest := lines; len(rest) > 0; {
		written, err := w.append(ctx, rest)
		if err != nil {
			return err
		}
		rest = rest[written:]
	}

	w.pace.Store(&pace{at: time.Now(), lastSeq: w.lastSeq, records: len(lines), clients: clients})
	return nil
}

// lineOf returns the line of a record of this volume.
func (w *Writer) lineOf(r api.AuditRecord) []byte {
	r.Volume = w.Volume.Name()
	return encode(r)
}

// markGaps returns lines, which follow w.lastSeq, with the line of a gap wherever their numbers
// jump. If there are no lines, it returns one gap that extends to the record number applied.
func (w *Writer) markGaps(lines [][]byte, applied uint64) (marked [][]byte) {
	last := w.lastSeq
	since := w.lastTime
	if len(lines) == 0 {
		// Records up to applied were expected, so all of them have been dropped.
		gap := gapOf(last+1, applied, since, time.Now().UTC())
		return [][]byte{w.lineOf(gap)}
	}

	for i, line := range lines {
		seq := keySeq.number(line)
		if seq > last+1 {
			if i > 0 {
				since = timeOf(lines[i-1])
			}
			gap := gapOf(last+1, seq-1, since, timeOf(line))
			marked = append(marked, w.lineOf(gap))
		}
		marked = append(marked, line)
		last = seq
	}
	return marked
}

// fileBytes returns the size at which a file is full.
func (w *Writer) fileBytes() int64 {
	spec := w.Spec()
	share := min(spec.AuditSize, spec.Reserve) / fileShare
	return int64(min(share, maxFileBytes))
}

// append writes as many of the lines as fit into one file, and returns their number.
func (w *Writer) append(ctx context.Context, lines [][]byte) (count int, err error) {
	fileBytes := w.fileBytes()
	if w.file == nil || w.size >= fileBytes {
		if err := w.rotate(ctx, timeOf(lines[0])); err != nil {
			return 0, err
		}
	}

	size := w.size
	for count < len(lines) && size < fileBytes {
		size += int64(len(lines[count]))
		count++
	}

	n, err := w.file.Write(slices.Concat(lines[:count]...))
	w.size += int64(n)
	if err != nil {
		return 0, err
	}

	for _, line := range lines[:count] {
		seq := keySeq.number(line)
		if isGap := firstMissing(line) != 0; isGap {
			w.gaplessFrom = 0 // Fetch must search the files again
		} else if w.wholeUpTo == w.lastSeq {
			w.wholeUpTo = seq // a log without gaps stays so
		}
		w.lastSeq = seq
	}
	w.lastTime = timeOf(lines[count-1])
	return count, nil
}

// rotate makes room for a new file, and starts it. now is the time of its first record.
func (w *Writer) rotate(ctx context.Context, now time.Time) (err error) {
	if err := w.sync(); err != nil {
		return err
	}
	if err := w.close(); err != nil {
		return err
	}

	if err := os.MkdirAll(w.Dir, 0o700); err != nil {
		return err
	}
	if err := w.prune(ctx, now); err != nil {
		return err
	}

	w.file, err = os.OpenFile(pathOf(w.Dir, w.lastSeq+1), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	w.size = 0
	w.opened = err == nil
	return err
}

// open finds the last record, and cuts off what a crash has left after it.
func (w *Writer) open() error {
	if w.opened {
		return nil
	}
	w.loadProgress()

	files, err := list(w.Dir)
	if err != nil {
		return err
	}

	w.lastSeq = 0
	if len(files) > 0 {
		if err := w.openNewest(files[len(files)-1]); err != nil {
			return err
		}
	}

	// A crash may have cut the files short of the saved progress.
	w.wholeUpTo = min(w.wholeUpTo, w.lastSeq)
	w.gaplessFrom = 0
	w.opened = true
	return nil
}

// openNewest opens the newest file for appending, and truncates it after its last intact line.
func (w *Writer) openNewest(newest logFile) (err error) {
	w.file, err = os.OpenFile(newest.path, os.O_RDWR|os.O_APPEND, 0)
	if err != nil {
		return err
	}

	w.lastSeq = newest.first - 1
	w.size = 0
	var offset int64

	lines := scanLines(w.file)
	for lines.Scan() {
		line := lines.Bytes()
		if bytes.IndexByte(line, 0) >= 0 {
			break // unsynced blocks can read as zeros
		}

		offset += int64(len(line))
		if seq := keySeq.number(line); seq >= newest.first && json.Valid(line) {
			w.lastSeq = seq
			w.lastTime = timeOf(line)
			w.size = offset
		}
	}
	if err := lines.Err(); err != nil {
		return err
	}

	return w.file.Truncate(w.size)
}

// loadProgress restores the progress from before a restart. Only its first call has an effect.
func (w *Writer) loadProgress() {
	if w.savedProgress != nil {
		return
	}

	var saved progress
	if _, err := vfs.ReadJSON(vfs.OS(), filepath.Join(w.Dir, progressName), &saved); err != nil {
		saved = progress{} // the files are then searched for gaps again
	}

	w.savedProgress = &saved
	w.wholeUpTo = saved.Whole
	w.loss.CompareAndSwap(nil, saved.Loss) // a loss since the restart is newer
	w.forward.configure(w.Spec().AuditTo, w.Volume.Name())
	w.forward.firstUnsentSeq = saved.Unsent
}

// saveProgress stores the progress if it has changed enough to be worth a flush.
func (w *Writer) saveProgress() {
	// A crash can still turn the records that are not synced into a gap.
	current := progress{Whole: min(w.wholeUpTo, w.droppedUpTo), Unsent: w.forward.firstUnsentSeq, Loss: w.loss.Load()}
	changed := current.Unsent != w.savedProgress.Unsent || current.Loss != w.savedProgress.Loss

	// Whole grows with every record. It is saved only in large steps, because an old value merely
	// costs a longer search for gaps.
	largeStep := current.Whole >= w.savedProgress.Whole+keptBacklog
	if !changed && !largeStep {
		return
	}

	// After a failure, the next call tries again.
	path := filepath.Join(w.Dir, progressName)
	if err := vfs.WriteJSON(vfs.OS(), path, current); err == nil {
		w.savedProgress = &current
	}
}

// close closes the newest file, so that the next call of open examines the files again.
func (w *Writer) close() (err error) {
	if w.file != nil {
		err = w.file.Close()
	}
	w.file = nil
	w.opened = false
	return err
}

// Close releases the Writer's files and sockets.
func (w *Writer) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forward.close()
	return w.close()
}
