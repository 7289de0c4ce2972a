package txn

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// Audits reports whether the audit log of an export is at least at the given level.
func (tx *Tx) Audits(export uint32, level exportfs.AuditLevel) bool {
	return tx.Handles().Traits(export).Audit >= level
}

// Note adds a record to Audit. The volume fills in the time and the client.
func (tx *Tx) Note(export uint32, r *schema.AuditRecord) {
	x, _ := tx.Handles().Export(export)
	r.Export = x.Path
	tx.Audit = append(tx.Audit, *r)
}

// publishAudit numbers the entry's records and stores them, atomically with its changes.
func (tx *Tx) publishAudit() {
	for i := range tx.Audit {
		if tx.Audit[i].Implied {
			continue
		}
		tx.State.Audited++
		tx.Batch.Set(schema.AuditKey(tx.State.Audited), tx.Audit[i].Append(make([]byte, 0, 160)))
	}
}
