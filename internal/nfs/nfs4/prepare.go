package nfs4

import (
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
)

// fenceKey selects the opens of a file: those of one owner, or all if client is 0.
type fenceKey struct {
	ino    volume.Ino
	client locks.ClientID
	owner  locks.Tag
}

func (k fenceKey) covers(o *unloggedOpen) bool {
	return k.client == 0 || k.client == o.Client && k.owner == o.ID.Tag()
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

func (u *unloggedOpens) fenced(client locks.ClientID, ino volume.Ino, owner locks.Tag) bool {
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
		if f.holders--; f == (fence{}) {
			delete(u.fences, k)
		} else {
			u.fences[k] = f
		}
	}
}

// stateUse is an operation's stateid that has the form of an unlogged open.
type stateUse struct {
	stateid locks.StateID
	handle  []byte // of the last PUTFH
	// checks is set if the operation only checks that the open permits it.
	checks bool
}

// Prepare readies an admitted request, of any program, for a state that lacks the leader's unlogged
// opens. It sets req.Unlogged and req.Settled. p is the request's program if the request is about
// to be proposed, and otherwise nil.
//
// If the request needs opens in the table that are not there yet, Prepare returns retry. The caller
// must then call Settle, and Prepare again when retry is closed. Otherwise the caller must call
// release, if that is not nil, when the request has been applied or dropped.
func (f *Leader) Prepare(req *volume.Request, sum *Summary, p volume.Previewer, nowNS int64) (release func(), retry <-chan struct{}) {
	req.Unlogged, req.Settled = false, nil
	var keys []fenceKey
	denies := false
	if p != nil {
		f.v.Peek(func(tx *volume.Tx) {
			keys, denies = keys[:0], false
			all := func(n *volume.Inode, deny bool) {
				keys, denies = append(keys, fenceKey{ino: n.Ino}), denies || deny
			}
			if v4, ok := p.(*Program); ok {
				v4.preview(tx, req, all, func(ino volume.Ino, owner []byte) {
					keys = append(keys, fenceKey{ino, sum.client(), locks.TagOf(owner)})
				})
			} else {
				p.Preview(tx, req, all)
			}
		})
	}
	if len(keys) == 0 && len(sum.uses) == 0 && sum.destroys == 0 {
		return nil, nil
	}
	u := f.opens
	ready := true
	f.v.Peek(func(tx *volume.Tx) {
		files := f.usedFiles(tx, req, sum)
		if !tx.Hold() {
			return
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		needs := func(o *unloggedOpen) { o.urgent, ready = true, false }
		req.Unlogged = len(sum.uses) > 0
		for i := range sum.uses {
			req.Unlogged = f.prepareUse(sum.client(), &sum.uses[i], files[i], needs) && req.Unlogged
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
			if k.client == 0 && u.knowsAll(k.ino) {
				req.Settled = append(req.Settled, k.ino)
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

// usedFiles returns, for each of the request's stateids that may have to be adopted, the file that
// it names, provided that the caller could have opened that file. All other elements are 0.
func (f *Leader) usedFiles(tx *volume.Tx, req *volume.Request, sum *Summary) []volume.Ino {
	t, files := f.p.table.Opens, make([]volume.Ino, len(sum.uses))
	if f.p.recorded(&sum.first.seq) {
		return files // a retry, perhaps of the CLOSE
	}
	for i, use := range sum.uses {
		id, _ := use.stateid.OpenID(sum.client())
		if t.Knows(id) || id.Within(f.opens.firstGeneration, f.opens.generations(t)) {
			continue
		}
		export, _ := volume.HandleExport(use.handle)
		rule, admitted := req.Rule(export)
		n := peekHandle(tx, use.handle)
		if !admitted || n == nil {
			continue
		}
		if _, ok := use.stateid.OpenIDOf(sum.client(), n.Ino); ok && mayHaveOpen(tx, req, rule, n, id.Access()) {
			files[i] = n.Ino
		}
	}
	return files
}

// prepareUse adopts the open of a stateid if an earlier leader granted it, and calls needs if the
// operation requires it to be in the table. It reports whether the stateid is valid or for the
// table to judge. The caller holds the volume's lock and that of the opens.
func (f *Leader) prepareUse(client locks.ClientID, use *stateUse, ino volume.Ino, needs func(*unloggedOpen)) bool {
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
		// A stateid that is not adopted still allows what the anonymous stateid does. That is all
		// that a request needs which was sent just before its owner got a newer one.
		_, settling := u.fences[fenceKey{ino: ino}]
		if ino == 0 || settling && u.knowsAll(ino) || !t.Admits(client, ino, id.Access(), 0, u.perClient[client]) ||
			t.HasOwner(client, ino, id.Tag()) || u.ofOwner(client, ino, id.Tag()) != nil {
			return true
		}
		// The file may have been removed, so the open is not left to age. That also bounds the
		// number of adopted opens in memory.
		o = &unloggedOpen{UnloggedOpen: locks.UnloggedOpen{ID: id, Client: client, Ino: ino, Seqid: use.stateid.Seqid, Adopted: true}, urgent: true}
		u.add(o)
	}
	if !use.checks || o.CheckSeqid(use.stateid.Seqid) != statusOK || o.Adopted && u.full(client) {
		needs(o)
	}
	return true
}

// Preview implements volume.Previewer.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(n *volume.Inode, denies bool)) {
	p.preview(tx, req, fn, func(volume.Ino, []byte) {})
}

// preview implements Preview. It also calls opens for each OPEN that depends only on its owner's
// earlier open of the file.
func (p *Program) preview(tx *volume.Tx, req *volume.Request, fn func(n *volume.Inode, denies bool), opens func(ino volume.Ino, owner []byte)) {
	p.peek(tx, req, func(c *compound, op uint32) {
		var removed *volume.Inode
		switch a, cur := &c.a, c.peekFile(&c.cur); {
		case cur == nil:
		case op == opnumOpen && (a.open.deny != 0 || req.Delegate) && c.mightOpen(cur):
			fn(cur, a.open.deny != 0)
		case op == opnumOpen:
			opens(cur.Ino, a.open.owner)
		case op == opnumWrite:
			tx.PreviewWrite(cur, a.offset, len(a.data))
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
func (c *compound) mightOpen(n *volume.Inode) bool {
	o := &c.a.open
	return o.valid() && mayHaveOpen(c.tx, c.req, c.cur.rule, n, o.access&locks.AccessBoth)
}

// mayHaveOpen reports whether the caller could have a file open with the given access.
func mayHaveOpen(tx *volume.Tx, req *volume.Request, rule volume.Rule, n *volume.Inode, access uint32) bool {
	cred, writes := req.Cred(rule), access&locks.AccessWrite != 0
	return n.Type == volume.TypeFile && !(writes && rule.ReadOnly) && tx.MayOpen(&cred, n, access&locks.AccessRead != 0, writes) == statusOK
}
