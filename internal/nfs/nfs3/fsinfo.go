package nfs3

import "holdfast/internal/volume/schema"

// Properties of FSINFO (RFC 1813 section 3.3.19).
const (
	fsfLink        = 0x01
	fsfSymlink     = 0x02
	fsfHomogeneous = 0x08
	fsfCanSetTime  = 0x10
)

// Sizes reported by FSINFO. ioMultiple is one page, because a partial page forces the host to read
// before it writes.
const (
	ioMultiple     = 4096
	preferredDirIO = 64 << 10
)

// fsStat is NFSPROC3_FSSTAT (RFC 1813 section 3.3.18).
func (c *call) fsStat() bool {
	var obj object
	if wellFormed, done := c.beginInfo(&obj); done {
		return wellFormed
	}

	space := c.tx.SpaceFor(c.req, obj.handle)
	c.reply.Uint64(space.TotalBytes)
	c.reply.Uint64(space.FreeBytes)
	c.reply.Uint64(space.AvailBytes)
	c.reply.Uint64(space.TotalFiles)
	c.reply.Uint64(space.FreeFiles)
	c.reply.Uint64(space.FreeFiles) // available to the caller; none are reserved
	c.reply.Uint32(0)               // invarsec: may change at any time
	return true
}

// fsInfo is NFSPROC3_FSINFO (RFC 1813 section 3.3.19).
func (c *call) fsInfo() bool {
	var obj object
	if wellFormed, done := c.beginInfo(&obj); done {
		return wellFormed
	}

	c.reply.Uint32(maxIOBytes)           // rtmax
	c.reply.Uint32(maxIOBytes)           // rtpref
	c.reply.Uint32(ioMultiple)           // rtmult
	c.reply.Uint32(maxIOBytes)           // wtmax
	c.reply.Uint32(maxIOBytes)           // wtpref
	c.reply.Uint32(ioMultiple)           // wtmult
	c.reply.Uint32(preferredDirIO)       // dtpref
	c.reply.Uint64(c.tx.Files.MaxFile()) // maxfilesize
	c.reply.Uint32(0)                    // time_delta: seconds
	c.reply.Uint32(1)                    // time_delta: nanoseconds
	c.reply.Uint32(fsfLink | fsfSymlink | fsfHomogeneous | fsfCanSetTime)
	return true
}

// pathConf is NFSPROC3_PATHCONF (RFC 1813 section 3.3.20).
func (c *call) pathConf() bool {
	var obj object
	if wellFormed, done := c.beginInfo(&obj); done {
		return wellFormed
	}

	c.reply.Uint32(schema.MaxLinks)
	c.reply.Uint32(schema.MaxNameBytes)
	c.reply.Bool(true)  // no_trunc: an overlong name is an error
	c.reply.Bool(true)  // chown_restricted
	c.reply.Bool(false) // case_insensitive
	c.reply.Bool(true)  // case_preserving
	return true
}

// beginInfo does the steps that FSSTAT, FSINFO and PATHCONF share: it reads the handle, which is
// the only argument, and appends the status and attributes. If done is true, the call has failed,
// and the procedure must return wellFormed without appending more.
func (c *call) beginInfo(obj *object) (wellFormed, done bool) {
	handle := c.decodeHandle()
	if c.args.Err() != nil {
		return false, true
	}

	if st := c.resolve(handle, obj); st != stOK {
		return c.fail(st, obj), true
	}

	c.reply.Uint32(uint32(stOK))
	c.postOp(obj, obj.inode)
	return true, false
}
