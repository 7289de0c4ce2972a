package txn

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// Audits reports whether the audit log of an export is at least at the given level.
func (tx *Tx) Audits(export uint32, level exportfs.AuditLevel) bool {
	return tx.Handles().Traits(export).Audit >= level
}

// NoteAudit adds a record to Audit. The volume fills in the time and the client.
func (tx *Tx) NoteAudit(export uint32, record *schema.AuditRecord) {
	exported, _ := tx.Handles().Export(export)
	record.Export = exported.Path
	tx.Audit = append(tx.Audit, *record)
}

// publishAudit numbers the entry's records and stores them, atomically with its changes.
func (tx *Tx) publishAudit() {
	const typicalRecordBytes = 160
	for i := range tx.Audit {
		record := &tx.Audit[i]
		if record.Collected {
			continue
		}

		tx.State.Audited++
		encoded := record.Append(make([]byte, 0, typicalRecordBytes))
		tx.Batch.Set(schema.AuditKey(tx.State.Audited), encoded)
	}
}
