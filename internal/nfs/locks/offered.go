package locks

import (
	"maps"
	"slices"

	"holdfast/internal/volume/schema"
)

// A delegation is offered if it has entered the table before its client has opened the file. The
// leader can then grant it without the log; see DESIGN.md in package nfs4. To other clients it is a
// delegation like any other, because only the leader knows whether it has been granted.

// MayOffer reports whether Offer is likely to succeed.
func (t *Delegations) MayOffer(id ClientID, ino schema.Ino) bool {
	c := t.index.clients[id]
	return c != nil && t.mayDelegate(c, t.index.files[ino], schema.HandleBytes)
}

// Offer is like Delegate for a file that the client has not opened yet.
func (t *Delegations) Offer(kv KV, id ClientID, ino schema.Ino, handle []byte, now int64) {
	f := t.index.fileFor(ino)
	if t.delegate(kv, id, f, &delegation{handle: string(handle), offered: true}, now) == nil {
		t.index.releaseFile(f)
	}
}

// offer returns a client's offered delegation of a file, or nil.
func (t *Delegations) offer(id ClientID, ino schema.Ino) *delegation {
	if f := t.index.files[ino]; f != nil {
		if d := f.delegations[t.index.clients[id]]; d != nil && d.offered {
			return d
		}
	}
	return nil
}

// Offered returns the stateid of an offered delegation, if it can be granted to a client that has
// opened the file with the given handle.
func (t *Delegations) Offered(id ClientID, ino schema.Ino, handle []byte) (StateID, bool) {
	d := t.offer(id, ino)
	if d == nil || d.handle != string(handle) || !d.file.delegable() {
		return StateID{}, false
	}
	return d.stateID(), true
}

// AnyOffered reports whether a delegation of a file is offered.
func (t *Delegations) AnyOffered(ino schema.Ino) bool {
	if f := t.index.files[ino]; f != nil {
		for _, d := range f.delegations {
			if d.offered {
				return true
			}
		}
	}
	return false
}

// EndOffer makes an ordinary delegation of an offered one that was granted, and drops any other.
func (t *Delegations) EndOffer(kv KV, id ClientID, ino schema.Ino, granted bool) DropResult {
	switch d := t.offer(id, ino); {
	case d == nil:
	case granted:
		d.offered = false
		t.mirror.putDelegation(kv, d)
	default:
		return t.dropDelegation(kv, d)
	}
	return DropResult{}
}

// RecallOffers recalls the offered delegations, of which a new leader cannot tell whether they were
// granted.
func (t *Delegations) RecallOffers(kv KV) {
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		if t.byID[id].offered {
			t.Recall(kv, id)
		}
	}
}
