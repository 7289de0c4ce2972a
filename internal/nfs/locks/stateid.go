package locks

import (
	"encoding/binary"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// stateID builds a stateid from the lower half of the client ID and the counter.
func stateID(client *Client, id uint64, seqid uint32) StateID {
	s := StateID{Seqid: seqid}
	binary.BigEndian.PutUint32(s.Other[:], uint32(client.id))
	binary.BigEndian.PutUint64(s.Other[4:], id)
	return s
}

// Counter returns the number that identifies the open, lock state or delegation behind s. It comes
// from the table's ID counter, unless it is an OpenID.
func (s StateID) Counter() uint64 { return binary.BigEndian.Uint64(s.Other[4:]) }

// belongsTo reports whether s has the form of a stateid that was given to the client.
func (s StateID) belongsTo(client ClientID) bool {
	_, unlogged := s.OpenID(client)
	return unlogged || binary.BigEndian.Uint32(s.Other[:]) == uint32(client)
}

// stateID returns the open's current stateid. An open that began as an unlogged one keeps the form
// that its client was given.
func (o *open) stateID() StateID {
	if o.id&unloggedBit != 0 {
		return OpenID(o.id).StateID(o.client.id, o.file.ino, o.seqid)
	}
	return stateID(o.client, o.id, o.seqid)
}

func (l *lockState) stateID() StateID { return stateID(l.open.client, l.id, l.seqid) }

// nextSeqid increments the seqid of a stateid, skipping zero (RFC 8881 section 8.2.2).
func nextSeqid(n uint32) uint32 {
	n++
	if n == 0 {
		n = 1
	}
	return n
}

// compareSeqid checks the seqid of a presented stateid against the current one. Zero means the most
// recent. A seqid that is ahead by less than half the number space was never issued (RFC 8881
// section 8.2.2).
func compareSeqid(presented, current uint32) nfsstatus.Status {
	switch {
	case presented == 0 || presented == current:
		return nfsstatus.OK
	case int32(presented-current) > 0:
		return nfsstatus.ErrBadStateID
	}
	return nfsstatus.ErrOldStateID
}

// resolve finds the state for a stateid: an open, or a lock state and its open. It returns
// NFS4ERR_BAD_STATEID for a stateid of another client or file (RFC 8881 section 8.2.4), for a
// delegation stateid, and for the special stateids. Callers that accept special stateids must
// handle them first.
func (t *Opens) resolve(id ClientID, ino schema.Ino, sid StateID) (*open, *lockState, nfsstatus.Status) {
	open, state, status := t.find(id, sid)
	if status == nfsstatus.OK && open.file.ino != ino {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	return open, state, status
}

// resolveOpen is like resolve, but returns NFS4ERR_BAD_STATEID for a lock stateid too.
func (t *Opens) resolveOpen(id ClientID, ino schema.Ino, sid StateID) (*open, nfsstatus.Status) {
	open, state, status := t.resolve(id, ino, sid)
	if status != nfsstatus.OK {
		return nil, status
	}
	if state != nil {
		return nil, nfsstatus.ErrBadStateID
	}
	return open, nfsstatus.OK
}

// find is like resolve but does not check the file.
func (t *Opens) find(id ClientID, sid StateID) (*open, *lockState, nfsstatus.Status) {
	if !sid.belongsTo(id) {
		return nil, nil, nfsstatus.ErrBadStateID
	}

	// The stateid of a revoked open or lock is kept among the delegations; see
	// Delegations.keepRevokedStateID.
	counter := sid.Counter()
	record := t.delegations.byID[counter]
	if record != nil && record.phase == expired && record.client.id == id {
		return nil, nil, nfsstatus.ErrExpired
	}

	if open := t.byID[counter]; open != nil {
		if open.client.id != id {
			return nil, nil, nfsstatus.ErrBadStateID
		}
		if status := compareOpenSeqid(sid.Seqid, open.seqid, open.adopted); status != nfsstatus.OK {
			return nil, nil, status
		}
		return open, nil, nfsstatus.OK
	}

	state := t.lockStates[counter]
	if state == nil || state.open.client.id != id {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	if status := compareSeqid(sid.Seqid, state.seqid); status != nfsstatus.OK {
		return nil, nil, status
	}
	return state.open, state, nfsstatus.OK
}

// TestStateID returns the status of one stateid for TEST_STATEID (RFC 8881 section 18.48).
func (t *Opens) TestStateID(client ClientID, sid StateID) nfsstatus.Status {
	_, _, status := t.find(client, sid)
	if status == nfsstatus.ErrBadStateID {
		_, status = t.delegations.findDelegation(client, sid)
	}
	return status
}

// FreeStateID is FREE_STATEID (RFC 8881 section 18.38). It frees a lock stateid without locks or a
// revoked stateid. For any other valid stateid it returns NFS4ERR_LOCKS_HELD.
func (t *Opens) FreeStateID(kv KV, client ClientID, sid StateID) nfsstatus.Status {
	if delegation, status := t.delegations.findDelegation(client, sid); delegation != nil {
		if delegation.phase.lost() {
			// The record no longer has a file, so dropping it has no effects to pass on.
			t.delegations.dropDelegation(kv, delegation)
			return nfsstatus.OK
		}
		if status != nfsstatus.OK {
			return status
		}
		return nfsstatus.ErrLocksHeld
	}

	open, state, status := t.find(client, sid)
	if status != nfsstatus.OK {
		return status
	}

	if state == nil {
		return nfsstatus.ErrLocksHeld // An open stateid is freed only by CLOSE.
	}
	if open.file.locks.Held(state.owner) {
		return nfsstatus.ErrLocksHeld
	}

	t.dropLockState(kv, state)
	return nfsstatus.OK
}

// CheckIO checks whether a stateid permits a READ (AccessRead), or a WRITE or size-changing SETATTR
// (AccessWrite); see RFC 8881 sections 8.2.3 and 9.1.2. It returns OK, NFS4ERR_OPENMODE, an error
// for a bad, old or revoked stateid, or NFS4ERR_LOCKED if a share reservation denies access with a
// special stateid. Byte-range locks are advisory and are ignored.
func (t *Opens) CheckIO(client ClientID, ino schema.Ino, sid StateID, access uint32) nfsstatus.Status {
	if sid == BypassStateID && access == AccessRead {
		return nfsstatus.OK
	}
	if sid.Special() {
		if file := t.index.files[ino]; file != nil && file.denies(access) {
			return nfsstatus.ErrLocked
		}
		return nfsstatus.OK
	}

	if delegation, status := t.delegations.findDelegation(client, sid); delegation != nil {
		return delegation.checkIO(ino, access, status)
	}

	open, _, status := t.resolve(client, ino, sid)
	if status == nfsstatus.OK && !includes(open.access, access) {
		return nfsstatus.ErrOpenMode
	}
	return status
}
