package diskstore

import "github.com/cockroachdb/pebble/v2"

// IsCorrupt reports whether Open failed because the metadata on disk is damaged.
func IsCorrupt(err error) bool { return pebble.IsCorruptionError(err) }
