package nfs4

import (
	"sync"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// walker decodes compounds without executing them.
type walker struct {
	d      xdr.Decoder
	header header
	a      args
}

var walkerPool = sync.Pool{New: func() any { return new(walker) }}

func (w *walker) release() {
	ids := w.a.stateids[:0]
	*w = walker{}
	w.a.stateids = ids
	walkerPool.Put(w)
}

// walk decodes each operation that Execute might reach, whatever the volume's state, and calls fn
// for it. It stops when fn returns false, or at an operation where Execute is certain to fail
// because it is misplaced, malformed, illegal or unsupported.
func (w *walker) walk(req *volume.Request, fn func(op uint32, info *opInfo, a *args) bool) {
	if req.Call.Proc != procCompound {
		return
	}
	w.d.Reset(req.Call.Args)
	h, ok := decodeHeader(&w.d)
	if !ok || !servedMinor(h.minor) {
		return
	}
	w.header = h
	for i := range h.ops {
		op := w.d.Uint32()
		info := opOf(op, h.minor)
		if w.d.Err() != nil || info.flags&opRefused != 0 || checkPosition(info, op, i, h.ops) != statusOK {
			return
		}
		info.decode(&w.a, &w.d)
		if w.d.Err() != nil || !fn(op, info, &w.a) {
			return
		}
	}
}

// significance ranks read-only operations by how likely they are to be the purpose of their
// compound. Clients add GETATTR to almost everything, and filehandle operations only prepare for
// others.
func significance(op uint32) int {
	switch op {
	case 0:
		return 0
	case opnumSequence:
		return 1
	case opnumPutFH, opnumPutRootFH, opnumGetFH, opnumSaveFH, opnumRestoreFH:
		return 2
	case opnumGetAttr:
		return 3
	}
	return 4
}

// OperationName returns an operation's name as given in the RFCs.
func OperationName(op uint32) string {
	if op >= uint32(len(opTable)) || opTable[op].name == "" {
		return "ILLEGAL"
	}
	return opTable[op].name
}

// Changes implements volume.Changer. WRITE is not listed because it follows an OPEN, which cannot
// succeed while another client has a delegation. A write delegation conflicts with any OPEN,
// regardless of the access mode.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*volume.Inode)) {
	changes := func(n *volume.Inode) {
		if n != nil && n.Type == volume.TypeFile {
			fn(n)
		}
	}
	peek(tx, req, func(op uint32, a *args, cur, saved *volume.Inode) {
		switch op {
		case opnumOpen:
			if a.open.access&locks.AccessWrite != 0 || cur != nil && p.locks.WriteDelegated(cur.Ino) {
				changes(cur)
			}
		case opnumSetattr, opnumSetXattr, opnumRemoveXattr:
			changes(cur)
		case opnumLink:
			changes(saved)
		case opnumRemove:
			changes(peekName(tx, cur, a.name))
		case opnumRename:
			changes(peekName(tx, saved, a.name))
			changes(peekName(tx, cur, a.newName))
		}
	})
}

// peek calls fn for each operation of a compound, with the current and the saved file as they would
// be after it. They are nil if they cannot be predicted.
func peek(tx *volume.Tx, req *volume.Request, fn func(op uint32, a *args, cur, saved *volume.Inode)) {
	w := walkerPool.Get().(*walker)
	defer w.release()
	var cur, saved *volume.Inode
	w.walk(req, func(op uint32, _ *opInfo, a *args) bool {
		switch op {
		case opnumPutFH:
			cur = peekHandle(tx, a.fh)
		case opnumPutRootFH, opnumPutPubFH, opnumLookupP:
			cur = nil
		case opnumSaveFH:
			saved = cur
		case opnumRestoreFH:
			cur = saved
		case opnumLookup:
			cur = peekName(tx, cur, a.name)
		case opnumOpen:
			cur = peekOpen(tx, cur, &a.open)
		}
		fn(op, a, cur, saved)
		return true
	})
}

func peekHandle(tx *volume.Tx, b []byte) *volume.Inode {
	h, errno := tx.Handles().Decode(b)
	if errno != volume.OK || h.Export == 0 {
		return nil
	}
	n, _ := tx.Inode(h.Ino, h.Gen)
	return n
}

func peekName(tx *volume.Tx, dir *volume.Inode, name []byte) *volume.Inode {
	if dir == nil || dir.Type != volume.TypeDir || checkName(name) != statusOK {
		return nil
	}
	n, _ := tx.Lookup(nil, dir, string(name))
	return n
}

func peekOpen(tx *volume.Tx, cur *volume.Inode, o *openArgs) *volume.Inode {
	if o.claim == claimNull || o.claim == claimDelegateCur {
		return peekName(tx, cur, o.name)
	}
	return cur
}
