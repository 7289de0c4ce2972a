package nfs4

import (
	"math"
	"math/bits"

	"holdfast/internal/wire/xdr"
)

// Limits on client input. Exceeding one results in NFS4ERR_BADXDR.
const (
	maxTagBytes    = 1024      // COMPOUND tag
	maxAttrBytes   = 256 << 10 // fattr4 values of a SETATTR, CREATE, OPEN or VERIFY; enough for the longest ACL
	maxHandleBytes = 128       // NFS4_FHSIZE
	maxOpaqueBytes = 1024      // NFS4_OPAQUE_LIMIT: owners
	// maxNameOnWire limits a component4. It exceeds MaxNameBytes, so that an overlong name gets
	// NFS4ERR_NAMETOOLONG rather than NFS4ERR_BADXDR.
	maxNameOnWire = 4096
)

// attrUnknown marks a bitmap that had bits set beyond the third word. No attribute has this number,
// so it is always unsupported.
const attrUnknown = 95

// bitmap is a bitmap4 (RFC 8881 section 3.2) of attribute numbers.
type bitmap [3]uint32

func bitmapOf(attrs ...uint) bitmap {
	var b bitmap
	for _, a := range attrs {
		b.set(a)
	}
	return b
}

func (b *bitmap) set(attr uint)     { b[attr/32] |= 1 << (attr % 32) }
func (b bitmap) has(attr uint) bool { return b[attr/32]&(1<<(attr%32)) != 0 }
func (b bitmap) empty() bool        { return b == bitmap{} }

func (b bitmap) and(o bitmap) bitmap     { return bitmap{b[0] & o[0], b[1] & o[1], b[2] & o[2]} }
func (b bitmap) or(o bitmap) bitmap      { return bitmap{b[0] | o[0], b[1] | o[1], b[2] | o[2]} }
func (b bitmap) without(o bitmap) bitmap { return bitmap{b[0] &^ o[0], b[1] &^ o[1], b[2] &^ o[2]} }

// each calls fn for each number in ascending order, the order of attribute values on the wire. It
// stops when fn returns false.
func (b bitmap) each(fn func(attr uint) bool) {
	for i, word := range b {
		for word != 0 {
			bit := uint(bits.TrailingZeros32(word))
			word &= word - 1 // Clear the lowest bit that is set.
			if !fn(uint(i)*32 + bit) {
				return
			}
		}
	}
}

// decodeBitmap reads a bitmap4 of any length that fits in the request.
func decodeBitmap(d *xdr.Decoder) bitmap {
	var b bitmap
	words := d.Count(math.MaxUint32, wordBytes)
	for i := range words {
		word := d.Uint32()
		if i < len(b) {
			b[i] |= word
		} else if word != 0 {
			b.set(attrUnknown)
		}
	}
	return b
}

// encode appends a bitmap4 without trailing words of zeros.
func (b bitmap) encode(e *xdr.Encoder) {
	words := len(b)
	for words > 0 && b[words-1] == 0 {
		words--
	}

	e.Uint32(uint32(words))
	for _, word := range b[:words] {
		e.Uint32(word)
	}
}
