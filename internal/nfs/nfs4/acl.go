package nfs4

import (
	"errors"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// aclSupport is ACL4_SUPPORT_ALLOW_ACL and ACL4_SUPPORT_DENY_ACL (RFC 8881 section 6.2.1.2).
const aclSupport = 1 | 2

// minACEBytes is the size of an nfsace4 whose name is empty.
const minACEBytes = 16

// The special identifiers (RFC 8881 section 6.2.1.5) that POSIX ACLs can express.
var (
	specialNames = map[acl.Tag]string{acl.Owner: "OWNER@", acl.OwningGroup: "GROUP@", acl.Other: "EVERYONE@"}
	specialTags  = map[string]acl.Tag{"OWNER@": acl.Owner, "GROUP@": acl.OwningGroup, "EVERYONE@": acl.Other}
)

// encodeACL appends the acl attribute of inode.
func encodeACL(e *xdr.Encoder, owners *Owners, inode *schema.Inode) {
	aces := acl.ToNFS4(inode.AccessACL(), inode.DefaultACL, inode.Type == schema.TypeDir)
	e.Uint32(uint32(len(aces)))
	for _, ace := range aces {
		e.Uint32(ace.Type)
		e.Uint32(ace.Flags)
		e.Uint32(ace.Access)
		if ace.Tag.Named() {
			encodeOwner(e, owners, ace.ID, ace.Tag == acl.Group)
		} else {
			e.String(specialNames[ace.Tag])
		}
	}
}

// readACEs reads an acl attribute, and calls fn for each ACE. ace.ID is not set: translating the
// name of a user or a group is left to fn.
func readACEs(d *xdr.Decoder, fn func(ace acl.ACE, name []byte) nfsstatus.Status) nfsstatus.Status {
	count := d.Count(maxAttrBytes, minACEBytes)
	if count > acl.MaxACEs {
		return nfsstatus.ErrFBig
	}

	for range count {
		ace := acl.ACE{Type: d.Uint32(), Flags: d.Uint32(), Access: d.Uint32()}
		name := d.Opaque(maxOwnerBytes)
		if d.Err() != nil {
			return nfsstatus.ErrBadXDR
		}

		// A name that is not a special identifier is that of a user or a group.
		ace.Tag = specialTags[string(name)]
		if ace.Tag == 0 {
			ace.Tag = acl.User
			if ace.Flags&acl.IdentifierGroup != 0 {
				ace.Tag = acl.Group
			}
		}

		if status := fn(ace, name); status != nfsstatus.OK {
			return status
		}
	}
	return nfsstatus.OK
}

// decodeACL reads the acl attribute of a file of the given type.
func (s *setAttrs) decodeACL(d *xdr.Decoder, typ schema.FileType) nfsstatus.Status {
	var aces []acl.ACE
	status := readACEs(d, func(ace acl.ACE, name []byte) (status nfsstatus.Status) {
		if ace.Tag.Named() {
			ace.ID, status = parseOwner(s.owners, name, ace.Tag == acl.Group)
		}
		aces = append(aces, ace)
		return status
	})
	if status != nfsstatus.OK {
		return status
	}

	var err error
	s.acl, s.defaultACL, err = acl.FromNFS4(aces, typ == schema.TypeDir)
	switch {
	case errors.Is(err, acl.ErrTooLong):
		return nfsstatus.ErrFBig
	case err != nil:
		// RFC 8881 section 6.2.1 asks for NFS4ERR_ATTRNOTSUPP, but that also says that the server
		// has no ACLs, and Linux reports it as an I/O error.
		return nfsstatus.ErrInval
	}
	return nfsstatus.OK
}
