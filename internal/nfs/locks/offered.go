package locks

import (
	"maps"
	"slices"

	"holdfast/internal/volume/schema"
)

// A delegation is offered (which is unrelated to the offer of a lock to a waiter) if it has entered
// the table before its client has opened the file. The leader can then grant it without the log;
// see DESIGN.md in package nfs4. To other clients it is a delegation like any other, because only
// the leader knows whether it has been granted.

// MayOffer reports whether Offer is likely to succeed.
func (t *Delegations) MayOffer(id ClientID, ino schema.Ino) bool {
	client := t.index.clients[id]
	return client != nil && t.mayDelegate(client, t.index.files[ino], schema.HandleBytes)
}

// Offer is like Delegate for a file that the client has not opened yet.
func (t *Delegations) Offer(kv KV, id ClientID, ino schema.Ino, handle []byte, terms Terms, now int64) {
	file := t.index.fileFor(ino)
	offer := &delegation{handle: string(handle), terms: terms, offered: true}
	if added := t.delegate(kv, id, file, offer, now); added == nil {
		// The file's entry may have been created only for this offer.
		t.index.pruneFile(file)
	}
}

// findOffer returns a client's offered delegation of a file, or nil.
func (t *Delegations) findOffer(id ClientID, ino schema.Ino) *delegation {
	file := t.index.files[ino]
	if file == nil {
		return nil
	}

	delegation := file.delegations[t.index.clients[id]]
	if delegation == nil || !delegation.offered {
		return nil
	}
	return delegation
}

// Offered returns the stateid of an offered delegation, if it can be granted to a client that has
// opened the file with the given handle, and on the given terms.
func (t *Delegations) Offered(id ClientID, ino schema.Ino, handle []byte, terms Terms) (StateID, bool) {
	delegation := t.findOffer(id, ino)
	if delegation == nil || delegation.handle != string(handle) || delegation.terms != terms {
		return StateID{}, false
	}
	if delegation.phase != held || !t.delegable(delegation.file) {
		return StateID{}, false
	}
	return delegation.stateID(), true
}

// AnyOffered reports whether a delegation of a file is offered.
func (t *Delegations) AnyOffered(ino schema.Ino) bool {
	file := t.index.files[ino]
	if file == nil {
		return false
	}

	for _, delegation := range file.delegations {
		if delegation.offered {
			return true
		}
	}
	return false
}

// EndOffer ends the offer of a file's delegation to a client. granted says whether the leader has
// given the delegation to the client. If so, it becomes an ordinary delegation. Otherwise it is
// dropped.
func (t *Delegations) EndOffer(kv KV, id ClientID, ino schema.Ino, granted bool) DropResult {
	delegation := t.findOffer(id, ino)
	if delegation == nil {
		return DropResult{}
	}
	if !granted {
		return t.dropDelegation(kv, delegation)
	}

	delegation.offered = false
	t.records.putDelegation(kv, delegation)
	return DropResult{}
}

// RecallOffers recalls all offered delegations, because a new leader cannot tell which of them the
// previous leader has granted.
func (t *Delegations) RecallOffers(kv KV) {
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		if t.byID[id].offered {
			t.Recall(kv, id)
		}
	}
}
