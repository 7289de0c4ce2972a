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
	xdrTrue  = 1 // the encoding of true
)

// Values of data_content4 (RFC 7862 section 15.10).
const (
	contentData = 0
	contentHole = 1
)

// The space that is reserved in a reply for all of a result but its data.
const (
	readOverhead     = 16
	readPlusOverhead = 48
	readlinkOverhead = 8
)

// opRead is READ (RFC 8881 section 18.22). The data is read straight into the reply.
func opRead(c *compound) nfsstatus.Status {
	inode, count, status := c.beginRead(readOverhead)
	if status != nfsstatus.OK {
		return status
	}

	// The eof flag precedes the data, so it is filled in afterward.
	eofAt := c.reply.Len()
	c.reply.Bool(false)
	eof, status := c.readData(inode, c.args.offset, count)
	if eof {
		c.reply.PutUint32(eofAt, xdrTrue)
	}
	return status
}

// opReadPlus is READ_PLUS (RFC 7862 section 15.10). It reports a hole only at the start of the
// range, and sends any later one as zeros. That takes a single seek, and still covers most of a
// long hole.
func opReadPlus(c *compound) nfsstatus.Status {
	inode, count, status := c.beginRead(readPlusOverhead)
	if status != nfsstatus.OK {
		return status
	}

	start := c.args.offset
	end := start + count
	dataStart := start
	sparse := inode.Used < inode.Size
	if count > 0 && sparse {
		dataStart, _, status = c.tx.Files.Seek(inode, start, false /* hole */)
		if status != nfsstatus.OK {
			return status
		}
		dataStart = min(dataStart, end)
	}

	// The eof flag and the number of segments are filled in once they are known.
	eofAt := c.reply.Len()
	c.reply.Bool(false)
	segmentsAt := c.reply.Len()
	c.reply.Uint32(0)

	segments := uint32(0)
	eof := end >= inode.Size
	if dataStart > start {
		segments++
		c.reply.Uint32(contentHole)
		c.reply.Uint64(start)
		c.reply.Uint64(dataStart - start)
	}
	if dataStart < end {
		segments++
		c.reply.Uint32(contentData)
		c.reply.Uint64(dataStart)
		eof, status = c.readData(inode, dataStart, end-dataStart)
	}

	c.reply.PutUint32(segmentsAt, segments)
	if eof {
		c.reply.PutUint32(eofAt, xdrTrue)
	}
	return status
}

// beginRead makes the checks of a read whose result has overhead bytes besides the data. It returns
// the file and the number of bytes to read.
func (c *compound) beginRead(overhead int) (inode *schema.Inode, count uint64, status nfsstatus.Status) {
	inode, stateid, status := c.regularAndStateid()
	if status != nfsstatus.OK {
		return nil, 0, status
	}
	if status := c.checkIO(inode, stateid, locks.AccessRead); status != nfsstatus.OK {
		return nil, 0, status
	}

	remaining := inode.Size - min(inode.Size, c.args.offset)
	count = min(uint64(c.args.count), MaxIOBytes, remaining)
	if !c.fits(int(count) + overhead) {
		return inode, count, c.tooBigStatus()
	}

	// Inline content is part of the metadata, so only other files can fail to be read on a replica.
	readsBlocks := count > 0 && !inode.Inline
	inApply := !c.tx.ReadOnly()
	if readsBlocks && inApply {
		return inode, count, c.forbidReplyCaching()
	}
	return inode, count, nfsstatus.OK
}

// readData appends up to count bytes of a file as an opaque value.
func (c *compound) readData(inode *schema.Inode, off, count uint64) (eof bool, status nfsstatus.Status) {
	lengthAt := c.reply.Len()
	c.reply.Uint32(0) // The length is filled in below.
	if count == 0 {
		return off >= inode.Size, nfsstatus.OK
	}

	buf := c.reply.Extend(int(count))
	got, eof, status := c.tx.Files.Read(inode, off, buf)
	c.reply.Truncate(lengthAt + wordBytes + got)
	c.reply.PadAfter(got)
	c.reply.PutUint32(lengthAt, uint32(got))
	return eof, status
}

// forbidReplyCaching prevents the reply from being cached when a mutating compound reads file data.
// A replica may be unable to read the content of a large file (filedata.Files.Read), so the cached
// replies would differ between replicas. A client that requires the reply to be cached gets
// NFS4ERR_REP_TOO_BIG_TO_CACHE regardless of the file's state, so that all replicas agree.
func (c *compound) forbidReplyCaching() nfsstatus.Status {
	if c.seq.cacheThis {
		return nfsstatus.ErrRepTooBigToCache
	}
	c.unrepeatable = true
	return nfsstatus.OK
}

// opWrite is WRITE (RFC 8881 section 18.32). It always returns FILE_SYNC4, because the reply is
// sent only after the log entry is on a majority of disks.
func opWrite(c *compound) nfsstatus.Status {
	inode, status := c.writableFile()
	if status != nfsstatus.OK {
		return status
	}
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return status
	}
	if status := c.checkIO(inode, stateid, locks.AccessWrite); status != nfsstatus.OK {
		return status
	}

	// Beyond maxwrite the write is short, and the client sends the rest again.
	data := c.args.data[:min(len(c.args.data), MaxIOBytes)]
	written := 0
	if len(data) > 0 {
		_, written, status = c.tx.Files.WriteSome(c.cred(c.cur.rule), inode, c.args.offset, data)
		if status != nfsstatus.OK {
			return status
		}
	}

	c.reply.Uint32(uint32(written))
	c.reply.Uint32(fileSync)
	c.reply.Fixed(writeVerifier[:])
	return nfsstatus.OK
}

// opCommit is COMMIT (RFC 8881 section 18.3): there is never anything left to commit.
func opCommit(c *compound) nfsstatus.Status {
	if _, status := c.regularFile(); status != nfsstatus.OK {
		return status
	}
	if overflows := c.args.offset+uint64(c.args.count) < c.args.offset; overflows {
		return nfsstatus.ErrInval
	}
	c.reply.Fixed(writeVerifier[:])
	return nfsstatus.OK
}

// opSeek is SEEK (RFC 7862 section 15.11).
func opSeek(c *compound) nfsstatus.Status {
	inode, status := c.regularFile()
	if status != nfsstatus.OK {
		return status
	}
	if c.args.typ != contentData && c.args.typ != contentHole {
		return nfsstatus.ErrUnionNotSupp
	}
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return status
	}
	if status := c.checkIO(inode, stateid, locks.AccessRead); status != nfsstatus.OK {
		return status
	}

	offset, eof, status := c.tx.Files.Seek(inode, c.args.offset, c.args.typ == contentHole)
	if status != nfsstatus.OK {
		return status
	}
	c.reply.Bool(eof)
	c.reply.Uint64(offset)
	return nfsstatus.OK
}

// opAllocate is ALLOCATE (RFC 7862 section 15.1).
func opAllocate(c *compound) nfsstatus.Status {
	inode, status := c.rangeToWrite()
	if status != nfsstatus.OK {
		return status
	}
	_, status = c.tx.Files.Allocate(c.cred(c.cur.rule), inode, c.args.offset, c.args.length)
	return status
}

// opDeallocate is DEALLOCATE (RFC 7862 section 15.4).
func opDeallocate(c *compound) nfsstatus.Status {
	inode, status := c.rangeToWrite()
	if status != nfsstatus.OK {
		return status
	}
	_, status = c.tx.Files.Deallocate(c.cred(c.cur.rule), inode, c.args.offset, c.args.length)
	return status
}

// rangeToWrite checks the arguments that ALLOCATE and DEALLOCATE share.
func (c *compound) rangeToWrite() (*schema.Inode, nfsstatus.Status) {
	inode, status := c.writableFile()
	if status != nfsstatus.OK {
		return nil, status
	}
	if c.args.length == 0 {
		return nil, nfsstatus.ErrInval
	}
	if c.args.offset > schema.MaxFileBytes || c.args.length > schema.MaxFileBytes-c.args.offset {
		return nil, nfsstatus.ErrFBig
	}

	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return nil, status
	}
	return inode, c.checkIO(inode, stateid, locks.AccessWrite)
}

// opIOAdvise is IO_ADVISE (RFC 7862 section 15.5). It ignores all hints and returns an empty bitmap
// to say so.
func opIOAdvise(c *compound) nfsstatus.Status {
	if _, status := c.regularFile(); status != nfsstatus.OK {
		return status
	}
	bitmap{}.encode(c.reply)
	return nfsstatus.OK
}

// opReadlink is READLINK (RFC 8881 section 18.24).
func opReadlink(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		return nfsstatus.ErrWrongType
	}

	inode, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return status
	}
	if inode.Type != schema.TypeSymlink {
		return nfsstatus.ErrWrongType
	}

	if !c.fits(len(inode.Target) + readlinkOverhead) {
		return c.tooBigStatus()
	}
	c.reply.String(inode.Target)
	return nfsstatus.OK
}
