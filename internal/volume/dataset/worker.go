package dataset

import (
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// Worker does one bounded step of the volume's background jobs, for one EntryWork.
type Worker struct {
	tx       *txn.Tx
	files    *filedata.Files
	tree     *namespace.Tree
	datasets *Manager
	Budget   int // the number of records that may still be changed
}

// NewWorker returns a Worker with a budget.
func (dm *Manager) NewWorker(budget int) *Worker {
	return &Worker{tx: dm.tx, files: dm.files, tree: dm.tree, datasets: dm, Budget: budget}
}

// spend takes records from the budget, and reports whether there is some left.
func (w *Worker) spend(records int) bool {
	w.Budget -= records
	// Copying extended attributes can take all the memory that one log entry may use, long before
	// the budget of records is spent.
	if w.tx.Overloaded() {
		w.Budget = 0
	}
	return w.Budget > 0 && w.tx.Status() == nfsstatus.OK
}

// Drain works on the items of a queue until the budget is spent, and reports whether the queue is
// empty. It starts at the item position.Ino and wraps around. item gets the cookie from which to
// continue in a directory, and must advance it. If item reports done, the item is removed from the
// queue. Otherwise its cookie is stored for the next call.
func (w *Worker) Drain(
	queue schema.JobKey, position *txn.JobPosition, item func(key schema.JobKey, cookie *uint64) (done bool),
) bool {
	for {
		from := schema.JobKey{Kind: queue.Kind, Dataset: queue.Dataset, ID: position.Ino}
		key, itemPosition, found := w.tx.Jobs.Next(queue, from, queue.NextGroup())
		if !found {
			return true
		}

		position.Ino = key.ID
		done := item(key, &itemPosition.N)
		if done {
			w.tx.Records.Delete(key.Encode())
		} else {
			w.tx.Jobs.Put(key, itemPosition)
		}

		if !w.spend(1) {
			return false
		}
	}
}

// nextEntries returns the next entries of a directory that the budget allows, and advances cookie.
// done reports that they are the last.
func (w *Worker) nextEntries(dir schema.Ino, cookie *uint64) (page []schema.DirEntry, done bool) {
	done = true
	// The transaction keeps any error of the disk.
	_ = w.tx.Dirents.Scan(dir, *cookie, schema.EndCookie, func(entryCookie uint64, entry *schema.Dirent) bool {
		// At least one entry is taken, so that every step makes progress.
		if len(page) >= max(w.Budget, 1) {
			done = false
			return false
		}
		if entry.Ino != 0 { // not a tombstone
			page = append(page, schema.DirEntry{Name: entry.Name, Ino: entry.Ino, Type: entry.Typ, Cookie: entryCookie})
			*cookie = entryCookie + 1
		}
		return true
	})

	w.Budget -= len(page)
	return page, done
}

// Trim drops the next extents beyond the end of a truncated file. position.N holds its progress
// between steps.
func (w *Worker) Trim(ino schema.Ino, position *txn.JobPosition) (done bool) {
	inode, status := w.tx.Record(ino)
	if status != nfsstatus.OK || !inode.Trimming {
		return true
	}

	updated := *inode
	// The transaction keeps any error of the disk.
	_ = w.files.Remap(&updated, func(mapper *filedata.Mapper) {
		mapper.Budget = max(w.Budget, 1)
		position.N = mapper.Trim(position.N)
		w.Budget = mapper.Budget
	})

	// No snapshot sees the remnant of a removed file, so only a live file may need an old version.
	if updated.Remnant {
		w.tx.ChangeQuietly(&updated)
	} else {
		updated.QuietIndex = w.tx.Index
		w.tx.Supersede(&updated)
	}

	// A snapshot may have copied the file's extended attributes, which can use up the budget.
	w.spend(0)
	return !updated.Trimming
}
