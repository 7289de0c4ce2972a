package volume

import (
	"fmt"

	"holdfast/internal/volume/schema"
)

// programPrefixBytes is the length of what programKey puts before a program's own key.
const programPrefixBytes = 2

// programKey is the key of a program's own record.
func (tx *Tx) programKey(prog byte, key []byte) []byte {
	full := tx.meta.Arena.Buffer(programPrefixBytes + len(key))
	full = append(full, schema.PrefixProgram, prog)
	return append(full, key...)
}

// Put stores a record of a program's state. prog is a small number that gives each program its own
// key space (4 for nfs4, 3 for nfs3). The caller must not modify key or value afterwards.
func (tx *Tx) Put(prog byte, key, value []byte) {
	if tx.meta.Writable {
		tx.meta.Batch.Set(tx.programKey(prog, key), value)
	}
}

// Get returns a record of a program's state that an earlier entry has stored. If the record cannot
// be read, Get returns false, and the Tx fails as on any disk error.
func (tx *Tx) Get(prog byte, key []byte) (value []byte, ok bool) {
	value, err := tx.meta.Store.Get(tx.programKey(prog, key))
	if err != nil {
		_ = tx.meta.Fail("read program state", err) // the transaction keeps the error
		return nil, false
	}
	return value, true
}

// Del removes a record of a program's state.
func (tx *Tx) Del(prog byte, key []byte) {
	if tx.meta.Writable {
		tx.meta.Batch.Delete(tx.programKey(prog, key))
	}
}

// ScanState calls fn for each record of a program's state in key order. It is intended for
// Program.Load, and does not see records that the current entry has stored with Put.
func (tx *Tx) ScanState(prog byte, fn func(key, value []byte) error) error {
	var failed error
	err := tx.meta.Store.Scan(tx.programKey(prog, nil), tx.programKey(prog+1, nil), func(key, value []byte) bool {
		failed = fn(key[programPrefixBytes:], value)
		return failed == nil
	})

	if failed != nil {
		return failed
	}
	if err != nil {
		return fmt.Errorf("volume: read program state: %w", err)
	}
	return nil
}
