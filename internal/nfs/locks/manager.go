package locks

import (
	"bytes"
	"net/netip"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// stateKey identifies the table's records among the volume's protocol state.
const stateKey byte = 4

// TxKV is the KV of a volume's transaction.
type TxKV struct{ Tx *volume.Tx }

// Put implements KV.
func (k *TxKV) Put(key, value []byte) { k.Tx.Put(stateKey, key, bytes.Clone(value)) }

// Del implements KV.
func (k *TxKV) Del(key []byte) { k.Tx.Del(stateKey, key) }

// Scan calls fn for every record, in key order.
func (k *TxKV) Scan(fn func(key, value []byte) error) error { return k.Tx.ScanState(stateKey, fn) }

// Observer is notified of changes that require callbacks to lease-based clients. Its methods run in
// apply and must not block.
type Observer interface {
	// DelegationsChanged reports that delegations may have been granted, recalled or revoked.
	DelegationsChanged()
	// Offered reports the waiters that may now get their locks.
	Offered([]Waiter)
	// LimitHit reports that a request may have hit a limit; see Budget.TakeLimit.
	LimitHit(client netip.Addr, now int64)
}

// Manager runs operations on a Table within a volume's transactions, and handles their effects on
// other clients and on unlinked files. Methods that change the table may be called only in apply.
type Manager struct {
	Table    *Table
	observer Observer
	onGrant  func() // see OnGrant
}

// NewManager returns a manager with an empty table.
func NewManager(limits Limits, observer Observer) *Manager {
	return &Manager{Table: NewTable(limits), observer: observer, onGrant: func() {}}
}

// BreakDelegations starts recalling the delegations that conflict with a change,
// and tells the requesting client to retry.
func (m *Manager) BreakDelegations(tx *volume.Tx, ino schema.Ino) nfsstatus.Status {
	if tx.ReadOnly() || !m.Table.Delegations.AnyDelegated(ino) {
		return nfsstatus.OK
	}
	if tx.Internal() { // a rollback or a restore, which would otherwise wait for one file after another
		m.Table.Delegations.RecallExports(&TxKV{tx}, ino)
		// After a rollback the handles are stale. All readers would wait with it for a dead holder.
		if m.Table.Delegations.allStale(ino, tx.Handles()) {
			m.observer.DelegationsChanged()
			return nfsstatus.OK
		}
	}
	out, dropped := m.Table.Delegations.BreakDelegations(&TxKV{tx}, ClientID(tx.Client()), ino, tx.Now())
	for _, ino := range dropped.Closed {
		tx.Tree.ReleaseOrphan(ino)
	}
	m.observer.DelegationsChanged()
	if out {
		return nfsstatus.ErrDelay
	}
	// An unlinked file is deleted with its last delegation.
	_, errno := tx.Inode(ino, 0)
	return errno
}

// LockV3 acquires a lock or queues for it. The holder of a delegation may have locked the file
// locally, so the delegation must be returned first. Until then LockV3 returns the grace period
// status, which makes clients retry.
func (m *Manager) LockV3(tx *volume.Tx, a *V3Request) nfsstatus.Status {
	if a.Write && m.BreakDelegations(tx, a.Ino) != nfsstatus.OK {
		return nfsstatus.ErrGrace
	}
	return m.serveV3(tx, a.Addr, func(kv KV) (DropResult, nfsstatus.Status) {
		var all DropResult
		for {
			denied, d, st := m.Table.V3.LockV3(kv, a)
			all.Add(d)
			if st != nfsstatus.ErrDenied && st != nfsstatus.ErrNoSpace {
				return all, st
			}
			d, dropped := m.Table.RevokeLock(kv, a.Ino, &denied)
			all.Add(d)
			if !dropped {
				return all, st
			}
		}
	})
}

// UnlockV3 releases a lock.
func (m *Manager) UnlockV3(tx *volume.Tx, l *V3Lock) nfsstatus.Status {
	return m.serveV3(tx, l.Addr, func(kv KV) (DropResult, nfsstatus.Status) { return m.Table.V3.UnlockV3(kv, l) })
}

// CancelV3 cancels the wait for a lock.
func (m *Manager) CancelV3(tx *volume.Tx, l *V3Lock) nfsstatus.Status {
	return m.serveV3(tx, l.Addr, func(kv KV) (DropResult, nfsstatus.Status) { return m.Table.V3.CancelV3(kv, l) })
}

// ShareV3 creates a share reservation.
func (m *Manager) ShareV3(tx *volume.Tx, a *V3Share) nfsstatus.Status {
	if a.Deny != 0 && !m.Table.Opens.Settled(tx, a.Ino) {
		return nfsstatus.ErrGrace
	}
	if (a.Access&AccessWrite != 0 || a.Deny&DenyRead != 0) && m.BreakDelegations(tx, a.Ino) != nfsstatus.OK {
		return nfsstatus.ErrGrace
	}
	return m.serveV3(tx, a.Addr, func(kv KV) (all DropResult, st nfsstatus.Status) {
		st = m.Table.V3.ShareV3(kv, a)
		if st != nfsstatus.ErrShareDenied {
			return all, st
		}
		all, _ = m.Table.RevokeOpens(kv, &OpenArgs{Ino: a.Ino, Access: a.Access, Deny: a.Deny})
		return all, m.Table.V3.ShareV3(kv, a)
	})
}

// UnshareV3 releases a share reservation.
func (m *Manager) UnshareV3(tx *volume.Tx, a *V3Share) {
	m.serveV3(tx, a.Addr, func(kv KV) (DropResult, nfsstatus.Status) { return m.Table.V3.UnshareV3(kv, a), nfsstatus.OK })
}

// RestartedV3 releases the state that a client held before it restarted.
func (m *Manager) RestartedV3(tx *volume.Tx, addr, name string, nsmState int32) {
	m.serveV3(tx, addr, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.RestartedV3(kv, addr, name, nsmState), nfsstatus.OK
	})
}

// AckGrantV3 records that a client has been notified of a granted lock.
func (m *Manager) AckGrantV3(tx *volume.Tx, id uint64) { m.Table.Queue.AckGrant(&TxKV{tx}, id) }

// RevokeGrantV3 revokes a granted lock whose notification cannot have reached the client.
func (m *Manager) RevokeGrantV3(tx *volume.Tx, id uint64) {
	m.serveV3(tx, "", func(kv KV) (DropResult, nfsstatus.Status) { return m.Table.V3.RevokeGrant(kv, id), nfsstatus.OK })
}

// RemovedV3 returns the unlinked files that are held only by NFSv3 clients and have not changed
// since the given time.
func (m *Manager) RemovedV3(v *volume.Volume, since int64) (out []schema.Ino) {
	v.View(func(tx *volume.Tx) {
		for _, ino := range tx.Tree.Orphans() {
			if m.removedV3(tx, ino, since) {
				out = append(out, ino)
			}
		}
	})
	return out
}

func (m *Manager) removedV3(tx *volume.Tx, ino schema.Ino, since int64) bool {
	if !m.Table.V3.OnlyV3(ino) {
		return false
	}
	n, errno := tx.Inode(ino, 0)
	return errno == nfsstatus.OK && n.Nlink == 0 && n.Ctime < since
}

// ForgetRemovedV3 releases a file returned by RemovedV3.
func (m *Manager) ForgetRemovedV3(tx *volume.Tx, ino schema.Ino, since int64) {
	if m.removedV3(tx, ino, since) {
		m.serveV3(tx, "", func(kv KV) (DropResult, nfsstatus.Status) { return m.Table.V3.ForgetFileV3(kv, ino), nfsstatus.OK })
	}
}

// serveV3 calls fn to change the tables, then releases orphans and notifies waiters. If fn hits a
// limit, serveV3 evicts courtesy clients and retries.
func (m *Manager) serveV3(tx *volume.Tx, client string, fn func(kv KV) (DropResult, nfsstatus.Status)) nfsstatus.Status {
	kv := &TxKV{tx}
	m.Table.SetTime(tx.Now())
	addr, _ := netip.ParseAddr(client) // the zero value for a command
	all, st := fn(kv)
	for st == nfsstatus.ErrDelay {
		d, dropped := m.Table.EvictCourtesyClient(kv, addr)
		if !dropped {
			break
		}
		all.Add(d)
		d, st = fn(kv)
		all.Add(d)
	}
	for _, ino := range all.Closed {
		tx.Tree.ReleaseOrphan(ino)
	}
	m.observer.LimitHit(addr, tx.Now())
	m.observer.Offered(all.Notify)
	m.Signal()
	return st
}

// TestV3 checks whether a lock is available. svid is the process that holds the conflicting lock,
// if it belongs to an NFSv3 client.
func (m *Manager) TestV3(l *V3Lock) (d LockConflict, svid int32, st nfsstatus.Status) {
	return m.Table.V3.TestV3(l)
}

// GrantsV3 returns the granted locks whose clients may not have been notified yet.
func (m *Manager) GrantsV3(v *volume.Volume) (out []V3Grant) {
	v.View(func(*volume.Tx) { out = m.Table.Queue.Grants() })
	return out
}

// GrantedV3 reports whether GrantsV3 includes the grant with the given ID.
func (m *Manager) GrantedV3(v *volume.Volume, id uint64) (found bool) {
	v.View(func(*volume.Tx) { found = m.Table.Queue.Granted(id) })
	return found
}

// ContestedV3 reports whether another request is waiting for the lock granted as id.
func (m *Manager) ContestedV3(v *volume.Volume, id uint64) (contested bool) {
	v.View(func(*volume.Tx) { contested = m.Table.Queue.Contested(id) })
	return contested
}

// HeldV3 reports whether RestartedV3 would release any locks or waits (locks), and whether it would
// release any share reservations (shares).
func (m *Manager) HeldV3(v *volume.Volume, addr, name string, nsmState int32) (locks, shares bool) {
	v.View(func(*volume.Tx) { locks, shares = m.Table.V3.HeldV3(addr, name, nsmState) })
	return locks, shares
}

// StatesV3 returns the NSM state numbers with which a client acquired its locks.
func (m *Manager) StatesV3(v *volume.Volume, addr, name string) (all []int32) {
	v.View(func(*volume.Tx) { all = m.Table.V3.StatesV3(addr, name) })
	return all
}

// OnGrant registers fn to be called whenever GrantsV3 has new grants. fn is called in apply and
// must not block. OnGrant must be called before the manager is used.
func (m *Manager) OnGrant(fn func()) { m.onGrant = fn }

// Signal notifies the listeners of new grants and delegation changes. A protocol calls it after
// changing the table while applying an entry.
func (m *Manager) Signal() {
	if m.Table.Queue.TakeGranted() {
		m.onGrant()
	}
	m.observer.DelegationsChanged()
}
