package nfs4

import (
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// fenceKey selects the opens of a file: those of one owner, or all if client is 0.
type fenceKey struct {
	ino    schema.Ino
	client locks.ClientID
	owner  locks.Tag
}

// covers reports whether k selects an open of its file.
func (k fenceKey) covers(open *unloggedOpen) bool {
	if k.client == 0 {
		return true
	}
	return k.client == open.Client && k.owner == open.ID.Tag()
}

// fence keeps the OPENs and CLOSEs that its fenceKey selects from bypassing the log, for the sake
// of requests that need the lock table to have all those opens. It is unrelated to the fencing of
// nodes.
type fence struct {
	holders int // requests that have been proposed
	// until keeps the fence up for a request that waits, so that a popular file cannot starve it.
	// It is a time because the request may never come back.
	until int64
}

const (
	// fenceWaitNS is how long a fence waits for its request.
	fenceWaitNS = int64(time.Second)
	// logAllNS is how long all opens are logged after a client has asked for a share reservation. A
	// leader can grant those at once only if the previous leader left no unlogged opens.
	logAllNS = int64(time.Hour)
)

// fenced reports whether an owner's opens of a file must go through the log.
func (u *unloggedOpens) fenced(client locks.ClientID, ino schema.Ino, owner locks.Tag) bool {
	_, file := u.fences[fenceKey{ino: ino}]
	_, own := u.fences[fenceKey{ino: ino, client: client, owner: owner}]
	return file || own
}

// holdFences sends the opens that keys select through the log until releaseFences is called. It
// clears the deadline of holdFencesUntil, because the request no longer waits.
func (u *unloggedOpens) holdFences(keys []fenceKey) {
	for _, key := range keys {
		u.fences[key] = fence{holders: u.fences[key].holders + 1}
	}
}

// holdFencesUntil sends the opens that keys select through the log until the given monotonic time,
// for a request that has to wait and may never come back.
func (u *unloggedOpens) holdFencesUntil(keys []fenceKey, until int64) {
	for _, key := range keys {
		u.fences[key] = fence{holders: u.fences[key].holders, until: until}
	}
}

// releaseFences undoes holdFences. A fence stays up while another request holds it or waits behind
// it.
func (u *unloggedOpens) releaseFences(keys []fenceKey) {
	for _, key := range keys {
		f := u.fences[key]
		f.holders--
		unused := f == fence{}
		if unused {
			delete(u.fences, key)
		} else {
			u.fences[key] = f
		}
	}
}

// stateUse is an operation's stateid that has the form of an unlogged open.
type stateUse struct {
	stateid locks.StateID
	// onlyChecks is set if the operation only checks that the open permits it.
	onlyChecks bool
}

// Prepare makes sure that an admitted request, of any program, gets the right result although the
// table lacks the leader's unlogged opens. It sets sum.Notes. program is the request's program if
// the request is about to be proposed, and otherwise nil.
//
// If the request needs opens in the table that are not there yet, or must wait for the expiry of an
// NFSv4.0 lease to be applied, Prepare returns retry. The caller must then call Settle, and Prepare
// again when retry is closed. Otherwise the caller must call release, if that is not nil, when the
// request has been applied or dropped.
func (f *Leader) Prepare(
	req *volume.Request, sum *Summary, program volume.Previewer, nowNS int64,
) (release func(), retry <-chan struct{}) {
	// An earlier call for the same request may have set these.
	sum.Notes.Unlogged = false
	sum.Notes.Settled = nil

	willBeProposed := program != nil
	if willBeProposed {
		if sum.namesV40Client() {
			if retry := f.prepare40(sum.v40, nowNS); retry != nil {
				return nil, retry
			}
		}
		if sum.copyBytes > 0 {
			f.vol.Peek(func(tx *volume.Tx) { sum.Notes.source = f.program.readCopySource(tx, req, sum.copyBytes) })
		}
	}
	namesOpens := len(sum.stateUses) > 0 || sum.destroyedClient != 0
	if !willBeProposed && !namesOpens {
		return nil, nil
	}

	// The CLOSEs are listed last, once the fences keep further ones from bypassing the log.
	var keys []fenceKey
	unlogged := f.opens
	if _, isNFS4 := program.(*Program); isNFS4 {
		defer func() {
			if retry == nil {
				unlogged.carryCloses(sum, keys)
			}
		}()
	}

	// One Peek does everything, because each may have to wait for a batch of entries to be applied.
	ready := true
	f.vol.Peek(func(tx *volume.Tx) {
		uses, adoptions := f.inspectUses(tx, req, sum)
		denies := false
		if willBeProposed {
			keys, denies = predictFences(tx, req, sum, program)
		}
		if len(keys) == 0 && !namesOpens {
			return
		}

		if !tx.Hold() {
			return // Peek calls this function again.
		}
		unlogged.mu.Lock()
		defer unlogged.mu.Unlock()

		// needs makes the request wait until an open has been logged.
		needs := func(open *unloggedOpen) {
			open.urgent = true
			ready = false
		}
		sum.Notes.Unlogged = len(uses) > 0
		for i := range uses {
			if bad := f.prepareUse(sum.client(), &uses[i], adoptions, needs); bad {
				sum.Notes.Unlogged = false
			}
		}
		unlogged.eachOfClient(sum.destroyedClient, needs)
		unlogged.eachCovered(keys, needs)

		if denies {
			unlogged.requireLoggingUntil(nowNS + logAllNS)
			// The unlogged CLOSEs need a command, because the entries of other programs carry none.
			ready = ready && len(unlogged.closes) == 0
		}
		if !ready {
			unlogged.holdFencesUntil(keys, nowNS+fenceWaitNS)
			retry = unlogged.changed.Next()
			return
		}

		unlogged.holdFences(keys)
		unlogged.listSettled(&sum.Notes, keys, denies)
	})
	if !ready || len(keys) == 0 {
		return nil, retry
	}

	return unlogged.releaser(keys), nil
}

// releaser returns a function that locks u and calls releaseFences.
func (u *unloggedOpens) releaser(keys []fenceKey) func() {
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.releaseFences(keys)
	}
}

// predictFences returns the keys of the opens that a request will look for in the table, and
// whether it asks for a share reservation.
func predictFences(
	tx *volume.Tx, req *volume.Request, sum *Summary, program volume.Previewer,
) (keys []fenceKey, denies bool) {
	v4, isNFS4 := program.(*Program)
	if !isNFS4 {
		// This variable escapes to the heap, which the one below does not.
		var predicted fencePrediction
		program.Preview(tx, req, predicted.addFile)
		return predicted.keys, predicted.denies
	}

	var predicted fencePrediction
	v4.preview(tx, req, predicted.addFile, func(ino schema.Ino, owner []byte) {
		// An NFSv4.0 client has no session, and no unlogged opens.
		if client := sum.client(); client != 0 {
			predicted.keys = append(predicted.keys, fenceKey{ino: ino, client: client, owner: locks.TagOf(owner)})
		}
	})
	return predicted.keys, predicted.denies
}

// fencePrediction collects the results of predictFences.
type fencePrediction struct {
	keys   []fenceKey
	denies bool
}

func (p *fencePrediction) addFile(inode *schema.Inode, denies bool) {
	p.keys = append(p.keys, fenceKey{ino: inode.Ino})
	p.denies = p.denies || denies
}

// eachOfClient calls fn for each unlogged open of a client.
func (u *unloggedOpens) eachOfClient(client locks.ClientID, fn func(*unloggedOpen)) {
	if u.countByClient[client] == 0 {
		return
	}
	for _, open := range u.byID {
		if open.Client == client {
			fn(open)
		}
	}
}

// eachCovered calls fn for each unlogged open that one of keys selects.
func (u *unloggedOpens) eachCovered(keys []fenceKey, fn func(*unloggedOpen)) {
	for _, key := range keys {
		for _, open := range u.byFile[key.ino] {
			if key.covers(open) {
				fn(open)
			}
		}
	}
}

// listSettled adds to notes the fenced files of which the table has all opens. denies is true if
// the request asks for a share reservation.
func (u *unloggedOpens) listSettled(notes *Notes, keys []fenceKey, denies bool) {
	for _, key := range keys {
		wholeFile := key.client == 0
		if !wholeFile || !u.knowsAllOpens(key.ino) {
			continue
		}

		// A suspect (see suspects.go) is normally left out, so that apply does not free it. But a
		// share reservation or a delegation can be granted only on a settled file.
		mustSettle := denies || notes.Delegate
		if mustSettle || !u.suspects[key.ino] {
			notes.Settled = append(notes.Settled, key.ino)
		}
	}
}

// adoption is what a request proves about an open that an earlier leader may have granted.
type adoption struct {
	ino    schema.Ino
	access uint32 // the part of the open's access that the caller is permitted
}

// inspectUses returns the stateids of a request that prepareUse has to check. For those of earlier
// leaders, it also returns the file and the access that the caller is permitted, with which the
// open can be adopted.
func (f *Leader) inspectUses(tx *volume.Tx, req *volume.Request, sum *Summary) ([]stateUse, map[locks.OpenID]adoption) {
	table := f.program.table.Opens
	client := sum.client()
	foreign := func(use stateUse) bool {
		id, _ := use.stateid.OpenID(client)
		return !table.Knows(id) && !id.InGenerations(f.opens.firstGeneration, f.opens.generations(table))
	}
	if !slices.ContainsFunc(sum.stateUses, foreign) {
		return sum.stateUses, nil
	}
	if f.program.recorded(&sum.first.seq) {
		// The request is a retry, perhaps of the CLOSE, and must not revive the open.
		return nil, nil
	}

	adoptions := make(map[locks.OpenID]adoption)
	inspect := func(c *compound, fh *filehandle, stateid locks.StateID) {
		inode := c.peekFile(fh)
		if inode == nil {
			return
		}
		id, ok := stateid.OpenIDOf(client, inode.Ino)
		if !ok {
			return
		}

		for _, access := range []uint32{locks.AccessRead, locks.AccessWrite} {
			if id.Access()&access != 0 && c.mayHaveOpen(fh, inode, access) {
				adoptions[id] = adoption{ino: inode.Ino, access: adoptions[id].access | access}
			}
		}
	}

	f.program.peek(tx, req, func(c *compound, op uint32) {
		if opTable[op].flags&(opChecksState|opUsesState) != 0 {
			inspect(c, &c.cur, c.args.stateid)
		}
		if op == opnumCopy || op == opnumClone {
			inspect(c, &c.saved, c.args.source.stateid)
		}
	})
	return sum.stateUses, adoptions
}

// prepareUse adopts the open of a stateid if an earlier leader granted it, and calls needs if the
// operation requires it to be in the table. adoptions is the result of inspectUses. prepareUse
// reports whether the stateid is bad: its open is unknown and cannot be an earlier leader's. The
// caller holds the volume's lock and that of the opens.
func (f *Leader) prepareUse(
	client locks.ClientID, use *stateUse, adoptions map[locks.OpenID]adoption, needs func(*unloggedOpen),
) (bad bool) {
	unlogged := f.opens
	table := f.program.table.Opens
	id, _ := use.stateid.OpenID(client)
	if table.Knows(id) {
		return false
	}

	needsOpen := !use.onlyChecks
	key := clientOpen{client: client, id: id}
	open := unlogged.byID[key]
	if open == nil {
		if !unlogged.adoptable(table, key) {
			return true
		}
		open = unlogged.adopt(table, key, use.stateid.Seqid, adoptions[id])
		if open == nil {
			// The adoption was refused, but the stateid still allows what the anonymous one does.
			// If the operation needs the open, TEST_STATEID must fail too, so that the client
			// reopens the file.
			if needsOpen {
				unlogged.noteClosed(table, key)
			}
			return false
		}
	}

	// Apply can check only the access mode without the table, so a wrong seqid needs the open there
	// to be rejected. When the client may have no more unlogged opens, waiting for the log keeps
	// adopted opens from piling up.
	wrongSeqid := open.CheckSeqid(use.stateid.Seqid) != nfsstatus.OK
	overLimit := open.Adopted && unlogged.full(client)
	if needsOpen || wrongSeqid || overLimit {
		needs(open)
	}
	return false
}

// adopt adds to u an unlogged open that an earlier leader granted. seqid is from the stateid that
// the client has presented, and proof has the file and the access that the request's user is
// permitted. adopt returns nil if the open conflicts with what has been granted since, or its owner
// has a newer stateid for the file.
func (u *unloggedOpens) adopt(table *locks.Opens, key clientOpen, seqid uint32, proof adoption) *unloggedOpen {
	client := key.client
	owner := key.id.Tag()

	// The request has not shown that its caller could have opened the file.
	if proof.access == 0 {
		return nil
	}
	// An entry on its way through the log may list the file as settled.
	if _, fenced := u.fences[fenceKey{ino: proof.ino}]; fenced && u.knowsAllOpens(proof.ino) {
		return nil
	}
	if !table.AdmitsUnlogged(client, proof.ino, proof.access, 0 /* ownerBytes */, u.countByClient[client]) {
		return nil
	}
	if table.HasOwner(client, proof.ino, owner) || u.ofOwner(client, proof.ino, owner) != nil {
		return nil
	}

	// The open is urgent because its file may have been removed, and only the table can protect it
	// then.
	open := &unloggedOpen{
		UnloggedOpen: locks.UnloggedOpen{ID: key.id, Client: client, Ino: proof.ino, Seqid: seqid, Adopted: true},
		urgent:       true,
	}

	// The client may downgrade to a mode that only the earlier leader saw.
	for access := locks.AccessRead; access <= locks.AccessBoth; access++ {
		if access&^proof.access == 0 {
			open.Modes |= 1 << access
		}
	}
	u.add(open)
	u.wake()
	return open
}

// Preview implements volume.Previewer.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(inode *schema.Inode, denies bool)) {
	p.preview(tx, req, fn, func(schema.Ino, []byte) {})
}

// preview implements Preview. It calls fn for each file of which apply must know all opens: one
// that may be freed, get a share reservation (denies is then true) or be delegated. It calls opens
// for each other OPEN, which depends only on its owner's earlier open of the file.
func (p *Program) preview(
	tx *volume.Tx,
	req *volume.Request,
	fn func(inode *schema.Inode, denies bool),
	opens func(ino schema.Ino, owner []byte),
) {
	p.peek(tx, req, func(c *compound, op uint32) {
		args := &c.args
		cur := c.peekFile(&c.cur)
		if cur == nil {
			return
		}

		// A lookup whose result is unused brings into memory what apply is going to read.
		var removed *schema.Inode
		switch op {
		case opnumOpen:
			denies := args.open.deny != 0
			needsAllOpens := denies || c.notes.Delegate
			if needsAllOpens && c.mightOpen(cur) {
				fn(cur, denies)
			} else {
				opens(cur.Ino, args.open.owner)
			}
		case opnumWrite:
			tx.Files.PreviewWrite(cur, args.offset, len(args.data))
		case opnumCreate, opnumLink:
			c.peekName(&c.cur, args.name)
		case opnumRemove:
			removed = c.peekName(&c.cur, args.name)
		case opnumRename:
			c.peekName(&c.saved, args.name)
			removed = c.peekName(&c.cur, args.newName)
		case opnumClose, opnumDelegReturn:
			// Releasing the last state of a file without a name frees it.
			if cur.Nlink == 0 {
				removed = cur
			}
		}

		if removed != nil {
			fn(removed, false /* denies */)
		}
	})
}

// mightOpen reports whether the OPEN in c.args is valid, and its caller may open the current file.
func (c *compound) mightOpen(inode *schema.Inode) bool {
	open := &c.args.open
	if !open.valid(c.tx.Version()) {
		return false
	}

	access := open.access & locks.AccessBoth
	switch open.claim {
	case claimNull, claimFH, claimDelegateCur, claimDelegCurFH:
		return c.mayHaveOpen(&c.cur, inode, access)
	case claimPrevious:
		return c.tx.Grace.Covers(inode) && c.mayHaveOpen(&c.cur, inode, access)
	}
	return false
}

// mayHaveOpen reports whether the caller could have the file of fh open with the given access.
func (c *compound) mayHaveOpen(fh *filehandle, inode *schema.Inode, access uint32) bool {
	if inode.Type != schema.TypeFile {
		return false
	}

	reads := access&locks.AccessRead != 0
	writes := access&locks.AccessWrite != 0
	if writes && fh.rule.ReadOnly {
		return false
	}
	return c.tx.Tree.MayOpen(c.cred(fh.rule), inode, reads, writes) == nfsstatus.OK
}
