package nfs4

import (
	"math"
	"time"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// modeBits are the permission bits, with setuid, setgid and the sticky bit.
const modeBits = 0o7777

// setAttrs holds the decoded fattr4 of a SETATTR, CREATE or OPEN. When it is converted to a
// namespace.SetAttr, the result points to these fields.
type setAttrs struct {
	owners              *Owners // has the IDs of names
	mask                bitmap
	mode                uint32
	modeMask            uint32 // from mode_set_masked; otherwise all bits
	umask               uint32
	acl, defaultACL     acl.ACL
	uid, gid            uint32
	size                uint64
	atime, mtime, btime int64
	atimeNow            bool
	mtimeNow            bool
}

// decode reads the attributes attrs for a file of the given type. allowed holds the attributes that
// the operation can set, and owners translates the names of users and groups. decode returns
// NFS4ERR_ATTRNOTSUPP for attributes that this minor version does not support, and NFS4ERR_INVAL
// for attributes that cannot be set (RFC 8881 section 18.30.3).
func (s *setAttrs) decode(
	owners *Owners, attrs fattr, minor uint32, allowed bitmap, typ schema.FileType,
) nfsstatus.Status {
	*s = setAttrs{owners: owners, mask: attrs.mask, modeMask: modeBits}
	if !attrs.mask.without(supported(minor)).empty() {
		return nfsstatus.ErrAttrNotSupp
	}
	if !attrs.mask.without(allowed).empty() {
		return nfsstatus.ErrInval
	}

	// At most one attribute may set the mode.
	modes := 0
	for _, attr := range [...]uint{attrMode, attrModeSetMasked, attrModeUmask} {
		if attrs.mask.has(attr) {
			modes++
		}
	}
	if modes > 1 {
		return nfsstatus.ErrInval
	}

	d := xdr.NewDecoder(attrs.vals)
	status := nfsstatus.OK
	attrs.mask.each(func(attr uint) bool {
		status = s.decodeOne(d, attr, typ)
		return status == nfsstatus.OK && d.Err() == nil
	})
	if status != nfsstatus.OK {
		return status
	}
	if d.Err() != nil || d.Remaining() != 0 {
		return nfsstatus.ErrBadXDR
	}
	return nfsstatus.OK
}

// decodeOne reads the value of one attribute into s.
func (s *setAttrs) decodeOne(d *xdr.Decoder, attr uint, typ schema.FileType) (status nfsstatus.Status) {
	switch attr {
	case attrSize:
		s.size = d.Uint64()
		if s.size > schema.MaxFileBytes {
			return nfsstatus.ErrFBig
		}
	case attrACL:
		return s.decodeACL(d, typ)
	case attrMode:
		s.mode = d.Uint32()
		return checkMode(s.mode)
	case attrModeSetMasked: // RFC 8881 section 6.2.5: value, mask
		s.mode = d.Uint32()
		s.modeMask = d.Uint32()
		return checkMode(s.mode | s.modeMask)
	case attrModeUmask: // RFC 8275 section 5: mode, umask
		s.mode = d.Uint32()
		s.umask = d.Uint32()
		return checkMode(s.mode | s.umask)
	case attrOwner:
		s.uid, status = s.decodeOwner(d, false /* group */)
	case attrOwnerGroup:
		s.gid, status = s.decodeOwner(d, true /* group */)
	case attrTimeAccessSet:
		s.atime, s.atimeNow, status = decodeSetTime(d)
	case attrTimeCreate:
		s.btime, status = decodeTime(d)
	case attrTimeModifySet:
		s.mtime, s.mtimeNow, status = decodeSetTime(d)
	}
	return status
}

func checkMode(mode uint32) nfsstatus.Status {
	if mode&^modeBits != 0 {
		return nfsstatus.ErrInval
	}
	return nfsstatus.OK
}

// toSetAttr returns the changes to apply to an object with the given current mode (0 at creation).
// The current mode supplies the bits that mode_set_masked leaves unchanged. The result points into
// s.
func (s *setAttrs) toSetAttr(mode uint32) namespace.SetAttr {
	out := namespace.SetAttr{Umask: s.umask}
	if s.mask.has(attrACL) {
		out.ACL = &s.acl
		out.DefaultACL = &s.defaultACL
	}
	if s.mask.has(attrMode) || s.mask.has(attrModeUmask) || s.mask.has(attrModeSetMasked) {
		unchanged := mode &^ s.modeMask
		s.mode = unchanged | (s.mode & s.modeMask)
		out.Mode = &s.mode
	}

	if s.mask.has(attrOwner) {
		out.UID = &s.uid
	}
	if s.mask.has(attrOwnerGroup) {
		out.GID = &s.gid
	}
	if s.mask.has(attrSize) {
		out.Size = &s.size
	}

	if s.mask.has(attrTimeAccessSet) {
		out.AtimeNow = s.atimeNow
		if !s.atimeNow {
			out.Atime = &s.atime
		}
	}
	if s.mask.has(attrTimeModifySet) {
		out.MtimeNow = s.mtimeNow
		if !s.mtimeNow {
			out.Mtime = &s.mtime
		}
	}
	if s.mask.has(attrTimeCreate) {
		out.Btime = &s.btime
	}
	return out
}

// decodeOwner reads a user or a group.
func (s *setAttrs) decodeOwner(d *xdr.Decoder, group bool) (uint32, nfsstatus.Status) {
	owner := d.Opaque(maxOwnerBytes)
	if d.Err() != nil {
		return 0, nfsstatus.ErrBadXDR
	}
	return parseOwner(s.owners, owner, group)
}

// decodeSetTime reads a settime4 (RFC 8881 section 3.3.3).
func decodeSetTime(d *xdr.Decoder) (ns int64, now bool, status nfsstatus.Status) {
	switch d.Uint32() {
	case 0: // SET_TO_SERVER_TIME4
		return 0, true, nfsstatus.OK
	case 1: // SET_TO_CLIENT_TIME4
		ns, status = decodeTime(d)
		return ns, false, status
	}
	return 0, false, nfsstatus.ErrBadXDR
}

// decodeTime reads an nfstime4. An out-of-range time is clamped, as in all Linux file systems: copy
// tools set the mode after the times, and an error would make them skip that step.
func decodeTime(d *xdr.Decoder) (ns int64, status nfsstatus.Status) {
	sec := d.Int64()
	nsec := d.Uint32()
	if nsec >= uint32(time.Second) {
		return 0, nfsstatus.ErrInval
	}

	// The limit leaves one second of room, so that adding nsec cannot overflow.
	const limit = math.MaxInt64/int64(time.Second) - 1
	sec = min(max(sec, -limit), limit)
	return sec*int64(time.Second) + int64(nsec), nfsstatus.OK
}
