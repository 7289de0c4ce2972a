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
	args opArgs
	rest []byte // the encoded operations that follow
}

// maxSteps is the number of operations that a walker remembers. Clients' compounds with an OPEN
// have up to 9. Longer ones are decoded for each use, so that a request's memory is bounded.
const maxSteps = 10

// walker decodes compounds without executing them.
type walker struct {
	decoder xdr.Decoder
	header  header
	count   uint32 // of the operations decoded so far
	steps   [maxSteps]step
}

var walkerPool = sync.Pool{New: func() any { return new(walker) }}

// release returns w to the pool.
func (w *walker) release() {
	// The step after the last one may have been decoded in part.
	clear(w.steps[:min(w.count+1, maxSteps)])
	w.decoder = xdr.Decoder{}
	w.header = header{}
	w.count = 0
	walkerPool.Put(w)
}

// all returns the operations of the compound, or nil if decoding stopped early or there are more
// than maxSteps. w may be nil.
func (w *walker) all() []step {
	if w == nil || w.count != w.header.opCount || w.count > maxSteps {
		return nil
	}
	return w.steps[:w.count]
}

// walk is like walker.walk, but uses the operations that the request's Summary has kept, if any.
func walk(req *volume.Request, fn func(op uint32, info *opInfo, args *opArgs) bool) {
	if sum, ok := req.Decoded.(*Summary); ok && sum.decoded != nil {
		for i := range sum.decoded.all() {
			next := &sum.decoded.steps[i]
			if !fn(next.op, next.info, &next.args) {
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
func (w *walker) walk(req *volume.Request, fn func(op uint32, info *opInfo, args *opArgs) bool) {
	if req.Call.Proc != procCompound {
		return
	}

	w.decoder.Reset(req.Call.Args)
	head, ok := decodeHeader(&w.decoder)
	if !ok || !servedMinor(head.minor) {
		return
	}
	w.header = head

	for i := range head.opCount {
		op := w.decoder.Uint32()
		info := opOf(op, head.minor)
		if w.decoder.Err() != nil || certainToFail(info, op, i, head.opCount) {
			return
		}

		// The operations of a long compound overwrite each other in the last step.
		next := &w.steps[min(i, maxSteps-1)]
		info.decode(&next.args, &w.decoder)
		if w.decoder.Err() != nil {
			return
		}
		next.op = op
		next.info = info
		next.rest = w.decoder.Rest()
		w.count = i + 1
		if !fn(op, info, &next.args) {
			return
		}
	}
}

// certainToFail reports whether operation i of count is always refused, or is misplaced.
func certainToFail(info *opInfo, op, i, count uint32) bool {
	return info.flags&opRefused != 0 || checkPosition(info, op, i, count) != nfsstatus.OK
}

// significance ranks read-only operations by how likely they are to be the purpose of their
// compound. Clients add GETATTR to almost everything, and filehandle operations only prepare for
// others. A higher result means a more likely purpose.
func significance(op uint32) int {
	switch op {
	case 0: // no operation yet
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
	walk(req, func(op uint32, _ *opInfo, args *opArgs) bool {
		if op == opnumPutFH {
			fn(args.fh)
		}
		return true
	})
}

// Changes implements volume.Changer. WRITE is not listed because it follows an OPEN, which cannot
// succeed while another client has a delegation.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	changes := func(inode *schema.Inode) {
		if inode != nil && inode.Type == schema.TypeFile {
			fn(inode)
		}
	}

	p.peek(tx, req, func(c *compound, op uint32) {
		if c.cur.rule.ReadOnly {
			return // The change will be refused.
		}

		args := &c.args
		switch op {
		case opnumOpen:
			if !args.open.readOnly() {
				changes(c.peekFile(&c.cur))
			}
		case opnumSetattr, opnumSetXattr, opnumRemoveXattr:
			changes(c.peekFile(&c.cur))
		case opnumLink:
			changes(c.peekFile(&c.saved))
		case opnumRemove:
			changes(c.peekName(&c.cur, args.name))
		case opnumRename:
			changes(c.peekName(&c.saved, args.name))
			changes(c.peekName(&c.cur, args.newName))
		}
	})
}

// peek predicts the files that a compound will use. It runs the operations that set filehandles,
// and calls fn for each that mutates or takes a stateid, with the arguments in c.args. For an OPEN,
// the current filehandle is then that of the file, or unset if the file does not exist.
func (p *Program) peek(tx *volume.Tx, req *volume.Request, fn func(c *compound, op uint32)) {
	p.peekFiles(tx, req, fn, func(*compound) {})
}

// noReply stays empty, because the operations that set filehandles have no results.
var noReply xdr.Encoder

// peekFiles is like peek, and also calls visit whenever the current filehandle has been set.
func (p *Program) peekFiles(
	tx *volume.Tx, req *volume.Request, fn func(c *compound, op uint32), visit func(c *compound),
) {
	c := newCompound(p, tx, req, &noReply)
	defer c.release()
	if head, _ := decodeHeader(&c.decoder); head.opCount > p.cfg.Limits.MaxOps {
		return // SEQUENCE will refuse it
	}

	walk(req, func(op uint32, info *opInfo, args *opArgs) bool {
		if info.flags&(opNavigates|opMutates|opChecksState) == 0 {
			return true
		}

		c.args = *args
		if info.flags&opNavigates != 0 {
			status := info.run(c)
			visit(c)
			return status == nfsstatus.OK
		}

		byName := args.open.claim == claimNull || args.open.claim == claimDelegateCur
		if op == opnumOpen && byName {
			// A failed lookup leaves the filehandle unset, which tells fn that there is no such
			// file.
			c.cur, _ = c.lookup(args.open.name)
			visit(c)
		}
		fn(c, op)
		if op == opnumCreate {
			c.cur = filehandle{} // The new object does not exist yet.
		}
		return true
	})
}

// peekFile returns the inode of fh, or nil.
func (c *compound) peekFile(fh *filehandle) *schema.Inode {
	if fh.pseudo() {
		return nil
	}
	inode, _ := c.inodeOf(fh)
	return inode
}

// peekName looks up name in the directory fh, and returns its inode or nil.
func (c *compound) peekName(fh *filehandle, name []byte) *schema.Inode {
	dir := c.peekFile(fh)
	if dir == nil || dir.Type != schema.TypeDir || checkName(name) != nfsstatus.OK {
		return nil
	}
	inode, _ := c.tx.Tree.Lookup(c.cred(fh.rule), dir, string(name))
	return inode
}
