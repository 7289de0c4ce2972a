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
	var o object
	if ok, done := c.beginInfo(&o); done {
		return ok
	}
	s := c.tx.SpaceFor(c.req, o.h)
	c.e.Uint64(s.TotalBytes)
	c.e.Uint64(s.FreeBytes)
	c.e.Uint64(s.AvailBytes)
	c.e.Uint64(s.TotalFiles)
	c.e.Uint64(s.FreeFiles)
	c.e.Uint64(s.FreeFiles) // available to the caller; none are reserved
	c.e.Uint32(0)           // invarsec: may change at any time
	return true
}

// fsInfo is NFSPROC3_FSINFO (RFC 1813 section 3.3.19).
func (c *call) fsInfo() bool {
	var o object
	if ok, done := c.beginInfo(&o); done {
		return ok
	}
	c.e.Uint32(maxIOBytes) // rtmax
	c.e.Uint32(maxIOBytes) // rtpref
	c.e.Uint32(ioMultiple) // rtmult
	c.e.Uint32(maxIOBytes) // wtmax
	c.e.Uint32(maxIOBytes) // wtpref
	c.e.Uint32(ioMultiple) // wtmult
	c.e.Uint32(preferredDirIO)
	c.e.Uint64(c.tx.Files.MaxFile())
	c.e.Uint32(0) // time_delta: one nanosecond
	c.e.Uint32(1)
	c.e.Uint32(fsfLink | fsfSymlink | fsfHomogeneous | fsfCanSetTime)
	return true
}

// pathConf is NFSPROC3_PATHCONF (RFC 1813 section 3.3.20).
func (c *call) pathConf() bool {
	var o object
	if ok, done := c.beginInfo(&o); done {
		return ok
	}
	c.e.Uint32(schema.MaxLinks)
	c.e.Uint32(schema.MaxNameBytes)
	c.e.Bool(true)  // no_trunc: an overlong name is an error
	c.e.Bool(true)  // chown_restricted
	c.e.Bool(false) // case_insensitive
	c.e.Bool(true)  // case_preserving
	return true
}

// beginInfo does the steps that FSSTAT, FSINFO and PATHCONF share: it reads the handle, which is
// the only argument, and appends the status and attributes. If done is true, the caller has nothing
// more to append.
func (c *call) beginInfo(o *object) (ok, done bool) {
	handle := c.handle()
	if c.d.Err() != nil {
		return false, true
	}
	if st := c.resolve(handle, o); st != stOK {
		return c.fail(st, o), true
	}
	c.e.Uint32(uint32(stOK))
	c.postOp(o, o.n)
	return true, false
}
