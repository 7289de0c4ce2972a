package nfs3

import (
	"holdfast/internal/volume"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Cookies for "." and "..", which the volume does not store. The volume's own cookies start at
// firstCookie.
const (
	cookieDot    = 1
	cookieDotDot = 2
	firstCookie  = 512
)

// maxReaddirBytes bounds one reply regardless of the client's request, because building a listing
// holds the volume's lock.
const maxReaddirBytes = 128 << 10

// Sizes of the fixed parts of a listing.
const (
	listingTailBytes = 8                                                                                  // no further entry, eof
	entryFixedBytes  = 4 + 8 + 4 + 8                                                                      // an entry follows, fileid, name length, cookie
	plusFixedBytes   = entryFixedBytes + 4 + fattrBytes + 4 + 4 + schema.HandleBytes                      // with attributes and handle
	plusBareBytes    = entryFixedBytes + 4 + 4                                                            // without either
	listingHeadBytes = 4 + fattrBytes + 8                                                                 // directory attributes, verifier
	_                = uint(maxReaddirBytes - listingHeadBytes - listingTailBytes - plusFixedBytes - 256) // at least one entry fits
)

// listing is a READDIR or READDIRPLUS reply under construction.
type listing struct {
	c         *call
	dir       *object
	plus      bool
	mayLookUp bool // the caller may search the directory, and so have handles and attributes
	limit     int  // offset in the reply that the listing may not exceed
	cookies   volume.Cookies
	names     int // READDIRPLUS: bytes of names, ids and cookies that may still be added
	count     int
	full      bool
}

// readdir is NFSPROC3_READDIR (RFC 1813 section 3.3.16).
func (c *call) readdir() bool {
	handle := c.handle()
	cookie := c.d.Uint64()
	verifier := c.d.Uint64()
	count := c.d.Uint32()
	if c.d.Err() != nil {
		return false
	}
	return c.list(handle, cookie, verifier, count, count, false)
}

// readdirplus is NFSPROC3_READDIRPLUS (RFC 1813 section 3.3.17).
func (c *call) readdirplus() bool {
	handle := c.handle()
	cookie := c.d.Uint64()
	verifier := c.d.Uint64()
	dirCount := c.d.Uint32()
	maxCount := c.d.Uint32()
	if c.d.Err() != nil {
		return false
	}
	return c.list(handle, cookie, verifier, dirCount, maxCount, true)
}

func (c *call) list(handle []byte, cookie, verifier uint64, dirCount, maxCount uint32, plus bool) bool {
	var dir object
	st := c.resolveDir(handle, &dir)
	cookies := c.tx.Cookies(dir.h, dir.n)
	if st == stOK {
		st = c.mayList(&dir, &cookies, cookie, verifier)
	}
	if st != stOK {
		return c.fail(st, &dir)
	}
	base := c.e.Len()
	c.e.Uint32(uint32(stOK))
	l := listing{
		c: c, dir: &dir, plus: plus, mayLookUp: c.tx.Tree.Access(&dir.cred, dir.n, namespace.AccessLookup) != 0,
		limit:   c.e.Len() + int(min(maxCount, maxReaddirBytes)) - listingTailBytes,
		cookies: cookies,
		names:   int(min(dirCount, maxReaddirBytes)),
	}
	c.postOp(&dir, dir.n)
	c.e.Uint64(cookies.Verifier)
	eof, errno := l.fill(cookie)
	switch {
	case errno != nfsstatus.OK:
		c.e.Truncate(base)
		return c.fail(statusOf(errno), &dir)
	case l.full && l.count == 0:
		c.e.Truncate(base)
		return c.fail(stTooSmall, &dir)
	}
	c.e.Bool(false)
	c.e.Bool(eof && !l.full)
	return true
}

// mayList checks permission and that the cookie could have come from this server.
func (c *call) mayList(dir *object, cookies *volume.Cookies, cookie, verifier uint64) status {
	if c.tx.Tree.Access(&dir.cred, dir.n, namespace.AccessRead) == 0 {
		return stAccess
	}
	if cookie <= cookieDotDot { // all names are still to come, whichever server gave it out
		return stOK
	}
	if errno := cookies.Check(cookie, verifier); errno != nfsstatus.OK {
		return statusOf(errno)
	}
	if cookie < firstCookie {
		return stBadCookie
	}
	return stOK
}

// fill adds the entries after cookie until the listing is full.
func (l *listing) fill(cookie uint64) (eof bool, errno nfsstatus.Status) {
	self, parent := l.dir.n.Dots()
	if l.c.isExportRoot(l.dir) {
		parent.Ino = self.Ino
	}
	self.Cookie, parent.Cookie = cookieDot, cookieDotDot
	if (cookie < cookieDot && !l.add(self)) || (cookie < cookieDotDot && !l.add(parent)) {
		return false, nfsstatus.OK
	}
	if cookie <= cookieDotDot {
		cookie = 0
	}
	if l.plus {
		return l.c.tx.Tree.ReadDirPlus(l.dir.n, cookie, l.add)
	}
	return l.c.tx.Tree.ReadDir(l.dir.n, cookie, l.add)
}

// add appends one entry, or returns false if there is no space for it.
func (l *listing) add(e schema.DirEntry) bool {
	l.cookies.Advance(l.c.e, e.Cookie)
	name := len(e.Name) + xdr.Pad(len(e.Name))
	size := entryFixedBytes + name
	info := entryFixedBytes + name
	var n *schema.Inode
	if l.plus {
		size = plusBareBytes + name
		var errno nfsstatus.Status
		// Omit the attributes and handle of a directory that is a separate export. The client must
		// use LOOKUP to get them.
		if x, inner := l.c.tx.Handles().Inner(e.Ino); (inner && x.ID != l.dir.h.Export) || !l.mayLookUp {
			n = nil
		} else if n, errno = l.c.tx.Inode(e.Ino, e.Gen); errno == nfsstatus.OK {
			size = plusFixedBytes + name
			if n.Former != "" {
				size += maxHandleBytes - schema.HandleBytes
			}
		}
	}
	// The first entry may exceed dircount, which is only a hint, so that the client can always make
	// progress.
	if l.c.e.Len()+size > l.limit || (l.plus && l.count > 0 && info > l.names) {
		l.full = true
		return false
	}
	l.names -= info
	l.count++
	l.c.e.Bool(true)
	l.c.e.Uint64(l.c.tx.Tree.EntryNumber(e))
	l.c.e.String(e.Name)
	l.cookies.Encode(l.c.e, e.Cookie)
	if l.plus {
		l.addPlus(n)
	}
	return true
}

func (l *listing) addPlus(n *schema.Inode) {
	if n == nil {
		l.c.e.Bool(false)
		l.c.e.Bool(false)
		return
	}
	l.c.postOp(l.dir, n)
	l.c.postHandle(l.dir, n)
}

// Listing reports whether a call is a READDIR or READDIRPLUS, and its cookie.
func Listing(c *rpc.Call) (cookie uint64, ok bool) {
	if c.Prog != rpc.ProgNFS || c.Vers != Version || (c.Proc != procReaddir && c.Proc != procReaddirplus) {
		return 0, false
	}
	var d xdr.Decoder
	d.Reset(c.Args)
	d.Opaque(maxHandleBytes)
	return d.Uint64(), true
}
