package auditlog

import (
	"context"
	"os"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

const (
	// fullDiskFiles is the number of files to which the log may still grow on a full disk.
	fullDiskFiles = 3
	// prunePauseFactor is the pause after a failed pruning, as a multiple of its duration.
	prunePauseFactor = 10
	// confirmPause is the pause after a failure to confirm the settings. Each attempt can hold up
	// the Writer for seconds.
	confirmPause = time.Minute
	// lossReportPeriod is how long status reports that young records were lost.
	lossReportPeriod = 24 * time.Hour
)

// loss is the latest loss of young records.
type loss struct {
	api.AuditLoss
	At time.Time `json:"at"`
	// Size is the setting audit_size at that time.
	Size config.Size `json:"size"`
}

// NoteLoss stores a loss of records that were younger than the setting audit_days, so that Loss
// returns it. It does not block.
func (w *Writer) NoteLoss(lost api.AuditLoss) {
	w.loss.Store(&loss{AuditLoss: lost, At: time.Now(), Size: w.Spec().AuditSize})
}

// Loss returns the latest loss of records that were younger than the setting audit_days. It returns
// nil once a day has passed, or the administrator has adjusted the settings. It does not block.
func (w *Writer) Loss() *api.AuditLoss {
	latest := w.loss.Load()
	if latest == nil || time.Since(latest.At).Abs() >= lossReportPeriod {
		return nil
	}
	spec := w.Spec()
	adjusted := spec.AuditSize > latest.Size || spec.AuditAge() <= latest.Age
	if adjusted {
		return nil
	}
	return &latest.AuditLoss
}

// prune makes room for one more file. On a full disk the log does not grow, so that removals are
// recorded without eating up the reserve. The newest file is left alone, because open relies on its
// last line. The age of a record is measured at the time now. The caller holds w.mu.
func (w *Writer) prune(ctx context.Context, now time.Time) error {
	files, err := list(w.Dir)
	if err != nil || len(files) < 2 {
		return err
	}

	// The limit may have been raised without this node's knowledge. Until that is ruled out, only
	// the disk limits the log.
	total := totalBytes(files)
	seemsFull := total+w.fileBytes() > int64(w.Spec().AuditSize)
	obeysLimit := seemsFull && w.confirmLimits(ctx)

	spec := w.Spec()
	fileBytes := w.fileBytes()
	pass := pruning{files: files, now: now, expiryAge: spec.AuditAge(), fileBytes: fileBytes}
	pass.excessBytes = total + fileBytes - int64(spec.AuditSize)

	switch {
	case obeysLimit && pass.excessBytes > 0:
		// Thinning reads the whole log, so it must be rare. It therefore makes room for
		// AuditSize/fileShare bytes, even if one file is smaller than that.
		pass.slackBytes = int64(spec.AuditSize)/fileShare - fileBytes
	case total >= fullDiskFiles*fileBytes && w.IsDiskFull():
		// Freeing as much as the last file has added keeps the log at its size.
		pass.excessBytes = files[len(files)-1].size
		pass.lost.DiskFull = true
	default:
		return nil
	}

	// On a disk without any free space, each attempt would read the whole log in vain.
	began := time.Now()
	if w.pruneErr != nil && began.Before(w.pruneAt) {
		return w.pruneErr
	}

	w.pruneErr = pass.run(ctx)
	w.pruneAt = time.Now().Add(prunePauseFactor * time.Since(began))

	if pass.lost.Records > 0 {
		w.NoteLoss(pass.lost)
	}
	return w.pruneErr
}

// confirmLimits reports whether records may be deleted by the settings that w.Spec returns from now
// on. The caller holds w.mu.
func (w *Writer) confirmLimits(ctx context.Context) bool {
	if time.Now().Before(w.confirmAt) {
		return false
	}
	if err := w.ConfirmSpec(ctx); err != nil {
		w.confirmAt = time.Now().Add(confirmPause)
		return false
	}
	return true
}

// pruning is one call of Writer.prune.
type pruning struct {
	files     []logFile
	now       time.Time
	expiryAge time.Duration // from which a record has expired
	fileBytes int64
	// excessBytes is the number of bytes that are yet to be freed. Thinning frees slackBytes more.
	excessBytes, slackBytes int64
	lost                    api.AuditLoss
}

// run frees p.excessBytes. Normally it deletes the oldest files. If one user or client has caused
// most of the log, or if too few files have expired, it thins the log instead: it deletes single
// records of the sources that take the most space.
func (p *pruning) run(ctx context.Context) error {
	expired, err := p.countExpired(ctx)
	if err != nil {
		return err
	}

	// While most of the log has expired, there is no flood, and no need to read the log.
	flooded := false
	var used *usage
	if totalBytes(p.files[:expired]) < totalBytes(p.files)/2 {
		if used, err = p.measure(ctx); err != nil {
			return err
		}
		flooded = used.dominant(byUser) != "" || used.dominant(byClient) != ""
	}

	for !flooded && expired > 0 && p.excessBytes > 0 {
		if err := os.Remove(p.files[0].path); err != nil {
			return err
		}
		p.excessBytes -= p.files[0].size
		p.files = p.files[1:]
		expired--
		used = nil // the measurement includes the deleted file
	}
	if p.excessBytes <= 0 {
		return nil
	}

	if used == nil {
		if used, err = p.measure(ctx); err != nil {
			return err
		}
	}
	return p.thin(ctx, used)
}

// countExpired returns the number of oldest files whose records have all expired. It reads only the
// first line of each file: if that has expired, so have all earlier files.
func (p *pruning) countExpired(ctx context.Context) (count int, err error) {
	for i, file := range p.files {
		young := false
		err := file.visitFirst(ctx, func(first []byte) {
			young = p.now.Sub(timeOf(first)) < p.expiryAge
			if !young {
				count = i
			}
		})
		if err != nil || young {
			return count, err
		}
	}
	return count, nil
}

// measure reads the whole log, and adds up the records of each source.
func (p *pruning) measure(ctx context.Context) (*usage, error) {
	used := newUsage()
	err := scanAfter(ctx, p.files, 0 /* after */, func(_ uint64, line []byte) bool {
		if isRecord := firstMissing(line) == 0; isRecord {
			used.bytes[used.sourceOf(line)] += int64(len(line))
		}
		return true
	})
	return used, err
}

// thin deletes the oldest records of the largest sources. used is the result of measure. A file
// that ends up empty, or is joined to the previous file, is removed.
func (p *pruning) thin(ctx context.Context, used *usage) error {
	p.excessBytes += p.slackBytes
	pass := thinning{pruning: p, used: used, debts: map[source]int64{}, debtors: map[string]bool{}, young: newUsage()}
	used.levy(used.all(), p.excessBytes, pass.debts)
	for debtor := range pass.debts {
		pass.debtors[debtor[byUser]] = true
	}

	// The newest file is left alone; see Writer.prune.
	var previous *logFile
	for i := 0; i < len(p.files)-1 && p.excessBytes > 0; i++ {
		file := &p.files[i]
		if err := pass.thinFile(ctx, file); err != nil {
			return err
		}

		if file.size > 0 {
			// Small files are joined, or a long flood would leave thousands with a few records
			// each.
			joins := previous != nil && previous.size+file.size <= p.fileBytes/2
			if !joins {
				previous = file
				continue
			}

			if err := writeFiltered(ctx, previous.path, []logFile{*previous, *file}, everyLine); err != nil {
				return err
			}
			previous.last = file.last
			previous.size += file.size
		}

		if err := os.Remove(file.path); err != nil {
			return err
		}
	}
	return nil
}

// thinning is one call of pruning.thin.
type thinning struct {
	*pruning
	used    *usage
	debts   map[source]int64 // the bytes that each source has yet to give up
	debtors map[string]bool  // the users of those sources
	young   *usage           // the deleted records that had not expired
}

// shouldDelete reports whether a line is to be deleted. A user who must give up records of one kind
// first loses the expired ones of all kinds, so that young ones are not lost needlessly.
func (t *thinning) shouldDelete(line []byte) bool {
	// The lines of gaps belong to no source, and always stay.
	if t.excessBytes <= 0 || firstMissing(line) != 0 {
		return false
	}

	from := t.used.sourceOf(line)
	if t.debts[from] > 0 {
		return true
	}
	return t.debtors[from[byUser]] && t.now.Sub(timeOf(line)) >= t.expiryAge
}

// thinFile deletes lines from a file, and updates its size.
func (t *thinning) thinFile(ctx context.Context, file *logFile) error {
	affected := false
	var size int64
	err := file.scan(ctx, func(_ uint64, line []byte) bool {
		affected = t.shouldDelete(line)
		size += int64(len(line))
		return !affected
	})
	if err != nil {
		return err
	}

	// A file that is larger than its lines is rewritten too. It is damaged, or has the long lines
	// of release 1.0.
	if !affected && size == file.size {
		return nil
	}

	// The losses count only once the file has been replaced.
	lost := t.lost
	excessBefore := t.excessBytes

	var kept int64
	err = writeFiltered(ctx, file.path, []logFile{*file}, func(_ uint64, line []byte) bool {
		size := int64(len(line))
		if !t.shouldDelete(line) {
			kept += size
			return true
		}

		from := t.used.sourceOf(line)
		t.debts[from] -= size
		t.excessBytes -= size
		if age := t.now.Sub(timeOf(line)); age < t.expiryAge {
			t.young.bytes[from] += size
			lost.Records++
			lost.Age = max(age, 0)
		}
		return false
	})
	if err != nil {
		return err
	}

	lost.User = t.young.dominant(byUser)
	lost.Client = t.young.dominant(byClient)
	lost.Export = t.young.dominant(byExport)
	t.lost = lost

	// The file may have shrunk by more than the deleted lines.
	t.excessBytes = excessBefore - (file.size - kept)
	file.size = kept
	return nil
}
