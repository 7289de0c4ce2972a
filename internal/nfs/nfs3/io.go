package nfs3

import (
	"encoding/binary"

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
	handle := c.handle()
	off := c.d.Uint64()
	count := c.d.Uint32()
	if c.d.Err() != nil {
		return false
	}
	var o object
	st := c.resolve(handle, &o)
	if st == stOK {
		st = c.mayRead(&o)
	}
	if st != stOK {
		return c.fail(st, &o)
	}
	c.noteOpen(&o, off, false)
	base := c.e.Len()
	c.e.Uint32(uint32(stOK))
	c.postOp(&o, o.n)
	// count, eof and the data length precede the data, but are known only after reading it.
	at := c.e.Len()
	c.e.Extend(12)
	got, eof := 0, off >= o.n.Size
	if n := readLength(o.n.Size, off, count); n > 0 {
		var errno nfsstatus.Status
		got, eof, errno = c.tx.Files.Read(o.n, off, c.e.Extend(n))
		if errno != nfsstatus.OK {
			c.e.Truncate(base)
			return c.fail(statusOf(errno), &o)
		}
	}
	head := c.e.Bytes()[at:]
	binary.BigEndian.PutUint32(head, uint32(got))
	binary.BigEndian.PutUint32(head[4:], 0)
	if eof {
		head[7] = 1
	}
	binary.BigEndian.PutUint32(head[8:], uint32(got))
	c.e.Truncate(at + 12 + got)
	c.e.PadTo(got)
	return true
}

// noteOpen records an access to the start of a file as an open, because version 3 has no opens.
func (c *call) noteOpen(o *object, off uint64, writes bool) {
	if off == 0 {
		c.tx.NoteOpen(o.h, writes)
	} else {
		c.tx.NoteAccess(o.h, writes)
	}
}

// ReadBytes returns the number of bytes that a call asks for if it is a READ, and otherwise 0.
func ReadBytes(c *rpc.Call) int {
	if c.Prog != rpc.ProgNFS || c.Vers != Version || c.Proc != procRead {
		return 0
	}
	var d xdr.Decoder
	d.Reset(c.Args)
	d.Opaque(maxHandleBytes)
	d.Uint64() // offset
	return int(min(d.Uint32(), maxIOBytes))
}

// readLength returns the number of bytes that a READ of count bytes at off returns from a file of
// the given size. It is at most maxIOBytes.
func readLength(size, off uint64, count uint32) int {
	if off >= size {
		return 0
	}
	return int(min(size-off, uint64(count), maxIOBytes))
}

// mayRead checks that o is a file that the caller may read. The volume also accepts execute
// permission, because a client must read a program to run it and version 3 cannot express that
// intent (RFC 1813 section 4.4).
func (c *call) mayRead(o *object) status {
	if o.n.Type != schema.TypeFile {
		return stInval
	}
	return statusOf(c.tx.Tree.MayOpen(&o.cred, o.n, true, false))
}

// write is NFSPROC3_WRITE (RFC 1813 section 3.3.7). The data aliases the request's record.
func (c *call) write() bool {
	handle := c.handle()
	off := c.d.Uint64()
	count := c.d.Uint32()
	stable := c.d.Uint32()
	data := c.d.Opaque(^uint32(0))
	if c.d.Err() != nil || stable > fileSync {
		return false
	}
	var o object
	st := c.resolveForChange(handle, &o)
	if st == stOK {
		st = c.mayWrite(&o, off, count, data)
	}
	if st != stOK {
		return c.failWcc(st, &o)
	}
	c.noteOpen(&o, off, true)
	after := o.n
	if len(data) > 0 {
		var errno nfsstatus.Status
		if after, errno = c.tx.Files.Write(&o.cred, o.n, off, data); errno != nfsstatus.OK {
			return c.failWcc(statusOf(errno), &o)
		}
	}
	c.e.Uint32(uint32(stOK))
	c.wccAfter(&o, after)
	c.e.Uint32(count)
	c.e.Uint32(fileSync)
	c.e.Uint64(writeVerifier)
	return true
}

func (c *call) mayWrite(o *object, off uint64, count uint32, data []byte) status {
	switch {
	case o.n.Type != schema.TypeFile, uint64(count) != uint64(len(data)):
		return stInval
	case off > schema.MaxFileBytes || uint64(len(data)) > schema.MaxFileBytes-off:
		return stFBig
	}
	return statusOf(c.tx.Tree.MayOpen(&o.cred, o.n, false, true))
}

// commit is NFSPROC3_COMMIT (RFC 1813 section 3.3.21). It has nothing to do, because every WRITE is
// stable.
func (c *call) commit() bool {
	handle := c.handle()
	c.d.Uint64() // offset
	c.d.Uint32() // count
	if c.d.Err() != nil {
		return false
	}
	var o object
	st := c.resolve(handle, &o)
	if st == stOK && o.n.Type != schema.TypeFile {
		st = stInval
	}
	if st != stOK {
		return c.failWcc(st, &o)
	}
	c.e.Uint32(uint32(stOK))
	c.wccAfter(&o, o.n)
	c.e.Uint64(writeVerifier)
	return true
}

// statusBytes is the length of the status at the start of every reply.
const statusBytes = 4

// shouldCacheReply reports whether reply must be cached for retransmissions of the call.
// NFS3ERR_JUKEBOX is not cached, because it asks the client to retry and nothing was changed.
func shouldCacheReply(reply []byte) bool {
	return len(reply) >= statusBytes && status(xdr.NewDecoder(reply).Uint32()) != stJukebox
}

// Bulk returns volume.BulkOf a WRITE, and the zero value for any other call.
func Bulk(c *rpc.Call) volume.Span {
	if c.Prog != rpc.ProgNFS || c.Vers != Version || c.Proc != procWrite {
		return volume.Span{}
	}
	d := xdr.NewDecoder(c.Args)
	d.Opaque(^uint32(0)) // the handle
	off := d.Uint64()
	d.Uint64() // count and stable
	return volume.BulkOf(c.Args, d.Opaque(^uint32(0)), off)
}
