package nfs3

import (
	"path"

	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

var _ volume.Postponer = (*Program)(nil)

// Enters implements volume.Postponer: LOOKUP leads into an export that lies within another one.
func (p *Program) Enters(req *volume.Request, exports []volume.Export, target volume.Export) bool {
	if req.Call.Proc != procLookup {
		return false
	}
	d := xdr.NewDecoder(req.Call.Args)
	export, ok := volume.HandleExport(d.Opaque(maxHandleBytes))
	return ok && string(d.Opaque(^uint32(0))) == path.Base(target.Path) && volume.Within(exports, export, target)
}

// Writes implements volume.Postponer.
func (p *Program) Writes(req *volume.Request) bool {
	return int(req.Call.Proc) < len(procedures) && procedures[req.Call.Proc].mutates
}

// Postpone implements volume.Postponer, by NFS3ERR_JUKEBOX and results without attributes.
func (p *Program) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	if int(req.Call.Proc) >= len(procedures) {
		return false
	}
	reply.Uint32(uint32(stJukebox))
	for range absent(req.Call.Proc) {
		reply.Bool(false)
	}
	return true
}

// absent returns how many optional attributes go with the error of a procedure (RFC 1813 section
// 3.3): one for what it is about, and two, before and after, where it changes that.
func absent(proc uint32) int {
	switch proc {
	case procNull, procGetAttr:
		return 0
	case procRename:
		return 4
	case procLink:
		return 3
	case procCommit:
		return 2
	}
	if procedures[proc].mutates {
		return 2
	}
	return 1
}
