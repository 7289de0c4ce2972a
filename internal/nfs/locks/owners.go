package locks

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// NFSv4.0 orders requests by open-owner and lock-owner. It keeps their sequence numbers itself, and
// needs the following to relate them to the table.

// Owner names an open-owner or a lock-owner of a client.
type Owner struct {
	Name string
	Lock bool
}

// OwnerOf returns the owner of an open or lock stateid, whatever its seqid is.
func (t *Opens) OwnerOf(client ClientID, sid StateID) (Owner, nfsstatus.Status) {
	sid.Seqid = 0 // matches any current seqid
	open, state, status := t.find(client, sid)
	switch {
	case status != nfsstatus.OK:
		return Owner{}, status
	case state != nil:
		return Owner{Name: state.owner.name, Lock: true}, nfsstatus.OK
	}
	return Owner{Name: open.owner}, nfsstatus.OK
}

// LockOwnersOf returns the owners that have a lock stateid under an open stateid.
func (t *Opens) LockOwnersOf(sid StateID) (owners []Owner) {
	if open := t.byID[sid.Counter()]; open != nil {
		for _, state := range open.lockStates {
			owners = append(owners, Owner{Name: state.owner.name, Lock: true})
		}
	}
	return owners
}

// HasLockOwner reports whether a lock-owner has any lock stateid.
func (c *Client) HasLockOwner(name string) bool { return c.lockOwners[name] != nil }

// OpenOf returns the stateid with which an open-owner has a file open, or InvalidStateID.
func (c *Client) OpenOf(owner string, ino schema.Ino) StateID {
	if open := c.opens[openKey{owner: owner, ino: ino}]; open != nil {
		return open.stateID()
	}
	return InvalidStateID
}

// OpenCount returns the number of the client's open stateids.
func (c *Client) OpenCount() int { return len(c.opens) }

// LostState reports whether any of the client's opens or locks were revoked.
func (c *Client) LostState() bool { return c.expiredCount > 0 }

// Confirm advances the seqid of an open stateid, as OPEN_CONFIRM does (RFC 7530 section 16.18).
func (t *Opens) Confirm(kv KV, client ClientID, ino schema.Ino, sid StateID) (StateID, nfsstatus.Status) {
	open, status := t.resolveOpen(client, ino, sid)
	if status != nfsstatus.OK {
		return StateID{}, status
	}

	open.seqid = nextSeqid(open.seqid)
	t.records.putOpen(kv, open)
	return open.stateID(), nfsstatus.OK
}

// ReleaseLockOwner frees all stateids of a lock-owner (RFC 7530 section 16.37). It returns
// NFS4ERR_LOCKS_HELD, and frees none, if the owner has a lock.
func (t *Opens) ReleaseLockOwner(kv KV, client *Client, name string) nfsstatus.Status {
	owner := client.lockOwners[name]
	if owner == nil {
		return nfsstatus.OK
	}

	for state := owner.newestState; state != nil; state = state.older {
		if state.open.file.locks.Held(owner) {
			return nfsstatus.ErrLocksHeld
		}
	}

	for owner.newestState != nil {
		t.dropLockState(kv, owner.newestState)
	}
	return nfsstatus.OK
}
