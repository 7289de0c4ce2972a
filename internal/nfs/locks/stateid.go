package locks

import (
	"cmp"
	"encoding/binary"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// stateID builds a stateid from the lower half of the client ID and the counter.
func stateID(c *Client, id uint64, seqid uint32) StateID {
	s := StateID{Seqid: seqid}
	binary.BigEndian.PutUint32(s.Other[:], uint32(c.id))
	binary.BigEndian.PutUint64(s.Other[4:], id)
	return s
}

// Counter returns the number that identifies the state behind s.
func (s StateID) Counter() uint64 { return binary.BigEndian.Uint64(s.Other[4:]) }

// belongsTo reports whether s has the form of a stateid that was given to the client.
func (s StateID) belongsTo(client ClientID) bool {
	_, unlogged := s.OpenID(client)
	return unlogged || binary.BigEndian.Uint32(s.Other[:]) == uint32(client)
}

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
	o, l, st := t.find(id, sid)
	if st == nfsstatus.OK && o.file.ino != ino {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	return o, l, st
}

// find is like resolve but does not check the file.
func (t *Opens) find(id ClientID, sid StateID) (o *open, l *lockState, st nfsstatus.Status) {
	if !sid.belongsTo(id) {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	n := sid.Counter()
	var seqid uint32
	if o = t.byID[n]; o != nil {
		seqid = o.seqid
	} else if l = t.lockStates[n]; l != nil {
		o, seqid = l.open, l.seqid
	}
	if d := t.delegations.byID[n]; d != nil && d.phase == expired && d.client.id == id {
		return nil, nil, nfsstatus.ErrExpired
	}
	if o == nil || o.client.id != id {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	if st := compareOpenSeqid(sid.Seqid, seqid, l == nil && o.adopted); st != nfsstatus.OK {
		return nil, nil, st
	}
	return o, l, nfsstatus.OK
}

// TestStateID returns the status of one stateid for TEST_STATEID (RFC 8881 section 18.48).
func (t *Opens) TestStateID(client ClientID, sid StateID) nfsstatus.Status {
	_, _, st := t.find(client, sid)
	if _, of := t.delegations.findDelegation(client, sid); st == nfsstatus.ErrBadStateID {
		return of
	}
	return st
}

// FreeStateID is FREE_STATEID (RFC 8881 section 18.38). It frees a lock stateid without locks or a
// revoked stateid. For any other valid stateid it returns NFS4ERR_LOCKS_HELD.
func (t *Opens) FreeStateID(kv KV, client ClientID, sid StateID) nfsstatus.Status {
	if d, st := t.delegations.findDelegation(client, sid); d != nil {
		if !d.phase.lost() {
			return cmp.Or(st, nfsstatus.ErrLocksHeld)
		}
		t.delegations.dropDelegation(kv, d) // it no longer has a file
		return nfsstatus.OK
	}
	o, l, st := t.find(client, sid)
	if st != nfsstatus.OK {
		return st
	}
	if l == nil || o.file.locks.Held(l.owner) {
		return nfsstatus.ErrLocksHeld
	}
	t.dropLockState(kv, l)
	return nfsstatus.OK
}

// CheckIO checks whether a stateid permits a READ (AccessRead), or a WRITE or size-changing SETATTR
// (AccessWrite); see RFC 8881 sections 8.2.3 and 9.1.2. It returns OK, NFS4ERR_OPENMODE,
// NFS4ERR_BAD_STATEID, NFS4ERR_OLD_STATEID, or NFS4ERR_LOCKED if a share reservation denies access
// with a special stateid. Byte-range locks are advisory and are ignored.
func (t *Opens) CheckIO(client ClientID, ino schema.Ino, sid StateID, access uint32) nfsstatus.Status {
	if !sid.Special() {
		if d, st := t.delegations.findDelegation(client, sid); d != nil {
			return d.checkIO(ino, access, st)
		}
		o, _, st := t.resolve(client, ino, sid)
		if st == nfsstatus.OK && access&^o.access != 0 {
			return nfsstatus.ErrOpenMode
		}
		return st
	}
	if sid == BypassStateID && access == AccessRead {
		return nfsstatus.OK
	}
	if f := t.index.files[ino]; f != nil && f.denies(access) {
		return nfsstatus.ErrLocked
	}
	return nfsstatus.OK
}
