package nfsclient

import (
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Procedures of version 3 (RFC 1813 section 3) and of MOUNT version 3 (appendix I).
const (
	procNull         = 0 // of every program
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
	procUmnt     = 3
)

var procNames = map[uint32]string{
	proc3GetAttr:     "GETATTR",
	proc3SetAttr:     "SETATTR",
	proc3Lookup:      "LOOKUP",
	proc3Read:        "READ",
	proc3Write:       "WRITE",
	proc3Create:      "CREATE",
	proc3Mkdir:       "MKDIR",
	proc3Remove:      "REMOVE",
	proc3Rename:      "RENAME",
	proc3ReadDir:     "READDIR",
	proc3ReadDirPlus: "READDIRPLUS",
	proc3FSInfo:      "FSINFO",
	proc3ReadLink:    "READLINK",
	procGetACL:       "GETACL",
}

const maxHandle3 = 64

// decodeHandle3 reads a nfs_fh3.
func decodeHandle3(d *xdr.Decoder) Handle { return Handle(d.Opaque(maxHandle3)) }

// decodeFattr3 reads a fattr3.
func decodeFattr3(d *xdr.Decoder, attr *Attr) {
	attr.Type = FileType(d.Uint32())
	attr.Mode = d.Uint32()
	attr.Nlink = d.Uint32()
	attr.UID = d.Uint32()
	attr.GID = d.Uint32()
	attr.Size = d.Uint64()
	attr.Used = d.Uint64()
	attr.Rdev = d.Uint64()
	attr.FSID[0] = d.Uint64()
	attr.FileID = d.Uint64()

	attr.Atime = decodeTime3(d)
	attr.Mtime = decodeTime3(d)
	attr.Ctime = decodeTime3(d)
}

func decodeTime3(d *xdr.Decoder) int64 {
	seconds := int64(d.Uint32())
	nanos := int64(d.Uint32())
	return seconds*1e9 + nanos
}

// decodePostAttr reads a post_op_attr.
func decodePostAttr(d *xdr.Decoder, attr *Attr) (present bool) {
	present = d.Bool()
	if present {
		decodeFattr3(d, attr)
	}
	return present
}

// skipPostAttr skips a post_op_attr.
func skipPostAttr(d *xdr.Decoder) { decodePostAttr(d, new(Attr)) }

// skipWCC skips a wcc_data, which holds a file's attributes before and after a change.
func skipWCC(d *xdr.Decoder) {
	if hasBefore := d.Bool(); hasBefore {
		d.Uint64() // size
		d.Uint64() // mtime
		d.Uint64() // ctime
	}
	skipPostAttr(d)
}

// encodeSattr3 appends a sattr3.
func encodeSattr3(e *xdr.Encoder, set *SetAttr) {
	e.Bool(set.Mode != nil)
	if set.Mode != nil {
		e.Uint32(*set.Mode)
	}
	e.Uint64(0) // two false flags: set neither the owner nor the group
	e.Bool(set.Size != nil)
	if set.Size != nil {
		e.Uint64(*set.Size)
	}
	e.Uint64(0) // DONT_CHANGE twice, for atime and mtime
}
