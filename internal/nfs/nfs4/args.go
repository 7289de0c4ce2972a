package nfs4

import (
	"errors"
	"math"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// opArgs holds the decoded arguments of one operation. All operations share it so that decoding
// does not allocate. A run function may use only the fields that its decode function sets. Slices
// alias the request.
type opArgs struct {
	fh            []byte
	name          []byte // component; the old name of RENAME
	newName       []byte
	linkTarget    []byte
	data          []byte
	verifier      []byte
	attrs         fattr
	attrMask      bitmap
	stateid       locks.StateID
	offset        uint64
	length        uint64
	cookie        uint64 // of READDIR and LISTXATTRS
	count         uint32 // also access bits, direction or style, for operations with a single numeric argument
	dirCount      uint32
	clientID      uint64
	seqid         uint32 // of the state-owner, in NFSv4.0
	session       state.SessionID
	flag          bool
	typ           uint32
	rdev          uint64
	seq           sequenceArgs
	open          openArgs
	lock          lockArgs
	source        copyArgs
	exchange      exchangeArgs
	createSession createSessionArgs
	stateids      []locks.StateID
}

// fattr is a fattr4 (RFC 8881 section 3.3.7) whose values are not decoded yet.
type fattr struct {
	mask bitmap
	vals []byte
}

func (a *opArgs) decodeFattr(d *xdr.Decoder) fattr {
	return fattr{mask: decodeBitmap(d), vals: d.Opaque(maxAttrBytes)}
}

func decodeStateid(d *xdr.Decoder) locks.StateID {
	var s locks.StateID
	s.Seqid = d.Uint32()
	copy(s.Other[:], d.Fixed(len(s.Other)))
	return s
}

func decodeSessionID(d *xdr.Decoder) state.SessionID {
	var id state.SessionID
	copy(id[:], d.Fixed(len(id)))
	return id
}

func decodeNothing(*opArgs, *xdr.Decoder)             {}
func decodeName(args *opArgs, d *xdr.Decoder)         { args.name = d.Opaque(maxNameOnWire) }
func decodeCountOnly(args *opArgs, d *xdr.Decoder)    { args.count = d.Uint32() }
func decodeClientIDOnly(args *opArgs, d *xdr.Decoder) { args.clientID = d.Uint64() }
func decodeStateidOnly(args *opArgs, d *xdr.Decoder)  { args.stateid = decodeStateid(d) }
func decodeSessionOnly(args *opArgs, d *xdr.Decoder)  { args.session = decodeSessionID(d) }
func decodeFlagOnly(args *opArgs, d *xdr.Decoder)     { args.flag = d.Bool() }
func decodeAttrsOnly(args *opArgs, d *xdr.Decoder)    { args.attrs = args.decodeFattr(d) }
func decodeBitsOnly(args *opArgs, d *xdr.Decoder)     { args.attrMask = decodeBitmap(d) }
func decodePutFH(args *opArgs, d *xdr.Decoder)        { args.fh = d.Opaque(maxHandleBytes) }

func decodeRead(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.offset = d.Uint64()
	args.count = d.Uint32()
}

func decodeWrite(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.offset = d.Uint64()

	// The requested stable_how4 is not kept, because every write is FILE_SYNC4.
	if stability := d.Uint32(); stability > fileSync {
		d.Fail(errBadEnum)
	}
	args.data = d.Opaque(maxWriteOnWire)
}

func decodeCommit(args *opArgs, d *xdr.Decoder) {
	args.offset = d.Uint64()
	args.count = d.Uint32()
}

func decodeReaddir(args *opArgs, d *xdr.Decoder) {
	args.cookie = d.Uint64()
	args.verifier = d.Fixed(verifierBytes)
	args.dirCount = d.Uint32()
	args.count = d.Uint32()
	args.attrMask = decodeBitmap(d)
}

func decodeRename(args *opArgs, d *xdr.Decoder) {
	args.name = d.Opaque(maxNameOnWire)
	args.newName = d.Opaque(maxNameOnWire)
}

func decodeSetattr(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.attrs = args.decodeFattr(d)
}

// decodeCreate reads CREATE4args. It clears linkTarget and rdev because opCreate uses them for all
// types, and args may still hold the arguments of an earlier operation.
func decodeCreate(args *opArgs, d *xdr.Decoder) {
	args.typ = d.Uint32()
	args.linkTarget = nil
	args.rdev = 0
	switch schema.FileType(args.typ) {
	case schema.TypeSymlink:
		args.linkTarget = d.Opaque(maxLinkOnWire)
	case schema.TypeBlock, schema.TypeChar:
		args.rdev = d.Uint64() // specdata1 (major), specdata2 (minor)
	}

	args.name = d.Opaque(maxNameOnWire)
	args.attrs = args.decodeFattr(d)
}

// Decoder limits for individual arguments. The operations may enforce lower limits.
const (
	// maxWriteOnWire leaves the size of WRITE data limited only by the record size.
	maxWriteOnWire = math.MaxInt32
	maxLinkOnWire  = 1 << 16 // longer than MaxSymlinkBytes, so that an overlong target gets NFS4ERR_NAMETOOLONG
	// maxTestStateids bounds TEST_STATEID; Linux sends one at a time.
	maxTestStateids = 1024
	maxSecParms     = 8
	maxImplIDs      = 1
	maxOIDs         = 64
)

// Sizes on the wire.
const (
	wordBytes     = 4 // a 32-bit number, such as a length, an opcode or a status
	hyperBytes    = 8 // a 64-bit number
	verifierBytes = 8
	stateidBytes  = 16
)

// opaqueBytes returns the encoded size of a string or an opaque value: a length, followed by the
// bytes padded to a multiple of four.
func opaqueBytes(length int) int { return wordBytes + (length+3)&^3 }

// errBadEnum reports a value that is not in its XDR enumeration (RFC 4506 section 4.3). The
// operation returns NFS4ERR_BADXDR.
var errBadEnum = errors.New("nfs4: invalid enumeration value")

// decodeIO reads the stateid and the range of ALLOCATE, DEALLOCATE and IO_ADVISE.
func decodeIO(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.offset = d.Uint64()
	args.length = d.Uint64()
}

func decodeSeek(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.offset = d.Uint64()
	args.typ = d.Uint32() // sa_what: contentData or contentHole
}

func decodeIOAdvise(args *opArgs, d *xdr.Decoder) {
	decodeIO(args, d)
	args.attrMask = decodeBitmap(d)
}

func decodeSecinfoNoName(args *opArgs, d *xdr.Decoder) {
	args.count = d.Uint32() // secinfo_style4
	if args.count > styleParent {
		d.Fail(errBadEnum)
	}
}

func decodeTestStateid(args *opArgs, d *xdr.Decoder) {
	args.stateids = args.stateids[:0]
	for range d.Count(maxTestStateids, stateidBytes) {
		args.stateids = append(args.stateids, decodeStateid(d))
	}
}

func decodeGetDirDelegation(args *opArgs, d *xdr.Decoder) {
	args.flag = d.Bool() // gdda_signal_deleg_avail
	decodeBitmap(d)      // gdda_notification_types
	skipTime(d)          // gdda_child_attr_delay
	skipTime(d)          // gdda_dir_attr_delay
	decodeBitmap(d)      // gdda_child_attributes
	decodeBitmap(d)      // gdda_dir_attributes
}

// skipTime reads an nfstime4 and discards it.
func skipTime(d *xdr.Decoder) {
	d.Int64()
	d.Uint32()
}
