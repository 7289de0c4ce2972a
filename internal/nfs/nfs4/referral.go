package nfs4

import (
	"strings"

	"holdfast/internal/wire/xdr"
)

// attrsAbsent are the attributes that an absent file system has (RFC 8881 section 11.4.1).
var attrsAbsent = bitmapOf(attrFSID, attrFSLocations, attrMountedOnFileID, attrRdattrError)

// mayRunAbsent reports whether an operation may run although the current filehandle is in an absent
// file system (RFC 8881 section 11.3).
func (c *compound) mayRunAbsent(op uint32) bool {
	return replacesFH(op) || op == opnumGetAttr && c.a.bits.has(attrFSLocations)
}

// encodeLocations appends an fs_locations4 (RFC 8881 section 11.16). A file system that is present
// has no other location, because its address follows its leader.
func (c *compound) encodeLocations(e *xdr.Encoder, fh *filehandle) {
	x, _ := c.tx.Handles().Export(fh.h.Export)
	encodePathname(e, strings.TrimPrefix(x.Path, c.pseudo.root()))
	if e.Bool(fh.absent); !fh.absent { // the number of locations
		return
	}
	hosts := x.Traits.Referral.Hosts()
	e.Uint32(uint32(len(hosts)))
	for _, host := range hosts {
		e.String(host)
	}
	encodePathname(e, x.Traits.Referral.Path)
}

// encodePathname appends a pathname4.
func encodePathname(e *xdr.Encoder, path string) {
	names := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
	e.Uint32(uint32(len(names)))
	for _, name := range names {
		e.String(name)
	}
}
