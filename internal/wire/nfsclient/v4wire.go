package nfsclient

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Operations of version 4 (RFC 8881 section 16.2.1).
const (
	opClose           = 4
	opCreate          = 6
	opGetAttr         = 9
	opGetFH           = 10
	opLock            = 12
	opLockT           = 13
	opLockU           = 14
	opLookup          = 15
	opOpen            = 18
	opPutFH           = 22
	opPutRootFH       = 24
	opRead            = 25
	opReadDir         = 26
	opReadLink        = 27
	opRemove          = 28
	opRename          = 29
	opSaveFH          = 32
	opSetAttr         = 34
	opWrite           = 38
	opExchangeID      = 42
	opCreateSession   = 43
	opDestroySession  = 44
	opSequence        = 53
	opDestroyClientID = 57
	opReclaimComplete = 58
	opSeek            = 69
	opGetXattr        = 72
	opListXattrs      = 74
)

var opNames = map[uint32]string{
	opClose: "CLOSE", opCreate: "CREATE", opGetAttr: "GETATTR", opGetFH: "GETFH", opLock: "LOCK", opLockT: "LOCKT",
	opLockU: "LOCKU", opLookup: "LOOKUP", opOpen: "OPEN", opPutFH: "PUTFH", opPutRootFH: "PUTROOTFH", opRead: "READ", opReadDir: "READDIR",
	opRemove: "REMOVE", opRename: "RENAME", opSaveFH: "SAVEFH", opSetAttr: "SETATTR", opWrite: "WRITE", opExchangeID: "EXCHANGE_ID",
	opCreateSession: "CREATE_SESSION", opDestroySession: "DESTROY_SESSION", opSequence: "SEQUENCE", opDestroyClientID: "DESTROY_CLIENTID",
	opReclaimComplete: "RECLAIM_COMPLETE", opReadLink: "READLINK", opSeek: "SEEK", opGetXattr: "GETXATTR", opListXattrs: "LISTXATTRS",
}

// Sizes of RFC 8881 section 3.
const (
	maxHandleBytes  = 128
	maxNameBytes    = 4096 // component4 has no limit of its own
	maxOpaqueLimit  = 1024 // NFS4_OPAQUE_LIMIT
	sessionIDBytes  = 16
	verifierBytes   = 8
	stateOtherBytes = 12
	maxBitmapWords  = 8
)

// compound builds the arguments of a COMPOUND.
type compound struct {
	*xdr.Encoder
	opsAt int
	ops   uint32
	// main is the index of the operation that must not be executed twice. After a DELAY at or
	// before it, the whole compound can be repeated.
	main int
}

// newCompound appends the start of an empty COMPOUND to e.
func newCompound(e *xdr.Encoder, minor uint32) *compound {
	e.Uint32(0) // tag
	e.Uint32(minor)
	c := &compound{Encoder: e, opsAt: e.Len()}
	e.Uint32(0)
	return c
}

// op starts an operation; its arguments are appended next.
func (c *compound) op(n uint32) {
	c.Uint32(n)
	c.ops++
	c.PutUint32(c.opsAt, c.ops)
}

// mainOp is like op, for the compound's main operation.
func (c *compound) mainOp(n uint32) {
	c.main = int(c.ops)
	c.op(n)
}

func (c *compound) putFH(h Handle) {
	c.op(opPutFH)
	c.String(string(h))
}

func (c *compound) getAttr(mask bitmap) {
	c.op(opGetAttr)
	mask.encode(c.Encoder)
}

// results decodes the reply to a COMPOUND.
type results struct {
	*xdr.Decoder
	left   int // operations left
	index  int // of the operation last read
	status nfsstatus.Status
}

// parseCompound reads the header of a COMPOUND's results. The status matters only if there are
// none, since it repeats that of the last operation.
func parseCompound(b []byte) *results {
	r := &results{Decoder: xdr.NewDecoder(b), index: -1}
	r.status = nfsstatus.Status(r.Uint32())
	r.Opaque(maxOpaqueLimit)
	r.left = r.Count(1000, 8)
	return r
}

// expect reads the opcodes and statuses of the next results, of which all but the last must be
// empty. Any failure, including a status other than OK, stops the decoder; check reports it.
func (r *results) expect(ops ...uint32) {
	for _, n := range ops {
		if r.left == 0 && r.index < 0 && r.status != nfsstatus.OK {
			r.Fail(&Error{Op: "COMPOUND", Status: r.status})
		} else if r.left == 0 {
			r.Fail(fmt.Errorf("it ends before %s", opNames[n]))
		}
		got := r.Uint32()
		status := nfsstatus.Status(r.Uint32())
		r.left--
		r.index++
		if got != n && status != nfsstatus.ErrOpIllegal {
			r.Fail(fmt.Errorf("operation %d instead of %s", got, opNames[n]))
		} else if status != nfsstatus.OK {
			r.Fail(&Error{Op: opNames[n], Status: status, index: r.index})
		}
	}
}

// check returns the first failure: an *Error, or what is wrong with the reply.
func (r *results) check() error {
	if _, failed := r.Err().(*Error); failed || r.Err() == nil {
		return r.Err()
	}
	return fmt.Errorf("nfsclient: malformed reply: %w", r.Err())
}

func (r *results) getFH() Handle {
	r.expect(opGetFH)
	return Handle(r.Opaque(maxHandleBytes))
}

func (r *results) getAttr(a *Attr) {
	r.expect(opGetAttr)
	decodeAttr(r.Decoder, a, nil)
}

// changeInfo skips change_info4.
func (r *results) changeInfo() {
	r.Bool()
	r.Uint64()
	r.Uint64()
}

// bitmap is bitmap4.
type bitmap []uint32

func makeBitmap(bits ...uint32) bitmap {
	var b bitmap
	for _, bit := range bits {
		for int(bit/32) >= len(b) {
			b = append(b, 0)
		}
		b[bit/32] |= 1 << (bit % 32)
	}
	return b
}

func (b bitmap) encode(e *xdr.Encoder) {
	e.Uint32(uint32(len(b)))
	for _, w := range b {
		e.Uint32(w)
	}
}

func decodeBitmap(d *xdr.Decoder) bitmap {
	b := make(bitmap, d.Count(maxBitmapWords, 4))
	for i := range b {
		b[i] = d.Uint32()
	}
	return b
}

// Attributes (RFC 8881 section 5.8).
const (
	attrType      = 1
	attrChange    = 3
	attrSize      = 4
	attrFSID      = 8
	attrLeaseTime = 10
	attrRDError   = 11
	attrACL       = 12
	attrHandle    = 19
	attrFileID    = 20
	attrMaxRead   = 30
	attrMaxWrite  = 31
	attrMode      = 33
	attrNumLinks  = 35
	attrOwner     = 36
	attrGroup     = 37
	attrRawDev    = 41
	attrSpaceUsed = 45
	attrAccess    = 47
	attrCreate    = 50
	attrMetadata  = 52
	attrModify    = 53
	attrMountedOn = 55
)

var (
	attrsFull   = makeBitmap(attrType, attrChange, attrSize, attrFileID, attrMode, attrNumLinks, attrOwner, attrGroup, attrSpaceUsed, attrAccess, attrMetadata, attrModify)
	attrsServer = makeBitmap(attrLeaseTime, attrMaxRead, attrMaxWrite)
	attrsName   = makeBitmap(attrRDError, attrFileID)
	attrsList   = makeBitmap(attrType, attrChange, attrSize, attrRDError, attrFileID, attrMode, attrNumLinks, attrOwner, attrGroup, attrSpaceUsed, attrAccess,
		attrMetadata, attrModify)
	// Those of a Reader.
	copyBits = []uint32{
		attrType, attrChange, attrSize, attrFSID, attrFileID, attrMode, attrNumLinks, attrOwner, attrGroup, attrRawDev, attrSpaceUsed,
		attrAccess, attrCreate, attrMetadata, attrModify,
	}
	attrsCopy     = makeBitmap(append(copyBits, attrMountedOn)...)
	attrsCopyList = makeBitmap(append(copyBits, attrRDError, attrHandle)...)
)

// serverLimits holds the attributes in attrsServer.
type serverLimits struct {
	leaseSeconds      uint32
	maxRead, maxWrite uint64
}

// decodeAttr decodes a fattr4. limits may be nil. An attribute that this client never requests puts
// the decoder into its error state.
func decodeAttr(d *xdr.Decoder, a *Attr, limits *serverLimits) {
	if limits == nil {
		limits = new(serverLimits)
	}
	mask := decodeBitmap(d)
	values := xdr.NewDecoder(d.Opaque(64 << 10))
	for word, bits := range mask {
		for bit := range uint32(32) {
			if bits&(1<<bit) != 0 {
				decodeOneAttr(values, uint32(word)*32+bit, a, limits)
			}
		}
	}
	if values.Err() != nil {
		d.Fail(values.Err())
	}
}

func decodeOneAttr(d *xdr.Decoder, bit uint32, a *Attr, limits *serverLimits) {
	switch bit {
	case attrType:
		a.Type = FileType(d.Uint32())
	case attrChange:
		a.Change = d.Uint64()
	case attrSize:
		a.Size = d.Uint64()
	case attrLeaseTime:
		limits.leaseSeconds = d.Uint32()
	case attrRDError:
		d.Uint32()
	case attrFileID:
		a.FileID = d.Uint64()
	case attrMaxRead:
		limits.maxRead = d.Uint64()
	case attrMaxWrite:
		limits.maxWrite = d.Uint64()
	case attrMode:
		a.Mode = d.Uint32()
	case attrNumLinks:
		a.Nlink = d.Uint32()
	case attrOwner:
		a.UID, a.Owner = decodeOwner(d)
	case attrGroup:
		a.GID, a.Group = decodeOwner(d)
	case attrFSID:
		a.FSID = [2]uint64{d.Uint64(), d.Uint64()}
	case attrHandle:
		a.Handle = Handle(d.Opaque(maxHandleBytes))
	case attrMountedOn:
		a.MountedOn = d.Uint64()
	case attrRawDev:
		a.Rdev = d.Uint64()
	case attrCreate:
		a.Btime = decodeTime(d)
	case attrSpaceUsed:
		a.Used = d.Uint64()
	case attrAccess:
		a.Atime = decodeTime(d)
	case attrMetadata:
		a.Ctime = decodeTime(d)
	case attrModify:
		a.Mtime = decodeTime(d)
	default:
		d.Fail(fmt.Errorf("attribute %d was not requested", bit))
	}
}

func decodeTime(d *xdr.Decoder) int64 {
	s := d.Int64()
	return s*1e9 + int64(d.Uint32())
}

// UnknownID is the ID of an owner or a group that is given as a name other than root.
const UnknownID = 65534

// decodeOwner reads an owner or group, given as a number or a name.
func decodeOwner(d *xdr.Decoder) (id uint32, name string) {
	s := d.String(maxOpaqueLimit)
	if id, err := strconv.ParseUint(s, 10, 32); err == nil {
		return uint32(id), ""
	}
	if name, _, _ := strings.Cut(s, "@"); name == "root" {
		return 0, ""
	}
	return UnknownID, cmp.Or(s, "@")
}

// encodeSetAttr appends the fattr4 for the attributes specified in s.
func encodeSetAttr(e *xdr.Encoder, s *SetAttr) {
	var bits []uint32
	values := xdr.NewEncoder(make([]byte, 0, 64))
	if s.Size != nil {
		bits = append(bits, attrSize)
		values.Uint64(*s.Size)
	}
	if s.Mode != nil {
		bits = append(bits, attrMode)
		values.Uint32(*s.Mode)
	}
	makeBitmap(bits...).encode(e)
	e.Opaque(values.Bytes())
}

// stateID is a stateid4 without its sequence number. The client always sends sequence number 0,
// which means "the most recent" (RFC 8881 section 8.2.2), so that calls on the same state need not
// wait for each other.
type stateID [stateOtherBytes]byte

func (s stateID) encode(e *xdr.Encoder) {
	e.Uint32(0)
	e.Fixed(s[:])
}

func decodeStateID(d *xdr.Decoder) (s stateID) {
	d.Uint32()
	copy(s[:], d.Fixed(stateOtherBytes))
	return s
}
