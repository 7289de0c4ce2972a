package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// MaxIOBytes is the maximum size of one READ or WRITE (maxread and maxwrite, RFC 8881 sections
// 5.8.2.20 and 5.8.2.21).
const MaxIOBytes = 1 << 20

// writeVerifier never changes: an acknowledged write is never lost, so clients never need to resend
// data (RFC 8881 section 18.3.3).
var writeVerifier = [8]byte{'h', 'o', 'l', 'd', 'f', 'a', 's', 't'}

const (
	fileSync = 2 // FILE_SYNC4
)

// opRead is READ (RFC 8881 section 18.22). The data is read straight into the reply.
func opRead(c *compound) nfsstatus.Status {
	n, count, st := c.beginRead(16)
	if st != nfsstatus.OK {
		return st
	}
	at := c.e.Len()
	c.e.Bool(false)
	eof, st := c.readData(n, c.a.offset, count)
	if eof {
		c.e.PutUint32(at, 1)
	}
	return st
}

// opReadPlus is READ_PLUS (RFC 7862 section 15.10). It reports a hole only at the start of the
// range, which spares the client the long ones and costs one lookup.
func opReadPlus(c *compound) nfsstatus.Status {
	const contentData, contentHole = 0, 1
	n, count, st := c.beginRead(48)
	if st != nfsstatus.OK {
		return st
	}
	off, end := c.a.offset, c.a.offset+count
	data := off
	if count > 0 && n.Used < n.Size {
		if data, _, st = c.tx.Files.Seek(n, off, false); st != nfsstatus.OK {
			return st
		}
		data = min(data, end)
	}
	at := c.e.Len()
	segments := uint32(0)
	eof := end >= n.Size
	c.e.Bool(false)
	c.e.Uint32(0)
	if data > off {
		segments++
		c.e.Uint32(contentHole)
		c.e.Uint64(off)
		c.e.Uint64(data - off)
	}
	if data < end {
		segments++
		c.e.Uint32(contentData)
		c.e.Uint64(data)
		eof, st = c.readData(n, data, end-data)
	}
	c.e.PutUint32(at+4, segments)
	if eof {
		c.e.PutUint32(at, 1)
	}
	return st
}

// beginRead makes the checks of a read whose result has overhead bytes besides the data. It returns
// the file and the number of bytes to read.
func (c *compound) beginRead(overhead int) (n *schema.Inode, count uint64, st nfsstatus.Status) {
	n, sid, st := c.regularAndStateid()
	if st == nfsstatus.OK {
		st = c.checkIO(n, sid, locks.AccessRead)
	}
	if st != nfsstatus.OK {
		return nil, 0, st
	}
	count = min(uint64(min(c.a.count, MaxIOBytes)), n.Size-min(n.Size, c.a.offset))
	switch {
	case !c.fits(int(count) + overhead):
		st = c.tooBig()
	case count > 0 && !n.Inline && !c.tx.ReadOnly():
		st = c.readInApply()
	}
	return n, count, st
}

// readData appends up to count bytes of a file as an opaque value.
func (c *compound) readData(n *schema.Inode, off, count uint64) (eof bool, st nfsstatus.Status) {
	at := c.e.Len()
	c.e.Uint32(0)
	if count == 0 {
		return off >= n.Size, nfsstatus.OK
	}
	got, eof, st := c.tx.Files.Read(n, off, c.e.Extend(int(count)))
	c.e.Truncate(at + 4 + got)
	c.e.PadTo(got)
	c.e.PutUint32(at, uint32(got))
	return eof, st
}

// readInApply prevents the reply from being cached when a mutating compound reads file data. A
// replica may be unable to read the content of a large file (volume.Files.Read), so the cached
// replies would differ between replicas. A client that requires the reply to be cached gets
// NFS4ERR_REP_TOO_BIG_TO_CACHE regardless of the file's state, so that all replicas agree.
func (c *compound) readInApply() nfsstatus.Status {
	if c.seq.cache {
		return nfsstatus.ErrRepTooBigToCache
	}
	c.unrepeatable = true
	return nfsstatus.OK
}

// opWrite is WRITE (RFC 8881 section 18.32). It always returns FILE_SYNC4, because the reply is
// sent only after the log entry is on a majority of disks.
func opWrite(c *compound) nfsstatus.Status {
	n, st := c.writableFile()
	if st != nfsstatus.OK {
		return st
	}
	sid, st := c.stateidArg()
	if st != nfsstatus.OK {
		return st
	}
	if st := c.checkIO(n, sid, locks.AccessWrite); st != nfsstatus.OK {
		return st
	}
	data := c.a.data[:min(len(c.a.data), MaxIOBytes)]
	if len(data) > 0 {
		if _, st := c.tx.Files.Write(c.cred(c.cur.rule), n, c.a.offset, data); st != nfsstatus.OK {
			return st
		}
	}
	c.e.Uint32(uint32(len(data)))
	c.e.Uint32(fileSync)
	c.e.Fixed(writeVerifier[:])
	return nfsstatus.OK
}

// opCommit is COMMIT (RFC 8881 section 18.3): there is never anything left to commit.
func opCommit(c *compound) nfsstatus.Status {
	if _, st := c.regularFile(); st != nfsstatus.OK {
		return st
	}
	if c.a.offset+uint64(c.a.count) < c.a.offset {
		return nfsstatus.ErrInval
	}
	c.e.Fixed(writeVerifier[:])
	return nfsstatus.OK
}

// opSeek is SEEK (RFC 7862 section 15.11).
func opSeek(c *compound) nfsstatus.Status {
	const contentData, contentHole = 0, 1
	n, st := c.regularFile()
	if st != nfsstatus.OK {
		return st
	}
	if c.a.typ != contentData && c.a.typ != contentHole {
		return nfsstatus.ErrUnionNotSupp
	}
	sid, st := c.stateidArg()
	if st != nfsstatus.OK {
		return st
	}
	if st := c.checkIO(n, sid, locks.AccessRead); st != nfsstatus.OK {
		return st
	}
	at, eof, st := c.tx.Files.Seek(n, c.a.offset, c.a.typ == contentHole)
	if st != nfsstatus.OK {
		return st
	}
	c.e.Bool(eof)
	c.e.Uint64(at)
	return nfsstatus.OK
}

// opAllocate is ALLOCATE (RFC 7862 section 15.1).
func opAllocate(c *compound) nfsstatus.Status {
	n, st := c.rangeToWrite()
	if st != nfsstatus.OK {
		return st
	}
	_, st = c.tx.Files.Allocate(c.cred(c.cur.rule), n, c.a.offset, c.a.length)
	return st
}

// opDeallocate is DEALLOCATE (RFC 7862 section 15.4).
func opDeallocate(c *compound) nfsstatus.Status {
	n, st := c.rangeToWrite()
	if st != nfsstatus.OK {
		return st
	}
	_, st = c.tx.Files.Deallocate(c.cred(c.cur.rule), n, c.a.offset, c.a.length)
	return st
}

// rangeToWrite checks the arguments that ALLOCATE and DEALLOCATE share.
func (c *compound) rangeToWrite() (*schema.Inode, nfsstatus.Status) {
	n, st := c.writableFile()
	if st != nfsstatus.OK {
		return nil, st
	}
	if c.a.length == 0 {
		return nil, nfsstatus.ErrInval
	}
	if c.a.offset > schema.MaxFileBytes || c.a.length > schema.MaxFileBytes-c.a.offset {
		return nil, nfsstatus.ErrFBig
	}
	sid, st := c.stateidArg()
	if st != nfsstatus.OK {
		return nil, st
	}
	return n, c.checkIO(n, sid, locks.AccessWrite)
}

// opIOAdvise is IO_ADVISE (RFC 7862 section 15.5). It ignores all hints and returns an empty bitmap
// to say so.
func opIOAdvise(c *compound) nfsstatus.Status {
	if _, st := c.regularFile(); st != nfsstatus.OK {
		return st
	}
	bitmap{}.encode(c.e)
	return nfsstatus.OK
}

// opReadlink is READLINK (RFC 8881 section 18.24).
func opReadlink(c *compound) nfsstatus.Status {
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		return nfsstatus.ErrWrongType
	}
	n, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	if n.Type != schema.TypeSymlink {
		return nfsstatus.ErrWrongType
	}
	if !c.fits(len(n.Target) + 8) {
		return c.tooBig()
	}
	c.e.String(n.Target)
	return nfsstatus.OK
}
