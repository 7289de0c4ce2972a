package dataset

import (
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// Worker does the step of one EntryWork.
type Worker struct {
	tx       *txn.Tx
	files    *filedata.Files
	tree     *namespace.Tree
	datasets *Manager
	Budget   int // the number of records that may still be changed
}

// NewWorker returns a Worker with a budget.
func (dm *Manager) NewWorker(budget int) *Worker {
	return &Worker{dm.tx, dm.files, dm.tree, dm, budget}
}

// spend takes records from the budget, and reports whether there is some left.
func (w *Worker) spend(records int) bool {
	w.Budget -= records
	if w.tx.Overloaded() {
		w.Budget = 0
	}
	return w.Budget > 0 && w.tx.Status() == nfsstatus.OK
}

// Drain works on the items of a queue, and reports whether it is empty. item is called with the
// cookie from which to continue in a directory.
func (w *Worker) Drain(queue schema.JobKey, at *txn.JobPosition, item func(k schema.JobKey, cookie *uint64) (done bool)) bool {
	for {
		k, inside, found := w.tx.Jobs.Next(queue, schema.JobKey{Kind: queue.Kind, Dataset: queue.Dataset, ID: at.Ino}, queue.NextGroup())
		if !found {
			return true
		}
		at.Ino = k.ID
		if item(k, &inside.N) {
			w.tx.Records.Delete(k.Encode())
		} else {
			w.tx.Jobs.Put(k, inside)
		}
		if !w.spend(1) {
			return false
		}
	}
}

// entries returns the next entries of a directory that the budget allows, and advances cookie. done
// reports that they are the last.
func (w *Worker) entries(dir schema.Ino, cookie *uint64) (page []schema.DirEntry, done bool) {
	done = true
	w.tx.Dirents.Scan(dir, *cookie, schema.EndCookie, func(at uint64, d *schema.Dirent) bool {
		if done = len(page) < max(w.Budget, 1); done && d.Ino != 0 {
			page, *cookie = append(page, schema.DirEntry{Name: d.Name, Ino: d.Ino, Type: d.Typ, Cookie: at}), at+1
		}
		return done
	})
	w.Budget -= len(page)
	return page, done
}

// Trim drops the next extents beyond the end of a truncated file.
func (w *Worker) Trim(ino schema.Ino, at *txn.JobPosition) (done bool) {
	n, errno := w.tx.Record(ino)
	if errno != nfsstatus.OK || !n.Trimming {
		return true
	}
	m := *n
	w.files.Remap(&m, func(p *filedata.Mapper) {
		p.Budget = max(w.Budget, 1)
		at.N = p.Trim(at.N)
		w.Budget = p.Budget
	})
	if m.Remnant {
		w.tx.ChangeQuietly(&m)
	} else {
		m.QuietIndex = w.tx.Index
		w.tx.Supersede(&m)
	}

	w.spend(0) // a snapshot may have kept the file's extended attributes
	return !m.Trimming
}
