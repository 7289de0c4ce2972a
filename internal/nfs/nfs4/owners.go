package nfs4

import (
	"bytes"
	"strconv"

	"holdfast/internal/volume/acl"
	"holdfast/internal/wire/xdr"
)

// MapOwnerNames replaces owner names in the request's attributes ("alice@example.org", RFC 8881
// section 5.9) with numeric IDs, in place. It runs before the request is logged, because nodes may
// not know the same users. The callback returns the ID of a user or group. Unknown names stay
// unchanged and are later rejected, as are the very rare names that are too short to be overwritten
// with their ID. Replies always give owners as numbers, which all clients accept, even if they send
// names.
//
// If a retry reaches a leader that knows different users, it looks like a different request
// (NFS4ERR_SEQ_FALSE_RETRY), and the client resends it as a new request. A change of owner can
// therefore be applied twice.
func (s *Summary) MapOwnerNames(number func(name string, group bool) (uint32, bool)) {
	for _, attrs := range s.ownerAttrs {
		mapOwnerNames(attrs, number)
	}
}

// HasOwnerNames reports whether MapOwnerNames has any names to look up.
func (s *Summary) HasOwnerNames() bool { return len(s.ownerAttrs) > 0 }

func (s *Summary) recordOwners(attrs fattr) {
	if (attrs.mask.has(attrACL) || attrs.mask.has(attrOwner) || attrs.mask.has(attrOwnerGroup)) && bytes.IndexByte(attrs.vals, '@') >= 0 {
		s.ownerAttrs = append(s.ownerAttrs, attrs)
	}
}

func mapOwnerNames(attrs fattr, number func(name string, group bool) (uint32, bool)) {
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
			mapOwnerName(d.Opaque(maxOwnerBytes), attr == attrOwnerGroup, number)
		case attrACL:
			st := readACEs(d, func(ace acl.ACE, name []byte) status {
				if ace.Tag.Named() {
					mapOwnerName(name, ace.Tag == acl.Group, number)
				}
				return statusOK
			})
			if st != statusOK {
				return
			}
		default: // nothing else can be set
			return
		}
	}
}

func mapOwnerName(owner []byte, group bool, number func(name string, group bool) (uint32, bool)) {
	if at := bytes.LastIndexByte(owner, '@'); at <= 0 || at == len(owner)-1 || owner[0] >= '0' && owner[0] <= '9' {
		return // a number, or a special name such as SERVICE@
	}
	id, known := number(string(owner), group)
	if digits := strconv.AppendUint(nil, uint64(id), 10); known && len(digits) <= len(owner) {
		// Anything after the '@' is ignored.
		if copy(owner, digits); len(digits) < len(owner) {
			owner[len(digits)] = '@'
		}
	}
}
