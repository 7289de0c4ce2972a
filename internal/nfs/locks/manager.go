package locks

import (
	"bytes"
	"net/netip"

	"holdfast/internal/base/clusterversion"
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

// BreakDelegations starts recalling the delegations that conflict with a change. It returns
// NFS4ERR_DELAY if the request must wait for them. If a revocation has deleted the file, it returns
// the error of looking the file up.
func (m *Manager) BreakDelegations(tx *volume.Tx, ino schema.Ino) nfsstatus.Status {
	if tx.ReadOnly() || !m.Table.Delegations.AnyDelegated(ino) {
		return nfsstatus.OK
	}

	// A rollback or a transfer recalls whole exports at once, because it would otherwise wait for
	// one file after another.
	if tx.ChangesManyFiles() {
		m.Table.Delegations.RecallExports(&TxKV{Tx: tx}, ino)

		// After a rollback the handles are stale. The rollback does not wait for such delegations,
		// because all readers would wait with it for a dead holder.
		if m.Table.Delegations.allStale(ino, tx.Handles()) {
			m.observer.DelegationsChanged()
			return nfsstatus.OK
		}
	}

	// A file that is opened for writing but never changed must not make its users wait each time.
	m.Table.prepareDelegations(tx)
	m.Table.index.history.record(&TxKV{Tx: tx}, ino)

	exempt := m.Table.ExemptHolder(tx.Version(), ClientID(tx.Client()))
	mustWait, dropped := m.Table.Delegations.BreakDelegations(&TxKV{Tx: tx}, exempt, ino, tx.Now())
	for _, closed := range dropped.Closed {
		tx.Tree.ReleaseOrphan(closed)
	}
	m.observer.DelegationsChanged()
	if mustWait {
		return nfsstatus.ErrDelay
	}

	// An unlinked file is deleted with its last delegation.
	_, status := tx.Inode(ino, 0 /* any generation */)
	return status
}

// LockV3 acquires a lock or queues for it. The holder of a delegation may have locked the file
// locally, so the delegation must be returned first. Until then LockV3 returns the grace period
// status, which makes clients retry.
func (m *Manager) LockV3(tx *volume.Tx, request *V3Request) nfsstatus.Status {
	if request.Write {
		if status := m.BreakDelegations(tx, request.Ino); status != nfsstatus.OK {
			return nfsstatus.ErrGrace
		}
	}

	return m.serveV3(tx, request.Addr, func(kv KV) (DropResult, nfsstatus.Status) {
		var result DropResult
		for {
			conflict, effects, status := m.Table.V3.LockV3(kv, request)
			result.Add(effects)
			conflicts := status == nfsstatus.ErrDenied || status == nfsstatus.ErrNoSpace
			if !conflicts {
				return result, status
			}

			// ErrNoSpace means that the lock is taken and the queue is full, so both statuses come
			// with a conflicting lock. If it belongs to a courtesy client, it is revoked and the
			// request is tried again.
			effects, revoked := m.Table.RevokeLock(kv, request.Ino, &conflict)
			result.Add(effects)
			if !revoked {
				return result, status
			}
		}
	})
}

// UnlockV3 releases a lock.
func (m *Manager) UnlockV3(tx *volume.Tx, lock *V3Lock) nfsstatus.Status {
	return m.serveV3(tx, lock.Addr, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.UnlockV3(kv, lock)
	})
}

// CancelV3 cancels the wait for a lock.
func (m *Manager) CancelV3(tx *volume.Tx, lock *V3Lock) nfsstatus.Status {
	return m.serveV3(tx, lock.Addr, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.CancelV3(kv, lock)
	})
}

// ShareV3 creates a share reservation. If the request has to wait, ShareV3 returns the grace period
// status, which makes clients retry.
func (m *Manager) ShareV3(tx *volume.Tx, share *V3Share) nfsstatus.Status {
	// A deny mode can be checked only when the table has all opens of the file.
	if share.Deny != 0 && !m.Table.Opens.Settled(tx, share.Ino) {
		return nfsstatus.ErrGrace
	}

	breaksDelegations := share.Access&AccessWrite != 0 || share.Deny&DenyRead != 0
	if breaksDelegations {
		if status := m.BreakDelegations(tx, share.Ino); status != nfsstatus.OK {
			return nfsstatus.ErrGrace
		}
	}

	return m.serveV3(tx, share.Addr, func(kv KV) (result DropResult, status nfsstatus.Status) {
		status = m.Table.V3.ShareV3(kv, share)
		if status != nfsstatus.ErrShareDenied {
			return result, status
		}

		// The conflicting opens may belong to courtesy clients.
		result, _ = m.Table.RevokeOpens(kv, &OpenArgs{Ino: share.Ino, Access: share.Access, Deny: share.Deny})
		status = m.Table.V3.ShareV3(kv, share)
		return result, status
	})
}

// UnshareV3 releases a share reservation.
func (m *Manager) UnshareV3(tx *volume.Tx, share *V3Share) {
	// The status is always OK.
	_ = m.serveV3(tx, share.Addr, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.UnshareV3(kv, share), nfsstatus.OK
	})
}

// RestartedV3 releases the state that a client held before it restarted. nsmState is the client's
// new NSM state number, or 0 to release everything.
func (m *Manager) RestartedV3(tx *volume.Tx, addr, name string, nsmState int32) {
	// The status is always OK.
	_ = m.serveV3(tx, addr, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.RestartedV3(kv, addr, name, nsmState), nfsstatus.OK
	})
}

// AckGrantV3 records that a client has been notified of a granted lock.
func (m *Manager) AckGrantV3(tx *volume.Tx, id uint64) { m.Table.Queue.AckGrant(&TxKV{Tx: tx}, id) }

// RevokeGrantV3 revokes a granted lock whose notification cannot have reached the client.
func (m *Manager) RevokeGrantV3(tx *volume.Tx, id uint64) {
	// The status is always OK.
	_ = m.serveV3(tx, "" /* client */, func(kv KV) (DropResult, nfsstatus.Status) {
		return m.Table.V3.RevokeGrant(kv, id), nfsstatus.OK
	})
}

// RemovedV3 returns the unlinked files that are held only by NFSv3 clients and have not changed
// since the given Unix time in nanoseconds.
func (m *Manager) RemovedV3(vol *volume.Volume, since int64) (files []schema.Ino) {
	vol.View(func(tx *volume.Tx) {
		for _, ino := range tx.Tree.Orphans() {
			if m.removedV3(tx, ino, since) {
				files = append(files, ino)
			}
		}
	})
	return files
}

// removedV3 reports whether a file is unlinked, is held only by NFSv3 clients, and last changed
// before since, a Unix time in nanoseconds.
func (m *Manager) removedV3(tx *volume.Tx, ino schema.Ino, since int64) bool {
	if !m.Table.V3.OnlyV3(ino) {
		return false
	}
	inode, status := tx.Inode(ino, 0 /* any generation */)
	return status == nfsstatus.OK && inode.Nlink == 0 && inode.Ctime < since
}

// ForgetRemovedV3 releases all NFSv3 locks, waits and share reservations on a file that RemovedV3
// has returned. It repeats that method's test with since, because the file may have changed in the
// meantime.
func (m *Manager) ForgetRemovedV3(tx *volume.Tx, ino schema.Ino, since int64) {
	if m.removedV3(tx, ino, since) {
		// The status is always OK.
		_ = m.serveV3(tx, "" /* client */, func(kv KV) (DropResult, nfsstatus.Status) {
			return m.Table.V3.ForgetFileV3(kv, ino), nfsstatus.OK
		})
	}
}

// serveV3 calls fn to change the table for an NFSv3 client, then releases the unlinked files that
// are no longer in use and notifies waiters. client is the requester's IP address. fn must return
// ErrDelay if it has hit a limit on client state. serveV3 then evicts one courtesy client at a time
// and calls fn again, for as long as that can help.
func (m *Manager) serveV3(
	tx *volume.Tx, client string, fn func(kv KV) (DropResult, nfsstatus.Status),
) nfsstatus.Status {
	kv := &TxKV{Tx: tx}
	m.Table.BeginEntry(tx)

	// A command that the leader itself has proposed has no client, and gets the zero address.
	addr, _ := netip.ParseAddr(client)

	result, status := fn(kv)
	for status == nfsstatus.ErrDelay {
		effects, evicted := m.Table.EvictCourtesyClient(kv, addr)
		if !evicted {
			break
		}
		result.Add(effects)

		effects, status = fn(kv)
		result.Add(effects)
	}

	for _, ino := range result.Closed {
		tx.Tree.ReleaseOrphan(ino)
	}
	m.observer.LimitHit(addr, tx.Now())
	m.observer.Offered(result.Notify)
	m.Signal()
	return status
}

// TestV3 checks whether a lock is available. svid is the process that holds the conflicting lock,
// if it belongs to an NFSv3 client. The status is that of ResolveTest.
func (m *Manager) TestV3(tx *volume.Tx, lock *V3Lock) (conflict LockConflict, svid int32, status nfsstatus.Status) {
	test := func() (LockConflict, nfsstatus.Status) {
		conflict, svid, status = m.Table.V3.TestV3(lock)
		return conflict, status
	}
	revoke := func(held *LockConflict) (revoked bool) {
		// The status is always OK.
		_ = m.serveV3(tx, lock.Addr, func(kv KV) (result DropResult, _ nfsstatus.Status) {
			result, revoked = m.Table.RevokeLock(kv, lock.Ino, held)
			return result, nfsstatus.OK
		})
		return revoked
	}

	conflict, status = m.ResolveTest(tx, test, revoke)
	return conflict, svid, status
}

// ResolveTest returns the result of test, which tests for a lock, after revoking the locks of
// courtesy clients that are in the way. If tx is read-only, it returns ErrDelay instead of
// revoking, and the request must go through the log.
//
// Ignoring such locks is not enough. QEMU, for one, takes only shared locks and then tests for
// those of others, so a host that returned would write to an image that another host has taken.
func (m *Manager) ResolveTest(
	tx *volume.Tx, test func() (LockConflict, nfsstatus.Status), revoke func(*LockConflict) bool,
) (LockConflict, nfsstatus.Status) {
	for {
		conflict, status := test()
		switch {
		case status != nfsstatus.ErrDenied || m.Table.courtesy[conflict.Client] == nil:
			return conflict, status
		case tx.Version() < clusterversion.LockTestsRevoke:
			return LockConflict{}, nfsstatus.OK
		case tx.ReadOnly():
			return LockConflict{}, nfsstatus.ErrDelay
		}

		if revoked := revoke(&conflict); !revoked {
			return conflict, status
		}
	}
}

// GrantsV3 returns the granted locks whose clients may not have been notified yet.
func (m *Manager) GrantsV3(vol *volume.Volume) (grants []V3Grant) {
	vol.View(func(*volume.Tx) { grants = m.Table.Queue.Grants() })
	return grants
}

// GrantPendingV3 reports whether the grant with the given ID still has to be delivered to its
// client.
func (m *Manager) GrantPendingV3(vol *volume.Volume, id uint64) (found bool) {
	vol.View(func(*volume.Tx) { found = m.Table.Queue.GrantPending(id) })
	return found
}

// ContestedV3 reports whether the lock granted as id is in demand; see Queue.Contested.
func (m *Manager) ContestedV3(vol *volume.Volume, id uint64) (contested bool) {
	vol.View(func(*volume.Tx) { contested = m.Table.Queue.Contested(id) })
	return contested
}

// RestartReleasesV3 reports whether RestartedV3 would release any locks or waits (locks), and
// whether it would release any share reservations (shares).
func (m *Manager) RestartReleasesV3(vol *volume.Volume, addr, name string, nsmState int32) (locks, shares bool) {
	vol.View(func(*volume.Tx) { locks, shares = m.Table.V3.RestartReleasesV3(addr, name, nsmState) })
	return locks, shares
}

// NSMStatesV3 returns the NSM state numbers with which a client acquired its locks.
func (m *Manager) NSMStatesV3(vol *volume.Volume, addr, name string) (states []int32) {
	vol.View(func(*volume.Tx) { states = m.Table.V3.NSMStatesV3(addr, name) })
	return states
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
