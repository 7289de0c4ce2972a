package volume

import "cmp"

// Work that is too large for one entry is recorded as a job, and done in the steps of EntryWork.

type jobKind uint8

const (
	// jobTrim drops the extents beyond the end of the file dataset. It comes first, because writes
	// to that file wait for it.
	jobTrim     jobKind = 0
	jobReclaim  jobKind = 1 // frees or passes on the versions of the deleted snapshot n
	jobAssign   jobKind = 2 // empties the dataset's queueAssign
	jobLinks    jobKind = 3 // looks for hard links to the files of other datasets
	jobTransfer jobKind = 4 // makes the changes of a rollback or a clone
	jobSweep    jobKind = 5 // empties the dataset's queueLoose, and then ends its transfer

	// The other kinds are the items of queues.
	firstQueue  jobKind = 16
	queueAssign jobKind = 16 // the entries of the directory id must join the dataset
	queueLoose  jobKind = 17 // the inode id has no name, and a transfer may give it one
	queuePatch  jobKind = 18 // the extent at block n of the file id has a patch; dataset is 0
)

// jobKey identifies a job or an item of a queue.
type jobKey struct {
	kind        jobKind
	dataset, id Ino
	n           uint64
}

func (k jobKey) encode() []byte {
	return appendNumbers(append(make([]byte, 0, 26), prefixJob, byte(k.kind)), uint64(k.dataset), uint64(k.id), k.n)
}

func decodeJobKey(b []byte) (k jobKey, ok bool) {
	if len(b) < 2 {
		return k, false
	}
	k.kind = jobKind(b[1])
	ok = readNumbers(b[2:], (*uint64)(&k.dataset), (*uint64)(&k.id), &k.n)
	return k, ok
}

// group returns the first key of the same kind and dataset, and nextGroup the first after them.
func (k jobKey) group() jobKey     { return jobKey{kind: k.kind, dataset: k.dataset} }
func (k jobKey) nextGroup() jobKey { return jobKey{kind: k.kind, dataset: k.dataset + 1} }

// position is how far a job or an item has got. Jobs continue from there rather than from the first
// record that is left, because the store is slow to skip deleted records.
type position struct {
	ino     Ino
	kind, n uint64
}

func (tx *Tx) putJob(k jobKey, at position) {
	tx.records.Set(k.encode(), appendUvarints(nil, uint64(at.ino), at.kind, at.n))
}

// addJob adds a job, or makes it start over.
func (tx *Tx) addJob(k jobKey) {
	tx.putJob(k, position{})
	tx.working = new(true)
}

// scanJobs calls fn for the records in [lo, hi), until it returns false.
func (tx *Tx) scanJobs(lo, hi jobKey, fn func(k jobKey, value []byte) bool) {
	tx.records.Scan(lo.encode(), hi.encode(), func(key, value []byte) bool {
		k, ok := decodeJobKey(key)
		if !ok {
			return tx.corrupt("a job", key) == OK
		}
		return fn(k, value)
	})
}

// firstJob returns the first record in [lo, hi).
func (tx *Tx) firstJob(lo, hi jobKey) (first jobKey, at position, found bool) {
	tx.scanJobs(lo, hi, func(k jobKey, value []byte) bool {
		if _, found = cutUvarints(value, (*uint64)(&at.ino), &at.kind, &at.n); !found {
			tx.corrupt("a job", k.encode())
		}
		first = k
		return false
	})
	return first, at, found
}

// nextJob is like firstJob, but starts at from and wraps around.
func (tx *Tx) nextJob(lo, from, hi jobKey) (next jobKey, at position, found bool) {
	if next, at, found = tx.firstJob(from, hi); !found {
		return tx.firstJob(lo, from)
	}
	return next, at, true
}

// hasJob reports whether a dataset has a job of a kind.
func (tx *Tx) hasJob(kind jobKind, dataset Ino) bool {
	k := jobKey{kind: kind, dataset: dataset}
	_, _, found := tx.firstJob(k, k.nextGroup())
	return found
}

// HasWork reports whether an EntryWork would do anything. It never waits for the disk.
func (v *Volume) HasWork() bool { return v.working.Load() }

// stepRecords is about the number of records that an EntryWork changes, which takes a few
// milliseconds.
const stepRecords = 256

// worker does the step of one EntryWork.
type worker struct {
	*Tx
	budget   int
	progress bool
	// refused is why a job could not continue.
	refused *refusal
}

// work applies an EntryWork.
func (tx *Tx) work() *refusal {
	var turn [2]jobKey
	if b := tx.records.Get(keyWork); len(b) > 0 {
		turn[0], _ = decodeJobKey(b[:len(b)/2])
		turn[1], _ = decodeJobKey(b[len(b)/2:])
	}
	w := worker{Tx: tx, budget: tx.v.stepRecords / 2}
	turn[0] = w.takeTurns(jobKey{}, turn[0], jobKey{kind: jobTrim + 1})
	w.budget = max(w.budget, 0) + tx.v.stepRecords/2
	turn[1] = w.takeTurns(jobKey{kind: jobTrim + 1}, turn[1], jobKey{kind: firstQueue})
	_, _, more := tx.firstJob(jobKey{}, jobKey{kind: firstQueue})
	if tx.working = &more; more {
		tx.records.Set(keyWork, append(turn[0].encode(), turn[1].encode()...))
	} else {
		tx.records.Delete(keyWork)
	}
	if tx.recordsErrno(); w.progress {
		return nil
	}
	return w.refused
}

// takeTurns runs the jobs in [lo, hi), starting at from, and returns where to start next time. The
// datasets take turns, so that none waits for all the work of another.
func (w *worker) takeTurns(lo, from, hi jobKey) jobKey {
	if from.kind < lo.kind {
		from = lo
	}
	unfinished := map[jobKey]bool{}
	for w.budget > 0 && w.recordsErrno() == OK {
		k, at, found := w.nextJob(lo, from, hi)
		if !found || unfinished[k.group()] {
			break
		}
		w.budget--
		done, r := w.run(k, &at)
		if w.refused, w.progress = cmp.Or(w.refused, r), w.progress || r == nil; done {
			w.records.Delete(k.encode())
		} else {
			w.putJob(k, at)
			unfinished[k.group()] = true
		}
		from = k.nextGroup()
	}
	return from
}

// run continues a job. Each kind makes some progress even if the budget is used up.
func (w *worker) run(k jobKey, at *position) (done bool, r *refusal) {
	switch k.kind {
	case jobTrim:
		return w.trim(k.dataset, at), nil
	case jobReclaim:
		return w.reclaim(k.dataset, k.n, at), nil
	case jobAssign:
		return w.drain(jobKey{kind: queueAssign, dataset: k.dataset}, at, w.assignEntries), nil
	case jobLinks:
		return w.checkLinks(k.dataset, at), nil
	case jobTransfer:
		return w.continueTransfer(k.dataset)
	case jobSweep:
		if done = w.drain(jobKey{kind: queueLoose, dataset: k.dataset}, at, w.sweep); done {
			w.endTransfer(k.dataset)
		}
		return done, nil
	}
	w.corrupt("a job", k.encode())
	return true, nil
}

// spend takes records from the budget, and reports whether there is some left.
func (w *worker) spend(records int) bool {
	w.budget -= records
	return w.budget > 0 && w.recordsErrno() == OK
}

// drain works on the items of a queue, and reports whether it is empty. item is called with the
// cookie from which to continue in a directory.
func (w *worker) drain(queue jobKey, at *position, item func(k jobKey, cookie *uint64) (done bool)) bool {
	for {
		k, inside, found := w.nextJob(queue, jobKey{kind: queue.kind, dataset: queue.dataset, id: at.ino}, queue.nextGroup())
		if !found {
			return true
		}
		if at.ino = k.id; item(k, &inside.n) {
			w.records.Delete(k.encode())
		} else {
			w.putJob(k, inside)
		}
		if !w.spend(1) {
			return false
		}
	}
}

// entries returns the next entries of a directory that the budget allows, and advances cookie. done
// reports that they are the last.
func (w *worker) entries(dir Ino, cookie *uint64) (page []DirEntry, done bool) {
	done = true
	w.scanDir(dir, *cookie, endCookie, func(at uint64, d *dirent) bool {
		if done = len(page) < max(w.budget, 1); done && d.ino != 0 {
			page, *cookie = append(page, DirEntry{Name: d.name, Ino: d.ino, Type: d.typ, Cookie: at}), at+1
		}
		return done
	})
	w.budget -= len(page)
	return page, done
}

func (w *worker) trim(ino Ino, at *position) (done bool) {
	n, errno := w.record(ino)
	if errno != OK || !n.trimming {
		return true
	}
	m := *n
	w.remap(&m, func(p *mapper) {
		p.budget = max(w.budget, 1)
		at.n = p.trim(at.n)
		w.budget = p.budget
	})
	if m.remnant {
		w.changeQuietly(&m)
	} else {
		m.quietIndex = w.index
		w.supersede(&m)
	}
	return !m.trimming
}
