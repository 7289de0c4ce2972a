package nlm

import (
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

var _ volume.Postponer = (*Program)(nil)

// Enters implements volume.Postponer. NLM refers to files only by handle.
func (p *Program) Enters(*volume.Request, []schema.Export, schema.Export) bool { return false }

// Writes implements volume.Postponer. Files that cannot be written can still be locked.
func (p *Program) Writes(*volume.Request) bool { return false }

// Postpone implements volume.Postponer. The grace period status is the protocol's only way to
// request a retry, and Linux gives up a reclaim that gets it.
func (p *Program) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	var a args
	proc, message := syncProc(req.Call.Proc)
	if message || proc == procFreeAll || (proc >= procTestRes && proc <= procGrantedRes) || !a.decode(proc, req.Call.Args) || a.reclaim {
		return false
	}
	reply.Opaque(a.cookie)
	reply.Uint32(uint32(deniedGrace))
	if proc == procShare || proc == procUnshare {
		reply.Uint32(0) // sequence
	}
	return true
}
