package nfs4

import (
	"bytes"
	"strconv"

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
func (s *Summary) NumberOwners(number func(name string, group bool) (uint32, bool)) {
	for _, attrs := range s.named {
		numberOwners(attrs, number)
	}
}

// NamesOwners reports whether NumberOwners has any names to look up.
func (s *Summary) NamesOwners() bool { return len(s.named) > 0 }

func (s *Summary) noteOwners(attrs fattr) {
	if (attrs.mask.has(attrOwner) || attrs.mask.has(attrOwnerGroup)) && bytes.IndexByte(attrs.vals, '@') >= 0 {
		s.named = append(s.named, attrs)
	}
}

func numberOwners(attrs fattr, number func(name string, group bool) (uint32, bool)) {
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
