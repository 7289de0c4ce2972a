package volume

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// AuditsRefusal reports whether an operation that ended with status belongs in the audit log of an
// export as a refusal. It does if the status denies permission and the export is audited.
func (tx *Tx) AuditsRefusal(export uint32, status nfsstatus.Status) bool {
	denied := status == nfsstatus.ErrAccess || status == nfsstatus.ErrPerm || status == nfsstatus.ErrROFS
	return denied && tx.meta.Audits(export, exportfs.AuditChanges)
}

// NoteRefusal adds an audit record for the operation op, which was refused with a status for which
// AuditsRefusal is true. If name is empty, the operation concerns the file of handle. Otherwise
// handle is a directory, and the operation concerns that name in it.
func (tx *Tx) NoteRefusal(op string, status nfsstatus.Status, handle schema.Handle, name []byte) {
	record := schema.AuditRecord{Op: op, Status: status, Ino: handle.Ino}
	if len(name) > 0 {
		// The name comes from a refused request, so its length may not have been checked.
		name = name[:min(len(name), schema.MaxNameBytes)]
		record.At = schema.Place{Dir: handle.Ino, Name: string(name)}
		record.Ino = 0 // The handle is that of the directory, and the file is unknown.
	}
	tx.meta.NoteAudit(handle.Export, &record)
}

// NoteOpen records that a client has opened a file, if the export's audit level includes opens.
// writes says whether the file was opened for writing.
func (tx *Tx) NoteOpen(handle schema.Handle, writes bool) {
	tx.noteOpen(handle, writes, false /* implied */)
}

// NoteAccess is like NoteOpen for a read or a write, which a client can do without any open.
func (tx *Tx) NoteAccess(handle schema.Handle, writes bool) {
	tx.noteOpen(handle, writes, true /* implied */)
}

// noteOpen implements NoteOpen and NoteAccess; see schema.AuditRecord.Implied.
func (tx *Tx) noteOpen(handle schema.Handle, writes, implied bool) {
	if !tx.meta.Audits(handle.Export, exportfs.AuditOpens) {
		return
	}

	record := schema.AuditRecord{
		Op:        schema.AuditOpen,
		Ino:       handle.Ino,
		Detail:    "for reading",
		Collected: implied,
		Implied:   implied,
		Writes:    writes,
	}
	if writes {
		record.Detail = "for writing"
	}
	tx.meta.NoteAudit(handle.Export, &record)
}

// stampAuditRecords adds the time and the caller of a request to its audit records, and returns
// them.
func (tx *Tx) stampAuditRecords(req *Request) []schema.AuditRecord {
	auth := &req.Call.Auth
	for i := range tx.meta.Audit {
		record := &tx.meta.Audit[i]
		record.Time = req.Time
		record.Client = req.Client.Addr().Unmap()
		record.Principal = auth.Principal
		if auth.HasUser() {
			record.User = strconv.FormatUint(uint64(auth.UID), 10)
		}
	}
	return tx.meta.Audit
}

// Audited reports whether any of the exports has an audit log.
func Audited(exports []schema.Export) bool {
	return slices.ContainsFunc(exports, func(x schema.Export) bool { return x.Traits.Audit != exportfs.AuditOff })
}

// noteCommand records an administrator's command if it has succeeded or was refused as a conflict.
func (tx *Tx) noteCommand(command *dataset.Command, refusal *cause.Error) {
	path, text := command.Describe()
	byAdministrator := command.By != ""
	onlyPrepares := text == ""
	if !byAdministrator || onlyPrepares || !Audited(tx.Exports()) {
		return
	}
	worthRecording := refusal == nil || refusal.Code == cause.Conflict
	if !worthRecording {
		return
	}

	record := schema.AuditRecord{
		Time:   tx.Now(),
		Op:     schema.AuditAdmin,
		User:   command.By,
		At:     schema.Place{Name: path},
		Detail: text,
	}
	if refusal != nil {
		record.Status = nfsstatus.ErrPerm
		record.Detail = text + ": " + refusal.Message
	} else if command.RemovesFiles() {
		// By convention, this marks an action that removes files.
		record.Replaced = schema.RootIno
	}
	tx.meta.Audit = append(tx.meta.Audit, record)
}

// noteAuditLevels adds an audit record for each export whose audit level differs from that in an
// earlier table, so that a reader of the audit log knows for which times there can be records.
func (tx *Tx) noteAuditLevels(before []schema.Export) {
	oldLevels := map[string]exportfs.AuditLevel{}
	for i := range before {
		if export := &before[i]; export.Traits.Audit != exportfs.AuditOff {
			oldLevels[export.Path] = export.Traits.Audit
		}
	}

	note := func(path string, level exportfs.AuditLevel) {
		text := "the audit log records " + cmp.Or(exportfs.AuditLevels[level], "nothing") + " from now on"
		tx.meta.Audit = append(tx.meta.Audit, schema.AuditRecord{
			Time:   tx.Now(),
			Op:     schema.AuditAdmin,
			Export: path,
			At:     schema.Place{Name: path},
			Detail: text,
		})
	}

	for _, export := range tx.Exports() {
		if export.Traits.Audit != oldLevels[export.Path] {
			note(export.Path, export.Traits.Audit)
		}
		delete(oldLevels, export.Path)
	}

	// The map now holds only the exports that were removed. They are taken from the table, because
	// the order of a map differs between replicas.
	for i := range before {
		if _, removed := oldLevels[before[i].Path]; removed {
			note(before[i].Path, exportfs.AuditOff)
		}
	}
}

// AuditPayload returns the payload of an EntryAudit. The audit log also has records for the
// cluster's events, and event is the number of the last event that it covers once records are
// added.
func AuditPayload(event uint64, records []schema.AuditRecord) []byte {
	b := schema.AppendNumbers(nil, event)
	for i := range records {
		b = records[i].Append(b)
	}
	return b
}

// applyAudit applies an EntryAudit.
func (tx *Tx) applyAudit(payload []byte) error {
	decoder := xdr.NewDecoder(payload)
	tx.meta.State.AuditedEvent = decoder.Uint64()
	for decoder.Err() == nil && decoder.Remaining() > 0 {
		var record schema.AuditRecord
		record.Decode(decoder)
		tx.meta.Audit = append(tx.meta.Audit, record)
	}

	if decoder.Err() != nil {
		return fmt.Errorf("%w: audit records: %w", schema.ErrBadEntry, decoder.Err())
	}
	return nil
}

// AuditPosition returns the number of the last audit record, and that of the last of the cluster's
// events that the audit log covers. It never waits for the disk.
func (v *Volume) AuditPosition() (seq, event uint64) {
	_, state, _ := v.loadStatus()
	return state.Audited, state.AuditedEvent
}

// AuditTrail visits a batch of the audit records that this replica has applied and not yet dropped,
// from among those with a number above after. The search for their paths goes on for as long as
// search returns true; see locate.Finder.Trail.
func (v *Volume) AuditTrail(
	finder *locate.Finder, after uint64, search func() bool, visit func(*locate.Audited),
) error {
	if err := finder.Trail(&v.base, after, search, visit); err != nil {
		return fmt.Errorf("volume %s: read audit records: %w", v.base.Name, err)
	}
	return nil
}

// InodeAt returns the inode at a path in the volume, or 0. It follows no symbolic links.
func (v *Volume) InodeAt(path string) (ino schema.Ino) {
	v.Peek(func(tx *Tx) {
		ino = schema.RootIno
		for name := range strings.SplitSeq(strings.TrimPrefix(path, "/"), "/") {
			_, entry, found, _ := tx.meta.Dirents.Find(ino, name)
			if !found {
				ino = 0
				return
			}
			ino = entry.Ino
		}
	})
	return ino
}

// DropAuditTrail deletes this replica's audit records up to and including the number last.
func (v *Volume) DropAuditTrail(last uint64) error {
	var batch store.Batch
	batch.DeleteRange(schema.AuditKey(0), schema.AuditKey(last+1))
	if err := v.base.Store.Commit(&batch); err != nil {
		return fmt.Errorf("volume %s: drop audit records: %w", v.base.Name, err)
	}
	return nil
}
