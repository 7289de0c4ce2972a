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
	opClose:           "CLOSE",
	opCreate:          "CREATE",
	opGetAttr:         "GETATTR",
	opGetFH:           "GETFH",
	opLock:            "LOCK",
	opLockT:           "LOCKT",
	opLockU:           "LOCKU",
	opLookup:          "LOOKUP",
	opOpen:            "OPEN",
	opPutFH:           "PUTFH",
	opPutRootFH:       "PUTROOTFH",
	opRead:            "READ",
	opReadDir:         "READDIR",
	opRemove:          "REMOVE",
	opRename:          "RENAME",
	opSaveFH:          "SAVEFH",
	opSetAttr:         "SETATTR",
	opWrite:           "WRITE",
	opExchangeID:      "EXCHANGE_ID",
	opCreateSession:   "CREATE_SESSION",
	opDestroySession:  "DESTROY_SESSION",
	opSequence:        "SEQUENCE",
	opDestroyClientID: "DESTROY_CLIENTID",
	opReclaimComplete: "RECLAIM_COMPLETE",
	opReadLink:        "READLINK",
	opSeek:            "SEEK",
	opGetXattr:        "GETXATTR",
	opListXattrs:      "LISTXATTRS",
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
	opsAt int // the offset at which ops is encoded
	ops   uint32
	// mainOpIndex is the index of the operation that must not be executed twice. After a DELAY at
	// or before it, the whole compound can be repeated.
	mainOpIndex int
}

// newCompound appends the start of an empty COMPOUND to e.
func newCompound(e *xdr.Encoder, minor uint32) *compound {
	e.Uint32(0) // tag
	e.Uint32(minor)
	c := &compound{Encoder: e, opsAt: e.Len()}
	e.Uint32(0) // the number of operations, which op updates
	return c
}

// op starts an operation; its arguments are appended next.
func (c *compound) op(opcode uint32) {
	c.Uint32(opcode)
	c.ops++
	c.PutUint32(c.opsAt, c.ops)
}

// mainOp is like op, for the operation that makes the change and must not be executed twice.
func (c *compound) mainOp(opcode uint32) {
	c.mainOpIndex = int(c.ops)
	c.op(opcode)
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
	opsLeft int // operations left
	index   int // of the operation last read, or -1 before the first
	status  nfsstatus.Status
}

// parseCompound reads the header of a COMPOUND's results. The header's status matters only if the
// reply has no operations, since it otherwise repeats the status of the last one.
func parseCompound(b []byte) *results {
	const maxResults, minResultBytes = 1000, 8
	r := &results{Decoder: xdr.NewDecoder(b), index: -1}
	r.status = nfsstatus.Status(r.Uint32())
	r.Opaque(maxOpaqueLimit) // tag
	r.opsLeft = r.Count(maxResults, minResultBytes)
	return r
}

// expect reads the opcodes and statuses of the next results, which must be those of ops. Only the
// last of them may have data after its status, which the caller then decodes. Any failure,
// including a status other than OK, stops the decoder; check reports it.
func (r *results) expect(ops ...uint32) {
	for _, want := range ops {
		noResults := r.opsLeft == 0 && r.index < 0
		if noResults && r.status != nfsstatus.OK {
			r.Fail(&Error{Op: "COMPOUND", Status: r.status})
		} else if r.opsLeft == 0 {
			r.Fail(fmt.Errorf("it ends before %s", opNames[want]))
		}

		got := r.Uint32()
		status := nfsstatus.Status(r.Uint32())
		r.opsLeft--
		r.index++

		// A server that does not know an operation answers with the opcode ILLEGAL in its place.
		answersWanted := got == want || status == nfsstatus.ErrOpIllegal
		if !answersWanted {
			r.Fail(fmt.Errorf("operation %d instead of %s", got, opNames[want]))
		} else if status != nfsstatus.OK {
			r.Fail(&Error{Op: opNames[want], Status: status, index: r.index})
		}
	}
}

// check returns the first failure: an *Error, or what is wrong with the reply.
func (r *results) check() error {
	err := r.Err()
	if _, isStatus := err.(*Error); isStatus || err == nil {
		return err
	}
	return fmt.Errorf("nfsclient: malformed reply: %w", err)
}

func (r *results) getFH() Handle {
	r.expect(opGetFH)
	return Handle(r.Opaque(maxHandleBytes))
}

func (r *results) getAttr(attr *Attr) {
	r.expect(opGetAttr)
	decodeAttr(r.Decoder, attr, nil /* limits */)
}

// skipChangeInfo skips a change_info4.
func (r *results) skipChangeInfo() {
	r.Bool()   // atomic
	r.Uint64() // before
	r.Uint64() // after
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
	const wordBytes = 4
	b := make(bitmap, d.Count(maxBitmapWords, wordBytes))
	for i := range b {
		b[i] = d.Uint32()
	}
	return b
}

// Attributes (RFC 8881 section 5.8).
const (
	attrType       = 1
	attrChange     = 3
	attrSize       = 4
	attrFSID       = 8
	attrLeaseTime  = 10
	attrRDError    = 11
	attrACL        = 12
	attrHandle     = 19
	attrFileID     = 20
	attrFilesAvail = 21
	attrMaxRead    = 30
	attrMaxWrite   = 31
	attrMode       = 33
	attrNumLinks   = 35
	attrOwner      = 36
	attrGroup      = 37
	attrRawDev     = 41
	attrSpaceAvail = 42
	attrSpaceUsed  = 45
	attrAccess     = 47
	attrCreate     = 50
	attrMetadata   = 52
	attrModify     = 53
	attrMountedOn  = 55
)

var (
	attrsFull = makeBitmap(attrType, attrChange, attrSize, attrFileID, attrMode, attrNumLinks, attrOwner, attrGroup,
		attrSpaceUsed, attrAccess, attrMetadata, attrModify)
	attrsServer = makeBitmap(attrLeaseTime, attrMaxRead, attrMaxWrite)
	attrsSpace  = makeBitmap(attrFilesAvail, attrSpaceAvail)
	attrsName   = makeBitmap(attrRDError, attrFileID)
	attrsList   = makeBitmap(attrType, attrChange, attrSize, attrRDError, attrFileID, attrMode, attrNumLinks, attrOwner,
		attrGroup, attrSpaceUsed, attrAccess, attrMetadata, attrModify)
	// copyBits are the attributes that a Reader always asks for.
	copyBits = []uint32{
		attrType, attrChange, attrSize, attrFSID, attrFileID, attrMode, attrNumLinks, attrOwner, attrGroup, attrRawDev,
		attrSpaceUsed, attrAccess, attrCreate, attrMetadata, attrModify,
	}
	attrsCopy     = makeBitmap(append(copyBits, attrMountedOn)...)
	attrsCopyList = makeBitmap(append(copyBits, attrRDError, attrHandle)...)
)

// serverLimits holds the attributes in attrsServer and attrsSpace.
type serverLimits struct {
	leaseSeconds                   uint32
	maxRead, maxWrite              uint64
	availableBytes, availableFiles uint64
}

// decodeAttr decodes a fattr4: the file's attributes into attr, and the server's into limits, which
// may be nil. An attribute that this client never requests puts the decoder into its error state.
func decodeAttr(d *xdr.Decoder, attr *Attr, limits *serverLimits) {
	if limits == nil {
		limits = new(serverLimits)
	}

	const maxValuesBytes = 64 << 10
	mask := decodeBitmap(d)
	values := xdr.NewDecoder(d.Opaque(maxValuesBytes))
	for word, bits := range mask {
		for bit := range uint32(32) {
			if bits&(1<<bit) != 0 {
				decodeOneAttr(values, uint32(word)*32+bit, attr, limits)
			}
		}
	}

	if values.Err() != nil {
		d.Fail(values.Err())
	}
}

// decodeOneAttr reads the value of the attribute with the number bit.
func decodeOneAttr(d *xdr.Decoder, bit uint32, attr *Attr, limits *serverLimits) {
	switch bit {
	case attrType:
		attr.Type = FileType(d.Uint32())
	case attrChange:
		attr.Change = d.Uint64()
	case attrSize:
		attr.Size = d.Uint64()
	case attrLeaseTime:
		limits.leaseSeconds = d.Uint32()
	case attrRDError:
		d.Uint32() // requested only so that one bad entry does not fail the whole READDIR
	case attrFileID:
		attr.FileID = d.Uint64()
	case attrMaxRead:
		limits.maxRead = d.Uint64()
	case attrMaxWrite:
		limits.maxWrite = d.Uint64()
	case attrSpaceAvail:
		limits.availableBytes = d.Uint64()
	case attrFilesAvail:
		limits.availableFiles = d.Uint64()
	case attrMode:
		attr.Mode = d.Uint32()
	case attrNumLinks:
		attr.Nlink = d.Uint32()
	case attrOwner:
		attr.UID, attr.Owner = decodeOwner(d)
	case attrGroup:
		attr.GID, attr.Group = decodeOwner(d)
	case attrFSID:
		attr.FSID = [2]uint64{d.Uint64(), d.Uint64()}
	case attrHandle:
		attr.Handle = Handle(d.Opaque(maxHandleBytes))
	case attrMountedOn:
		attr.MountedOn = d.Uint64()
	case attrRawDev:
		attr.Rdev = d.Uint64()
	case attrCreate:
		attr.Btime = decodeTime(d)
	case attrSpaceUsed:
		attr.Used = d.Uint64()
	case attrAccess:
		attr.Atime = decodeTime(d)
	case attrMetadata:
		attr.Ctime = decodeTime(d)
	case attrModify:
		attr.Mtime = decodeTime(d)
	default:
		d.Fail(fmt.Errorf("attribute %d was not requested", bit))
	}
}

func decodeTime(d *xdr.Decoder) int64 {
	seconds := d.Int64()
	nanos := int64(d.Uint32())
	return seconds*1e9 + nanos
}

// UnknownID is the ID of an owner or a group that is given as a name other than root.
const UnknownID = 65534

// decodeOwner reads an owner or group, given as a number or a name. name is empty if the ID is
// known.
func decodeOwner(d *xdr.Decoder) (id uint32, name string) {
	owner := d.String(maxOpaqueLimit)
	if id, err := strconv.ParseUint(owner, 10, 32); err == nil {
		return uint32(id), ""
	}
	if name, _, _ := strings.Cut(owner, "@"); name == "root" {
		return 0, ""
	}

	// An empty name would tell the caller that the server has sent a number.
	return UnknownID, cmp.Or(owner, "@")
}

// encodeSetAttr appends the fattr4 for the attributes specified in set.
func encodeSetAttr(e *xdr.Encoder, set *SetAttr) {
	var bits []uint32
	values := xdr.NewEncoder(make([]byte, 0, 64))
	if set.Size != nil {
		bits = append(bits, attrSize)
		values.Uint64(*set.Size)
	}
	if set.Mode != nil {
		bits = append(bits, attrMode)
		values.Uint32(*set.Mode)
	}

	makeBitmap(bits...).encode(e)
	e.Opaque(values.Bytes())
}

// stateID is a stateid4 without its sequence number. The client always sends sequence number 0,
// which means "the most recent" (RFC 8881 section 8.2.2), so that calls on the same state need not
// wait for each other.
type stateID [stateOtherBytes]byte

// anonymousState gives access to a file that is not open (RFC 8881 section 8.2.3).
var anonymousState stateID

func (s stateID) encode(e *xdr.Encoder) {
	e.Uint32(0) // sequence number
	e.Fixed(s[:])
}

func decodeStateID(d *xdr.Decoder) (s stateID) {
	d.Uint32() // sequence number
	copy(s[:], d.Fixed(stateOtherBytes))
	return s
}
