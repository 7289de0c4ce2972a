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

// audited checks that a replica has the last record of the entries up to index, which it has just
// executed, and that the record and its paths are those of the other replicas. before is the number
// of the last record before those entries.
func (o *oracle) audited(server *serverProcess, index, before uint64) {
	seq, _ := server.volume.AuditPosition()

	// The check needs an entry that is known to have added a record. The number also changes
	// without one when a possible loss of entries starts a new range of numbers.
	const rangeSize = 1 << 40
	startsRange := seq%rangeSize == 0
	if seq == before || startsRange {
		return
	}

	var records []locate.Audited
	keep := func(r *locate.Audited) { records = append(records, *r) }
	maySearch := func() bool { return true }
	err := server.volume.AuditTrail(new(locate.Finder), seq-1 /* after */, maySearch, keep)
	if err != nil {
		return // a fault of the disk
	}
	if len(records) == 0 {
		o.world.fail("node %d has applied entry %d without its record %d of the audit log", server.node.id, index, seq)
		return
	}

	got := fmt.Sprint(records[0])
	if want, known := o.records[index]; known && got != want {
		o.world.fail("node %d records entry %d as %s, but others as %s", server.node.id, index, got, want)
	}
	o.records[index] = got
}
