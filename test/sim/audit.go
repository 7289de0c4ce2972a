package sim

import (
	"fmt"

	"holdfast/internal/volume/locate"
	"holdfast/internal/wire/exportfs"
)

// auditLevel returns the level of the export's audit log, which is on in a third of the runs.
func (w *World) auditLevel() exportfs.AuditLevel {
	if w.cfg.Seed%3 == 0 || w.cfg.Mutation == ForgetAudit {
		return exportfs.AuditOpens
	}
	return exportfs.AuditOff
}

// audited checks that a replica has the last record of the entry that it has just applied, and that
// the record and its paths are those of the other replicas.
func (o *oracle) audited(l *serverProcess, index uint64) {
	seq, _ := l.volume.AuditPosition()
	follows := l.audit.index == index-1 && index > 1
	before := l.audit.seq
	l.audit.index = index
	l.audit.seq = seq
	if !follows || seq == before || seq%(1<<40) == 0 {
		return
	}
	var records []locate.Audited
	keep := func(r *locate.Audited) { records = append(records, *r) }
	err := l.volume.AuditTrail(new(locate.Finder), seq-1, func() bool { return true }, keep)
	if err != nil {
		return // a fault of the disk
	}
	if len(records) == 0 {
		o.w.fail("node %d has applied entry %d without its record %d of the audit log", l.n.id, index, seq)
		return
	}
	got := fmt.Sprint(records[0])
	if want, known := o.records[index]; known && got != want {
		o.w.fail("node %d records entry %d as %s, but others as %s", l.n.id, index, got, want)
	}
	o.records[index] = got
}
