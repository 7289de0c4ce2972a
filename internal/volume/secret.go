package volume

import (
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
)

// loadSecret returns the volume's secret; nil before clusterversion.KeyedHandles.
func loadSecret(s store.Store, version uint32) (*Secret, error) {
	if version < clusterversion.KeyedHandles {
		return nil, nil
	}
	b, err := get(s, keySecret)
	if err != nil {
		return nil, err
	}
	if len(b) != len(Secret{}) {
		return nil, fmt.Errorf("%w: the secret of file handles has %d bytes", errCorrupt, len(b))
	}
	return (*Secret)(b), nil
}

// setSecret makes b the volume's secret, and with it all handles but those of exports' roots stale.
func (tx *Tx) setSecret(b []byte) error {
	if len(b) != len(Secret{}) {
		return fmt.Errorf("%w: a secret of %d bytes", ErrBadEntry, len(b))
	}
	secret := Secret(b)
	tx.batch.Set(keySecret, secret[:])
	tx.handles = newHandles(tx.v.id, &secret, tx.exports)
	tx.batch.Set(keyExports, encodeExportTable(tx.exports, tx.state.version))
	return nil
}
