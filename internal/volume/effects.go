package volume

import (
	"fmt"

	"holdfast/internal/volume/content"
)

// The "effects" of a log entry are its object changes. They are recorded in the metadata until a
// checkpoint has made them durable. After a crash the metadata may be newer than the objects, and
// Redo replays the effects in log order. Redo does not use the other metadata, which would be too
// new. Written data is not duplicated in the effects, because it is in the log entry.

// flushObjects carries out the pending object changes with the lock released.
func (tx *Tx) flushObjects() {
	if tx.v.unsealed.Load() {
		tx.blocks.NoteLost(tx.store, tx.opsDone)
	}
	ops := tx.blocks.Ops[tx.opsDone:]
	if tx.recordsErrno() != OK || len(ops) == 0 || tx.err != nil {
		return
	}
	tx.opsDone = tx.blocks.Fence()
	tx.v.changes, tx.v.changing = tx.v.changes+1, true
	var err error
	tx.unlocked(func() { err = content.Apply(ops, tx.v.store, tx.v.packs) })
	if err != nil {
		tx.fail("change", err)
	}
}

// Redo replays the object writes of an entry at index <= Applied(). Entries must be passed in
// order, starting at ReplayFrom.
func (v *Volume) Redo(index uint64, entry []byte) error {
	if applied := v.Applied(); index > applied {
		return fmt.Errorf("volume %s: redo entry %d: only %d are applied", v.name, index, applied)
	}
	b, err := get(v.store, effectsKey(index))
	var ops []content.Op
	if err == nil {
		ops, err = content.DecodeOps(b, entry)
	}
	if err == nil {
		err = content.Apply(ops, v.store, v.packs)
	}
	if err != nil {
		return v.reportDamage(fmt.Errorf("volume %s: redo entry %d: %w", v.name, index, err), true)
	}
	return nil
}
