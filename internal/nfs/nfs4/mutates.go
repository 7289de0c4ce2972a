package nfs4

import (
	"sync"

	"holdfast/internal/nfs/nfs4/state"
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

// walk calls fn for each operation that Execute would come to if none failed for what the volume's
// state is; it ends early when fn returns false or where Execute must fail: at an operation that is
// out of place, malformed, illegal or never supported. fn runs after the arguments are decoded.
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
		if w.d.Err() != nil || info.flags&opRefused != 0 || place(info, op, i, h.ops) != statusOK {
			return
		}
		info.decode(&w.a, &w.d)
		if w.d.Err() != nil || !fn(op, info, &w.a) {
			return
		}
	}
}

// purpose ranks operations that only read by how much a compound is for them: clients ask for
// attributes beside nearly everything, and filehandles are a means.
func purpose(op uint32) int {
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

// OperationName returns what the RFCs call an operation.
func OperationName(op uint32) string {
	if op >= uint32(len(opTable)) || opTable[op].name == "" {
		return "ILLEGAL"
	}
	return opTable[op].name
}

// Changes implements volume.Changer. What a client writes it has opened before, which it could not
// while somebody had a delegation. Who has a write delegation has to return it whatever the file is
// opened for.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*volume.Inode)) {
	w := walkerPool.Get().(*walker)
	defer w.release()
	var cur, saved *volume.Inode
	changes := func(n *volume.Inode) {
		if n != nil && n.Type == volume.TypeFile {
			fn(n)
		}
	}
	w.walk(req, func(op uint32, _ *opInfo, a *args) bool {
		switch op {
		case opnumPutFH:
			cur = peekHandle(tx, a.fh)
		case opnumSaveFH:
			saved = cur
		case opnumRestoreFH:
			cur = saved
		case opnumLookup:
			cur = peekName(tx, cur, a.name)
		case opnumOpen:
			cur = peekOpen(tx, cur, &a.open)
			if a.open.access&state.AccessWrite != 0 || cur != nil && p.Written(cur.Ino) {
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
	if o.claim == claimNull {
		return peekName(tx, cur, o.name)
	}
	return cur
}
