package txn

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Jobs is the part of a Tx that records background work.
type Jobs struct {
	tx      *Tx
	Working *bool // the new value of Base.Working, if it is known
}

// JobPosition is how far a job or an item has got. Jobs continue from there rather than from the
// first record that is left, because the store is slow to skip deleted records.
type JobPosition struct {
	Ino     schema.Ino
	Kind, N uint64
}

// Put stores the position of a job or of an item of a queue.
func (jobs *Jobs) Put(k schema.JobKey, at JobPosition) {
	jobs.tx.Records.Set(k.Encode(), schema.AppendUvarints(nil, uint64(at.Ino), at.Kind, at.N))
}

// Add adds a job, or makes it start over.
func (jobs *Jobs) Add(k schema.JobKey) {
	jobs.Put(k, JobPosition{})
	jobs.Working = new(true)
}

// Scan calls fn for the records in [lo, hi), until it returns false.
func (jobs *Jobs) Scan(lo, hi schema.JobKey, fn func(k schema.JobKey, value []byte) bool) {
	jobs.tx.Records.Scan(lo.Encode(), hi.Encode(), func(key, value []byte) bool {
		k, ok := schema.DecodeJobKey(key)
		if !ok {
			return jobs.tx.Corrupt("a job", key) == nfsstatus.OK
		}
		return fn(k, value)
	})
}

// First returns the first record in [lo, hi).
func (jobs *Jobs) First(lo, hi schema.JobKey) (first schema.JobKey, at JobPosition, found bool) {
	jobs.Scan(lo, hi, func(k schema.JobKey, value []byte) bool {
		if _, found = schema.CutUvarints(value, (*uint64)(&at.Ino), &at.Kind, &at.N); !found {
			jobs.tx.Corrupt("a job", k.Encode())
		}
		first = k
		return false
	})
	return first, at, found
}

// Next is like First, but starts at from and wraps around.
func (jobs *Jobs) Next(lo, from, hi schema.JobKey) (next schema.JobKey, at JobPosition, found bool) {
	if next, at, found = jobs.First(from, hi); !found {
		return jobs.First(lo, from)
	}
	return next, at, true
}

// Has reports whether a dataset has a job of a kind.
func (jobs *Jobs) Has(kind schema.JobKind, dataset schema.Ino) bool {
	k := schema.JobKey{Kind: kind, Dataset: dataset}
	_, _, found := jobs.First(k, k.NextGroup())
	return found
}

// Page returns the next inodes that have a record under a prefix, and advances a job beyond them.
func (jobs *Jobs) Page(prefix byte, at *JobPosition, limit int) (inos []schema.Ino) {
	jobs.tx.Records.Scan(schema.NumberKey(prefix, uint64(at.Ino)), []byte{prefix + 1}, func(key, _ []byte) bool {
		inos, at.Ino = append(inos, schema.InoOfKey(key)), schema.InoOfKey(key)+1
		return len(inos) < limit
	})
	return inos
}

// StepRecords is about the number of records that an EntryWork changes, which takes a few
// milliseconds.
const StepRecords = 256
