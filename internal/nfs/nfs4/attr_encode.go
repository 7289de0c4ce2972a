package nfs4

import (
	"cmp"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// object is the source of attribute values: an inode, or a pseudo node if inode is nil.
type object struct {
	fh    *filehandle
	inode *schema.Inode
	// space holds the volume's space statistics if the request asked for any.
	space volume.FSStat
	// attrError is the value of rdattr_error.
	attrError nfsstatus.Status
}

// object returns the source of attribute values for fh. It fetches the space statistics only if one
// of the attributes in want needs them.
func (c *compound) object(fh *filehandle, want bitmap) (object, nfsstatus.Status) {
	if !fh.isSet {
		return object{}, nfsstatus.ErrNoFileHandle
	}

	obj := object{fh: fh}
	if !want.and(attrsSpace).empty() {
		obj.space = c.tx.SpaceFor(c.req, fh.handle)
	}
	if fh.pseudo() {
		return obj, nfsstatus.OK
	}

	var status nfsstatus.Status
	obj.inode, status = c.inodeOf(fh)
	return obj, status
}

// encodeFattr appends the fattr4 of obj, with the attributes in want that this minor version
// supports.
func (c *compound) encodeFattr(e *xdr.Encoder, want bitmap, obj *object) {
	mask := want.and(c.supported()).without(attrsWriteOnly)
	if obj.fh.absent {
		mask = mask.and(attrsAbsent)
	}
	mask.encode(e)

	// The values form one opaque field, whose length is filled in once it is known.
	lengthAt := e.Len()
	e.Uint32(0)
	c.encodeAttrs(e, mask, obj)
	e.PutUint32(lengthAt, uint32(e.Len()-lengthAt-wordBytes))
}

// encodeAttrs appends the values of the attributes in mask.
func (c *compound) encodeAttrs(e *xdr.Encoder, mask bitmap, obj *object) {
	mask.each(func(attr uint) bool {
		if encoded := c.encodeServerAttr(e, attr, obj); encoded {
			return true
		}

		if obj.inode == nil {
			c.encodePseudoAttr(e, attr, obj.fh)
		} else {
			c.encodeInodeAttr(e, attr, obj)
		}
		return true
	})
}

// encodeServerAttr appends attr if it is a server-wide or volume-wide attribute, and reports
// whether it did.
func (c *compound) encodeServerAttr(e *xdr.Encoder, attr uint, obj *object) bool {
	switch attr {
	case attrSupportedAttrs:
		c.supported().encode(e)
	case attrSuppattrExclcreat:
		exclcreat(c.minor).encode(e)
	case attrFHExpireType:
		e.Uint32(fhPersistent)
	case attrLinkSupport, attrSymlinkSupport, attrUniqueHandles, attrCanSetTime, attrCasePreserving,
		attrChownRestricted, attrHomogeneous, attrNoTrunc:
		e.Bool(true)
	case attrNamedAttr, attrCaseInsensitive:
		e.Bool(false)
	case attrXattrSupport:
		e.Bool(!obj.fh.pseudo())
	case attrOpenArguments:
		// A client remembers the answer, so it must also hold for any server that it may return to.
		openXor := c.tx.Version() >= clusterversion.OpenXorDelegation && !maySwitchBack(c.tx)
		encodeOpenArguments(e, openXor)
	case attrLeaseTime:
		seconds := uint32(c.program.leaseOf(c.client) / time.Second)
		// The switch from the old server can be undone until the volume has been written to. Until
		// then, an idle client must call often enough to notice that server's grace period, so the
		// lease is no longer than that server's.
		if old := c.tx.Predecessor(); old != nil && old.LeaseSeconds > 0 && !old.Written {
			seconds = min(seconds, old.LeaseSeconds)
		}
		e.Uint32(seconds)
	case attrRdattrError:
		e.Uint32(uint32(obj.attrError))
	case attrFSLocations:
		c.encodeLocations(e, obj.fh)
	case attrACLSupport:
		e.Uint32(aclSupport)
	case attrFSLayoutTypes: // an empty list
		e.Uint32(0)
	case attrFilehandle:
		c.putHandle(e, obj.fh)
	case attrFSID:
		fsid := [2]uint64{uint64(c.tx.Volume().ID()), uint64(obj.fh.handle.Export)}
		if export := c.tx.Predecessor().Export(obj.fh.handle.Via); export != nil {
			// The client would take a directory with another fsid for a mount point.
			fsid = export.FSID
		}
		e.Uint64(fsid[0])
		e.Uint64(fsid[1])
	case attrMaxFileSize:
		e.Uint64(c.tx.Files.MaxFile())
	case attrMaxLink:
		e.Uint32(schema.MaxLinks)
	case attrMaxName:
		e.Uint32(schema.MaxNameBytes)
	case attrMaxRead, attrMaxWrite:
		traits := c.tx.Handles().Traits(obj.fh.handle.Export)
		e.Uint64(uint64(cmp.Or(traits.MaxIOBytes, MaxIOBytes)))
	case attrCloneBlksize:
		e.Uint32(filedata.CloneBlockBytes)
	case attrTimeDelta:
		encodeTime(e, int64(time.Nanosecond))
	case attrFSCharsetCap:
		e.Uint32(charsetContainsNonUTF8)
	default:
		return encodeSpaceAttr(e, attr, &obj.space)
	}
	return true
}

// encodeOpenArguments appends an open_arguments4, which lists the OPEN arguments that the server
// supports (RFC 9754 section 3). In each bitmap, the bit number is the argument's value. openXor
// adds OPEN_XOR_DELEGATION.
func encodeOpenArguments(e *xdr.Encoder, openXor bool) {
	const denyNone = 0
	const wantShift = 8 // the position of wantMask in share_access

	wants := bitmapOf(wantAny>>wantShift, wantNoDeleg>>wantShift, wantCancel>>wantShift)
	if openXor {
		wants = wants.or(bitmapOf(wantOpenXorBit))
	}

	bitmapOf(uint(locks.AccessRead), uint(locks.AccessWrite), uint(locks.AccessBoth)).encode(e)
	bitmapOf(denyNone, uint(locks.DenyRead), uint(locks.DenyWrite), uint(locks.DenyBoth)).encode(e)
	wants.encode(e)
	bitmapOf(claimNull, claimPrevious, claimDelegateCur, claimFH, claimDelegCurFH).encode(e)
	bitmapOf(createUnchecked, createGuarded, createExclusive, createExclusive41).encode(e)
}

// encodeSpaceAttr appends attr if it is one of attrsSpace, and reports whether it did.
func encodeSpaceAttr(e *xdr.Encoder, attr uint, space *volume.FSStat) bool {
	switch attr {
	case attrFilesAvail, attrFilesFree:
		e.Uint64(space.FreeFiles)
	case attrFilesTotal:
		e.Uint64(space.TotalFiles)
	case attrSpaceAvail:
		e.Uint64(space.AvailBytes)
	case attrSpaceFree:
		e.Uint64(space.FreeBytes)
	case attrSpaceTotal:
		e.Uint64(space.TotalBytes)
	default:
		return false
	}
	return true
}

// encodeInodeAttr appends an attribute of a file.
func (c *compound) encodeInodeAttr(e *xdr.Encoder, attr uint, obj *object) {
	inode := obj.inode
	switch attr {
	case attrType:
		e.Uint32(uint32(inode.Type))
	case attrChange:
		e.Uint64(c.tx.ChangeAttr(inode))
	case attrSize:
		e.Uint64(inode.Size)
	case attrFileID:
		e.Uint64(inode.Number())
	case attrMountedOnFileID:
		e.Uint64(c.mountedOn(inode, obj.fh))
	case attrACL:
		encodeACL(e, &c.notes.Owners, inode)
	case attrMode:
		e.Uint32(inode.Mode & modeBits)
	case attrNumLinks:
		e.Uint32(inode.Nlink)
	case attrOwner:
		encodeOwner(e, &c.notes.Owners, inode.UID, false /* group */)
	case attrOwnerGroup:
		encodeOwner(e, &c.notes.Owners, inode.GID, true /* group */)
	case attrRawDev:
		e.Uint64(inode.Rdev) // specdata4: major, minor
	case attrSpaceUsed:
		e.Uint64(inode.Used)
	case attrTimeAccess:
		encodeTime(e, inode.Atime)
	case attrTimeCreate:
		encodeTime(e, inode.Btime)
	case attrTimeMetadata:
		encodeTime(e, inode.Ctime)
	case attrTimeModify:
		encodeTime(e, inode.Mtime)
	case attrChangeAttrType:
		e.Uint32(changeUndefined)
	}
}

// pseudoDirBytes is the reported size of a pseudo node: one block, like a small directory.
const pseudoDirBytes = 4096

const pseudoMode = 0o555

// encodePseudoAttr appends an attribute of a pseudo node, which looks like a read-only directory
// that belongs to root.
func (c *compound) encodePseudoAttr(e *xdr.Encoder, attr uint, fh *filehandle) {
	path := fh.path
	switch attr {
	case attrType:
		e.Uint32(uint32(schema.TypeDir))
	case attrChange:
		e.Uint64(c.pseudo.change(path))
	case attrSize, attrSpaceUsed:
		e.Uint64(pseudoDirBytes)
	case attrFileID, attrMountedOnFileID:
		// A client that mounted the volume's predecessor goes on seeing that server's numbers.
		export := c.tx.Predecessor().Export(fh.handle.Via)
		switch {
		case export == nil:
			e.Uint64(uint64(pseudoFileID(path)))
		case attr == attrMountedOnFileID:
			e.Uint64(cmp.Or(export.MountedOn, export.Number))
		default:
			e.Uint64(export.Number)
		}
	case attrACL:
		encodeACL(e, &c.notes.Owners, &schema.Inode{Type: schema.TypeDir, Mode: pseudoMode})
	case attrMode:
		e.Uint32(pseudoMode)
	case attrNumLinks:
		// A directory's links are its name, its "." and the ".." of each subdirectory.
		e.Uint32(uint32(2 + len(c.pseudo.entries(path))))
	case attrOwner, attrOwnerGroup:
		encodeOwner(e, &c.notes.Owners, 0 /* root */, attr == attrOwnerGroup)
	case attrRawDev:
		e.Uint64(0)
	case attrTimeAccess, attrTimeCreate, attrTimeMetadata, attrTimeModify:
		encodeTime(e, 0)
	case attrChangeAttrType:
		e.Uint32(changeUndefined)
	}
}

// mountedOn returns mounted_on_fileid (RFC 8881 section 5.8.2.23). For an export's root, this is
// the fileid of the mount point. The mount point is a pseudo node or, if the client reaches it
// through an enclosing export, the same directory in that export.
func (c *compound) mountedOn(inode *schema.Inode, fh *filehandle) uint64 {
	export, ok := c.tx.Handles().Export(fh.handle.Export)
	isExportRoot := ok && export.Root == inode.Ino
	if !isExportRoot || export.Path == pseudoRoot || export.NFS4Root {
		return inode.Number()
	}

	// A client that mounted the volume's predecessor goes on seeing that server's number.
	if old := c.tx.Predecessor().Export(fh.handle.Via); old != nil && old.Path == export.Path {
		return cmp.Or(old.MountedOn, inode.Number())
	}
	if _, nested := c.pseudo.enclosing(export.Path); nested {
		return inode.Number()
	}
	return uint64(pseudoFileID(export.Path))
}

// encodeTime appends an nfstime4 (RFC 8881 section 3.3.1). The nanoseconds are never negative, even
// for times before the Unix epoch.
func encodeTime(e *xdr.Encoder, ns int64) {
	sec := ns / int64(time.Second)
	nsec := ns % int64(time.Second)
	if nsec < 0 {
		sec--
		nsec += int64(time.Second)
	}

	e.Int64(sec)
	e.Uint32(uint32(nsec))
}
