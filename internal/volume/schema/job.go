package schema

// LooseKey returns the key that lists a loose inode, which has no name and is not an orphan. A
// loose directory has the parent 0.
func LooseKey(dataset, ino Ino) JobKey { return JobKey{Kind: QueueLoose, Dataset: dataset, ID: ino} }

// Work that is too large for one entry is recorded as a job, and done in the steps of EntryWork.

// JobKind is the type of a job or of a queue.
type JobKind uint8

// The values of JobKind. Dataset, ID and N are the fields of the JobKey.
const (
	// JobTrim drops the extents beyond the end of the file whose number is in Dataset. It comes
	// first, because writes may wait for it.
	JobTrim     JobKind = 0
	JobReclaim  JobKind = 1 // frees or passes on the versions of the deleted snapshot N
	JobAssign   JobKind = 2 // empties the dataset's QueueAssign
	JobLinks    JobKind = 3 // looks for hard links to the files of other datasets
	JobTransfer JobKind = 4 // makes the changes of a rollback or a clone
	JobSweep    JobKind = 5 // empties the dataset's QueueLoose, and then ends its transfer
	JobRetire   JobKind = 6 // drops the handles of the predecessor; Dataset is 0
	JobOrphans  JobKind = 7 // frees the orphans of the grace period or of an overloaded entry; Dataset is 0
	JobMark     JobKind = 8 // empties QueueMark; Dataset is 0

	// The other kinds are the items of queues.
	FirstQueue  JobKind = 16
	QueueAssign JobKind = 16 // the entries of the directory ID must join the dataset
	QueueLoose  JobKind = 17 // the inode ID has no name, and a transfer may give it one
	QueuePatch  JobKind = 18 // the extent at block N of the file ID has a patch; Dataset is 0
	QueueMark   JobKind = 19 // the files below the directory ID may lack their ExportRoot; Dataset is 0
)

// JobKey identifies a job or an item of a queue.
type JobKey struct {
	Kind        JobKind
	Dataset, ID Ino
	N           uint64
}

// DecodeJobKey is the inverse of JobKey.Encode.
func DecodeJobKey(encoded []byte) (key JobKey, ok bool) {
	// The key is the prefix, the kind and three numbers.
	if len(encoded) < 2 {
		return key, false
	}
	key.Kind = JobKind(encoded[1])
	ok = ReadNumbers(encoded[2:], (*uint64)(&key.Dataset), (*uint64)(&key.ID), &key.N)
	return key, ok
}

// Encode returns the key in the store.
func (k JobKey) Encode() []byte {
	key := make([]byte, 0, 2+3*8)
	key = append(key, PrefixJob, byte(k.Kind))
	return AppendNumbers(key, uint64(k.Dataset), uint64(k.ID), k.N)
}

// Group returns the first key of the same kind and dataset.
func (k JobKey) Group() JobKey { return JobKey{Kind: k.Kind, Dataset: k.Dataset} }

// NextGroup returns the first key after those of the same kind and dataset.
func (k JobKey) NextGroup() JobKey { return JobKey{Kind: k.Kind, Dataset: k.Dataset + 1} }
