package nfs4

import (
	"encoding/binary"
	"time"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// Disturb implements volume.Guard: it begins the recall of the delegations that are in the way of a
// change, and has whoever wants it come again.
func (p *Program) Disturb(tx *volume.Tx, ino volume.Ino) volume.Errno {
	if tx.ReadOnly() || !p.tables.AnyDelegated(ino) {
		return volume.OK
	}
	out, dropped := p.tables.Disturb(&txKV{tx}, state.ClientID(tx.Client()), ino, tx.Now())
	for _, ino := range dropped.Closed {
		tx.ReleaseOrphan(ino)
	}
	p.tellDelegations()
	if out {
		return volume.ErrDelay
	}
	// A file without a name is gone with the last delegation of it.
	_, errno := tx.Inode(ino, 0)
	return errno
}

// delegate gives the client a delegation of the file that it has just opened, where that saves it
// something: the leader says whether the client opens the file time and again, or asks for one.
// A new file is not opened again even if there was one of its name lately, as programs write a new
// one and put it in the place of the old. It appends an open_delegation4 (RFC 8881 section
// 18.16.2).
func (c *compound) delegate(g *opening) {
	o := &c.a.open
	writes := o.access&state.AccessWrite != 0
	if f := c.p.front.Load(); f != nil {
		f.opened.note(c.client, g, writes)
	}
	if !c.mayDelegate(o, writes) || writes && g.created && !o.wantsDelegation() {
		c.encodeNoDelegation(o.access)
		return
	}
	var buf [volume.HandleBytes]byte
	var sid state.StateID
	given := false
	handle := c.tx.Handles().Append(buf[:0], g.fh.h)
	if !writes {
		sid, given = c.p.tables.Delegate(&c.kv, c.client, g.n.Ino, handle, c.tx.Now())
	} else if n, st := c.tx.Inode(g.n.Ino, 0); st == statusOK { // as this OPEN has left it
		sid, given = c.p.tables.DelegateWrite(&c.kv, c.client, n.Ino, handle, n.Change, c.tx.Now())
	}
	if !given {
		c.encodeNoDelegation(o.access)
		return
	}
	if f := c.p.front.Load(); f != nil {
		f.noteAbsent(c.client, false)
	}
	if writes {
		c.e.Uint32(delegateWrite)
	} else {
		c.e.Uint32(delegateRead)
	}
	c.encodeStateid(sid)
	c.e.Bool(false) // not to be returned at once
	if writes {
		// The client may keep nothing to itself when it closes the file. Linux returns a delegation
		// before it has written what it still has, and who opens the file then would miss that.
		c.e.Uint32(limitSize)
		c.e.Uint64(0)
	}
	// Whom the client may let open the file without asking: nobody but who has asked.
	c.e.Uint32(0) // ACE4_ACCESS_ALLOWED_ACE_TYPE
	c.e.Uint32(0) // flags
	c.e.Uint32(0) // mask
	c.e.String("")
}

// wantsDelegation reports whether the client asks for one (RFC 8881 section 18.16.3).
func (o *openArgs) wantsDelegation() bool {
	want := o.access & wantMask
	return want == wantRead || want == wantWrite || want == wantAny
}

// limitSize is NFS_LIMIT_SIZE of nfs_space_limit4.
const limitSize = 1

// mayDelegate reports whether the client wants a delegation and can be called back.
func (c *compound) mayDelegate(o *openArgs, writes bool) bool {
	kind := uint32(wantRead)
	if writes {
		kind = wantWrite
	}
	if !c.req.Delegate || !c.callable {
		return false
	}
	want := o.access & wantMask
	return o.deny == 0 && (want == 0 || want == kind || want == wantAny) && (o.claim == claimNull || o.claim == claimFH)
}

// leaseOf is the lease that a client is told of. Its locks give way to others after one and a half
// times Config.Lease, and RFC 8881 section 8.4.3 wants that to be the end of the lease; a little is
// left for clocks that differ.
//
// Linux is told much less. It does not connect again after a failover while it is idle, until it
// renews its lease, and somebody may wait for a delegation that it has.
func (p *Program) leaseOf(id state.ClientID) time.Duration {
	if p.tables.IsLinux(id) {
		return max(p.cfg.Lease/3, time.Second)
	}
	return max(p.cfg.Lease*3/2-p.cfg.Lease/12, time.Second)
}

// opDelegReturn is DELEGRETURN (RFC 8881 section 18.6).
func opDelegReturn(c *compound) status {
	if !c.cur.set {
		return errNoFileHandle
	}
	sid, st := c.stateidArg()
	if st != statusOK {
		return st
	}
	dropped, st := c.p.tables.GiveBack(&c.kv, c.client, c.cur.h.Ino, sid)
	c.dropped(&dropped)
	return st
}

// wanted is what a client's OPEN says of delegations, as Front.Worthwhile needs it.
type wanted struct {
	client state.ClientID
	ino    volume.Ino
	name   []byte
	writes bool
	twice  bool // it has done so twice
}

// digest is FNV-1a of what names a file to a client, its inode, or a folder and a name, and of the
// rest.
func (w *wanted) digest() uint64 {
	const offset, prime = 14695981039346656037, 1099511628211
	var head [17]byte
	binary.BigEndian.PutUint64(head[:], uint64(w.client))
	binary.BigEndian.PutUint64(head[8:], uint64(w.ino))
	if w.writes {
		head[16] = 1
	}
	if w.twice {
		head[16] |= 2
	}
	h := uint64(offset)
	for _, part := range [2][]byte{head[:], w.name} {
		for _, b := range part {
			h = (h ^ uint64(b)) * prime
		}
	}
	return h
}
