package nfs4

import (
	"strings"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// attrsAbsent are the attributes that an absent file system has (RFC 8881 section 11.4.1).
var attrsAbsent = bitmapOf(attrFSID, attrFSLocations, attrMountedOnFileID, attrRdattrError)

// mayRunAbsent reports whether an operation may run although the current filehandle is in an absent
// file system (RFC 8881 section 11.3).
func (c *compound) mayRunAbsent(op uint32) bool {
	asksLocations := op == opnumGetAttr && c.args.attrMask.has(attrFSLocations)
	return replacesFH(op) || asksLocations
}

// referralsByClient reports whether the reply may adapt referrals to the client. The reply to a
// logged request can be replicated state, so it must be the same on the nodes of release 1.0.
func (c *compound) referralsByClient() bool {
	return c.tx.ReadOnly() || c.tx.Version() >= clusterversion.ReferralsByClient
}

// hidesRefused reports whether a listing leaves out the root of an export that does not admit the
// client. Only a referral is left out: a program that copies a tree must learn that it lacks files.
func (c *compound) hidesRefused(root *schema.Inode) bool {
	export, isRoot := c.tx.Handles().Inner(root.Ino)
	return isRoot && c.tx.Handles().Traits(export.ID).Referral.IsSet() && c.referralsByClient()
}

// encodeLocations appends an fs_locations4 (RFC 8881 section 11.16). A file system that is present
// has no other location, because its address follows its leader.
func (c *compound) encodeLocations(e *xdr.Encoder, fh *filehandle) {
	export, _ := c.tx.Handles().Export(fh.handle.Export)
	encodePathname(e, strings.TrimPrefix(export.Path, c.pseudo.root())) // fs_root
	if !fh.absent {
		e.Uint32(0) // the number of locations
		return
	}

	hosts := export.Traits.Referral.Hosts()
	if c.referralsByClient() {
		hosts = export.Traits.Referral.HostsNear(c.req.Client.Addr(), c.req.ServerAddr)
	}

	e.Uint32(1) // the number of locations
	e.Uint32(uint32(len(hosts)))
	for _, host := range hosts {
		e.String(host)
	}
	encodePathname(e, export.Traits.Referral.Path)
}

// encodePathname appends a pathname4.
func encodePathname(e *xdr.Encoder, path string) {
	names := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
	e.Uint32(uint32(len(names)))
	for _, name := range names {
		e.String(name)
	}
}
