package nfs3

import (
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// maxIOBytes is FSINFO's rtmax and wtmax, and the maximum that one READ returns. A WRITE may carry
// as much as the record layer allows.
const maxIOBytes = 1 << 20

// fileSync is the stable_how value FILE_SYNC, which every WRITE returns because the data is on a
// majority of disks before the reply is sent (RFC 1813 section 3.3.7).
const fileSync = 2

// writeVerifier is the same on all nodes and across failovers. An acknowledged write is never lost,
// so clients never need to resend data.
const writeVerifier = 0x686f6c6466617374 // "holdfast"

// read is NFSPROC3_READ (RFC 1813 section 3.3.6). The data goes from the volume straight into the
// reply.
func (c *call) read() bool {
	handle := c.decodeHandle()
	offset := c.args.Uint64()
	count := c.args.Uint32()
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolve(handle, &obj); st != stOK {
		return c.fail(st, &obj)
	}
	if st := c.mayRead(&obj); st != stOK {
		return c.fail(st, &obj)
	}
	c.noteOpen(&obj, offset, false /* writes */)

	replyStart := c.reply.Len()
	c.reply.Uint32(uint32(stOK))
	c.postOp(&obj, obj.inode)

	// count, eof and the data length precede the data, but are known only after reading it.
	const headBytes = 12
	headStart := c.reply.Len()
	c.reply.Extend(headBytes)

	bytesRead := 0
	eof := offset >= obj.inode.Size
	if length := readLength(obj.inode.Size, offset, count); length > 0 {
		data := c.reply.Extend(length)
		var errno nfsstatus.Status
		bytesRead, eof, errno = c.tx.Files.Read(obj.inode, offset, data)
		if errno != nfsstatus.OK {
			c.reply.Truncate(replyStart)
			return c.fail(statusOf(errno), &obj)
		}
	}

	var eofFlag uint32
	if eof {
		eofFlag = 1
	}
	c.reply.PutUint32(headStart, uint32(bytesRead))
	c.reply.PutUint32(headStart+4, eofFlag)
	c.reply.PutUint32(headStart+8, uint32(bytesRead))
	c.reply.Truncate(headStart + headBytes + bytesRead)
	c.reply.PadAfter(bytesRead)
	return true
}

// noteOpen reports a READ or WRITE to the audit log. Version 3 has no opens, so an access at offset
// 0 counts as an open, and any other as a plain access.
func (c *call) noteOpen(obj *object, offset uint64, writes bool) {
	if offset == 0 {
		c.tx.NoteOpen(obj.handle, writes)
	} else {
		c.tx.NoteAccess(obj.handle, writes)
	}
}

// ReadBytes returns the number of bytes that a call asks for if it is a READ, and otherwise 0.
func ReadBytes(rpcCall *rpc.Call) int {
	if !isProcedure(rpcCall, procRead) {
		return 0
	}

	var d xdr.Decoder
	d.Reset(rpcCall.Args)
	d.Opaque(maxHandleBytes)
	d.Uint64() // offset
	count := d.Uint32()
	return int(min(count, maxIOBytes))
}

// readLength returns the number of bytes that a READ of count bytes at offset returns from a file
// of the given size. It is at most maxIOBytes.
func readLength(size, offset uint64, count uint32) int {
	if offset >= size {
		return 0
	}
	return int(min(size-offset, uint64(count), maxIOBytes))
}

// mayRead checks that obj is a file that the caller may read. The volume also accepts execute
// permission, because a client must read a program to run it and version 3 cannot express that
// intent (RFC 1813 section 4.4).
func (c *call) mayRead(obj *object) status {
	if obj.inode.Type != schema.TypeFile {
		return stInval
	}
	return statusOf(c.tx.Tree.MayOpen(&obj.cred, obj.inode, true /* read */, false /* write */))
}

// write is NFSPROC3_WRITE (RFC 1813 section 3.3.7). The data aliases the request's record.
func (c *call) write() bool {
	handle := c.decodeHandle()
	offset := c.args.Uint64()
	count := c.args.Uint32()
	stable := c.args.Uint32()
	data := c.args.Opaque(unlimited)
	if c.args.Err() != nil || stable > fileSync {
		return false
	}

	var obj object
	if st := c.resolveForChange(handle, &obj); st != stOK {
		return c.failWcc(st, &obj)
	}
	if st := c.mayWrite(&obj, offset, count, data); st != stOK {
		return c.failWcc(st, &obj)
	}
	c.noteOpen(&obj, offset, true /* writes */)

	// An empty WRITE must not change the mtime.
	after := obj.inode
	if len(data) > 0 {
		var written int
		var errno nfsstatus.Status
		after, written, errno = c.tx.Files.WriteSome(&obj.cred, obj.inode, offset, data)
		if errno != nfsstatus.OK {
			return c.failWcc(statusOf(errno), &obj)
		}
		if written < len(data) {
			count = uint32(written)
		}
	}

	c.reply.Uint32(uint32(stOK))
	c.wccAfter(&obj, after)
	c.reply.Uint32(count)
	c.reply.Uint32(fileSync)
	c.reply.Uint64(writeVerifier)
	return true
}

// mayWrite checks the arguments of a WRITE, and that obj is a file that the caller may write.
func (c *call) mayWrite(obj *object, offset uint64, count uint32, data []byte) status {
	if obj.inode.Type != schema.TypeFile {
		return stInval
	}
	if uint64(count) != uint64(len(data)) {
		return stInval
	}
	fitsInFile := offset <= schema.MaxFileBytes && uint64(len(data)) <= schema.MaxFileBytes-offset
	if !fitsInFile {
		return stFBig
	}
	return statusOf(c.tx.Tree.MayOpen(&obj.cred, obj.inode, false /* read */, true /* write */))
}

// commit is NFSPROC3_COMMIT (RFC 1813 section 3.3.21). It has nothing to do, because every WRITE is
// stable.
func (c *call) commit() bool {
	handle := c.decodeHandle()
	c.args.Uint64() // offset
	c.args.Uint32() // count
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolve(handle, &obj); st != stOK {
		return c.failWcc(st, &obj)
	}
	if obj.inode.Type != schema.TypeFile {
		return c.failWcc(stInval, &obj)
	}

	c.reply.Uint32(uint32(stOK))
	c.wccAfter(&obj, obj.inode)
	c.reply.Uint64(writeVerifier)
	return true
}

// statusBytes is the length of the status at the start of every reply.
const statusBytes = 4

// shouldCacheReply reports whether reply must be cached for retransmissions of the call.
// NFS3ERR_JUKEBOX is not cached, because it asks the client to retry and nothing was changed.
func shouldCacheReply(reply []byte) bool {
	return len(reply) >= statusBytes && status(xdr.NewDecoder(reply).Uint32()) != stJukebox
}

// Bulk returns the part of a WRITE's arguments that covers whole blocks of the file, and so can go
// into a pack (see volume.BulkOf). It returns the zero value for any other call.
func Bulk(rpcCall *rpc.Call) volume.Span {
	if !isProcedure(rpcCall, procWrite) {
		return volume.Span{}
	}

	d := xdr.NewDecoder(rpcCall.Args)
	d.Opaque(unlimited) // the handle
	offset := d.Uint64()
	d.Uint64() // count and stable
	data := d.Opaque(unlimited)
	return volume.BulkOf(rpcCall.Args, data, offset)
}
