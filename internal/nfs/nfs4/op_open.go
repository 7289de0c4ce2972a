package nfs4

import (
	"cmp"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Bits of share_access other than the access mode (RFC 8881 section 18.16.1).
const (
	wantMask       = 0xFF00
	wantRead       = 0x0100
	wantWrite      = 0x0200
	wantAny        = 0x0300
	wantNoDeleg    = 0x0400
	wantCancel     = 0x0500
	wantWhenBits   = 0x30000 // SIGNAL_DELEG_WHEN_RESRC_AVAIL, PUSH_DELEG_WHEN_UNCONTENDED
	shareKnownBits = locks.AccessBoth | wantMask | wantWhenBits
)

// openResultFlags tells the client that locks are POSIX locks, that an open file survives
// unlinking, and that CB_NOTIFY_LOCK may follow a denied lock.
const openResultFlags = 0x04 | 0x08 | 0x20

// Delegation types and reasons of OPEN4resok.
const (
	delegateNone    = 0
	delegateRead    = 1
	delegateNoneExt = 3

	whyNotWanted = 0
	whyResource  = 2
	whyCancelled = 7
)

// opener executes one OPEN.
type opener struct {
	c    *compound
	args *openArgs

	n       *schema.Inode
	dir     *schema.Inode // before the OPEN; nil for claims by filehandle
	name    []byte        // in dir
	fh      filehandle
	attrset bitmap
	// created is true if this OPEN created the file, or is a retry of the exclusive OPEN that
	// created it. The caller may then use the file regardless of its mode.
	created  bool
	truncate bool
}

// opOpen is OPEN (RFC 8881 section 18.16).
func opOpen(c *compound) nfsstatus.Status {
	o := &c.a.open
	c.bypass.opening = true
	if !o.valid() {
		return nfsstatus.ErrInval
	}
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	g := opener{c: c, args: o}
	var st nfsstatus.Status
	switch o.claim {
	case claimNull:
		st = g.openByName()
	case claimFH, claimPrevious:
		st = g.openByHandle()
	case claimDelegateCur, claimDelegCurFH:
		st = g.openDelegated()
	default: // CLAIM_DELEGATE_PREV, CLAIM_DELEG_PREV_FH: section 18.16.3 requires this status if they are not supported
		return nfsstatus.ErrNotSupp
	}
	if st != nfsstatus.OK {
		return st
	}
	sid, st := g.openFile()
	if st != nfsstatus.OK {
		return st
	}
	c.tx.NoteOpen(g.fh.h, o.access&locks.AccessWrite != 0 || g.truncate)
	c.setCurrent(g.fh)
	c.returnStateid(sid)
	if g.dir != nil {
		c.changeInfo(g.dir)
	} else {
		c.e.Bool(true)
		c.e.Uint64(0)
		c.e.Uint64(0)
	}
	c.e.Uint32(openResultFlags)
	g.attrset.encode(c.e)
	g.delegate()
	return nfsstatus.OK
}

// valid reports whether the share access and deny modes are defined.
func (o *openArgs) valid() bool {
	return o.access&locks.AccessBoth != 0 && o.access&^uint32(shareKnownBits) == 0 && o.deny&^locks.DenyBoth == 0
}

// stateArgs returns the arguments that the tables need for an OPEN of ino.
func (g *opener) stateArgs(ino schema.Ino) *locks.OpenArgs {
	o := g.args
	return &locks.OpenArgs{
		Client:  g.c.client,
		Owner:   o.owner,
		Ino:     ino,
		Access:  o.access & locks.AccessBoth,
		Deny:    o.deny,
		Reclaim: o.claim == claimPrevious,

		Provisional: g.created && g.c.inSession,
	}
}

// openByName finds or creates the file of a CLAIM_NULL.
func (g *opener) openByName() nfsstatus.Status {
	c := g.c
	o := g.args
	if st := checkName(o.name); st != nfsstatus.OK {
		return st
	}
	if c.cur.pseudo() {
		return g.openPseudo()
	}
	n, st := c.entry(o.name)
	if st != nfsstatus.OK && (st != nfsstatus.ErrNoEnt || !o.create) {
		return st
	}
	dir, dirSt := c.node(&c.cur)
	if dirSt != nfsstatus.OK {
		return dirSt
	}
	g.dir = dir
	g.name = o.name
	if o.create {
		if st := g.decodeCreateAttrs(); st != nfsstatus.OK {
			return st
		}
	}
	if st == nfsstatus.ErrNoEnt {
		return g.createFile()
	}
	g.n, g.fh = n, c.atInode(n, c.cur.rule)
	if o.create {
		return g.openExisting()
	}
	return nfsstatus.OK
}

// openPseudo is like openByName, for a pseudo node, which contains only directories.
func (g *opener) openPseudo() nfsstatus.Status {
	_, st := g.c.lookup(g.args.name)
	switch {
	case st == nfsstatus.OK:
		return nfsstatus.ErrIsDir
	case st == nfsstatus.ErrNoEnt && g.args.create:
		return nfsstatus.ErrROFS
	}
	return st
}

// decodeCreateAttrs reads the attributes of createhow4 into c.set. EXCLUSIVE4 has none.
func (g *opener) decodeCreateAttrs() nfsstatus.Status {
	c := g.c
	o := g.args
	allowed := attrsCreatable
	if o.mode == createExclusive41 {
		allowed = exclcreat(c.minor)
	}
	return c.set.decode(&c.notes.Owners, o.attrs, c.minor, allowed, schema.TypeFile)
}

// openExisting applies the create mode to an existing file.
func (g *opener) openExisting() nfsstatus.Status {
	o := g.args
	switch o.mode {
	case createUnchecked: // all attributes are ignored except a size of zero
		g.truncate = g.c.set.mask.has(attrSize) && g.c.set.size == 0 && g.n.Type == schema.TypeFile
		if g.truncate {
			g.attrset = bitmapOf(attrSize)
		}
		return nfsstatus.OK
	case createExclusive, createExclusive41:
		if g.n.Type == schema.TypeFile && g.n.HasVerifier && g.n.Verifier == [8]byte(o.verifier) {
			g.created = true
			g.attrset = g.c.set.mask
			return nfsstatus.OK
		}
	}
	return nfsstatus.ErrExist
}

// createFile creates the file. It checks the open first, so that a failed OPEN leaves no file
// behind.
func (g *opener) createFile() nfsstatus.Status {
	c := g.c
	o := g.args
	if c.cur.rule.ReadOnly {
		return nfsstatus.ErrROFS
	}
	if c.tx.ReadOnly() {
		return c.needsLog()
	}
	if st := c.checkOpen(g.stateArgs(0)); st != nfsstatus.OK {
		return st
	}
	attr := namespace.CreateAttr{SetAttr: c.set.toSetAttr(0)}
	if o.mode == createExclusive || o.mode == createExclusive41 {
		verifier := [8]byte(o.verifier)
		attr.Verifier = &verifier
	}
	n, st := c.tx.Tree.Create(c.cred(c.cur.rule), g.dir, string(o.name), schema.TypeFile, attr)
	if st != nfsstatus.OK {
		return st
	}
	g.n, g.fh, g.created, g.attrset = n, c.atInode(n, c.cur.rule), true, c.set.mask
	return nfsstatus.OK
}

// openByHandle uses the current filehandle as the file (CLAIM_FH, CLAIM_PREVIOUS).
func (g *opener) openByHandle() nfsstatus.Status {
	c := g.c
	if g.args.create {
		return nfsstatus.ErrInval
	}
	if c.cur.pseudo() {
		return nfsstatus.ErrIsDir
	}
	n, st := c.node(&c.cur)
	g.n = n
	g.fh = c.cur
	// A removed file is kept for the clients that may have it open. One that has only cached its
	// name must look that up again, or its writes would vanish with the file.
	if st == nfsstatus.OK && g.args.claim == claimFH && n.Nlink == 0 && !c.p.table.Opens.HasOwner(c.client, n.Ino, locks.TagOf(g.stateArgs(n.Ino).Owner)) {
		return nfsstatus.ErrStale
	}
	return st
}

// openDelegated handles CLAIM_DELEGATE_CUR and CLAIM_DELEG_CUR_FH, with which a client reports a
// local open after its delegation was recalled. It finds the file and checks the delegation.
func (g *opener) openDelegated() (st nfsstatus.Status) {
	switch {
	case g.args.create:
		return nfsstatus.ErrInval
	case g.args.claim == claimDelegateCur:
		st = g.openByName()
	default:
		st = g.openByHandle()
	}
	if st != nfsstatus.OK {
		return st
	}
	return g.c.p.table.Delegations.CheckDelegation(g.c.client, g.n.Ino, g.args.delegation)
}

// openFile checks that the file may be opened as requested, truncates it if requested, and records
// the open.
func (g *opener) openFile() (locks.StateID, nfsstatus.Status) {
	c := g.c
	o := g.args
	switch g.n.Type {
	case schema.TypeFile:
	case schema.TypeDir:
		return locks.StateID{}, nfsstatus.ErrIsDir
	default:
		// NFS4ERR_WRONG_TYPE would be more accurate for devices, but Linux turns it into EIO. With
		// NFS4ERR_SYMLINK, Linux opens the special file locally.
		return locks.StateID{}, nfsstatus.ErrSymlink
	}
	writes := o.access&locks.AccessWrite != 0 || g.truncate
	var permitted bool
	if o.deny, permitted = locks.PermittedDeny(o.deny, g.fh.rule.ReadOnly); !permitted || (writes && (g.fh.rule.ReadOnly || c.tx.Immutable(g.n))) {
		return locks.StateID{}, nfsstatus.ErrROFS
	}
	if st := cmp.Or(g.mayOpen(writes), g.checkGrace(writes)); st != nfsstatus.OK {
		return locks.StateID{}, st
	}
	args := g.stateArgs(g.n.Ino)
	breaksDelegation := (writes || o.deny&locks.DenyRead != 0) && c.p.table.Delegations.AnyDelegated(g.n.Ino)
	if c.tx.ReadOnly() {
		if g.truncate || breaksDelegation || g.insists() {
			return locks.StateID{}, c.needsLog()
		}
		return c.bypass.open(g.n, args)
	}
	if o.deny != 0 && !c.p.table.Opens.Settled(c.tx, g.n.Ino) {
		return locks.StateID{}, nfsstatus.ErrDelay
	}
	if g.truncate || breaksDelegation || c.p.table.AnyCourtesy() {
		check := *args
		if g.truncate {
			check.Access |= locks.AccessWrite // truncation is a write, regardless of the access mode
		}
		if st := c.checkOpen(&check); st != nfsstatus.OK {
			return locks.StateID{}, st
		}
	}
	if breaksDelegation {
		if st := c.tx.BreakDelegations(g.n); st != nfsstatus.OK {
			return locks.StateID{}, st
		}
	}
	if g.truncate {
		var zero uint64
		if _, st := c.tx.Tree.SetAttr(c.cred(g.fh.rule), g.n, namespace.SetAttr{Size: &zero}, true); st != nfsstatus.OK {
			return locks.StateID{}, st
		}
	}
	sid, st := c.p.table.Opens.Open(&c.kv, args)
	if st == nfsstatus.OK {
		c.noteLogged(g.n.Ino)
	}
	if st == nfsstatus.OK && args.Reclaim && o.deny != 0 && sid.Seqid == 1 {
		c.tx.Grace.Reclaimed(g.n, predecessor.Claim{Kind: predecessor.Share, Number: g.n.Number(), Client: c.addr()})
	}
	return sid, st
}

// checkGrace checks an OPEN against the grace period. A reclaimed delegation is not granted again,
// which makes the client reclaim the opens and locks that it had taken locally.
func (g *opener) checkGrace(writes bool) nfsstatus.Status {
	switch c := g.c; {
	case g.args.claim == claimPrevious:
		return c.checkReclaim(g.n)
	case g.args.deny != 0 && c.tx.Grace.Covers(g.n), c.tx.Grace.DefersAccess(g.n, c.addr(), writes):
		return nfsstatus.ErrGrace
	}
	return nfsstatus.OK
}

// mayOpen checks the permission bits, even for the owner: an application that opens its own
// read-only file for writing must get EACCES. Execute permission allows opening for reading,
// because a client cannot execute a file without reading it. Clients use ACCESS to tell the two
// permissions apart.
func (g *opener) mayOpen(writes bool) nfsstatus.Status {
	c := g.c
	cred := c.cred(g.fh.rule)
	switch g.args.claim {
	case claimPrevious, claimDelegateCur, claimDelegCurFH: // checked at the original open; the mode may have changed since
		return c.tx.Tree.MayOpen(cred, g.n, g.args.access&locks.AccessRead != 0, writes)
	default:
		if g.created {
			return nfsstatus.OK
		}
	}
	if g.args.access&locks.AccessRead != 0 && c.tx.Tree.Access(cred, g.n, accessRead|accessExecute) == 0 {
		return nfsstatus.ErrAccess
	}
	if writes && c.tx.Tree.Access(cred, g.n, accessModify) == 0 {
		return nfsstatus.ErrAccess
	}
	if writes && g.args.access&locks.AccessRead != 0 && !c.tx.Tree.MayReadAndWrite(cred, g.n) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// encodeNoDelegation appends an open_delegation4 that grants no delegation. It includes the reason
// if the client expressed any preference about delegations (RFC 8881 section 18.16.3).
func (g *opener) encodeNoDelegation(access uint32) {
	c := g.c
	switch access & wantMask {
	case 0:
		c.e.Uint32(delegateNone)
	case wantNoDeleg:
		c.e.Uint32(delegateNoneExt)
		c.e.Uint32(whyNotWanted)
	case wantCancel:
		c.e.Uint32(delegateNoneExt)
		c.e.Uint32(whyCancelled)
	default:
		c.e.Uint32(delegateNoneExt)
		c.e.Uint32(whyResource)
		c.e.Bool(false) // ond_server_will_signal_avail
	}
}

// opOpenDowngrade is OPEN_DOWNGRADE (RFC 8881 section 18.18).
func opOpenDowngrade(c *compound) nfsstatus.Status {
	n, sid, st := c.regularAndStateid()
	if st != nfsstatus.OK {
		return st
	}
	o := &c.a.open
	if o.access&^uint32(shareKnownBits) != 0 || o.deny&^locks.DenyBoth != 0 {
		return nfsstatus.ErrInval
	}
	o.deny, _ = locks.PermittedDeny(o.deny, c.cur.rule.ReadOnly)
	sid, st = c.p.table.Opens.Downgrade(&c.kv, c.client, n.Ino, sid, o.access&locks.AccessBoth, o.deny)
	if st != nfsstatus.OK {
		return st
	}
	c.returnStateid(sid)
	return nfsstatus.OK
}

// opClose is CLOSE (RFC 8881 section 18.2).
func opClose(c *compound) nfsstatus.Status {
	n, sid, st := c.regularAndStateid()
	if st != nfsstatus.OK {
		return st
	}
	if c.tx.ReadOnly() {
		st = c.bypass.close(n, sid)
	} else {
		st = c.closeLogged(n.Ino, sid)
	}
	if st != nfsstatus.OK {
		return st
	}
	c.curState = locks.StateID{}
	c.curStateSet = false
	c.encodeStateid(locks.InvalidStateID)
	return nfsstatus.OK
}

func (c *compound) closeLogged(ino schema.Ino, sid locks.StateID) nfsstatus.Status {
	res, st := c.p.table.Opens.Close(&c.kv, c.client, ino, sid)
	if st != nfsstatus.OK {
		return st
	}
	if res.LastClose {
		c.closedFiles = append(c.closedFiles, ino)
	}
	c.notify = append(c.notify, res.Notify...)
	c.noteClosed(sid)
	return nfsstatus.OK
}
