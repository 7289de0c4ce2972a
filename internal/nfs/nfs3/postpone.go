package nfs3

import (
	"path"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

var _ volume.Postponer = (*Program)(nil)

// Enters implements volume.Postponer. It reports whether the call may lead into the export target.
// Only a LOOKUP of target's last path component can do so, from an export that contains target.
func (p *Program) Enters(req *volume.Request, exports []schema.Export, target schema.Export) bool {
	if req.Call.Proc != procLookup {
		return false
	}

	d := xdr.NewDecoder(req.Call.Args)
	export, ok := schema.HandleExport(d.Opaque(maxHandleBytes))
	if !ok {
		return false
	}
	name := d.Opaque(unlimited)
	return string(name) == path.Base(target.Path) && volume.Within(exports, export, target)
}

// Writes implements volume.Postponer.
func (p *Program) Writes(req *volume.Request) bool {
	return int(req.Call.Proc) < len(procedures) && procedures[req.Call.Proc].mutates
}

// Postpone implements volume.Postponer. It replies with NFS3ERR_JUKEBOX and no attributes.
func (p *Program) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	if int(req.Call.Proc) >= len(procedures) {
		return false
	}

	reply.Uint32(uint32(stJukebox))
	for range errorAttrCount(req.Call.Proc) {
		reply.Bool(false) // no attributes follow
	}
	return true
}

// errorAttrCount returns the number of optional attribute sets in a procedure's error reply (RFC
// 1813 section 3.3). There is one for each object that the procedure only refers to, and two
// (before and after) for each object that it changes.
func errorAttrCount(proc uint32) int {
	switch proc {
	case procNull, procGetAttr:
		return 0
	case procRename:
		return 4 // both directories change
	case procLink:
		return 3 // the file, and the directory that changes
	case procCommit:
		return 2 // as for WRITE, although nothing changes here
	}

	if procedures[proc].mutates {
		return 2
	}
	return 1
}
