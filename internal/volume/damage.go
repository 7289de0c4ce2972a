package volume

import (
	"errors"

	"holdfast/internal/storage/store"
)

// IsDamage reports whether err means that the replica's own metadata is corrupt or unreadable.
// Another replica may have an intact copy. Damaged file data gives a BlockError instead.
func IsDamage(err error) bool {
	return errors.Is(err, store.ErrUnreadable) || errors.Is(err, errCorrupt)
}

// reportDamage calls Config.OnDamage if err indicates damage, and returns err. The stops argument
// is true if the replica cannot continue.
func (v *Volume) reportDamage(err error, stops bool) error {
	if err != nil && v.onDamage != nil && IsDamage(err) {
		v.onDamage(err, stops)
	}
	return err
}
