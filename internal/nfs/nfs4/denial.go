package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// noteDenial sets the request's Denial if the rules of an export explain a failed operation. It
// reads no record, so that it cannot change the outcome of an entry.
func (c *compound) noteDenial(op uint32, info *opInfo, status nfsstatus.Status) {
	if !c.cur.isSet {
		return
	}

	changes := info.flags&opMutates != 0 && info.flags&(opUsesState|opReleases) == 0
	if op == opnumOpen {
		changes = c.args.open.create || c.args.open.access&locks.AccessWrite != 0
	}

	switch {
	case op == opnumLookup && status == nfsstatus.ErrNoEnt && c.cur.pseudo():
		c.noteHiddenExport(joinPseudo(c.cur.path, string(c.args.name)))
	case changes:
		c.req.NoteFailedChange(c.cur.handle.Export, status)
	}
}

// noteHiddenExport sets the request's Denial if a path that the client cannot see is an export, or
// leads to some.
func (c *compound) noteHiddenExport(path string) {
	for _, export := range c.tx.Exports() {
		switch {
		case export.Path == path:
			c.req.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: export.ID}
			return
		case !exportfs.IsBelow(export.Path, path):
		case c.req.Denial.Kind == 0:
			c.req.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: export.ID}
		default:
			c.req.Denial.Export = 0 // the client may want any of them
			return
		}
	}
}
