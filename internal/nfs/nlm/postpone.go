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
// request a retry, and Linux gives up a reclaim that gets it. A reclaim therefore gets no such
// reply.
func (p *Program) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	proc, async := syncProc(req.Call.Proc)
	if async || proc == procFreeAll || isResult(proc) {
		// The replies to these procedures have no status.
		return false
	}

	var args args
	if !args.decode(proc, req.Call.Args) || args.reclaim {
		return false
	}

	reply.Opaque(args.cookie)
	reply.Uint32(uint32(deniedGrace))
	if proc == procShare || proc == procUnshare {
		reply.Uint32(0) // sequence
	}
	return true
}
