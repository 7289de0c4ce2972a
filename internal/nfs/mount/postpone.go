package mount

import (
	"path"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

var _ volume.Postponer = (*Program)(nil)

// Enters implements volume.Postponer.
func (p *Program) Enters(req *volume.Request, exports []schema.Export, target schema.Export) bool {
	if req.Call.Proc != procMnt {
		return false
	}
	dir := xdr.NewDecoder(req.Call.Args).String(maxPathBytes)
	export, _, ok := Find(exports, path.Clean(dir))
	return ok && export.ID == target.ID
}

// Writes implements volume.Postponer.
func (p *Program) Writes(*volume.Request) bool { return false }

// Postpone implements volume.Postponer. A client would treat a refusal as permanent, so no reply is
// sent.
func (p *Program) Postpone(*volume.Request, *xdr.Encoder) bool { return false }
