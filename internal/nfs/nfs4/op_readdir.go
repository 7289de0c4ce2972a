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
	c         *compound
	start     int // offset of READDIR4resok in the reply
	limit     int // maximum size of READDIR4resok in bytes
	cookies   volume.Cookies
	dirLimit  int // maximum bytes of names and cookies; 0 means no limit
	dirBytes  int
	count     int
	full      bool
	errStatus nfsstatus.Status
	space     volume.FSStat
}

// readdirTail is the size of the end-of-list marker and the eof flag that follow the last entry.
const readdirTail = 8

// opReaddir is READDIR (RFC 8881 section 18.23).
func opReaddir(c *compound) nfsstatus.Status {
	a := &c.a
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	if !a.bits.and(attrsWriteOnly).empty() {
		return nfsstatus.ErrInval
	}
	if a.length == 1 || a.length == 2 {
		return nfsstatus.ErrBadCookie
	}

	presented := binary.BigEndian.Uint64(a.verifier)
	cookies := c.tx.Cookies(c.cur.h, c.peekFile(&c.cur))
	if !cookies.Inherited { // otherwise the result depends on the names, which takes permission
		if st := cookies.Check(a.length, presented); st != nfsstatus.OK {
			return st
		}
	}
	otherVerifier := presented != cookies.Verifier && presented != 0
	if a.length != 0 && otherVerifier && !cookies.Inherited {
		return nfsstatus.ErrNotSame
	}
	return c.readdir(cookies)
}

func (c *compound) readdir(cookies volume.Cookies) nfsstatus.Status {
	a := &c.a
	r := readdir{c: c, start: c.e.Len(), limit: int(min(a.count, MaxIOBytes)), dirLimit: int(min(a.dirCount, MaxIOBytes))}
	r.limit = min(r.limit, c.spaceLeft())
	if !a.bits.and(attrsSpace).empty() {
		r.space = c.tx.SpaceFor(c.req, c.cur.h)
	}
	r.cookies = cookies
	c.e.Uint64(cookies.Verifier)
	eof, st := r.list()
	switch {
	case st != nfsstatus.OK:
		return st
	case r.errStatus != nfsstatus.OK:
		return r.errStatus
	case r.full && r.count == 0, r.limit < 8+readdirTail:
		return nfsstatus.ErrTooSmall
	}
	c.e.Bool(false)
	c.e.Bool(eof && !r.full)
	return nfsstatus.OK
}

func (r *readdir) list() (eof bool, st nfsstatus.Status) {
	c := r.c
	if c.cur.pseudo() {
		if r.cookies.Inherited && !r.isPseudoCookie(c.a.length) {
			return false, volume.ErrForeignCookie
		}
		r.listPseudo()
		return true, nfsstatus.OK
	}
	dir, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return false, st
	}
	if st := wantDir(dir); st != nfsstatus.OK {
		return false, st
	}
	if c.tx.Tree.Access(c.cred(c.cur.rule), dir, accessRead) == 0 {
		return false, nfsstatus.ErrAccess
	}
	if st := r.cookies.Check(c.a.length, binary.BigEndian.Uint64(c.a.verifier)); st != nfsstatus.OK {
		return false, st
	}
	needsInodes := !c.a.bits.without(attrsFromEntry).and(c.supported()).empty()
	if needsInodes && c.tx.Tree.Access(c.cred(c.cur.rule), dir, accessLookup) == 0 { // handles would bypass LOOKUP
		return c.tx.Tree.ReadDir(dir, c.a.length, r.addBare)
	}
	if needsInodes || c.tx.Handles().Nested() || c.tx.Predecessor() != nil {
		return c.tx.Tree.ReadDirPlus(dir, c.a.length, r.addInode)
	}
	return c.tx.Tree.ReadDir(dir, c.a.length, r.addEntry)
}

// addEntry appends an entry whose requested attributes are all stored in the directory.
func (r *readdir) addEntry(ent schema.DirEntry) bool {
	n := schema.Inode{Ino: schema.Ino(r.c.tx.Tree.EntryNumber(ent)), Type: ent.Type}
	if r.c.tx.Predecessor() != nil && !ent.Ino.IsVirtual() {
		n.Ino, n.Former = ent.Ino, (&schema.FormerFile{Number: uint64(n.Ino)}).Encode()
	}
	fh := r.c.atInode(&n, r.c.cur.rule)
	return r.add(ent.Cookie, ent.Name, &object{fh: &fh, n: &n})
}

// addInode appends an entry with attributes of its inode.
func (r *readdir) addInode(ent schema.DirEntry) bool {
	n, st := r.c.tx.Inode(ent.Ino, ent.Gen)
	if st == nfsstatus.ErrAccess { // a directory of a snapshot that has been exported since
		return r.addInaccessible(ent, st)
	}
	if st != nfsstatus.OK {
		return r.addAttrError(ent.Cookie, ent.Name, st)
	}
	fh, st := r.c.childHandle(n, r.c.cur.rule)
	if st == nfsstatus.ErrAccess && r.c.hidesRefused(n) {
		return true
	}
	if fh.unprotected {
		st = nfsstatus.ErrWrongSec
	}
	if st != nfsstatus.OK {
		return r.addInaccessible(ent, st)
	}
	if fh.pseudo() {
		n = nil
	}
	return r.add(ent.Cookie, ent.Name, &object{fh: &fh, n: n, space: r.space})
}

// addInaccessible appends an entry for an export that does not admit the client. Such an entry must
// not make the whole listing fail, even if the client did not request rdattr_error.
func (r *readdir) addInaccessible(ent schema.DirEntry, st nfsstatus.Status) bool {
	if r.c.a.bits.has(attrRdattrError) {
		return r.addAttrError(ent.Cookie, ent.Name, st)
	}
	return r.addBare(ent)
}

// addBare appends an entry without the attributes of its inode.
func (r *readdir) addBare(ent schema.DirEntry) bool {
	want := r.c.a.bits
	defer func() { r.c.a.bits = want }()
	r.c.a.bits = want.and(attrsFromEntry)
	return r.addEntry(ent)
}

// isPseudoCookie reports whether a cookie is a position in the current pseudo node.
func (r *readdir) isPseudoCookie(cookie uint64) bool {
	hasCookie := func(ent pseudoEntry) bool { return ent.cookie == cookie }
	return cookie == 0 || slices.ContainsFunc(r.c.pseudo.entries(r.c.cur.path), hasCookie)
}

// listPseudo appends the children of a pseudo node.
func (r *readdir) listPseudo() {
	for _, ent := range r.c.pseudo.entries(r.c.cur.path) {
		if ent.cookie <= r.c.a.length {
			continue
		}
		fh, st := r.c.atPath(ent.path)
		if fh.unprotected { // like a mount point, whose attributes are those of the directory below
			fh = r.c.atPseudo(ent.path)
			if r.c.a.bits.has(attrRdattrError) {
				st = nfsstatus.ErrWrongSec
			} else if r.c.a.bits.has(attrFilehandle) {
				continue
			}
		}
		if st != nfsstatus.OK {
			if !r.addAttrError(ent.cookie, ent.name, st) {
				return
			}
			continue
		}
		o, st := r.c.object(&fh, r.c.a.bits)
		if st != nfsstatus.OK || !r.add(ent.cookie, ent.name, &o) {
			return
		}
	}
}

// add appends one entry4 and reports whether it fit.
func (r *readdir) add(cookie uint64, name string, o *object) bool {
	if want := r.c.a.bits; o.fh.absent && !want.has(attrFSLocations) && !want.without(attrsAbsent).empty() {
		o.attrError = nfsstatus.ErrMoved
		if !want.has(attrRdattrError) { // RFC 8881 section 11.4.2
			r.errStatus = nfsstatus.ErrMoved
			return false
		}
	}
	e := r.c.e
	mark := e.Len()
	r.head(cookie, name)
	r.c.encodeFattr(e, r.c.a.bits, o)
	return r.keep(mark, name)
}

// addAttrError appends an entry whose attributes are unavailable. It uses rdattr_error if the
// client requested that attribute. Otherwise the whole READDIR fails (RFC 8881 section 5.8.1.12).
func (r *readdir) addAttrError(cookie uint64, name string, st nfsstatus.Status) bool {
	if !r.c.a.bits.has(attrRdattrError) {
		r.errStatus = st
		return false
	}
	e := r.c.e
	mark := e.Len()
	r.head(cookie, name)
	bitmapOf(attrRdattrError).encode(e)
	e.Uint32(4)
	e.Uint32(uint32(st))
	return r.keep(mark, name)
}

func (r *readdir) head(cookie uint64, name string) {
	e := r.c.e
	e.Bool(true)
	r.cookies.Advance(e, cookie)
	r.cookies.Encode(e, cookie)
	e.String(name)
}

// keep reports whether the entry that starts at mark is within the limits, and removes it if not.
// dircount is only a hint, so the first entry may exceed it.
func (r *readdir) keep(mark int, name string) bool {
	r.dirBytes += 8 + 4 + (len(name)+3)&^3
	tooBig := r.c.e.Len()-r.start+readdirTail > r.limit
	if tooBig || (r.dirLimit != 0 && r.dirBytes > r.dirLimit && r.count > 0) {
		r.c.e.Truncate(mark)
		r.full = true
		return false
	}
	r.count++
	return true
}

func sortByCookie(entries []pseudoEntry) {
	slices.SortFunc(entries, func(a, b pseudoEntry) int { return cmp.Compare(a.cookie, b.cookie) })
}
