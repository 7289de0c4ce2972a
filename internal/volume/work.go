package volume

import (
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// scheduler divides the budget of one EntryWork among the jobs.
type scheduler struct {
	tx           *Tx
	worker       *dataset.Worker
	madeProgress bool
	// firstRefusal is why a job could not continue.
	firstRefusal *cause.Error
}

// HasWork reports whether an EntryWork would do anything. It never waits for the disk.
func (v *Volume) HasWork() bool { return v.base.Working.Load() }

// work applies an EntryWork. The jobs up to JobTrim get half of the budget. The others get the
// second half, and what is left of the first. It returns a refusal only if no job made progress.
func (tx *Tx) work() *cause.Error {
	start := schema.JobKey{}
	afterTrims := schema.JobKey{Kind: schema.JobTrim + 1}
	end := schema.JobKey{Kind: schema.FirstQueue}

	// The previous entry has recorded whose turn it is in each of the two ranges.
	var nextTrim, nextOther schema.JobKey
	if turns := tx.meta.Records.Get(schema.KeyWork); len(turns) > 0 {
		nextTrim, _ = schema.DecodeJobKey(turns[:len(turns)/2])
		nextOther, _ = schema.DecodeJobKey(turns[len(turns)/2:])
	}

	halfBudget := tx.v.base.StepRecords / 2
	worker := tx.datasets.NewWorker(halfBudget)
	jobs := scheduler{tx: tx, worker: worker}
	nextTrim = jobs.takeTurns(start, nextTrim, afterTrims)
	worker.Budget = max(worker.Budget, 0) + halfBudget // The last job may have overdrawn it.
	nextOther = jobs.takeTurns(afterTrims, nextOther, end)

	_, _, more := tx.meta.Jobs.First(start, end)
	tx.meta.Jobs.Working = &more
	if more {
		tx.meta.Records.Set(schema.KeyWork, append(nextTrim.Encode(), nextOther.Encode()...))
	} else {
		tx.meta.Records.Delete(schema.KeyWork)
	}

	_ = tx.meta.Status() // It records any failed read in tx.meta.Err.
	if jobs.madeProgress {
		return nil
	}
	return jobs.firstRefusal
}

// takeTurns runs the jobs in [lo, hi), beginning at start, and returns where to begin next time.
// The datasets take turns, so that none waits for all the work of another.
func (s *scheduler) takeTurns(lo, start, hi schema.JobKey) schema.JobKey {
	tx := s.tx
	worker := s.worker
	if start.Kind < lo.Kind {
		// No turn was recorded, so start is the zero key.
		start = lo
	}

	// Next wraps around, so the round ends when it comes back to a job that could not finish.
	unfinished := map[schema.JobKey]bool{}
	for worker.Budget > 0 && tx.meta.Status() == nfsstatus.OK {
		job, position, found := tx.meta.Jobs.Next(lo, start, hi)
		if !found || unfinished[job.Group()] {
			break
		}

		worker.Budget-- // for the job's own record
		done, refusal := s.run(job, &position)
		if refusal == nil {
			s.madeProgress = true
		} else if s.firstRefusal == nil {
			s.firstRefusal = refusal
		}

		if done {
			tx.meta.Records.Delete(job.Encode())
		} else {
			tx.meta.Jobs.Put(job, position)
			unfinished[job.Group()] = true
		}
		start = job.NextGroup()
	}
	return start
}

// run continues a job from position, and advances position. done reports that the job has ended,
// and refusal says why a transfer cannot continue for now. Each kind of job makes some progress
// even if the budget is used up.
func (s *scheduler) run(job schema.JobKey, position *txn.JobPosition) (done bool, refusal *cause.Error) {
	tx := s.tx
	worker := s.worker

	switch job.Kind {
	case schema.JobTrim:
		return worker.Trim(job.Dataset, position), nil
	case schema.JobReclaim:
		return worker.Reclaim(job.Dataset, job.N, position), nil
	case schema.JobAssign:
		queue := schema.JobKey{Kind: schema.QueueAssign, Dataset: job.Dataset}
		return worker.Drain(queue, position, worker.AssignEntries), nil
	case schema.JobMark:
		return worker.Drain(schema.JobKey{Kind: schema.QueueMark}, position, worker.MarkEntries), nil
	case schema.JobLinks:
		return worker.CheckLinks(job.Dataset, position), nil
	case schema.JobRetire:
		done = tx.meta.Switch.DropHandles(position, max(worker.Budget, 1))
		worker.Budget = 0 // The step got all of it, and does not say how much it has used.
		return done, nil
	case schema.JobOrphans:
		const budgetPerOrphan = 8
		done, lacksSpace := tx.Tree.ReleaseOrphans(position, max(worker.Budget/budgetPerOrphan, 1))
		worker.Budget = 0 // As for JobRetire.
		if lacksSpace {
			return false, schema.DiskFull(tx.v.Name())
		}
		return done, nil
	case schema.JobTransfer:
		return tx.transfers.Continue(worker, job.Dataset)
	case schema.JobSweep:
		queue := schema.JobKey{Kind: schema.QueueLoose, Dataset: job.Dataset}
		done = worker.Drain(queue, position, worker.Sweep)
		if done {
			tx.transfers.End(worker, job.Dataset)
		}
		return done, nil
	}

	_ = tx.meta.Corrupt("a job", job.Encode()) // The Tx keeps the error.
	return true, nil
}
