package nfs4

import (
	"holdfast/internal/base/clusterversion"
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

	// These are from RFC 9754. The server does not offer wantTimestamps and ignores it, but a
	// client that mounted the volume's predecessor may send it.
	wantTimestamps = 0x100000
	wantOpenXorBit = 21
	wantOpenXor    = 1 << wantOpenXorBit
)

// openResultFlags tells the client that locks are POSIX locks, that an open file survives
// unlinking, and that CB_NOTIFY_LOCK may follow a denied lock.
const openResultFlags = 0x04 | 0x08 | 0x20

// resultNoOpenStateid tells the client that it has a delegation in place of an open.
const resultNoOpenStateid = 0x10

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

	inode   *schema.Inode
	dir     *schema.Inode // before the OPEN; nil for claims by filehandle
	name    []byte        // in dir
	fh      filehandle
	attrset bitmap
	// created is true if this OPEN created the file, or is a retry of the exclusive OPEN that
	// created it. The caller may then use the file regardless of its mode.
	created  bool
	truncate bool
	// reopened is true if the table had an open of the file by this owner before. It is set only
	// in apply, and only if the client prefers a delegation to an open.
	reopened bool
}

// opOpen is OPEN (RFC 8881 section 18.16).
func opOpen(c *compound) nfsstatus.Status {
	open := &c.args.open
	c.bypass.reachedOpen = true // From here on, bypass.end does not send a failure through the log.
	if !open.valid(c.tx.Version()) {
		return nfsstatus.ErrInval
	}
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}

	opening := opener{c: c, args: open}
	var status nfsstatus.Status
	switch open.claim {
	case claimNull:
		status = opening.openByName()
	case claimFH, claimPrevious:
		status = opening.openByHandle()
	case claimDelegateCur, claimDelegCurFH:
		status = opening.openDelegated()
	default:
		// Section 18.16.3 requires this status of a server that does not support
		// CLAIM_DELEGATE_PREV and CLAIM_DELEG_PREV_FH.
		return nfsstatus.ErrNotSupp
	}
	if status != nfsstatus.OK {
		return status
	}

	stateid, status := opening.openFile()
	if status != nfsstatus.OK {
		return status
	}
	c.tx.NoteOpen(opening.fh.handle, opening.writes())
	c.setCurrent(opening.fh)

	delegation, delegated := opening.delegate()
	dropped := false
	if delegated && open.access&wantOpenXor != 0 {
		dropped = opening.dropOpen(stateid)
	}

	flags := uint32(openResultFlags)
	if dropped {
		flags |= resultNoOpenStateid
		c.encodeStateid(locks.StateID{})
		c.curState = delegation
		c.curStateSet = true
	} else {
		c.returnStateid(stateid)
	}

	openedByName := opening.dir != nil
	if openedByName {
		c.changeInfo(opening.dir)
	} else {
		// No directory is involved, so the change_info4 is empty.
		c.reply.Bool(true)
		c.reply.Uint64(0)
		c.reply.Uint64(0)
	}
	c.reply.Uint32(flags)
	opening.attrset.encode(c.reply)
	if delegated {
		opening.encodeDelegation(delegation)
	} else {
		opening.encodeNoDelegation(open.access)
	}
	return nfsstatus.OK
}

// valid reports whether an OPEN may have these share access and deny modes.
func (o *openArgs) valid(version uint32) bool {
	return o.access&locks.AccessBoth != 0 && o.defined(version)
}

// defined reports whether a cluster version knows all bits of the share access and deny modes.
func (o *openArgs) defined(version uint32) bool {
	known := shareKnownBits
	if version >= clusterversion.OpenXorDelegation {
		known |= wantTimestamps | wantOpenXor
	}
	return o.access&^known == 0 && o.deny&^locks.DenyBoth == 0
}

// writes reports whether the OPEN needs write permission.
func (g *opener) writes() bool { return g.args.access&locks.AccessWrite != 0 || g.truncate }

// stateArgs returns the arguments that the tables need for an OPEN of ino.
func (g *opener) stateArgs(ino schema.Ino) *locks.OpenArgs {
	open := g.args
	return &locks.OpenArgs{
		Client:  g.c.client,
		Owner:   open.owner,
		Ino:     ino,
		Access:  open.access & locks.AccessBoth,
		Deny:    open.deny,
		Reclaim: open.claim == claimPrevious,

		// The CLOSE of a new file may bypass the log, which needs a session's slot for its reply.
		Provisional: g.created && g.c.inSession,
	}
}

// openByName finds or creates the file of a CLAIM_NULL.
func (g *opener) openByName() nfsstatus.Status {
	c := g.c
	open := g.args
	if status := checkName(open.name); status != nfsstatus.OK {
		return status
	}
	if c.cur.pseudo() {
		return g.openPseudo()
	}

	inode, status := c.entry(open.name)
	mustCreate := status == nfsstatus.ErrNoEnt && open.create
	if status != nfsstatus.OK && !mustCreate {
		return status
	}

	dir, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return status
	}
	g.dir = dir
	g.name = open.name

	if open.create {
		if status := g.decodeCreateAttrs(); status != nfsstatus.OK {
			return status
		}
	}
	if mustCreate {
		return g.createFile()
	}

	g.inode = inode
	g.fh = c.atInode(inode, c.cur.rule)
	if open.create {
		return g.openExisting()
	}
	return nfsstatus.OK
}

// openPseudo is like openByName, for a pseudo node, which contains only directories.
func (g *opener) openPseudo() nfsstatus.Status {
	_, status := g.c.lookup(g.args.name)
	switch {
	case status == nfsstatus.OK:
		return nfsstatus.ErrIsDir
	case status == nfsstatus.ErrNoEnt && g.args.create:
		return nfsstatus.ErrROFS
	}
	return status
}

// decodeCreateAttrs reads the attributes of createhow4 into c.newAttrs. EXCLUSIVE4 has none.
func (g *opener) decodeCreateAttrs() nfsstatus.Status {
	c := g.c
	open := g.args
	allowed := attrsCreatable
	if open.createMode == createExclusive41 {
		allowed = exclcreat(c.minor)
	}
	return c.newAttrs.decode(&c.notes.Owners, open.attrs, c.minor, allowed, schema.TypeFile)
}

// openExisting applies the create mode to an existing file. GUARDED4 always fails with
// NFS4ERR_EXIST, and so does an exclusive create that is not a retry.
func (g *opener) openExisting() nfsstatus.Status {
	open := g.args
	switch open.createMode {
	case createUnchecked: // all attributes are ignored except a size of zero
		g.truncate = g.c.newAttrs.mask.has(attrSize) && g.c.newAttrs.size == 0 && g.inode.Type == schema.TypeFile
		if g.truncate {
			g.attrset = bitmapOf(attrSize)
		}
		return nfsstatus.OK
	case createExclusive, createExclusive41:
		// The same verifier shows that this is a retry of the OPEN that created the file.
		if g.inode.Type == schema.TypeFile && g.inode.HasVerifier && g.inode.Verifier == [8]byte(open.verifier) {
			g.created = true
			g.attrset = g.c.newAttrs.mask
			return nfsstatus.OK
		}
	}
	return nfsstatus.ErrExist
}

// createFile creates the file. It checks the open first, so that a failed OPEN leaves no file
// behind.
func (g *opener) createFile() nfsstatus.Status {
	c := g.c
	open := g.args
	if c.cur.rule.ReadOnly {
		return nfsstatus.ErrROFS
	}
	if c.tx.ReadOnly() {
		return c.deferToLog()
	}

	// The file has no inode number yet, and no open conflicts with one of inode 0.
	if status := c.checkOpen(g.stateArgs(0 /* ino */)); status != nfsstatus.OK {
		return status
	}

	attr := namespace.CreateAttr{SetAttr: c.newAttrs.toSetAttr(0 /* mode */)}
	if open.createMode == createExclusive || open.createMode == createExclusive41 {
		verifier := [8]byte(open.verifier)
		attr.Verifier = &verifier
	}
	inode, status := c.tx.Tree.Create(c.cred(c.cur.rule), g.dir, string(open.name), schema.TypeFile, attr)
	if status != nfsstatus.OK {
		return status
	}

	g.inode = inode
	g.fh = c.atInode(inode, c.cur.rule)
	g.created = true
	g.attrset = c.newAttrs.mask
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

	inode, status := c.inodeOf(&c.cur)
	g.inode = inode
	g.fh = c.cur
	if status != nfsstatus.OK {
		return status
	}

	// A removed file is kept for the clients that may have it open. One that has only cached its
	// name must look that up again, or its writes would vanish with the file.
	if g.args.claim == claimFH && inode.Nlink == 0 {
		if !c.program.table.Opens.HasOwner(c.client, inode.Ino, locks.TagOf(g.args.owner)) {
			return nfsstatus.ErrStale
		}
	}
	return nfsstatus.OK
}

// openDelegated handles CLAIM_DELEGATE_CUR and CLAIM_DELEG_CUR_FH, with which a client reports a
// local open after its delegation was recalled. It finds the file and checks the delegation.
func (g *opener) openDelegated() (status nfsstatus.Status) {
	switch {
	case g.args.create:
		return nfsstatus.ErrInval
	case g.args.claim == claimDelegateCur:
		status = g.openByName()
	default:
		status = g.openByHandle()
	}
	if status != nfsstatus.OK {
		return status
	}
	return g.c.program.table.Delegations.CheckDelegation(g.c.client, g.inode.Ino, g.args.delegation)
}

// openFile checks that the file may be opened as requested, truncates it if requested, and records
// the open.
func (g *opener) openFile() (locks.StateID, nfsstatus.Status) {
	if status := g.checkFile(); status != nfsstatus.OK {
		return locks.StateID{}, status
	}

	c := g.c
	args := g.stateArgs(g.inode.Ino)
	disturbsReaders := g.writes() || g.args.deny&locks.DenyRead != 0
	breaksDelegation := disturbsReaders && c.program.table.Delegations.AnyDelegated(g.inode.Ino)
	if !c.tx.ReadOnly() {
		return g.openLogged(args, breaksDelegation)
	}

	// Truncating, recalling a delegation and granting one that was not offered all change
	// replicated state.
	if g.truncate || breaksDelegation || g.insistsOnDelegation() {
		return locks.StateID{}, c.deferToLog()
	}
	return c.bypass.open(g.inode, args)
}

// checkFile checks the OPEN against the file's type, its export, its permissions and the grace
// period. It reduces the deny mode to what the export permits.
func (g *opener) checkFile() nfsstatus.Status {
	if g.inode.Type == schema.TypeDir {
		return nfsstatus.ErrIsDir
	}
	if g.inode.Type != schema.TypeFile {
		// NFS4ERR_WRONG_TYPE would be more accurate for devices, but Linux turns it into EIO. With
		// NFS4ERR_SYMLINK, Linux opens the special file locally.
		return nfsstatus.ErrSymlink
	}

	deny, permitted := locks.PermittedDeny(g.args.deny, g.fh.rule.ReadOnly)
	g.args.deny = deny
	if !permitted {
		return nfsstatus.ErrROFS
	}
	writes := g.writes()
	if writes {
		if g.fh.rule.ReadOnly || g.c.tx.Immutable(g.inode) {
			return nfsstatus.ErrROFS
		}
	}

	if status := g.mayOpen(writes); status != nfsstatus.OK {
		return status
	}
	return g.checkGrace(writes)
}

// openLogged is the part of openFile that runs in apply. It records the open in the table.
// breaksDelegation is true if the file has a delegation that the OPEN may conflict with.
func (g *opener) openLogged(args *locks.OpenArgs, breaksDelegation bool) (locks.StateID, nfsstatus.Status) {
	c := g.c

	// A share reservation may conflict with an open that only the leader knows.
	denies := g.args.deny != 0
	if denies && !c.program.table.Opens.Settled(c.tx, g.inode.Ino) {
		return locks.StateID{}, nfsstatus.ErrDelay
	}

	// An OPEN that is going to fail must not truncate the file or recall its delegations. The check
	// also revokes the conflicting state of courtesy clients.
	destructive := g.truncate || breaksDelegation
	if destructive || c.program.table.AnyCourtesy() {
		check := *args
		if g.truncate {
			check.Access |= locks.AccessWrite // Truncation is a write, regardless of the access mode.
		}
		if status := c.checkOpen(&check); status != nfsstatus.OK {
			return locks.StateID{}, status
		}
	}

	if breaksDelegation {
		if status := c.tx.BreakDelegations(g.inode); status != nfsstatus.OK {
			return locks.StateID{}, status
		}
	}
	if g.truncate {
		var zero uint64
		_, status := c.tx.Tree.SetAttr(c.cred(g.fh.rule), g.inode, namespace.SetAttr{Size: &zero}, true /* canWrite */)
		if status != nfsstatus.OK {
			return locks.StateID{}, status
		}
	}

	if g.args.access&wantOpenXor != 0 {
		g.reopened = c.program.table.Opens.HasOwner(c.client, g.inode.Ino, locks.TagOf(args.Owner))
	}
	stateid, status := c.program.table.Opens.Open(&c.kv, args)
	if status != nfsstatus.OK {
		return stateid, status
	}

	c.dropReplacedOpen(g.inode.Ino)

	// The grace period keeps track of the predecessor's share reservations. A repeated reclaim
	// upgrades the open, and is not reported again.
	isNew := stateid.Seqid == 1
	if args.Reclaim && denies && isNew {
		claim := predecessor.Claim{Kind: predecessor.Share, Number: g.inode.Number(), Client: c.addr()}
		c.tx.Grace.NoteReclaimed(g.inode, claim)
	}
	return stateid, nfsstatus.OK
}

// checkGrace checks an OPEN against the grace period. A reclaimed delegation is not granted again,
// which makes the client reclaim the opens and locks that it had taken locally.
func (g *opener) checkGrace(writes bool) nfsstatus.Status {
	c := g.c
	switch {
	case g.args.claim == claimPrevious:
		return c.checkReclaim(g.inode)
	case g.args.deny != 0 && c.tx.Grace.Covers(g.inode):
		return nfsstatus.ErrGrace
	case c.tx.Grace.DefersAccess(g.inode, c.addr(), writes):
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
	reads := g.args.access&locks.AccessRead != 0

	switch g.args.claim {
	case claimPrevious, claimDelegateCur, claimDelegCurFH:
		// The strict check was made at the original open, and the mode may have changed since.
		return c.tx.Tree.MayOpen(cred, g.inode, reads, writes)
	}

	// As in POSIX, the mode of a new file does not restrict the open that creates it.
	if g.created {
		return nfsstatus.OK
	}

	if reads && c.tx.Tree.Access(cred, g.inode, accessRead|accessExecute) == 0 {
		return nfsstatus.ErrAccess
	}
	if writes && c.tx.Tree.Access(cred, g.inode, accessModify) == 0 {
		return nfsstatus.ErrAccess
	}
	// An ACL may grant the two permissions separately, but not together.
	if writes && reads && !c.tx.Tree.MayReadAndWrite(cred, g.inode) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// encodeNoDelegation appends an open_delegation4 that grants no delegation. It includes the reason
// if the client expressed any preference about delegations (RFC 8881 section 18.16.3).
func (g *opener) encodeNoDelegation(access uint32) {
	c := g.c
	switch access & wantMask {
	case 0: // no preference
		c.reply.Uint32(delegateNone)
	case wantNoDeleg:
		c.reply.Uint32(delegateNoneExt)
		c.reply.Uint32(whyNotWanted)
	case wantCancel:
		c.reply.Uint32(delegateNoneExt)
		c.reply.Uint32(whyCancelled)
	default:
		c.reply.Uint32(delegateNoneExt)
		c.reply.Uint32(whyResource)
		c.reply.Bool(false) // ond_server_will_signal_avail
	}
}

// opOpenDowngrade is OPEN_DOWNGRADE (RFC 8881 section 18.18).
func opOpenDowngrade(c *compound) nfsstatus.Status {
	inode, stateid, status := c.regularAndStateid()
	if status != nfsstatus.OK {
		return status
	}

	open := &c.args.open
	if !open.defined(c.tx.Version()) {
		return nfsstatus.ErrInval
	}

	// The deny mode is reduced as it was for the OPEN. Downgrade rejects one that OPEN would have
	// refused, because the open does not have it.
	open.deny, _ = locks.PermittedDeny(open.deny, c.cur.rule.ReadOnly)
	access := open.access & locks.AccessBoth
	stateid, status = c.program.table.Opens.Downgrade(&c.kv, c.client, inode.Ino, stateid, access, open.deny)
	if status != nfsstatus.OK {
		return status
	}
	c.returnStateid(stateid)
	return nfsstatus.OK
}

// opClose is CLOSE (RFC 8881 section 18.2).
func opClose(c *compound) nfsstatus.Status {
	inode, stateid, status := c.regularAndStateid()
	if status != nfsstatus.OK {
		return status
	}

	if c.tx.ReadOnly() {
		status = c.bypass.close(inode, stateid)
	} else {
		status = c.closeLogged(inode.Ino, stateid)
	}
	if status != nfsstatus.OK {
		return status
	}

	// The stateid that CLOSE returns is of no use, so RFC 8881 section 18.2.4 recommends the
	// invalid one.
	c.curState = locks.StateID{}
	c.curStateSet = false
	c.encodeStateid(locks.InvalidStateID)
	return nfsstatus.OK
}

// closeLogged closes an open that is in the table.
func (c *compound) closeLogged(ino schema.Ino, stateid locks.StateID) nfsstatus.Status {
	res, status := c.program.table.Opens.Close(&c.kv, c.client, ino, stateid)
	if status != nfsstatus.OK {
		return status
	}

	if res.LastClose {
		c.closedFiles = append(c.closedFiles, ino)
	}
	c.waitersToNotify = append(c.waitersToNotify, res.Notify...)
	c.noteClosed(stateid)
	return nfsstatus.OK
}
