package nfs4

import (
	"bytes"
	"strconv"

	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// NumberOwners writes numbers in the place of the names of owners ("alice@example.org", RFC 8881
// section 5.9) that a request gives to files, before it is logged: nodes need not know the same
// users. number returns that of a user or a group; names that it does not know stay, and are
// refused. So are those that have no room for their number, of which there are next to none. Files'
// owners are answered as numbers, which clients that use names take as well.
//
// A retry that comes to a leader which knows other users is another request to the slot, which the
// client repeats (NFS4ERR_SEQ_FALSE_RETRY): a change of owners can be made twice.
func (p *Program) NumberOwners(req *volume.Request, number func(name string, group bool) (uint32, bool)) {
	switch req.Operation {
	case opnumOpen, opnumCreate, opnumSetattr:
	default:
		return
	}
	w := walkerPool.Get().(*walker)
	defer w.release()
	w.walk(req, func(op uint32, _ *opInfo, a *args) bool {
		switch op {
		case opnumOpen:
			numberOwners(a.open.attrs, number)
		case opnumCreate, opnumSetattr:
			numberOwners(a.attrs, number)
		}
		return true
	})
}

func numberOwners(attrs fattr, number func(name string, group bool) (uint32, bool)) {
	if !attrs.mask.has(attrOwner) && !attrs.mask.has(attrOwnerGroup) || bytes.IndexByte(attrs.vals, '@') < 0 {
		return
	}
	d := xdr.NewDecoder(attrs.vals)
	for attr := range uint(attrOwnerGroup + 1) {
		if !attrs.mask.has(attr) {
			continue
		}
		switch attr {
		case attrSize:
			d.Uint64()
		case attrMode:
			d.Uint32()
		case attrOwner, attrOwnerGroup:
			owner := d.Opaque(maxOwnerBytes)
			if at := bytes.LastIndexByte(owner, '@'); at <= 0 || owner[0] >= '0' && owner[0] <= '9' {
				continue
			}
			id, known := number(string(owner), attr == attrOwnerGroup)
			if digits := strconv.AppendUint(nil, uint64(id), 10); known && len(digits) <= len(owner) {
				// What is behind the number is not looked at.
				if copy(owner, digits); len(digits) < len(owner) {
					owner[len(digits)] = '@'
				}
			}
		default: // nothing else can be set
			return
		}
	}
}
