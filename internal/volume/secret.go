package volume

import (
	"fmt"

	"holdfast/internal/storage/store"
)

// loadSecret returns the volume's secret, or nil if no EntryVersion has set it yet.
func loadSecret(s store.Store) (*Secret, error) {
	b, err := get(s, keySecret)
	if err != nil || b == nil {
		return nil, err
	}
	if len(b) != len(Secret{}) {
		return nil, fmt.Errorf("%w: the file handle secret has %d bytes", errCorrupt, len(b))
	}
	return (*Secret)(b), nil
}

// setSecret makes b the volume's secret. All earlier file handles become stale.
func (tx *Tx) setSecret(b []byte) error {
	if len(b) != len(Secret{}) {
		return fmt.Errorf("%w: a secret of %d bytes", ErrBadEntry, len(b))
	}
	secret := Secret(b)
	tx.batch.Set(keySecret, secret[:])
	tx.handles = newHandles(&secret, tx.exports)
	return nil
}
