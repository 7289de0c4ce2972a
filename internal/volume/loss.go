package volume

import (
	"time"

	"holdfast/internal/volume/schema"
)

// A volume with durability "memory" may lose its last acknowledged entries when most of its nodes
// lose power. The log then continues with an EntryLoss. Clients see the same as in a new epoch with
// Epoch.TakeOver, and for the same reasons (Volume.renewInodes). But this epoch starts within the
// log and without an administrator, so it must take no time: it only raises a counter, on which the
// generations and change attributes that clients see depend.

// MayBuffer reports whether an encoded entry may be acknowledged before it is durable. The others
// are rare, and administrators, backups or other clusters rely on them.
func MayBuffer(entry []byte) bool {
	switch EntryKind(entry[offsetKind]) {
	case EntryCall, EntryFold, EntrySeal, EntryWork, EntryAudit:
		return true
	}
	return false
}

// applyLoss applies an EntryLoss. The programs must be loaded again afterward.
func (tx *Tx) applyLoss() {
	tx.meta.State.Losses++
	tx.meta.State.SkipAudit()

	// No client has anything open anymore.
	for _, ino := range tx.Tree.Orphans() {
		tx.Tree.ReleaseOrphan(ino)
	}
	tx.meta.Batch.DeleteRange([]byte{schema.PrefixProgram}, []byte{schema.PrefixProgram + 1})
}

// Completeness is what a volume's state proves about the acknowledged writes that it contains.
type Completeness struct {
	// Until is the time up to which the volume has every acknowledged write, or zero if unknown.
	// It is on the clock of the files' times, which lags in following a leader's clock backward
	// (schema.State.TimeOf).
	Until time.Time
	// Losses is how often the volume has continued although acknowledged entries may be missing.
	Losses uint32
}

// Completeness describes the applied entries. It never waits for the disk.
func (v *Volume) Completeness() Completeness {
	valid, state, _ := v.loadStatus()
	completeness := Completeness{Losses: state.Losses}

	// After a loss, the last entry may be the EntryLoss, before which writes may be missing.
	if valid && state.LastTime != 0 && state.Losses == 0 {
		completeness.Until = time.Unix(0, state.LastTime)
	}
	return completeness
}

// ChangeAttr returns the change attribute that clients see for inode. The indexes of lost entries
// are used again, so each EntryLoss moves all change attributes beyond those that the lost entries
// may have produced. After a switch, the result also exceeds the predecessor's change attributes.
func (tx *Tx) ChangeAttr(inode *schema.Inode) uint64 {
	lossOffset := uint64(tx.meta.State.Losses) << epochBits
	change := inode.Change + lossOffset + tx.meta.Switch.Predecessor.ChangeBase()
	if tx.outdatesListing(inode) {
		// A real change gives a higher value still, because the client's registration has taken an
		// index since the switch.
		return change + 1
	}
	return change
}
