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
	b, err := schema.Get(v.base.Store, schema.EffectsKey(index))
	var ops []content.Op
	if err == nil {
		ops, err = content.DecodeOps(b, entry)
	}
	if err == nil {
		err = content.Apply(ops, v.base.Store, v.base.Packs)
	}
	if err != nil {
		return v.base.ReportDamage(fmt.Errorf("volume %s: redo entry %d: %w", v.base.Name, index, err), true)
	}
	return nil
}
