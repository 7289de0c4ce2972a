package gateway

import (
	"holdfast/internal/base/buffers"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/xdr"
)

// maxTranslatedHandles bounds the lookups for one call. No call that can succeed has more handles.
const maxTranslatedHandles = 64

// translate replaces the predecessor's handles in a call by the volume's own, so that rules, limits
// and the log treat them like any other. A handle that the volume has no record of is left
// unchanged, and the program then rejects it as stale. translate reports false if the client must
// try again, because the volume cannot answer for the predecessor.
func (g *Gateway) translate(req *Request, former *schema.Predecessor) bool {
	program, addressed := req.program.(volume.Addressed)
	if !addressed || req.Call.Proc == procNull || former.Stage == predecessor.Retired {
		return true
	}

	canAnswer := former.Stage != predecessor.Withdrawn
	args := req.Call.Args
	headroom := volume.HeadroomBytes(len(req.Rules)) + usualCallHeaderBytes
	var translated xdr.Encoder
	copiedBytes := 0 // the bytes of args that translated covers
	handles := 0

	program.EachHandle(&req.Request, func(oldHandle []byte) {
		// A handle of the volume's own may have been obtained through a mount of the predecessor.
		if schema.HandleVia(oldHandle) != 0 {
			req.Inherited = true
		}
		handles++
		if !canAnswer || handles > maxTranslatedHandles {
			return
		}
		offset, within := content.OffsetIn(args, oldHandle)
		if !within || schema.IsNative(oldHandle) {
			return
		}

		// While the files are being copied, no handle can be translated yet, and the client must
		// not be told that it is stale.
		ownHandle, err := g.cfg.Volume.Translate(oldHandle)
		canAnswer = err == nil && former.Stage != predecessor.Copying
		if ownHandle == nil || !canAnswer {
			return
		}
		req.Inherited = true

		// The copy is started at the first replacement. Its headroom lets frame encode the entry in
		// place.
		firstReplacement := copiedBytes == 0
		if firstReplacement {
			buf := buffers.Get(headroom + len(args) + 2*schema.HandleBytes)
			translated.Reset(buf[:headroom])
		}
		const lengthBytes = 4 // the handle's length precedes it, and is replaced too
		translated.Raw(args[copiedBytes : offset-lengthBytes])
		translated.Opaque(ownHandle)
		copiedBytes = offset + len(oldHandle) + xdr.Pad(len(oldHandle))
	})

	replacedAny := copiedBytes > 0
	if canAnswer && replacedAny {
		translated.Raw(args[copiedBytes:])
		req.translatedBuf = translated.Bytes()
		req.Call.Args = req.translatedBuf[headroom:]
	}
	return canAnswer
}

// usualCallHeaderBytes is the room for the fields of an entry that replace the RPC header.
const usualCallHeaderBytes = 192
