package gateway

import (
	"holdfast/internal/base/buffers"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/xdr"
)

// maxTranslated bounds the lookups for one call. No call that can succeed has more handles.
const maxTranslated = 64

// translate replaces the predecessor's handles in a call by the volume's own, so that rules, limits
// and the log treat them like any other. Those that were never recorded stay, and are stale. It
// reports false if the client must try again, because the volume cannot answer for the predecessor.
func (g *Gateway) translate(req *Request, p *schema.Predecessor) bool {
	program, addressed := req.program.(volume.Addressed)
	if !addressed || req.Call.Proc == 0 || p.Stage == predecessor.Retired {
		return true
	}
	ok := p.Stage != predecessor.Withdrawn
	args := req.Call.Args
	done := 0
	count := 0
	headroom := volume.HeadroomBytes(len(req.Rules)) + usualCallHeader
	var e xdr.Encoder
	program.EachHandle(&req.Request, func(old []byte) {
		at, within := content.OffsetIn(args, old)
		req.Inherited = req.Inherited || schema.HandleVia(old) != 0
		count++
		if !ok || !within || count > maxTranslated || schema.IsNative(old) {
			return
		}
		own, err := g.cfg.Volume.Translate(old)
		if ok = err == nil && p.Stage != predecessor.Copying; own == nil || !ok {
			return
		}
		req.Inherited = true
		if done == 0 {
			e.Reset(buffers.Get(headroom + len(args) + 2*schema.HandleBytes)[:headroom])
		}
		e.Raw(args[done : at-4])
		e.Opaque(own)
		done = at + len(old) + xdr.Pad(len(old))
	})
	if ok && done > 0 {
		e.Raw(args[done:])
		req.translated, req.Call.Args = e.Bytes(), e.Bytes()[headroom:]
	}
	return ok
}

// usualCallHeader is the room for the fields of an entry that replace the RPC header.
const usualCallHeader = 192
