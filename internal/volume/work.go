package volume

import (
	"cmp"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// scheduler divides the budget of one EntryWork among the jobs.
type scheduler struct {
	tx       *Tx
	worker   *dataset.Worker
	progress bool
	// refused is why a job could not continue.
	refused *cause.Error
}

// HasWork reports whether an EntryWork would do anything. It never waits for the disk.
func (v *Volume) HasWork() bool { return v.base.Working.Load() }

// work applies an EntryWork.
func (tx *Tx) work() *cause.Error {
	var turn [2]schema.JobKey
	if b := tx.meta.Records.Get(schema.KeyWork); len(b) > 0 {
		turn[0], _ = schema.DecodeJobKey(b[:len(b)/2])
		turn[1], _ = schema.DecodeJobKey(b[len(b)/2:])
	}
	w := tx.datasets.NewWorker(tx.v.base.StepRecords / 2)
	s := scheduler{tx: tx, worker: w}
	turn[0] = s.takeTurns(schema.JobKey{}, turn[0], schema.JobKey{Kind: schema.JobTrim + 1})
	w.Budget = max(w.Budget, 0) + tx.v.base.StepRecords/2
	turn[1] = s.takeTurns(schema.JobKey{Kind: schema.JobTrim + 1}, turn[1], schema.JobKey{Kind: schema.FirstQueue})
	_, _, more := tx.meta.Jobs.First(schema.JobKey{}, schema.JobKey{Kind: schema.FirstQueue})
	tx.meta.Jobs.Working = &more
	if more {
		tx.meta.Records.Set(schema.KeyWork, append(turn[0].Encode(), turn[1].Encode()...))
	} else {
		tx.meta.Records.Delete(schema.KeyWork)
	}
	tx.meta.Status()
	if s.progress {
		return nil
	}
	return s.refused
}

// takeTurns runs the jobs in [lo, hi), starting at from, and returns where to start next time. The
// datasets take turns, so that none waits for all the work of another.
func (s *scheduler) takeTurns(lo, from, hi schema.JobKey) schema.JobKey {
	tx, w := s.tx, s.worker
	if from.Kind < lo.Kind {
		from = lo
	}
	unfinished := map[schema.JobKey]bool{}
	for w.Budget > 0 && tx.meta.Status() == nfsstatus.OK {
		k, at, found := tx.meta.Jobs.Next(lo, from, hi)
		if !found || unfinished[k.Group()] {
			break
		}
		w.Budget--
		done, r := s.run(k, &at)
		s.refused = cmp.Or(s.refused, r)
		s.progress = s.progress || r == nil
		if done {
			tx.meta.Records.Delete(k.Encode())
		} else {
			tx.meta.Jobs.Put(k, at)
			unfinished[k.Group()] = true
		}
		from = k.NextGroup()
	}
	return from
}

// run continues a job. Each kind makes some progress even if the budget is used up.
func (s *scheduler) run(k schema.JobKey, at *txn.JobPosition) (done bool, r *cause.Error) {
	tx, w := s.tx, s.worker
	switch k.Kind {
	case schema.JobTrim:
		return w.Trim(k.Dataset, at), nil
	case schema.JobReclaim:
		return w.Reclaim(k.Dataset, k.N, at), nil
	case schema.JobAssign:
		return w.Drain(schema.JobKey{Kind: schema.QueueAssign, Dataset: k.Dataset}, at, w.AssignEntries), nil
	case schema.JobLinks:
		return w.CheckLinks(k.Dataset, at), nil
	case schema.JobRetire:
		done = tx.meta.Switch.DropHandles(at, max(w.Budget, 1))
		w.Budget = 0
		return done, nil
	case schema.JobOrphans:
		done = tx.Tree.ReleaseOrphans(at, max(w.Budget/8, 1))
		w.Budget = 0
		return done, nil
	case schema.JobTransfer:
		return tx.transfers.Continue(w, k.Dataset)
	case schema.JobSweep:
		if done = w.Drain(schema.JobKey{Kind: schema.QueueLoose, Dataset: k.Dataset}, at, w.Sweep); done {
			tx.transfers.End(w, k.Dataset)
		}
		return done, nil
	}
	tx.meta.Corrupt("a job", k.Encode())
	return true, nil
}
