package txn

import "holdfast/internal/volume/schema"

// Jobs is the part of a Tx that records background work.
type Jobs struct {
	tx      *Tx
	Working *bool // the new value of Base.Working, if it is known
}

// JobPosition is how far a job or an item has got. Jobs continue from there rather than from the
// first record that is left, because the store is slow to skip deleted records. The fields depend
// on the job: Ino is the inode that it has reached, Kind a schema.VersionKind, and N a block or a
// cookie of that inode.
type JobPosition struct {
	Ino     schema.Ino
	Kind, N uint64
}

// Put stores the position of a job or of an item of a queue.
func (jobs *Jobs) Put(job schema.JobKey, position JobPosition) {
	jobs.tx.Records.Set(job.Encode(), schema.AppendUvarints(nil, uint64(position.Ino), position.Kind, position.N))
}

// Add adds a job, or makes it start over.
func (jobs *Jobs) Add(job schema.JobKey) {
	jobs.Put(job, JobPosition{})
	jobs.Working = new(true)
}

// Scan calls fn for the records in [lo, hi), until it returns false.
func (jobs *Jobs) Scan(lo, hi schema.JobKey, fn func(job schema.JobKey, value []byte) bool) {
	jobs.tx.Records.Scan(lo.Encode(), hi.Encode(), func(key, value []byte) bool {
		job, ok := schema.DecodeJobKey(key)
		if !ok {
			_ = jobs.tx.Corrupt("a job", key) // The Tx keeps the error.
			return false
		}
		return fn(job, value)
	})
}

// First returns the first record in [lo, hi).
func (jobs *Jobs) First(lo, hi schema.JobKey) (first schema.JobKey, position JobPosition, found bool) {
	jobs.Scan(lo, hi, func(job schema.JobKey, value []byte) bool {
		_, found = schema.CutUvarints(value, (*uint64)(&position.Ino), &position.Kind, &position.N)
		if !found {
			_ = jobs.tx.Corrupt("a job", job.Encode()) // The Tx keeps the error.
		}
		first = job
		return false
	})
	return first, position, found
}

// Next is like First, but starts at from and wraps around.
func (jobs *Jobs) Next(lo, from, hi schema.JobKey) (next schema.JobKey, position JobPosition, found bool) {
	next, position, found = jobs.First(from, hi)
	if !found {
		return jobs.First(lo, from)
	}
	return next, position, true
}

// Has reports whether a dataset has a job of a kind.
func (jobs *Jobs) Has(kind schema.JobKind, dataset schema.Ino) bool {
	job := schema.JobKey{Kind: kind, Dataset: dataset}
	_, _, found := jobs.First(job, job.NextGroup())
	return found
}

// Page returns up to limit inodes, from position.Ino on, that have a record under a key prefix. It
// advances position beyond them.
func (jobs *Jobs) Page(prefix byte, position *JobPosition, limit int) (inos []schema.Ino) {
	from := schema.NumberKey(prefix, uint64(position.Ino))
	jobs.tx.Records.Scan(from, []byte{prefix + 1}, func(key, _ []byte) bool {
		ino := schema.InoOfKey(key)
		inos = append(inos, ino)
		position.Ino = ino + 1
		return len(inos) < limit
	})
	return inos
}

// StepRecords is about the number of records that an EntryWork changes, which takes a few
// milliseconds.
const StepRecords = 256
