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

func decodeClone(args *opArgs, d *xdr.Decoder) {
	args.source = copyArgs{stateid: decodeStateid(d)}
	args.stateid = decodeStateid(d)
	args.source.offset = d.Uint64()
	args.offset = d.Uint64()
	args.length = d.Uint64()
}

func decodeCopy(args *opArgs, d *xdr.Decoder) {
	const netlocName, netlocURL, netlocAddress, maxServers = 1, 2, 3, 16

	decodeClone(args, d)

	// Every copy is consecutive and synchronous, whatever the client asks for.
	d.Bool() // ca_consecutive
	d.Bool() // ca_synchronous

	// Of ca_source_server, it only matters whether the list is empty.
	const minNetlocBytes = 2 * wordBytes
	for range d.Count(maxServers, minNetlocBytes) {
		args.source.remote = true
		switch d.Uint32() {
		case netlocAddress:
			d.Opaque(maxNameOnWire) // na_r_netid
			d.Opaque(maxNameOnWire) // na_r_addr
		case netlocName, netlocURL:
			d.Opaque(maxNameOnWire)
		default:
			d.Fail(errBadEnum)
		}
	}
}

// opClone is CLONE (RFC 7862 section 15.13).
func opClone(c *compound) nfsstatus.Status {
	_, status := c.cloneRange(false /* partial */)
	return status
}

// opCopy is COPY (RFC 7862 section 15.2). It shares blocks as CLONE does where it can, and may copy
// less than was asked.
func opCopy(c *compound) nfsstatus.Status {
	if c.args.source.remote {
		return nfsstatus.ErrOffloadDenied
	}
	count, status := c.cloneRange(true /* partial */)
	if status != nfsstatus.OK {
		return status
	}

	c.reply.Uint32(0) // no callback
	c.reply.Uint64(count)
	c.reply.Uint32(fileSync)
	c.reply.Fixed(writeVerifier[:])
	c.reply.Bool(true) // consecutive
	c.reply.Bool(true) // synchronous
	return nfsstatus.OK
}

// cloneRange clones from the saved file to the current one. partial is set for COPY, which may do
// less than was asked. cloneRange never returns NFS4ERR_NOTSUPP, after which Linux would not try
// the operation again on that mount.
func (c *compound) cloneRange(partial bool) (count uint64, status nfsstatus.Status) {
	src, status := c.copySource()
	if status != nfsstatus.OK {
		return 0, status
	}
	dst, status := c.writableFile()
	if status != nfsstatus.OK {
		return 0, status
	}

	count, status = c.shareBlocks(dst, src, partial)

	source := c.notes.source
	c.notes.source = sourceData{} // it is for the first COPY only
	mustCopyData := status == nfsstatus.ErrNotSupp
	if !mustCopyData {
		return count, status
	}
	if !partial {
		return 0, nfsstatus.ErrInval // CLONE can only share blocks.
	}
	if source.ino != src.Ino {
		// The leader has read no data for this COPY. The status makes the client copy the range
		// itself.
		return 0, nfsstatus.ErrXDev
	}

	// The blocks cannot be shared, so the data that the leader has read is written instead.
	_, status = c.tx.Files.Write(c.cred(c.cur.rule), dst, c.args.offset, source.data)
	return uint64(len(source.data)), status
}

// shareBlocks checks that dst may be written, and makes the operation's range of it share the
// blocks of src. If partial is set, it may share only the start of the range. It returns the number
// of bytes shared, or NFS4ERR_NOTSUPP if the blocks cannot be shared.
func (c *compound) shareBlocks(dst, src *schema.Inode, partial bool) (uint64, nfsstatus.Status) {
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return 0, status
	}
	if status := c.checkIO(dst, stateid, locks.AccessWrite); status != nfsstatus.OK {
		return 0, status
	}

	args := &c.args
	cred := c.cred(c.cur.rule)
	_, count, status := c.tx.Files.CloneRange(cred, dst, args.offset, src, args.source.offset, args.length, partial)
	return count, status
}

// LimitCopy sets and returns the amount of data that Leader.Prepare may add to the log entry of a
// call with argBytes of arguments. That data is the source of a COPY, so the amount is 0 for other
// calls. It keeps the entry no larger than that of the longest WRITE. If the disks are full, it is
// only one block, because the COPY will probably be refused.
func (s *Summary) LimitCopy(argBytes int, full bool) int {
	if s.Operation != opnumCopy {
		return s.copyBytes
	}

	if full {
		s.copyBytes = filedata.CloneBlockBytes
	} else {
		s.copyBytes = max(MaxIOBytes-argBytes, 0)
	}
	return s.copyBytes
}

// readCopySource reads up to limit bytes of the source of a compound's first COPY, for apply to
// write if the blocks cannot be shared. It returns no data if the range starts with a block that
// can be shared, or if the COPY is not permitted. A copy is not atomic, so the source may change
// before the entry is applied. If the read fails, the client copies the range itself, and its READ
// gets the block repaired.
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
		srcOffset := c.args.source.offset
		if src == nil || dst == nil {
			return
		}
		if srcOffset >= src.Size || !c.mayCopy(dst, src) {
			return
		}

		asked := cmp.Or(c.args.length, src.Size) // A length of 0 means the rest of the file.
		length := min(asked, src.Size-srcOffset)
		sameAlignment := srcOffset%block == c.args.offset%block
		if sameAlignment {
			// Only a partial first block is needed, because the next COPY can share the rest.
			length = min(length, block-srcOffset%block)
			if length == block {
				return // The range starts with a whole block, which can be shared.
			}
		}

		data := make([]byte, min(length, uint64(limit)))
		count, _, status := tx.Files.Read(src, srcOffset, data)
		if status == nfsstatus.OK && count > 0 {
			source = sourceData{ino: src.Ino, data: data[:count]}
		}
	})
	return source
}

// mayCopy reports whether the caller may read the saved file src and write the current file dst.
func (c *compound) mayCopy(dst, src *schema.Inode) bool {
	if c.saved.unprotected || c.cur.rule.ReadOnly {
		return false
	}
	if c.tx.Tree.MayOpen(c.cred(c.saved.rule), src, true /* read */, false /* write */) != nfsstatus.OK {
		return false
	}
	return c.tx.Tree.MayOpen(c.cred(c.cur.rule), dst, false /* read */, true /* write */) == nfsstatus.OK
}

// copySource returns the saved file, after the checks of a READ under the rules of its own export.
func (c *compound) copySource() (*schema.Inode, nfsstatus.Status) {
	if c.saved.accessErr != nfsstatus.OK {
		return nil, c.saved.accessErr
	}

	stateid := c.args.source.stateid
	if stateid == locks.CurrentStateID {
		stateid = c.savedState
		if !c.savedStateSet {
			return nil, nfsstatus.ErrBadStateID
		}
	}

	// The checks work on the current filehandle.
	cur := c.cur
	defer func() { c.cur = cur }()
	c.cur = c.saved
	inode, status := c.regularFile()
	if status != nfsstatus.OK {
		return inode, status
	}
	return inode, c.checkIO(inode, stateid, locks.AccessRead)
}
