package nlm

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// Limits of the protocol.
const (
	maxStringBytes = 1024 // LM_MAXSTRLEN
	maxObjectBytes = 1024 // MAXNETOBJ_SZ
	maxHandleBytes = 64   // NFS3_FHSIZE
)

// args are the arguments of any procedure that operates on a file. Byte slices alias the request.
type args struct {
	cookie      []byte
	block       bool
	exclusive   bool
	reclaim     bool
	callerName  string // caller_name
	handle      []byte
	ownerHandle []byte
	svid        int32 // identifies the process on the client
	offset      uint64
	length      uint64 // 0 means to the end of the file
	nsmState    int32  // the client's NSM state number, which changes when it restarts
	deny        uint32 // deny mode of a share reservation
	access      uint32
}

// decode reads the arguments of a procedure and reports whether they are well-formed. The
// synchronous and _MSG forms have the same arguments.
func (a *args) decode(proc uint32, b []byte) bool {
	d := xdr.NewDecoder(b)
	a.cookie = d.Opaque(maxObjectBytes)
	if proc == procLock || proc == procCancel || proc == procNMLock {
		a.block = d.Bool()
	}
	isShare := proc == procShare || proc == procUnshare
	omitsLockType := isShare || proc == procUnlock
	if !omitsLockType {
		a.exclusive = d.Bool()
	}

	// nlm4_lock and nlm4_share start with the same fields.
	a.callerName = d.String(maxStringBytes)
	a.handle = d.Opaque(maxHandleBytes)
	a.ownerHandle = d.Opaque(maxObjectBytes)

	if isShare {
		a.deny = d.Uint32()
		a.access = d.Uint32()
		if d.Remaining() > 0 {
			a.reclaim = d.Bool()
		}
		return d.Err() == nil
	}

	a.svid = int32(d.Uint32())
	a.offset = d.Uint64()
	a.length = d.Uint64()
	if proc == procLock || proc == procNMLock {
		a.reclaim = d.Bool()
		a.nsmState = int32(d.Uint32())
	}
	return d.Err() == nil
}

// lock returns the lock on ino that the arguments describe.
func (a *args) lock(addr string, ino schema.Ino) locks.V3Lock {
	return locks.V3Lock{
		V3Owner: locks.V3Owner{Addr: addr, Name: a.callerName, Svid: a.svid},
		Ino:     ino,
		Write:   a.exclusive,
		Offset:  a.offset,
		Length:  a.length,
	}
}

// share returns the share reservation that the arguments describe.
func (a *args) share(addr string, ino schema.Ino) *locks.V3Share {
	return &locks.V3Share{Addr: addr, Name: a.callerName, Ino: ino, OH: a.ownerHandle, Access: a.access, Deny: a.deny}
}

// notice is a client's restart notification. NLM_FREE_ALL and SM_NOTIFY have the same arguments.
type notice struct {
	name  string
	state int32
}

func decodeNotice(b []byte) (n notice, ok bool) {
	d := xdr.NewDecoder(b)
	n.name = d.String(maxStringBytes)
	n.state = int32(d.Uint32())
	return n, d.Err() == nil
}
