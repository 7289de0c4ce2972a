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

// Refuses reports whether the audit log of an export records a result as a refusal.
func (tx *Tx) Refuses(export uint32, st nfsstatus.Status) bool {
	return (st == nfsstatus.ErrAccess || st == nfsstatus.ErrPerm || st == nfsstatus.ErrROFS) && tx.meta.Audits(export, exportfs.AuditChanges)
}

// NoteRefusal records a refusal for which Refuses is true. name, unless it is empty, is the entry
// of the directory h that the operation concerns.
func (tx *Tx) NoteRefusal(op string, st nfsstatus.Status, h schema.Handle, name []byte) {
	r := schema.AuditRecord{Op: op, Status: st, Ino: h.Ino}
	if len(name) > 0 {
		r.At = schema.Place{Dir: h.Ino, Name: string(name[:min(len(name), schema.MaxNameBytes)])}
		r.Ino = 0
	}
	tx.meta.Note(h.Export, &r)
}

// NoteOpen records that a client has opened a file, if the export's audit log has opens.
func (tx *Tx) NoteOpen(h schema.Handle, writes bool) { tx.noteOpen(h, writes, false) }

// NoteAccess is like NoteOpen for a read or a write, which a client can do without any open.
func (tx *Tx) NoteAccess(h schema.Handle, writes bool) { tx.noteOpen(h, writes, true) }

func (tx *Tx) noteOpen(h schema.Handle, writes, implied bool) {
	if !tx.meta.Audits(h.Export, exportfs.AuditOpens) {
		return
	}
	r := schema.AuditRecord{Op: schema.AuditOpen, Ino: h.Ino, Detail: "for reading", Implied: implied, Writes: writes}
	if writes {
		r.Detail = "for writing"
	}
	tx.meta.Note(h.Export, &r)
}

// attribute completes the records of a request.
func (tx *Tx) attribute(req *Request) []schema.AuditRecord {
	for i := range tx.meta.Audit {
		r, auth := &tx.meta.Audit[i], &req.Call.Auth
		r.Time, r.Client, r.Principal = req.Time, req.Client.Addr().Unmap(), auth.Principal
		if auth.HasUser() {
			r.User = strconv.FormatUint(uint64(auth.UID), 10)
		}
	}
	return tx.meta.Audit
}

// Audited reports whether any of the exports has an audit log.
func Audited(exports []schema.Export) bool {
	return slices.ContainsFunc(exports, func(x schema.Export) bool { return x.Traits.Audit != exportfs.AuditOff })
}

// noteCommand records an administrator's command and its outcome.
func (tx *Tx) noteCommand(c *dataset.Command, refusal *cause.Error) {
	path, text := c.Describe()
	if c.By == "" || text == "" || !Audited(tx.Exports()) || (refusal != nil && refusal.Code != cause.Conflict) {
		return
	}
	r := schema.AuditRecord{Time: tx.Now(), Op: schema.AuditAdmin, User: c.By, At: schema.Place{Name: path}, Detail: text}
	if refusal != nil {
		r.Status = nfsstatus.ErrPerm
		r.Detail = text + ": " + refusal.Message
	} else if c.Rollback != nil || c.Destroy != nil {
		r.Replaced = schema.RootIno
	}
	tx.meta.Audit = append(tx.meta.Audit, r)
}

// noteLevels marks each export whose level differs from that in an earlier table, so that a reader
// knows for which times there can be records.
func (tx *Tx) noteLevels(before []schema.Export) {
	was := map[string]exportfs.AuditLevel{}
	for i := range before {
		if x := &before[i]; x.Traits.Audit != exportfs.AuditOff {
			was[x.Path] = x.Traits.Audit
		}
	}
	note := func(path string, level exportfs.AuditLevel) {
		text := "the audit log records " + cmp.Or(exportfs.AuditLevels[level], "nothing") + " from now on"
		tx.meta.Audit = append(tx.meta.Audit, schema.AuditRecord{Time: tx.Now(), Op: schema.AuditAdmin, Export: path, At: schema.Place{Name: path}, Detail: text})
	}
	for _, x := range tx.Exports() {
		if x.Traits.Audit != was[x.Path] {
			note(x.Path, x.Traits.Audit)
		}
		delete(was, x.Path)
	}
	for i := range before {
		if _, removed := was[before[i].Path]; removed {
			note(before[i].Path, exportfs.AuditOff)
		}
	}
}

// AuditPayload returns the payload of an EntryAudit. event becomes State.AuditedEvent.
func AuditPayload(event uint64, records []schema.AuditRecord) []byte {
	b := schema.AppendNumbers(nil, event)
	for i := range records {
		b = records[i].Append(b)
	}
	return b
}

func (tx *Tx) applyAudit(payload []byte) error {
	d := xdr.NewDecoder(payload)
	for tx.meta.State.AuditedEvent = d.Uint64(); d.Err() == nil && d.Remaining() > 0; {
		var r schema.AuditRecord
		r.Decode(d)
		tx.meta.Audit = append(tx.meta.Audit, r)
	}
	if d.Err() != nil {
		return fmt.Errorf("%w: audit records: %w", schema.ErrBadEntry, d.Err())
	}
	return nil
}

// AuditPosition returns State.Audited and State.AuditedEvent. It never waits for the disk.
func (v *Volume) AuditPosition() (seq, event uint64) {
	_, st, _ := v.loadStatus()
	return st.Audited, st.AuditedEvent
}

// AuditTrail visits a batch of the records that this replica has applied and not yet dropped; see
// locate.Finder.Trail.
func (v *Volume) AuditTrail(f *locate.Finder, after uint64, search func() bool, visit func(*locate.Audited)) error {
	if err := f.Trail(&v.base, after, search, visit); err != nil {
		return fmt.Errorf("volume %s: read audit records: %w", v.base.Name, err)
	}
	return nil
}

// InodeAt returns the file that has a path in the volume, or 0. It follows no symbolic links.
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

// DropAuditTrail deletes this replica's records up to the given number.
func (v *Volume) DropAuditTrail(last uint64) error {
	var b store.Batch
	b.DeleteRange(schema.AuditKey(0), schema.AuditKey(last+1))
	if err := v.base.Store.Commit(&b); err != nil {
		return fmt.Errorf("volume %s: drop audit records: %w", v.base.Name, err)
	}
	return nil
}
