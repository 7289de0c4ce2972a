package nfs4

import (
	"cmp"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// copyArgs holds the arguments of CLONE and COPY that describe the source.
type copyArgs struct {
	stateid locks.StateID
	offset  uint64
	remote  bool // the source is on another server
}

func decodeClone(a *args, d *xdr.Decoder) {
	a.source = copyArgs{stateid: decodeStateid(d)}
	a.stateid = decodeStateid(d)
	a.source.offset, a.offset, a.length = d.Uint64(), d.Uint64(), d.Uint64()
}

func decodeCopy(a *args, d *xdr.Decoder) {
	const netlocName, netlocURL, netlocAddress, maxServers = 1, 2, 3, 16
	decodeClone(a, d)
	d.Bool() // consecutive and synchronous: every copy is both
	d.Bool()
	for range d.Count(maxServers, 8) {
		a.source.remote = true
		switch d.Uint32() {
		case netlocAddress:
			d.Opaque(maxNameOnWire)
			fallthrough
		case netlocName, netlocURL:
			d.Opaque(maxNameOnWire)
		default:
			d.Fail(errBadEnum)
		}
	}
}

// opClone is CLONE (RFC 7862 section 15.13).
func opClone(c *compound) nfsstatus.Status {
	_, st := c.cloneRange(false)
	return st
}

// opCopy is COPY (RFC 7862 section 15.2). It shares blocks as CLONE does where it can, and may copy
// less than was asked.
func opCopy(c *compound) nfsstatus.Status {
	if c.a.source.remote {
		return nfsstatus.ErrOffloadDenied
	}
	count, st := c.cloneRange(true)
	if st != nfsstatus.OK {
		return st
	}
	c.e.Uint32(0) // no callback
	c.e.Uint64(count)
	c.e.Uint32(fileSync)
	c.e.Fixed(writeVerifier[:])
	c.e.Bool(true) // consecutive
	c.e.Bool(true) // synchronous
	return nfsstatus.OK
}

// cloneRange clones from the saved file to the current one. It never returns NFS4ERR_NOTSUPP, after
// which Linux would not try the operation again on that mount.
func (c *compound) cloneRange(partial bool) (count uint64, st nfsstatus.Status) {
	src, st := c.copySource()
	if st != nfsstatus.OK {
		return 0, st
	}
	dst, st := c.writableFile()
	if st != nfsstatus.OK {
		return 0, st
	}
	sid, st := c.stateidArg()
	if st == nfsstatus.OK {
		st = c.checkIO(dst, sid, locks.AccessWrite)
	}
	if st == nfsstatus.OK {
		_, count, st = c.tx.Files.CloneRange(c.cred(c.cur.rule), dst, c.a.offset, src, c.a.source.offset, c.a.length, partial)
	}
	source := c.notes.source
	c.notes.source = sourceData{} // it is for the first COPY only
	switch {
	case st != nfsstatus.ErrNotSupp:
		return count, st
	case !partial:
		return 0, nfsstatus.ErrInval
	case source.ino != src.Ino:
		return 0, nfsstatus.ErrXDev // the client then copies this one range itself
	}
	_, st = c.tx.Files.Write(c.cred(c.cur.rule), dst, c.a.offset, source.data)
	return uint64(len(source.data)), st
}

// LimitCopy sets and returns the amount of data that Leader.Prepare may add to the log entry of a
// call with argBytes of arguments. The entry is no larger than that of the longest WRITE, and small
// if the disks are full, because it will probably be refused.
func (s *Summary) LimitCopy(argBytes int, full bool) int {
	switch {
	case s.Operation != opnumCopy:
	case full:
		s.copyBytes = filedata.CloneBlockBytes
	default:
		s.copyBytes = max(MaxIOBytes-argBytes, 0)
	}
	return s.copyBytes
}

// readCopySource reads the data for a compound whose first mutating operation is a COPY. A copy is
// not atomic, so the source may change before the entry is applied. If the read fails, the client's
// own READ gets the block repaired.
func (p *Program) readCopySource(tx *volume.Tx, req *volume.Request, limit int) (source sourceData) {
	const block = filedata.CloneBlockBytes
	first := true
	p.peek(tx, req, func(c *compound, op uint32) {
		if op != opnumCopy || !first {
			return
		}
		first = false
		src := c.peekFile(&c.saved)
		dst := c.peekFile(&c.cur)
		from := c.a.source.offset
		if src == nil || dst == nil || from >= src.Size || c.saved.unprotected || c.cur.rule.ReadOnly ||
			tx.Tree.MayOpen(c.cred(c.saved.rule), src, true, false) != nfsstatus.OK || tx.Tree.MayOpen(c.cred(c.cur.rule), dst, false, true) != nfsstatus.OK {
			return
		}
		length := min(cmp.Or(c.a.length, src.Size), src.Size-from)
		if from%block == c.a.offset%block { // the next COPY can share the rest
			length = min(length, block-from%block)
			if length == block {
				return
			}
		}
		data := make([]byte, min(length, uint64(limit)))
		if count, _, st := tx.Files.Read(src, from, data); st == nfsstatus.OK && count > 0 {
			source = sourceData{src.Ino, data[:count]}
		}
	})
	return source
}

// copySource returns the saved file, after the checks of a READ under the rules of its own export.
func (c *compound) copySource() (*schema.Inode, nfsstatus.Status) {
	if c.saved.accessErr != nfsstatus.OK {
		return nil, c.saved.accessErr
	}
	sid := c.a.source.stateid
	if sid == locks.CurrentStateID {
		sid = c.savedState
		if !c.savedStateSet {
			return nil, nfsstatus.ErrBadStateID
		}
	}
	cur := c.cur
	defer func() { c.cur = cur }()
	c.cur = c.saved
	n, st := c.regularFile()
	if st == nfsstatus.OK {
		st = c.checkIO(n, sid, locks.AccessRead)
	}
	return n, st
}
