package nfs4

import (
	"net/netip"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// The methods in this file are for package nlm, which keeps NFSv3 locks in the same tables as NFSv4
// locks. Methods that change the tables may be called only in apply. They return the same statuses
// as the corresponding methods of state.Tables.

// LockV3 acquires a lock or queues for it. The holder of a delegation may have locked the file
// locally, so the delegation must be returned first. Until then LockV3 returns the grace period
// status, which makes clients retry.
func (p *Program) LockV3(tx *volume.Tx, a *state.V3Request) state.Status {
	if (a.Write || p.WriteDelegated(a.Ino)) && p.BreakDelegations(tx, a.Ino) != statusOK {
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

// UnlockV3 releases a lock.
func (p *Program) UnlockV3(tx *volume.Tx, l *state.V3Lock) state.Status {
	return p.serveV3(tx, l.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.UnlockV3(kv, l) })
}

// CancelV3 cancels the wait for a lock.
func (p *Program) CancelV3(tx *volume.Tx, l *state.V3Lock) state.Status {
	return p.serveV3(tx, l.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.CancelV3(kv, l) })
}

// ShareV3 creates a share reservation.
func (p *Program) ShareV3(tx *volume.Tx, a *state.V3Share) state.Status {
	if (a.Access&state.AccessWrite != 0 || a.Deny&state.DenyRead != 0 || p.WriteDelegated(a.Ino)) && p.BreakDelegations(tx, a.Ino) != statusOK {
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

// UnshareV3 releases a share reservation.
func (p *Program) UnshareV3(tx *volume.Tx, a *state.V3Share) {
	p.serveV3(tx, a.Addr, func(kv state.KV) (state.Dropped, state.Status) { return p.tables.UnshareV3(kv, a), statusOK })
}

// RestartedV3 releases the state that a client held before it restarted.
func (p *Program) RestartedV3(tx *volume.Tx, addr, name string, nsmState int32) {
	p.serveV3(tx, addr, func(kv state.KV) (state.Dropped, state.Status) {
		return p.tables.RestartedV3(kv, addr, name, nsmState), statusOK
	})
}

// AckGrantV3 records that a client has been notified of a granted lock.
func (p *Program) AckGrantV3(tx *volume.Tx, id uint64) { p.tables.AckGrant(&txKV{tx}, id) }

// RevokeGrantV3 revokes a granted lock whose notification cannot have reached the client.
func (p *Program) RevokeGrantV3(tx *volume.Tx, id uint64) {
	p.serveV3(tx, "", func(kv state.KV) (state.Dropped, state.Status) { return p.tables.RevokeGrant(kv, id), statusOK })
}

// RemovedV3 returns the unlinked files that only NFSv3 clients hold and that have not changed since
// the given time.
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

// ForgetRemovedV3 releases a file returned by RemovedV3.
func (p *Program) ForgetRemovedV3(tx *volume.Tx, ino volume.Ino, since int64) {
	if p.removedV3(tx, ino, since) {
		p.serveV3(tx, "", func(kv state.KV) (state.Dropped, state.Status) { return p.tables.ForgetFileV3(kv, ino), statusOK })
	}
}

// serveV3 calls fn to change the tables, then releases orphans and notifies waiters. If fn hits a
// limit, serveV3 evicts courtesy clients and retries.
func (p *Program) serveV3(tx *volume.Tx, client string, fn func(kv state.KV) (state.Dropped, state.Status)) state.Status {
	kv := &txKV{tx}
	p.tables.SetTime(tx.Now())
	addr, _ := netip.ParseAddr(client) // the zero value for a command
	all, st := fn(kv)
	for st == errDelay {
		d, dropped := p.tables.EvictCourtesyClient(kv, addr)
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
	p.recordLimitHit(addr, tx.Now())
	p.notifyWaiters(all.Notify)
	p.signalGranted()
	p.signalDelegations()
	return st
}

// TestV3 checks whether a lock is available. svid is the process that holds the conflicting lock,
// if it belongs to an NFSv3 client. The holder of a write delegation may have locked the file
// locally.
func (p *Program) TestV3(tx *volume.Tx, l *state.V3Lock) (d state.Denied, svid int32, st state.Status) {
	if p.Observe(tx, l.Ino) != statusOK {
		return d, 0, state.ErrGrace
	}
	return p.tables.TestV3(l)
}

// GrantsV3 returns the granted locks whose clients may not have been notified yet.
func (p *Program) GrantsV3(v *volume.Volume) (out []state.V3Grant) {
	v.View(func(*volume.Tx) { out = p.tables.Grants() })
	return out
}

// GrantedV3 reports whether GrantsV3 includes the grant with the given ID.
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

// StatesV3 returns the NSM state numbers with which a client acquired its locks.
func (p *Program) StatesV3(v *volume.Volume, addr, name string) (all []int32) {
	v.View(func(*volume.Tx) { all = p.tables.StatesV3(addr, name) })
	return all
}

// OnGrant registers fn to be called whenever GrantsV3 has new grants. fn is called in apply and
// must not block. OnGrant must be called before the program is used.
func (p *Program) OnGrant(fn func()) { p.granted = fn }

func (p *Program) signalGranted() {
	if p.tables.TakeGranted() {
		p.granted()
	}
}
