package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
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
func opClone(c *compound) status {
	if _, st := c.cloneRange(false); st != volume.ErrNotSupp {
		return st
	}
	return volume.ErrInval // after NFS4ERR_NOTSUPP, Linux would never try CLONE again on that mount
}

// opCopy is COPY (RFC 7862 section 15.2). It shares blocks as CLONE does, and may copy less than
// was asked. Apply never reads file data, so a range that cannot be shared gets NFS4ERR_NOTSUPP,
// and the client then copies it itself.
func opCopy(c *compound) status {
	if c.a.source.remote {
		return volume.ErrNotSupp
	}
	count, st := c.cloneRange(true)
	if st != statusOK {
		return st
	}
	c.e.Uint32(0) // no callback
	c.e.Uint64(count)
	c.e.Uint32(fileSync)
	c.e.Fixed(writeVerifier[:])
	c.e.Bool(true) // consecutive
	c.e.Bool(true) // synchronous
	return statusOK
}

// cloneRange clones from the saved file to the current one.
func (c *compound) cloneRange(partial bool) (count uint64, st status) {
	src, st := c.copySource()
	if st != statusOK {
		return 0, st
	}
	dst, st := c.writableFile()
	if st != statusOK {
		return 0, st
	}
	sid, st := c.stateidArg()
	if st == statusOK {
		st = c.checkIO(dst, sid, locks.AccessWrite)
	}
	if st == statusOK {
		_, count, st = c.tx.CloneRange(c.cred(c.cur.rule), dst, c.a.offset, src, c.a.source.offset, c.a.length, partial)
	}
	return count, st
}

// copySource returns the saved file, after the checks of a READ under the rules of its own export.
func (c *compound) copySource() (*volume.Inode, status) {
	if c.saved.accessErr != statusOK {
		return nil, c.saved.accessErr
	}
	sid := c.a.source.stateid
	if sid == locks.CurrentStateID {
		if sid = c.savedState; !c.savedStateSet {
			return nil, errBadStateid
		}
	}
	cur := c.cur
	defer func() { c.cur = cur }()
	c.cur = c.saved
	n, st := c.regularFile()
	if st == statusOK {
		st = c.checkIO(n, sid, locks.AccessRead)
	}
	if st == statusOK {
		st = c.tx.Observe(n)
	}
	return n, st
}
