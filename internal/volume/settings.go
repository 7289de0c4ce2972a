package volume

import (
	"bytes"
	"fmt"

	"holdfast/internal/volume/schema"
)

// Settings is the newest configuration that a leader of the volume has used. The volume only
// carries it from one leader to the next; see cluster.Settings. The zero value means none.
type Settings struct {
	// Line identifies a series of revisions. Those of different lines cannot be compared.
	Line     uint64
	Revision uint64
	// Encoded is opaque, and must not be modified.
	Encoded []byte
}

// settingsHeaderBytes is the size of Line and Revision in a payload.
const settingsHeaderBytes = 16

// Payload returns the payload of an EntrySettings: the line (u64), the revision (u64), and the
// encoded settings.
func (s Settings) Payload() []byte {
	return append(schema.AppendNumbers(nil, s.Line, s.Revision), s.Encoded...)
}

// decodeSettings is the inverse of Settings.Payload. The result does not alias payload.
func decodeSettings(payload []byte) (settings Settings, ok bool) {
	if len(payload) < settingsHeaderBytes {
		return Settings{}, false
	}

	schema.ReadNumbers(payload[:settingsHeaderBytes], &settings.Line, &settings.Revision)
	settings.Encoded = bytes.Clone(payload[settingsHeaderBytes:])
	return settings, true
}

// Replaces reports whether an EntrySettings with s takes effect in a volume that carries old.
func (s Settings) Replaces(old Settings) bool { return s.Line != old.Line || s.Revision > old.Revision }

// Settings returns the settings that the volume carries. It never waits for the disk.
func (v *Volume) Settings() Settings {
	status := &v.cachedStatus
	status.mu.Lock()
	defer status.mu.Unlock()
	return status.settings
}

// setSettings applies an EntrySettings. The settings become visible when the entry is published.
func (tx *Tx) setSettings(payload []byte) error {
	settings, ok := decodeSettings(payload)
	if !ok {
		return fmt.Errorf("%w: settings of %d bytes", schema.ErrBadEntry, len(payload))
	}
	if !settings.Replaces(tx.v.settings) {
		return nil
	}

	tx.settings = &settings
	tx.meta.Batch.Set(schema.KeySettings, payload)
	return nil
}
