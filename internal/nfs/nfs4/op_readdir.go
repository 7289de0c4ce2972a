package nfs4

import (
	"cmp"
	"encoding/binary"
	"slices"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// readdir is a READDIR being answered.
type readdir struct {
	c           *compound
	start       int // offset of READDIR4resok in the reply
	maxBytes    int // maximum size of READDIR4resok in bytes
	cookies     volume.Cookies
	maxDirBytes int // maximum bytes of names and cookies; 0 means no limit
	dirBytes    int
	entryCount  int
	full        bool
	errStatus   nfsstatus.Status
	space       volume.FSStat
}

// readdirTailBytes is the size of the end-of-list marker and the eof flag that follow the last
// entry.
const readdirTailBytes = 8

// opReaddir is READDIR (RFC 8881 section 18.23).
func opReaddir(c *compound) nfsstatus.Status {
	args := &c.args
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	if !args.attrMask.and(attrsWriteOnly).empty() {
		return nfsstatus.ErrInval
	}
	// RFC 8881 section 18.23.3 reserves these cookies.
	if args.cookie == 1 || args.cookie == 2 {
		return nfsstatus.ErrBadCookie
	}

	cookies := c.tx.Cookies(c.cur.handle, c.peekFile(&c.cur))
	if cookies.Held(args.cookie) {
		return nfsstatus.ErrDelay
	}

	// In an inherited directory, the cookie may be one of the volume's predecessor. Checking that
	// depends on the names, so it waits until list has checked the caller's permission.
	if cookies.Inherited {
		return c.readdir(cookies)
	}

	presented := binary.BigEndian.Uint64(args.verifier)
	if status := cookies.Check(args.cookie, presented); status != nfsstatus.OK {
		return status
	}
	resumes := args.cookie != 0
	otherVerifier := presented != cookies.Verifier && presented != 0
	if resumes && otherVerifier {
		return nfsstatus.ErrNotSame
	}
	return c.readdir(cookies)
}

// readdir appends a READDIR4resok.
func (c *compound) readdir(cookies volume.Cookies) nfsstatus.Status {
	args := &c.args
	listing := readdir{
		c:           c,
		start:       c.reply.Len(),
		maxBytes:    int(min(args.count, MaxIOBytes)),
		maxDirBytes: int(min(args.dirCount, MaxIOBytes)),
	}
	listing.maxBytes = min(listing.maxBytes, c.spaceLeft())
	if !args.attrMask.and(attrsSpace).empty() {
		listing.space = c.tx.SpaceFor(c.req, c.cur.handle)
	}
	listing.cookies = cookies

	c.reply.Uint64(cookies.Verifier)
	eof, status := listing.list()
	firstEntryTooBig := listing.full && listing.entryCount == 0
	emptyListTooBig := listing.maxBytes < verifierBytes+readdirTailBytes
	switch {
	case status != nfsstatus.OK:
		return status
	case listing.errStatus != nfsstatus.OK:
		return listing.errStatus
	case firstEntryTooBig || emptyListTooBig:
		return nfsstatus.ErrTooSmall
	}

	c.reply.Bool(false) // No entry follows.
	c.reply.Bool(eof && !listing.full)
	return nfsstatus.OK
}

// list appends as many entries as fit. It reads their inodes only if it has to.
func (r *readdir) list() (eof bool, status nfsstatus.Status) {
	c := r.c
	if c.cur.pseudo() {
		if r.cookies.Inherited && !r.isPseudoCookie(c.args.cookie) {
			return false, volume.ErrForeignCookie
		}
		r.listPseudo()
		return true, nfsstatus.OK
	}

	dir, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return false, status
	}
	if status := wantDir(dir); status != nfsstatus.OK {
		return false, status
	}
	if c.tx.Tree.Access(c.cred(c.cur.rule), dir, accessRead) == 0 {
		return false, nfsstatus.ErrAccess
	}
	if status := r.cookies.Check(c.args.cookie, binary.BigEndian.Uint64(c.args.verifier)); status != nfsstatus.OK {
		return false, status
	}

	inodeAttrs := c.args.attrMask.and(c.supported()).without(attrsFromEntry)
	needsInodes := !inodeAttrs.empty()
	if needsInodes && c.tx.Tree.Access(c.cred(c.cur.rule), dir, accessLookup) == 0 {
		// The handles of the entries would let the caller bypass the permission check of LOOKUP.
		return c.tx.Tree.ReadDir(dir, c.args.cookie, r.addBare)
	}

	// An entry alone does not tell whether it is the root of a nested export, or which fileid it
	// had on the volume's predecessor.
	if needsInodes || c.tx.Handles().Nested() || c.tx.Predecessor() != nil {
		return c.tx.Tree.ReadDirPlus(dir, c.args.cookie, r.addInode)
	}
	return c.tx.Tree.ReadDir(dir, c.args.cookie, r.addEntry)
}

// addEntry appends an entry whose requested attributes are all stored in the directory.
func (r *readdir) addEntry(entry schema.DirEntry) bool {
	// The inode is a stand-in that has only the type and the number that clients see.
	inode := schema.Inode{Ino: schema.Ino(r.c.tx.Tree.EntryNumber(entry)), Type: entry.Type}
	if r.c.tx.Predecessor() != nil && !entry.Ino.IsVirtual() {
		// The number may be one that the predecessor gave out, so it goes where Inode.Number looks
		// for those.
		former := schema.FormerFile{Number: uint64(inode.Ino)}
		inode.Ino = entry.Ino
		inode.Former = former.Encode()
	}

	fh := r.c.atInode(&inode, r.c.cur.rule)
	return r.add(entry.Cookie, entry.Name, &object{fh: &fh, inode: &inode})
}

// addInode appends an entry with attributes of its inode.
func (r *readdir) addInode(entry schema.DirEntry) bool {
	inode, status := r.c.tx.Inode(entry.Ino, entry.Gen)
	if status == nfsstatus.ErrAccess {
		// This is a directory of a snapshot that has been exported since.
		return r.addInaccessible(entry, status)
	}
	if status != nfsstatus.OK {
		return r.addAttrError(entry.Cookie, entry.Name, status)
	}

	fh, status := r.c.childHandle(inode, r.c.cur.rule)
	if status == nfsstatus.ErrAccess && r.c.hidesRefused(inode) {
		return true // The listing goes on without this entry.
	}
	if fh.unprotected {
		status = nfsstatus.ErrWrongSec
	}
	if status != nfsstatus.OK {
		return r.addInaccessible(entry, status)
	}

	if fh.pseudo() {
		inode = nil // An object without an inode gets the attributes of a pseudo node.
	}
	return r.add(entry.Cookie, entry.Name, &object{fh: &fh, inode: inode, space: r.space})
}

// addInaccessible appends an entry for an export that does not admit the client. Such an entry must
// not make the whole listing fail, even if the client did not request rdattr_error.
func (r *readdir) addInaccessible(entry schema.DirEntry, status nfsstatus.Status) bool {
	if r.c.args.attrMask.has(attrRdattrError) {
		return r.addAttrError(entry.Cookie, entry.Name, status)
	}
	return r.addBare(entry)
}

// addBare appends an entry without the attributes of its inode.
func (r *readdir) addBare(entry schema.DirEntry) bool {
	// addEntry encodes the attributes that the request asks for, so the request is narrowed
	// meanwhile.
	want := r.c.args.attrMask
	defer func() { r.c.args.attrMask = want }()
	r.c.args.attrMask = want.and(attrsFromEntry)
	return r.addEntry(entry)
}

// isPseudoCookie reports whether a cookie is a position in the current pseudo node.
func (r *readdir) isPseudoCookie(cookie uint64) bool {
	hasCookie := func(entry pseudoEntry) bool { return entry.cookie == cookie }
	return cookie == 0 || slices.ContainsFunc(r.c.pseudo.entries(r.c.cur.path), hasCookie)
}

// listPseudo appends the children of a pseudo node.
func (r *readdir) listPseudo() {
	for _, entry := range r.c.pseudo.entries(r.c.cur.path) {
		if entry.cookie <= r.c.args.cookie {
			continue
		}

		fh, status := r.c.atPath(entry.path)
		if fh.unprotected {
			// The request lacks the protection that the export demands. It gets an error for the
			// entry if it has asked for rdattr_error, and otherwise the attributes of the mount
			// point, but never a handle.
			fh = r.c.atPseudo(entry.path)
			if r.c.args.attrMask.has(attrRdattrError) {
				status = nfsstatus.ErrWrongSec
			} else if r.c.args.attrMask.has(attrFilehandle) {
				continue
			}
		}
		if status != nfsstatus.OK {
			if added := r.addAttrError(entry.cookie, entry.name, status); !added {
				return
			}
			continue
		}

		obj, status := r.c.object(&fh, r.c.args.attrMask)
		if status != nfsstatus.OK {
			return
		}
		if added := r.add(entry.cookie, entry.name, &obj); !added {
			return
		}
	}
}

// add appends one entry4 and reports whether the listing can go on. If not, either r.full is set
// because the entry did not fit, or r.errStatus because the whole READDIR must fail.
func (r *readdir) add(cookie uint64, name string, obj *object) bool {
	want := r.c.args.attrMask
	if obj.fh.absent && !referralAnswers(want) {
		obj.attrError = nfsstatus.ErrMoved
		if !want.has(attrRdattrError) { // RFC 8881 section 11.4.2
			r.errStatus = nfsstatus.ErrMoved
			return false
		}
	}

	e := r.c.reply
	mark := e.Len()
	r.encodeHead(cookie, name)
	r.c.encodeFattr(e, r.c.args.attrMask, obj)
	return r.keepIfFits(mark, name)
}

// referralAnswers reports whether a referral can be asked for the attributes in want. It has only
// attrsAbsent, but a client that asks where the files are may ask for others too.
func referralAnswers(want bitmap) bool {
	return want.has(attrFSLocations) || want.without(attrsAbsent).empty()
}

// addAttrError appends an entry whose attributes are unavailable. It uses rdattr_error if the
// client requested that attribute. Otherwise the whole READDIR fails (RFC 8881 section 5.8.1.12).
func (r *readdir) addAttrError(cookie uint64, name string, status nfsstatus.Status) bool {
	if !r.c.args.attrMask.has(attrRdattrError) {
		r.errStatus = status
		return false
	}

	e := r.c.reply
	mark := e.Len()
	r.encodeHead(cookie, name)
	bitmapOf(attrRdattrError).encode(e)
	e.Uint32(wordBytes) // the length of the values
	e.Uint32(uint32(status))
	return r.keepIfFits(mark, name)
}

// encodeHead appends the part of an entry4 that precedes its attributes.
func (r *readdir) encodeHead(cookie uint64, name string) {
	e := r.c.reply
	e.Bool(true) // An entry follows.
	r.cookies.Advance(e, cookie)
	r.cookies.Encode(e, cookie)
	e.String(name)
}

// keepIfFits reports whether the entry just appended, which starts at offset mark of the reply,
// fits within maxBytes and maxDirBytes (dircount). If not, it removes the entry and marks the
// listing as full. dircount is only a hint, so the first entry may exceed it.
func (r *readdir) keepIfFits(mark int, name string) bool {
	const cookieBytes = 8
	r.dirBytes += cookieBytes + opaqueBytes(len(name))
	tooBig := r.c.reply.Len()-r.start+readdirTailBytes > r.maxBytes
	exceedsHint := r.maxDirBytes != 0 && r.dirBytes > r.maxDirBytes && r.entryCount > 0
	if tooBig || exceedsHint {
		r.c.reply.Truncate(mark)
		r.full = true
		return false
	}

	r.entryCount++
	return true
}

func sortByCookie(entries []pseudoEntry) {
	slices.SortFunc(entries, func(a, b pseudoEntry) int { return cmp.Compare(a.cookie, b.cookie) })
}
