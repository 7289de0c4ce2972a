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

// MaxReaddirBytes bounds one reply regardless of the client's request, because building a listing
// holds the volume's lock.
const MaxReaddirBytes = 128 << 10

// Sizes of the fixed parts of a listing.
const (
	// The head has the directory's attributes and the verifier.
	listingHeadBytes = 4 + fattrBytes + 8
	// The tail has the flag that no further entry follows, and eof.
	listingTailBytes = 8
	// An entry has the flag that it follows, the fileid, the name's length and the cookie.
	entryFixedBytes = 4 + 8 + 4 + 8
	// An entry of READDIRPLUS also has attributes and a handle, or two flags that they are absent.
	plusFixedBytes = entryFixedBytes + 4 + fattrBytes + 4 + 4 + schema.HandleBytes
	plusBareBytes  = entryFixedBytes + 4 + 4
)

// This does not compile unless at least one entry with the longest name fits into a reply.
const _ = uint(MaxReaddirBytes - listingHeadBytes - listingTailBytes - plusFixedBytes - 256)

// listing is a READDIR or READDIRPLUS reply under construction.
type listing struct {
	call           *call
	dir            *object
	plus           bool
	mayLookUp      bool // the caller may search the directory, and so have handles and attributes
	maxReplyOffset int  // offset in the reply that the listing may not exceed
	cookies        volume.Cookies
	dirBytesLeft   int  // READDIRPLUS: bytes of names, ids and cookies that may still be added
	entryCount     int  // entries so far
	full           bool // an entry did not fit
}

// readdir is NFSPROC3_READDIR (RFC 1813 section 3.3.16).
func (c *call) readdir() bool {
	handle := c.decodeHandle()
	cookie := c.args.Uint64()
	verifier := c.args.Uint64()
	count := c.args.Uint32()
	if c.args.Err() != nil {
		return false
	}

	return c.list(handle, cookie, verifier, count, count, false /* plus */)
}

// readdirplus is NFSPROC3_READDIRPLUS (RFC 1813 section 3.3.17).
func (c *call) readdirplus() bool {
	handle := c.decodeHandle()
	cookie := c.args.Uint64()
	verifier := c.args.Uint64()
	dirCount := c.args.Uint32()
	maxCount := c.args.Uint32()
	if c.args.Err() != nil {
		return false
	}

	return c.list(handle, cookie, verifier, dirCount, maxCount, true /* plus */)
}

// list appends the results of READDIR, or of READDIRPLUS if plus is true. maxCount limits their
// size, and dirCount the part of a READDIRPLUS that is not attributes and handles.
func (c *call) list(handle []byte, cookie, verifier uint64, dirCount, maxCount uint32, plus bool) bool {
	var dir object
	st := c.resolveDir(handle, &dir)
	cookies := c.tx.Cookies(dir.handle, dir.inode)
	if st != stOK {
		return c.fail(st, &dir)
	}
	if cookies.Held(cookie) {
		return c.fail(stJukebox, &dir)
	}
	if st := c.mayList(&dir, &cookies, cookie, verifier); st != stOK {
		return c.fail(st, &dir)
	}

	replyStart := c.reply.Len()
	c.reply.Uint32(uint32(stOK))
	page := listing{
		call:           c,
		dir:            &dir,
		plus:           plus,
		mayLookUp:      c.tx.Tree.Access(&dir.cred, dir.inode, namespace.AccessLookup) != 0,
		maxReplyOffset: c.reply.Len() + int(min(maxCount, MaxReaddirBytes)) - listingTailBytes,
		cookies:        cookies,
		dirBytesLeft:   int(min(dirCount, MaxReaddirBytes)),
	}
	c.postOp(&dir, dir.inode)
	c.reply.Uint64(cookies.Verifier)

	eof, errno := page.fill(cookie)
	noEntryFits := page.full && page.entryCount == 0
	switch {
	case errno != nfsstatus.OK:
		c.reply.Truncate(replyStart)
		return c.fail(statusOf(errno), &dir)
	case noEntryFits:
		c.reply.Truncate(replyStart)
		return c.fail(stTooSmall, &dir)
	}

	c.reply.Bool(false) // no further entry
	c.reply.Bool(eof && !page.full)
	return true
}

// mayList checks permission and that the cookie could have come from this server.
func (c *call) mayList(dir *object, cookies *volume.Cookies, cookie, verifier uint64) status {
	if c.tx.Tree.Access(&dir.cred, dir.inode, namespace.AccessRead) == 0 {
		return stAccess
	}

	// A listing that starts at the beginning, or resumes after "." or "..", still has all stored
	// names ahead of it. Its cookie is therefore valid even if another server gave it out.
	if cookie <= cookieDotDot {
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
	self, parent := l.dir.inode.Dots()
	if l.call.isExportRoot(l.dir) {
		// As in LOOKUP, ".." does not lead out of the export.
		parent.Ino = self.Ino
	}
	self.Cookie = cookieDot
	parent.Cookie = cookieDotDot

	for _, entry := range [...]schema.DirEntry{self, parent} {
		if entry.Cookie <= cookie {
			continue
		}
		if !l.add(entry) {
			return false, nfsstatus.OK
		}
	}

	// The volume does not know the cookies of "." and "..". Its entries start after cookie 0.
	if cookie <= cookieDotDot {
		cookie = 0
	}
	if l.plus {
		return l.call.tx.Tree.ReadDirPlus(l.dir.inode, cookie, l.add)
	}
	return l.call.tx.Tree.ReadDir(l.dir.inode, cookie, l.add)
}

// add appends one entry, or returns false if there is no space for it.
func (l *listing) add(entry schema.DirEntry) bool {
	// The previous cookie may have to be corrected so that a listing which resumes there does not
	// skip this entry. That applies even if this entry does not fit.
	l.cookies.Advance(l.call.reply, entry.Cookie)

	nameBytes := len(entry.Name) + xdr.Pad(len(entry.Name))
	dirBytes := entryFixedBytes + nameBytes
	size := dirBytes
	var inode *schema.Inode
	if l.plus {
		var fixedBytes int
		inode, fixedBytes = l.plusInode(entry)
		size = fixedBytes + nameBytes
	}

	// The first entry may exceed dircount, which is only a hint, so that the client can always make
	// progress.
	exceedsDirCount := l.plus && l.entryCount > 0 && dirBytes > l.dirBytesLeft
	exceedsMaxCount := l.call.reply.Len()+size > l.maxReplyOffset
	if exceedsMaxCount || exceedsDirCount {
		l.full = true
		return false
	}
	l.dirBytesLeft -= dirBytes
	l.entryCount++

	l.call.reply.Bool(true) // an entry follows
	l.call.reply.Uint64(l.call.tx.Tree.EntryNumber(entry))
	l.call.reply.String(entry.Name)
	l.cookies.Encode(l.call.reply, entry.Cookie)
	if l.plus {
		l.addPlus(inode)
	}
	return true
}

// plusInode returns the inode whose attributes and handle go with an entry of READDIRPLUS, or nil
// if they are omitted. It also returns the size of the entry without its name.
func (l *listing) plusInode(entry schema.DirEntry) (inode *schema.Inode, fixedBytes int) {
	// The attributes and handle must not give more than LOOKUP would, which needs search permission
	// and applies the rules of a separate export. Without them, the client uses LOOKUP.
	export, inner := l.call.tx.Handles().Inner(entry.Ino)
	separateExport := inner && export.ID != l.dir.handle.Export
	if separateExport || !l.mayLookUp {
		return nil, plusBareBytes
	}

	inode, errno := l.call.tx.Inode(entry.Ino, entry.Gen)
	switch {
	case errno != nfsstatus.OK:
		return nil, plusBareBytes
	case inode.Former != "":
		// The predecessor's handle may be longer than the volume's own.
		return inode, plusFixedBytes + maxHandleBytes - schema.HandleBytes
	default:
		return inode, plusFixedBytes
	}
}

// addPlus appends the attributes and handle of an entry, or their absence if inode is nil.
func (l *listing) addPlus(inode *schema.Inode) {
	if inode == nil {
		l.call.reply.Bool(false) // no attributes
		l.call.reply.Bool(false) // no handle
		return
	}
	l.call.postOp(l.dir, inode)
	l.call.postHandle(l.dir, inode)
}

// Listing reports whether a call is a READDIR or READDIRPLUS, and its cookie.
func Listing(rpcCall *rpc.Call) (cookie uint64, ok bool) {
	if !isProcedure(rpcCall, procReaddir) && !isProcedure(rpcCall, procReaddirplus) {
		return 0, false
	}

	var d xdr.Decoder
	d.Reset(rpcCall.Args)
	d.Opaque(maxHandleBytes)
	return d.Uint64(), true
}
