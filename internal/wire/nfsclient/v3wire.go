package nfsclient

import (
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Procedures of version 3 (RFC 1813 section 3) and of MOUNT version 3 (appendix I).
const (
	proc3GetAttr     = 1
	proc3SetAttr     = 2
	proc3Lookup      = 3
	proc3ReadLink    = 5
	proc3Read        = 6
	proc3Write       = 7
	proc3Create      = 8
	proc3Mkdir       = 9
	proc3Remove      = 12
	proc3Rename      = 14
	proc3ReadDir     = 16
	proc3ReadDirPlus = 17
	proc3FSInfo      = 19
	// procGetACL is procedure 1 of NFSACL. V3.call takes the program from the high bits.
	procGetACL = rpc.ProgNFSACL<<8 | 1

	mountVersion = 3
	procMnt      = 1
)

var procNames = map[uint32]string{
	proc3GetAttr: "GETATTR", proc3SetAttr: "SETATTR", proc3Lookup: "LOOKUP", proc3Read: "READ", proc3Write: "WRITE", proc3Create: "CREATE",
	proc3Mkdir: "MKDIR", proc3Remove: "REMOVE", proc3Rename: "RENAME", proc3ReadDir: "READDIR",
	proc3ReadDirPlus: "READDIRPLUS", proc3FSInfo: "FSINFO", proc3ReadLink: "READLINK", procGetACL: "GETACL",
}

const maxHandle3 = 64

// decodeHandle3 reads a nfs_fh3.
func decodeHandle3(d *xdr.Decoder) Handle { return Handle(d.Opaque(maxHandle3)) }

// decodeFattr3 reads a fattr3.
func decodeFattr3(d *xdr.Decoder, a *Attr) {
	a.Type = FileType(d.Uint32())
	a.Mode = d.Uint32()
	a.Nlink = d.Uint32()
	a.UID, a.GID = d.Uint32(), d.Uint32()
	a.Size, a.Used = d.Uint64(), d.Uint64()
	a.Rdev, a.FSID[0] = d.Uint64(), d.Uint64()
	a.FileID = d.Uint64()
	a.Atime, a.Mtime, a.Ctime = decodeTime3(d), decodeTime3(d), decodeTime3(d)
}

func decodeTime3(d *xdr.Decoder) int64 {
	s := int64(d.Uint32())
	return s*1e9 + int64(d.Uint32())
}

// decodePostAttr reads a post_op_attr.
func decodePostAttr(d *xdr.Decoder, a *Attr) (present bool) {
	if present = d.Bool(); present {
		decodeFattr3(d, a)
	}
	return present
}

// skipWCC skips a wcc_data.
func skipWCC(d *xdr.Decoder) {
	if d.Bool() {
		d.Uint64()
		d.Uint64()
		d.Uint64()
	}
	decodePostAttr(d, new(Attr))
}

// encodeSattr3 appends a sattr3.
func encodeSattr3(e *xdr.Encoder, s *SetAttr) {
	e.Bool(s.Mode != nil)
	if s.Mode != nil {
		e.Uint32(*s.Mode)
	}
	e.Uint64(0) // neither owner nor group
	e.Bool(s.Size != nil)
	if s.Size != nil {
		e.Uint64(*s.Size)
	}
	e.Uint64(0) // neither of the times
}
