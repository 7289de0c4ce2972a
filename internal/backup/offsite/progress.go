package offsite

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume/snapdiff"
)

// estimateAfter is how long a transfer runs before its size is measured. Most have ended by then.
const estimateAfter = 3 * time.Second

func amountOf(changes []snapdiff.Change) (amount snapdiff.Amount) {
	for i := range changes {
		amount.Add(&changes[i])
	}
	return amount
}

// workOf weighs an amount. A file or a name takes about as long as a block of data.
func workOf(amount snapdiff.Amount) uint64 {
	const recordBytes = 4 << 10
	return amount.Bytes + recordBytes*(amount.Files+amount.Names)
}

// A measureFunc returns the size of a part of a transfer.
type measureFunc func(ctx context.Context) (snapdiff.Amount, error)

// tally counts the changes of a transfer, and estimates its end. Its owner must call stop if it has
// called expect.
type tally struct {
	done    snapdiff.Amount
	skipped uint64 // the work in done that an earlier attempt has done
	began   time.Time

	parts    []measureFunc
	total    atomic.Uint64 // the work of all parts, or 0 while that is unknown
	measured func() error
	cancel   context.CancelFunc // nil until the parts are being measured
}

// expect adds a part to the transfer. All calls must precede the first of add.
func (t *tally) expect(measure measureFunc) {
	t.began = time.Now()
	t.parts = append(t.parts, measure)
}

// expectSend is like expect for a call of Send.
func (t *tally) expectSend(source measurer, options snapdiff.SendOptions) {
	t.expect(func(ctx context.Context) (snapdiff.Amount, error) { return source.MeasureSend(ctx, options) })
}

// expectRestore is like expect for a part of a backup.
func (t *tally) expectRestore(reader *repository.Reader, selection repository.Selection) {
	t.expect(func(ctx context.Context) (snapdiff.Amount, error) { return reader.Measure(ctx, selection) })
}

// measurer has the method of volume.Volume.
type measurer interface {
	MeasureSend(ctx context.Context, options snapdiff.SendOptions) (snapdiff.Amount, error)
}

// skip counts what an earlier attempt has done.
func (t *tally) skip(files, bytes uint64) {
	t.done.Files += files
	t.done.Bytes += bytes
	t.skipped += workOf(snapdiff.Amount{Files: files, Bytes: bytes})
}

// add counts changes.
func (t *tally) add(ctx context.Context, amount snapdiff.Amount) {
	if t.parts != nil && t.cancel == nil && time.Since(t.began) >= estimateAfter {
		ctx, t.cancel = context.WithCancel(ctx)
		t.measured = wait.Fork(func() error { return t.measure(ctx) })
	}
	t.done = t.done.Plus(amount)
}

// measure sets the total.
func (t *tally) measure(ctx context.Context) error {
	var total uint64
	for _, part := range t.parts {
		amount, err := part(ctx)
		if err != nil {
			return err
		}
		total += workOf(amount)
	}
	t.total.Store(total)
	return nil
}

// stop ends the measurement.
func (t *tally) stop() {
	if t.cancel != nil {
		t.cancel()
		_ = t.measured() // the transfer reads the same records, and reports any error
	}
}

// remaining returns the time that is left at the average rate so far, or 0 if that is unknown.
func (t *tally) remaining() time.Duration {
	const horizon = 1000 * 24 * time.Hour

	total := t.total.Load()
	done := workOf(t.done)
	if total <= done || done == t.skipped {
		return 0
	}
	left := float64(time.Since(t.began)) * float64(total-done) / float64(done-t.skipped)
	return max(time.Duration(min(left, float64(horizon))).Round(time.Second), time.Second)
}

func (t *tally) counts() string {
	return fmt.Sprintf("%d files, %s", t.done.Files, humanize.IBytes(t.done.Bytes))
}

// String returns the counts, and the time that is left if that is known.
func (t *tally) String() string {
	left := t.remaining()
	if left == 0 {
		return t.counts()
	}

	text := left.String()
	if left >= 10*time.Minute {
		text = strings.TrimSuffix(left.Round(time.Minute).String(), "0s")
	}
	return t.counts() + ", about " + text + " left"
}

// count adds changes to the job's progress.
func (j *job) count(ctx context.Context, doing string, total *tally, amount snapdiff.Amount) {
	total.add(ctx, amount)
	j.withLock(func() {
		j.sentBytes += amount.Bytes
		j.unfinished = true
		j.progress = doing + ": " + total.String()
		j.remaining = total.remaining()
	})
}

// restoreProgress reports a running restore to its caller and in the status.
type restoreProgress struct {
	tally
	destination string
	say         func(string)
	status      atomic.Pointer[api.RestoreStatus] // nil before the first batch
}

// count adds changes of a part.
func (p *restoreProgress) count(ctx context.Context, doing string, piece *part, amount snapdiff.Amount) {
	p.add(ctx, amount)
	text := p.String()
	p.say(doing + ": " + text)

	// The status is visible to the witness, so it names no file.
	p.status.Store(&api.RestoreStatus{Export: piece.source.Export, Progress: text, Remaining: p.remaining().Seconds()})
}

// Restores returns the state of the running restores. It does not block.
func (js *Jobs) Restores() (all []api.RestoreStatus) {
	js.mu.Lock()
	defer js.mu.Unlock()

	for _, restore := range js.restores {
		if status := restore.status.Load(); status != nil {
			all = append(all, *status)
		}
	}
	return all
}
