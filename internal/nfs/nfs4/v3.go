package nfs4

import (
	"net/netip"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// What follows is for package nlm: the locks of NFSv3 are in the same tables as those of this
// program. All but TestV3 and Grants are for apply alone. Statuses are those of the methods of the
// same names of state.Tables.

// LockV3 takes a lock, or queues for it. Who has a delegation of the file may have locked it
// without telling, so it has to come back first: meanwhile the answer is that of a grace period,
// after which clients ask again.
func (p *Program) LockV3(tx *volume.Tx, a *state.V3Request) state.Status {
	if (a.Write || p.Written(a.Ino)) && p.Disturb(tx, a.Ino) != statusOK {
		return state.ErrGrace
	}
	return p.serveV3(tx, a.Addr, func(kv state.KV) (state.Dropped, state.Status) {
		var all state.Dropped
		for {
			denied, d, st := p.tables.LockV3(kv, a)
			all.Add(d)
			if st != errDenied && st != state.ErrNoSpace {
				return all, st
			}
			d, dropped := p.tables.RevokeLock(kv, a.Ino, &denied)
			all.Add(d)
			if !dropped {
				return all, st
			}
		}
	})
}

// UnlockV3 gives a lock up.
func (p *Program) UnlockV3(tx *volume.Tx, l *state.V3Lock) state.Status {
	return p.serveV3(tx, l.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.UnlockV3(kv, l) })
}

// CancelV3 ends the wait for a lock.
func (p *Program) CancelV3(tx *volume.Tx, l *state.V3Lock) state.Status {
	return p.serveV3(tx, l.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.CancelV3(kv, l) })
}

// ShareV3 makes a share reservation.
func (p *Program) ShareV3(tx *volume.Tx, a *state.V3Share) state.Status {
	if (a.Access&state.AccessWrite != 0 || a.Deny&state.DenyRead != 0 || p.Written(a.Ino)) && p.Disturb(tx, a.Ino) != statusOK {
		return state.ErrGrace
	}
	return p.serveV3(tx, a.Addr, func(kv state.KV) (all state.Dropped, st state.Status) {
		st = p.tables.ShareV3(kv, a)
		if st != errShareDenied {
			return all, st
		}
		all, _ = p.tables.RevokeOpens(kv, &state.OpenArgs{Ino: a.Ino, Access: a.Access, Deny: a.Deny})
		return all, p.tables.ShareV3(kv, a)
	})
}

// UnshareV3 takes a share reservation back.
func (p *Program) UnshareV3(tx *volume.Tx, a *state.V3Share) {
	p.serveV3(tx, a.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.UnshareV3(kv, a), statusOK })
}

// RestartedV3 frees what a client held before it restarted.
func (p *Program) RestartedV3(tx *volume.Tx, addr, name string, nsmState int32) {
	p.serveV3(tx, addr, func(kv state.KV) (state.Dropped, state.Status) {
		return p.tables.RestartedV3(kv, addr, name, nsmState), statusOK
	})
}

// ToldV3 notes that a client knows of the lock that it was granted.
func (p *Program) ToldV3(tx *volume.Tx, id uint64) { p.tables.Told(&txKV{tx}, id) }

// TakeBackV3 takes a lock away again of which its client cannot have heard.
func (p *Program) TakeBackV3(tx *volume.Tx, id uint64) {
	p.serveV3(tx, "", func(kv state.KV) (state.Dropped, state.Status) { return p.tables.TakeBack(kv, id), statusOK })
}

// RemovedV3 returns the files without a name that only clients of NFSv3 hold, and that have not
// changed since a time.
func (p *Program) RemovedV3(v *volume.Volume, since int64) (out []volume.Ino) {
	v.View(func(tx *volume.Tx) {
		for _, ino := range tx.Orphans() {
			if p.removedV3(tx, ino, since) {
				out = append(out, ino)
			}
		}
	})
	return out
}

func (p *Program) removedV3(tx *volume.Tx, ino volume.Ino, since int64) bool {
	n, errno := tx.Inode(ino, 0)
	return errno == volume.OK && n.Nlink == 0 && n.Ctime < since && p.tables.OnlyV3(ino)
}

// ForgetRemovedV3 lets go of a file that RemovedV3 returns.
func (p *Program) ForgetRemovedV3(tx *volume.Tx, ino volume.Ino, since int64) {
	if p.removedV3(tx, ino, since) {
		p.serveV3(tx, "", func(kv state.KV) (state.Dropped, state.Status) { return p.tables.ForgetFileV3(kv, ino), statusOK })
	}
}

// serveV3 lets fn change the tables and sees to what that means for others. At a limit, courtesy
// clients make room.
func (p *Program) serveV3(tx *volume.Tx, client string, fn func(kv state.KV) (state.Dropped, state.Status)) state.Status {
	kv := &txKV{tx}
	p.tables.At(tx.Now())
	addr, _ := netip.ParseAddr(client) // the zero value for a command
	all, st := fn(kv)
	for st == errDelay {
		d, dropped := p.tables.MakeRoom(kv, addr)
		if !dropped {
			break
		}
		all.Add(d)
		d, st = fn(kv)
		all.Add(d)
	}
	for _, ino := range all.Closed {
		tx.ReleaseOrphan(ino)
	}
	p.refuse(addr, tx.Now())
	p.notifyWaiters(all.Notify)
	p.tellGranted()
	p.tellDelegations()
	return st
}

// TestV3 looks whether a lock could be had; svid is the process in the way, if it is one of an
// NFSv3 client. A client with a write delegation may have locked the file without telling.
func (p *Program) TestV3(tx *volume.Tx, l *state.V3Lock) (d state.Denied, svid int32, st state.Status) {
	if p.Observe(tx, l.Ino) != statusOK {
		return d, 0, state.ErrGrace
	}
	return p.tables.TestV3(l)
}

// GrantsV3 returns the locks whose clients may not know yet that they have them.
func (p *Program) GrantsV3(v *volume.Volume) (out []state.V3Grant) {
	v.View(func(*volume.Tx) { out = p.tables.Grants() })
	return out
}

// GrantedV3 reports whether GrantsV3 has the one with an id.
func (p *Program) GrantedV3(v *volume.Volume, id uint64) (found bool) {
	v.View(func(*volume.Tx) { found = p.tables.Granted(id) })
	return found
}

// ContestedV3 reports whether another request wants the lock of a grant.
func (p *Program) ContestedV3(v *volume.Volume, id uint64) (contested bool) {
	v.View(func(*volume.Tx) { contested = p.tables.Contested(id) })
	return contested
}

// HeldV3 reports whether RestartedV3 would free any locks or waits, and any share reservations.
func (p *Program) HeldV3(v *volume.Volume, addr, name string, nsmState int32) (locks, shares bool) {
	v.View(func(*volume.Tx) { locks, shares = p.tables.HeldV3(addr, name, nsmState) })
	return locks, shares
}

// StatesV3 returns the state numbers that a client told when it took what it holds.
func (p *Program) StatesV3(v *volume.Volume, addr, name string) (all []int32) {
	v.View(func(*volume.Tx) { all = p.tables.StatesV3(addr, name) })
	return all
}

// OnGrant has fn called whenever GrantsV3 has more to return. It is called in apply, which it must
// not hold up. OnGrant itself must be called before the program is used.
func (p *Program) OnGrant(fn func()) { p.granted = fn }

func (p *Program) tellGranted() {
	if p.tables.TakeGranted() {
		p.granted()
	}
}
