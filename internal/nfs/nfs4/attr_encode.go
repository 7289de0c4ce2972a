package nfs4

import (
	"cmp"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// object is the source of attribute values: an inode, or a pseudo node if n is nil.
type object struct {
	fh *filehandle
	n  *schema.Inode
	// space holds the volume's space statistics if the request asked for any.
	space volume.FSStat
	// attrError is the value of rdattr_error.
	attrError nfsstatus.Status
}

// object returns the source of attribute values for fh.
func (c *compound) object(fh *filehandle, want bitmap) (object, nfsstatus.Status) {
	if !fh.set {
		return object{}, nfsstatus.ErrNoFileHandle
	}
	o := object{fh: fh}
	if !want.and(attrsSpace).empty() {
		o.space = c.tx.SpaceFor(c.req, fh.h)
	}
	if fh.pseudo() {
		return o, nfsstatus.OK
	}
	var st nfsstatus.Status
	o.n, st = c.node(fh)
	return o, st
}

// encodeFattr appends the fattr4 of o, with the attributes in want that this minor version
// supports.
func (c *compound) encodeFattr(e *xdr.Encoder, want bitmap, o *object) {
	mask := want.and(c.supported()).without(attrsWriteOnly)
	if o.fh.absent {
		mask = mask.and(attrsAbsent)
	}
	mask.encode(e)
	lengthAt := e.Len()
	e.Uint32(0)
	c.encodeAttrs(e, mask, o)
	e.PutUint32(lengthAt, uint32(e.Len()-lengthAt-4))
}

func (c *compound) encodeAttrs(e *xdr.Encoder, mask bitmap, o *object) {
	mask.each(func(attr uint) bool {
		switch {
		case c.encodeServerAttr(e, attr, o):
		case o.n == nil:
			c.encodePseudoAttr(e, attr, o.fh)
		default:
			c.encodeInodeAttr(e, attr, o)
		}
		return true
	})
}

// encodeServerAttr appends attr if it is a server-wide or volume-wide attribute, and reports
// whether it did.
func (c *compound) encodeServerAttr(e *xdr.Encoder, attr uint, o *object) bool {
	switch attr {
	case attrSupportedAttrs:
		c.supported().encode(e)
	case attrSuppattrExclcreat:
		exclcreat(c.minor).encode(e)
	case attrFHExpireType:
		e.Uint32(fhPersistent)
	case attrLinkSupport, attrSymlinkSupport, attrUniqueHandles, attrCanSetTime, attrCasePreserving, attrChownRestricted, attrHomogeneous, attrNoTrunc:
		e.Bool(true)
	case attrNamedAttr, attrCaseInsensitive:
		e.Bool(false)
	case attrXattrSupport:
		e.Bool(!o.fh.pseudo())
	case attrOpenArguments:
		encodeOpenArguments(e)
	case attrLeaseTime:
		seconds := uint32(c.p.leaseOf(c.client) / time.Second)
		// While the switch can be undone, an idle client must call often enough to notice the
		// predecessor's grace period.
		if p := c.tx.Predecessor(); p != nil && p.LeaseSeconds > 0 && !p.Written {
			seconds = min(seconds, p.LeaseSeconds)
		}
		e.Uint32(seconds)
	case attrRdattrError:
		e.Uint32(uint32(o.attrError))
	case attrFSLocations:
		c.encodeLocations(e, o.fh)
	case attrACLSupport:
		e.Uint32(aclSupport)
	case attrFSLayoutTypes: // an empty list
		e.Uint32(0)
	case attrFilehandle:
		c.putHandle(e, o.fh)
	case attrFSID:
		fsid := [2]uint64{uint64(c.tx.Volume().ID()), uint64(o.fh.h.Export)}
		if x := c.tx.Predecessor().Export(o.fh.h.Via); x != nil {
			fsid = x.FSID // a directory with another one would be a mount point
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
		e.Uint64(uint64(cmp.Or(c.tx.Handles().Traits(o.fh.h.Export).MaxIOBytes, MaxIOBytes)))
	case attrCloneBlksize:
		e.Uint32(filedata.CloneBlockBytes)
	case attrTimeDelta:
		encodeTime(e, 1)
	case attrFSCharsetCap:
		e.Uint32(charsetContainsNonUTF8)
	default:
		return encodeSpaceAttr(e, attr, &o.space)
	}
	return true
}

// encodeOpenArguments appends an open_arguments4, which lists the OPEN arguments that the server
// supports (RFC 9754 section 3). In each bitmap, the bit number is the argument's value. That RFC's
// own extensions to OPEN are not included.
func encodeOpenArguments(e *xdr.Encoder) {
	bitmapOf(uint(locks.AccessRead), uint(locks.AccessWrite), uint(locks.AccessBoth)).encode(e)
	bitmapOf(0, uint(locks.DenyRead), uint(locks.DenyWrite), uint(locks.DenyBoth)).encode(e)
	bitmapOf(wantAny>>8, wantNoDeleg>>8, wantCancel>>8).encode(e)
	bitmapOf(claimNull, claimPrevious, claimDelegateCur, claimFH, claimDelegCurFH).encode(e)
	bitmapOf(createUnchecked, createGuarded, createExclusive, createExclusive41).encode(e)
}

func encodeSpaceAttr(e *xdr.Encoder, attr uint, s *volume.FSStat) bool {
	switch attr {
	case attrFilesAvail, attrFilesFree:
		e.Uint64(s.FreeFiles)
	case attrFilesTotal:
		e.Uint64(s.TotalFiles)
	case attrSpaceAvail:
		e.Uint64(s.AvailBytes)
	case attrSpaceFree:
		e.Uint64(s.FreeBytes)
	case attrSpaceTotal:
		e.Uint64(s.TotalBytes)
	default:
		return false
	}
	return true
}

func (c *compound) encodeInodeAttr(e *xdr.Encoder, attr uint, o *object) {
	n := o.n
	switch attr {
	case attrType:
		e.Uint32(uint32(n.Type))
	case attrChange:
		e.Uint64(c.tx.ChangeAttr(n))
	case attrSize:
		e.Uint64(n.Size)
	case attrFileID:
		e.Uint64(n.Number())
	case attrMountedOnFileID:
		e.Uint64(c.mountedOn(n, o.fh))
	case attrACL:
		encodeACL(e, &c.notes.Owners, n)
	case attrMode:
		e.Uint32(n.Mode & 0o7777)
	case attrNumLinks:
		e.Uint32(n.Nlink)
	case attrOwner:
		encodeOwner(e, &c.notes.Owners, n.UID, false)
	case attrOwnerGroup:
		encodeOwner(e, &c.notes.Owners, n.GID, true)
	case attrRawDev:
		e.Uint64(n.Rdev) // specdata4: major, minor
	case attrSpaceUsed:
		e.Uint64(n.Used)
	case attrTimeAccess:
		encodeTime(e, n.Atime)
	case attrTimeCreate:
		encodeTime(e, n.Btime)
	case attrTimeMetadata:
		encodeTime(e, n.Ctime)
	case attrTimeModify:
		encodeTime(e, n.Mtime)
	case attrChangeAttrType:
		e.Uint32(changeUndefined)
	}
}

// pseudoDirBytes is the reported size of a pseudo node: one block, like a small directory.
const pseudoDirBytes = 4096

const pseudoMode = 0o555

func (c *compound) encodePseudoAttr(e *xdr.Encoder, attr uint, fh *filehandle) {
	switch path := fh.path; attr {
	case attrType:
		e.Uint32(uint32(schema.TypeDir))
	case attrChange:
		e.Uint64(c.pseudo.change(path))
	case attrSize, attrSpaceUsed:
		e.Uint64(pseudoDirBytes)
	case attrFileID, attrMountedOnFileID:
		switch x := c.tx.Predecessor().Export(fh.h.Via); {
		case x == nil:
			e.Uint64(uint64(pseudoFileID(path)))
		case attr == attrMountedOnFileID:
			e.Uint64(cmp.Or(x.MountedOn, x.Number))
		default:
			e.Uint64(x.Number)
		}
	case attrACL:
		encodeACL(e, &c.notes.Owners, &schema.Inode{Type: schema.TypeDir, Mode: pseudoMode})
	case attrMode:
		e.Uint32(pseudoMode)
	case attrNumLinks:
		e.Uint32(uint32(2 + len(c.pseudo.entries(path))))
	case attrOwner, attrOwnerGroup:
		encodeOwner(e, &c.notes.Owners, 0, attr == attrOwnerGroup)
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
func (c *compound) mountedOn(n *schema.Inode, fh *filehandle) uint64 {
	x, ok := c.tx.Handles().Export(fh.h.Export)
	if !ok || x.Root != n.Ino || x.Path == pseudoRoot || x.NFS4Root {
		return n.Number()
	}
	if old := c.tx.Predecessor().Export(fh.h.Via); old != nil && old.Path == x.Path {
		return cmp.Or(old.MountedOn, n.Number())
	}
	if _, nested := c.pseudo.enclosing(x.Path); nested {
		return n.Number()
	}
	return uint64(pseudoFileID(x.Path))
}

// encodeTime appends an nfstime4 (RFC 8881 section 3.3.1). The nanoseconds are never negative, even
// for times before the Unix epoch.
func encodeTime(e *xdr.Encoder, ns int64) {
	sec := ns / int64(time.Second)
	nsec := ns % int64(time.Second)
	if nsec < 0 {
		sec, nsec = sec-1, nsec+int64(time.Second)
	}
	e.Int64(sec)
	e.Uint32(uint32(nsec))
}
