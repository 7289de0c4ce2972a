package nfs4

import (
	"sync"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// step is a decoded operation.
type step struct {
	op   uint32
	info *opInfo
	args args
	rest []byte // the encoded operations that follow
}

// maxSteps is the number of operations that a walker remembers. Clients' compounds with an OPEN
// have up to 9. Longer ones are decoded for each use, so that a request's memory is bounded.
const maxSteps = 10

// walker decodes compounds without executing them.
type walker struct {
	d      xdr.Decoder
	header header
	count  uint32 // of the operations decoded so far
	steps  [maxSteps]step
}

var walkerPool = sync.Pool{New: func() any { return new(walker) }}

func (w *walker) release() {
	clear(w.steps[:min(w.count+1, maxSteps)])
	w.d = xdr.Decoder{}
	w.header = header{}
	w.count = 0
	walkerPool.Put(w)
}

// all returns the operations of the compound, or nil unless w has them all. w may be nil.
func (w *walker) all() []step {
	if w == nil || w.count != w.header.ops || w.count > maxSteps {
		return nil
	}
	return w.steps[:w.count]
}

// walk is like walker.walk, but uses the operations that the request's Summary has kept, if any.
func walk(req *volume.Request, fn func(op uint32, info *opInfo, a *args) bool) {
	if s, ok := req.Decoded.(*Summary); ok && s.decoded != nil {
		for i := range s.decoded.all() {
			if next := &s.decoded.steps[i]; !fn(next.op, next.info, &next.args) {
				break
			}
		}
		return
	}
	w := walkerPool.Get().(*walker)
	defer w.release()
	w.walk(req, fn)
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
		if w.d.Err() != nil || info.flags&opRefused != 0 || checkPosition(info, op, i, h.ops) != nfsstatus.OK {
			return
		}
		s := &w.steps[min(i, maxSteps-1)]
		info.decode(&s.args, &w.d)
		if w.d.Err() != nil {
			return
		}
		s.op, s.info, s.rest, w.count = op, info, w.d.Rest(), i+1
		if !fn(op, info, &s.args) {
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

// EachHandle implements volume.Addressed.
func (p *Program) EachHandle(req *volume.Request, fn func(handle []byte)) {
	walk(req, func(op uint32, _ *opInfo, a *args) bool {
		if op == opnumPutFH {
			fn(a.fh)
		}
		return true
	})
}

// Changes implements volume.Changer. WRITE is not listed because it follows an OPEN, which cannot
// succeed while another client has a delegation.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	changes := func(n *schema.Inode) {
		if n != nil && n.Type == schema.TypeFile {
			fn(n)
		}
	}
	p.peek(tx, req, func(c *compound, op uint32) {
		if c.cur.rule.ReadOnly { // the change will be refused
			return
		}
		switch a := &c.a; op {
		case opnumOpen:
			if !a.open.readOnly() {
				changes(c.peekFile(&c.cur))
			}
		case opnumSetattr, opnumSetXattr, opnumRemoveXattr:
			changes(c.peekFile(&c.cur))
		case opnumLink:
			changes(c.peekFile(&c.saved))
		case opnumRemove:
			changes(c.peekName(&c.cur, a.name))
		case opnumRename:
			changes(c.peekName(&c.saved, a.name))
			changes(c.peekName(&c.cur, a.newName))
		}
	})
}

// peek predicts the files that a compound will use. It runs the operations that set filehandles,
// and calls fn for each that mutates or takes a stateid, with the arguments in c.a. For an OPEN,
// the current filehandle is then that of the file, or unset if the file does not exist.
func (p *Program) peek(tx *volume.Tx, req *volume.Request, fn func(c *compound, op uint32)) {
	p.peekFiles(tx, req, fn, func(*compound) {})
}

// noReply stays empty, because the operations that set filehandles have no results.
var noReply xdr.Encoder

// peekFiles is like peek, and also calls visit whenever the current filehandle has been set.
func (p *Program) peekFiles(tx *volume.Tx, req *volume.Request, fn func(c *compound, op uint32), visit func(c *compound)) {
	c := newCompound(p, tx, req, &noReply)
	defer c.release()
	if h, _ := decodeHeader(&c.d); h.ops > p.cfg.Limits.MaxOps {
		return // SEQUENCE will refuse it
	}
	walk(req, func(op uint32, info *opInfo, a *args) bool {
		if info.flags&(opNavigates|opMutates|opChecksState) == 0 {
			return true
		}
		c.a = *a
		if info.flags&opNavigates != 0 {
			st := info.run(c)
			visit(c)
			return st == nfsstatus.OK
		}
		if op == opnumOpen && (a.open.claim == claimNull || a.open.claim == claimDelegateCur) {
			c.cur, _ = c.lookup(a.open.name)
			visit(c)
		}
		fn(c, op)
		if op == opnumCreate {
			c.cur = filehandle{}
		}
		return true
	})
}

// peekFile returns the inode of fh, or nil.
func (c *compound) peekFile(fh *filehandle) *schema.Inode {
	if fh.pseudo() {
		return nil
	}
	n, _ := c.node(fh)
	return n
}

// peekName returns the inode that has a name in the directory fh, or nil.
func (c *compound) peekName(fh *filehandle, name []byte) *schema.Inode {
	dir := c.peekFile(fh)
	if dir == nil || dir.Type != schema.TypeDir || checkName(name) != nfsstatus.OK {
		return nil
	}
	n, _ := c.tx.Tree.Lookup(c.cred(fh.rule), dir, string(name))
	return n
}
