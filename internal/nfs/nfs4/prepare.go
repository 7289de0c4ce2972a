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

func (k fenceKey) covers(o *unloggedOpen) bool {
	return k.client == 0 || (k.client == o.Client && k.owner == o.ID.Tag())
}

// fence sends new opens through the log, for the sake of requests that rely on the table.
type fence struct {
	holders int // requests that have been proposed
	// until keeps the fence up for a request that waits, so that a popular file cannot starve it.
	// It is a time because the request may never come back.
	until int64
}

const (
	// fenceTime is how long a fence waits for its request.
	fenceTime = int64(time.Second)
	// strictTime is how long all opens are logged after a client has asked for a share reservation.
	// A leader can grant those at once only if its predecessor left no unlogged opens.
	strictTime = int64(time.Hour)
)

func (u *unloggedOpens) fenced(client locks.ClientID, ino schema.Ino, owner locks.Tag) bool {
	_, file := u.fences[fenceKey{ino: ino}]
	_, own := u.fences[fenceKey{ino, client, owner}]
	return file || own
}

// hold raises fences until release is called.
func (u *unloggedOpens) hold(keys []fenceKey) {
	for _, k := range keys {
		u.fences[k] = fence{holders: u.fences[k].holders + 1}
	}
}

func (u *unloggedOpens) release(keys []fenceKey) {
	for _, k := range keys {
		f := u.fences[k]
		f.holders--
		if f == (fence{}) {
			delete(u.fences, k)
		} else {
			u.fences[k] = f
		}
	}
}

// stateUse is an operation's stateid that has the form of an unlogged open.
type stateUse struct {
	stateid locks.StateID
	// checks is set if the operation only checks that the open permits it.
	checks bool
}

// Prepare readies an admitted request, of any program, for a state that lacks the leader's unlogged
// opens. It sets sum.Notes. p is the request's program if the
// request is about to be proposed, and otherwise nil.
//
// If the request needs opens in the table that are not there yet, or must wait for the expiry of an
// NFSv4.0 lease to be applied, Prepare returns retry. The caller must then call Settle, and Prepare
// again when retry is closed. Otherwise the caller must call release, if that is not nil, when the
// request has been applied or dropped.
func (f *Leader) Prepare(req *volume.Request, sum *Summary, p volume.Previewer, nowNS int64) (release func(), retry <-chan struct{}) {
	sum.Notes.Unlogged = false
	sum.Notes.Settled = nil
	if sum.v40 != nil && p != nil {
		if retry = f.prepare40(sum.v40, nowNS); retry != nil {
			return nil, retry
		}
	}
	if p != nil && sum.copyBytes > 0 {
		f.v.Peek(func(tx *volume.Tx) { sum.Notes.source = f.p.readCopySource(tx, req, sum.copyBytes) })
	}
	var keys []fenceKey
	denies := false
	if p != nil {
		f.v.Peek(func(tx *volume.Tx) {
			keys, denies = keys[:0], false
			all := func(n *schema.Inode, deny bool) {
				keys = append(keys, fenceKey{ino: n.Ino})
				denies = denies || deny
			}
			if v4, ok := p.(*Program); ok {
				v4.preview(tx, req, all, func(ino schema.Ino, owner []byte) {
					if client := sum.client(); client != 0 { // an NFSv4.0 client has no unlogged opens
						keys = append(keys, fenceKey{ino, client, locks.TagOf(owner)})
					}
				})
			} else {
				p.Preview(tx, req, all)
			}
		})
	}
	if _, ok := p.(*Program); ok {
		defer func() { f.opens.carryCloses(sum, keys) }() // once the fences are up
	}
	if len(keys) == 0 && len(sum.uses) == 0 && sum.destroys == 0 {
		return nil, nil
	}
	u := f.opens
	ready := true
	f.v.Peek(func(tx *volume.Tx) {
		uses, adoptions := f.inspectUses(tx, req, sum)
		if !tx.Hold() {
			return
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		needs := func(o *unloggedOpen) {
			o.urgent = true
			ready = false
		}
		sum.Notes.Unlogged = len(uses) > 0
		for i := range uses {
			sum.Notes.Unlogged = f.prepareUse(sum.client(), &uses[i], adoptions, needs) && sum.Notes.Unlogged
		}
		if u.perClient[sum.destroys] > 0 {
			for _, o := range u.byID {
				if o.Client == sum.destroys {
					needs(o)
				}
			}
		}
		for _, k := range keys {
			for _, o := range u.byFile[k.ino] {
				if k.covers(o) {
					needs(o)
				}
			}
		}
		if denies {
			u.beStrict(nowNS + strictTime)
			ready = ready && len(u.closes) == 0 // the entries of other programs carry none
		}
		if !ready {
			for _, k := range keys {
				u.fences[k] = fence{u.fences[k].holders, nowNS + fenceTime}
			}
			retry = u.changed.Next()
			return
		}
		u.hold(keys)
		for _, k := range keys {
			// Being a suspect only keeps a file from being freed.
			if k.client == 0 && u.knowsAll(k.ino) && (denies || sum.Notes.Delegate || !u.suspects[k.ino]) {
				sum.Notes.Settled = append(sum.Notes.Settled, k.ino)
			}
		}
	})
	if !ready || len(keys) == 0 {
		return nil, retry
	}
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.release(keys)
	}, nil
}

// adoption is what a request proves about an open that an earlier leader may have granted.
type adoption struct {
	ino    schema.Ino
	access uint32 // the part of the open's access that the caller is permitted
}

// inspectUses returns the stateids of a request that prepareUse has to see, and what is needed to
// adopt those of earlier leaders.
func (f *Leader) inspectUses(tx *volume.Tx, req *volume.Request, sum *Summary) ([]stateUse, map[locks.OpenID]adoption) {
	t, client := f.p.table.Opens, sum.client()
	foreign := func(use stateUse) bool {
		id, _ := use.stateid.OpenID(client)
		return !t.Knows(id) && !id.Within(f.opens.firstGeneration, f.opens.generations(t))
	}
	if !slices.ContainsFunc(sum.uses, foreign) {
		return sum.uses, nil
	}
	if f.p.recorded(&sum.first.seq) {
		return nil, nil // a retry, perhaps of the CLOSE
	}
	adoptions := make(map[locks.OpenID]adoption)
	inspect := func(c *compound, fh *filehandle, sid locks.StateID) {
		n := c.peekFile(fh)
		if n == nil {
			return
		}
		id, ok := sid.OpenIDOf(client, n.Ino)
		for _, access := range []uint32{locks.AccessRead, locks.AccessWrite} {
			if ok && id.Access()&access != 0 && c.mayHaveOpen(fh, n, access) {
				adoptions[id] = adoption{n.Ino, adoptions[id].access | access}
			}
		}
	}
	f.p.peek(tx, req, func(c *compound, op uint32) {
		if opTable[op].flags&(opChecksState|opUsesState) != 0 {
			inspect(c, &c.cur, c.a.stateid)
		}
		if op == opnumCopy || op == opnumClone {
			inspect(c, &c.saved, c.a.source.stateid)
		}
	})
	return sum.uses, adoptions
}

// prepareUse adopts the open of a stateid if an earlier leader granted it, and calls needs if the
// operation requires it to be in the table. It reports whether the stateid is valid or for the
// table to judge. The caller holds the volume's lock and that of the opens.
func (f *Leader) prepareUse(client locks.ClientID, use *stateUse, adoptions map[locks.OpenID]adoption, needs func(*unloggedOpen)) bool {
	u, t := f.opens, f.p.table.Opens
	id, _ := use.stateid.OpenID(client)
	if t.Knows(id) {
		return true
	}
	key := clientOpen{client, id}
	o := u.byID[key]
	if o == nil {
		if !u.adoptable(t, key) {
			return false
		}
		if o = u.adopt(t, key, use.stateid.Seqid, adoptions[id]); o == nil {
			// The stateid still allows what the anonymous one does. If that is not enough, it has
			// to fail TEST_STATEID too, or the client would never open the file again.
			if !use.checks {
				u.noteClosed(t, key)
			}
			return true
		}
	}
	if !use.checks || o.CheckSeqid(use.stateid.Seqid) != nfsstatus.OK || (o.Adopted && u.full(client)) {
		needs(o)
	}
	return true
}

// adopt adds an earlier leader's open. It returns nil if the open conflicts with what has been
// granted since, or its owner has a newer stateid for the file.
func (u *unloggedOpens) adopt(t *locks.Opens, key clientOpen, seqid uint32, a adoption) *unloggedOpen {
	client, owner := key.client, key.id.Tag()
	_, settling := u.fences[fenceKey{ino: a.ino}]
	if a.access == 0 || (settling && u.knowsAll(a.ino)) || !t.Admits(client, a.ino, a.access, 0, u.perClient[client]) ||
		t.HasOwner(client, a.ino, owner) || u.ofOwner(client, a.ino, owner) != nil {
		return nil
	}
	// The file may have been removed, so the open is not left to age.
	o := &unloggedOpen{UnloggedOpen: locks.UnloggedOpen{ID: key.id, Client: client, Ino: a.ino, Seqid: seqid, Adopted: true}, urgent: true}
	for access := locks.AccessRead; access <= locks.AccessBoth; access++ {
		if access&^a.access == 0 { // the client may downgrade to a mode that only the earlier leader saw
			o.Modes |= 1 << access
		}
	}
	u.add(o)
	return o
}

// Preview implements volume.Previewer.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(n *schema.Inode, denies bool)) {
	p.preview(tx, req, fn, func(schema.Ino, []byte) {})
}

// preview implements Preview. It also calls opens for each OPEN that depends only on its owner's
// earlier open of the file.
func (p *Program) preview(tx *volume.Tx, req *volume.Request, fn func(n *schema.Inode, denies bool), opens func(ino schema.Ino, owner []byte)) {
	p.peek(tx, req, func(c *compound, op uint32) {
		var removed *schema.Inode
		switch a, cur := &c.a, c.peekFile(&c.cur); {
		case cur == nil:
		case op == opnumOpen && (a.open.deny != 0 || c.notes.Delegate) && c.mightOpen(cur):
			fn(cur, a.open.deny != 0)
		case op == opnumOpen:
			opens(cur.Ino, a.open.owner)
		case op == opnumWrite:
			tx.Files.PreviewWrite(cur, a.offset, len(a.data))
		case op == opnumCreate, op == opnumLink:
			c.peekName(&c.cur, a.name)
		case op == opnumRemove:
			removed = c.peekName(&c.cur, a.name)
		case op == opnumRename:
			c.peekName(&c.saved, a.name)
			removed = c.peekName(&c.cur, a.newName)
		case op == opnumClose && cur.Nlink == 0, op == opnumDelegReturn && cur.Nlink == 0:
			removed = cur
		}
		if removed != nil {
			fn(removed, false)
		}
	})
}

// mightOpen reports whether the OPEN in c.a is valid, and its caller may open the current file n.
func (c *compound) mightOpen(n *schema.Inode) bool {
	o := &c.a.open
	return o.valid() && (o.claim == claimNull || o.claim == claimFH || o.claim == claimDelegateCur || o.claim == claimDelegCurFH ||
		(o.claim == claimPrevious && c.tx.Grace.Covers(n))) &&
		c.mayHaveOpen(&c.cur, n, o.access&locks.AccessBoth)
}

// mayHaveOpen reports whether the caller could have the file n of fh open with the given access.
func (c *compound) mayHaveOpen(fh *filehandle, n *schema.Inode, access uint32) bool {
	writes := access&locks.AccessWrite != 0
	return n.Type == schema.TypeFile && !(writes && fh.rule.ReadOnly) &&
		c.tx.Tree.MayOpen(c.cred(fh.rule), n, access&locks.AccessRead != 0, writes) == nfsstatus.OK
}
