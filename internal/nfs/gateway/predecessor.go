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
func (g *Gateway) translate(req *Request, former *schema.Predecessor) bool {
	program, addressed := req.program.(volume.Addressed)
	if !addressed || req.Call.Proc == procNull || former.Stage == predecessor.Retired {
		return true
	}

	canAnswer := former.Stage != predecessor.Withdrawn
	args := req.Call.Args
	headroom := volume.HeadroomBytes(len(req.Rules)) + usualCallHeader
	var translated xdr.Encoder
	copied := 0 // the bytes of args that translated covers
	handles := 0

	program.EachHandle(&req.Request, func(old []byte) {
		// A handle of the volume's own may have been obtained through a mount of the predecessor.
		if schema.HandleVia(old) != 0 {
			req.Inherited = true
		}
		handles++
		if !canAnswer || handles > maxTranslated {
			return
		}
		offset, within := content.OffsetIn(args, old)
		if !within || schema.IsNative(old) {
			return
		}

		// While the files are being copied, no handle can be translated yet, and the client must
		// not be told that it is stale.
		own, err := g.cfg.Volume.Translate(old)
		canAnswer = err == nil && former.Stage != predecessor.Copying
		if own == nil || !canAnswer {
			return
		}
		req.Inherited = true

		// The copy is started at the first replacement. Its headroom lets frame encode the entry in
		// place.
		if copied == 0 {
			buf := buffers.Get(headroom + len(args) + 2*schema.HandleBytes)
			translated.Reset(buf[:headroom])
		}
		const lengthBytes = 4 // the handle's length precedes it, and is replaced too
		translated.Raw(args[copied : offset-lengthBytes])
		translated.Opaque(own)
		copied = offset + len(old) + xdr.Pad(len(old))
	})

	if canAnswer && copied > 0 {
		translated.Raw(args[copied:])
		req.translated = translated.Bytes()
		req.Call.Args = req.translated[headroom:]
	}
	return canAnswer
}

// usualCallHeader is the room for the fields of an entry that replace the RPC header.
const usualCallHeader = 192
