package volume

import (
	"fmt"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Redo replays the object writes of an entry at index <= Applied(). Entries must be passed in
// order, starting at ReplayFrom.
func (v *Volume) Redo(index uint64, entry []byte) error {
	if applied := v.Applied(); index > applied {
		return fmt.Errorf("volume %s: redo entry %d: only %d are applied", v.base.Name, index, applied)
	}

	if err := v.replayEffects(index, entry); err != nil {
		err = fmt.Errorf("volume %s: redo entry %d: %w", v.base.Name, index, err)
		return v.base.ReportDamage(err, true /* stops */)
	}
	return nil
}

// replayEffects carries out the object operations that were recorded for an entry.
func (v *Volume) replayEffects(index uint64, entry []byte) error {
	effects, err := schema.Get(v.base.Store, schema.EffectsKey(index))
	if err != nil {
		return err
	}
	ops, err := content.DecodeOps(effects, entry)
	if err != nil {
		return err
	}
	return v.base.Redo(ops, index, entry)
}
