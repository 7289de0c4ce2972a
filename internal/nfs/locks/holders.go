package locks

import (
	"slices"

	"holdfast/internal/base/clusterversion"
)

// ExemptHolder returns the client whose delegations a change by requester does not recall under a
// cluster version, or 0 if there is none.
//
// Linux is not exempt. Its mounts with different options share a client ID but no cache, so the one
// with the delegation would miss the change. And with both a delegation and an open for writing, it
// would take even exclusive locks locally, while the server grants shared ones to others.
func (t *Table) ExemptHolder(version uint32, requester ClientID) ClientID {
	if version >= clusterversion.OldFileDelegations && t.IsLinux(requester) {
		return 0
	}
	return requester
}

// LinuxHolders returns the Linux clients with a valid lease that have a delegation in an export for
// which exempt returns false.
func (t *Delegations) LinuxHolders(exempt func(export uint32) bool) map[ClientID]bool {
	if !t.HasDelegations() {
		return nil
	}

	holders := make(map[ClientID]bool)
	answers := make(map[uint32]bool) // exempt is called only once for each export.
	for _, client := range t.index.clients {
		if !client.isLinux() || client.Lapsed() {
			continue
		}

		for id, delegation := range client.delegations {
			export := t.ExportOf(id)
			if _, known := answers[export]; !known {
				answers[export] = exempt(export)
			}
			if !answers[export] && !delegation.phase.lost() {
				holders[client.id] = true
				break
			}
		}
	}
	return holders
}

// RecallsOf is like Recalls for one client.
func (t *Delegations) RecallsOf(id ClientID) []Recall {
	client := t.index.clients[id]
	if client == nil {
		return nil
	}

	// Either set may be huge: that of a busy reader, or that of a file which all clients use.
	candidates := t.recalls
	if len(client.delegations) < len(candidates) {
		candidates = client.delegations
	}

	var found []*delegation
	for _, delegation := range candidates {
		if delegation.client == client && delegation.phase != held {
			found = append(found, delegation)
		}
	}
	return describeRecalls(slices.Values(found))
}

// MarkSilent marks all of a client's recalled delegations as overdue, so that writers wait for a
// dead client only once. Its opens and ordinary locks are not affected.
func (t *Delegations) MarkSilent(kv KV, id ClientID) {
	for _, recall := range t.RecallsOf(id) {
		if !recall.Revoked && !recall.Courtesy && !recall.Overdue {
			t.byID[recall.ID].silent = true
			t.MarkOverdue(kv, recall.ID)
		}
	}
}

// MarkHeard undoes MarkSilent for the delegations that the client still has.
func (t *Delegations) MarkHeard(kv KV, id ClientID) {
	if client := t.index.clients[id]; client != nil {
		t.renewRecalls(kv, client)
	}
}

// DropLostGrant removes a recalled delegation that its client has never received. Unlike a
// revocation, this leaves no record, because the client could not acknowledge one. If the
// client has the file open, it may have local locks after all, and the delegation is revoked.
func (t *Delegations) DropLostGrant(kv KV, id uint64) DropResult {
	delegation := t.byID[id]
	if delegation == nil || delegation.phase != recalled {
		return DropResult{}
	}

	if t.index.openCounts[clientOnFile{file: delegation.file, client: delegation.client}] > 0 {
		return t.revoke(kv, delegation)
	}
	return t.dropDelegation(kv, delegation)
}

// RevokeUnreturnable revokes a delegation that its client has tried in vain to return. The client
// is neither penalized nor reported as unresponsive. sid must have passed CheckDelegation.
func (t *Delegations) RevokeUnreturnable(kv KV, sid StateID) DropResult {
	delegation := t.byID[sid.Counter()]
	t.index.recordRevocation(delegation.client, delegation.file.ino, RevokedUnreturnable)
	return t.detach(kv, delegation)
}

// Penalized reports whether a client's address gets no delegations at a Unix time in nanoseconds.
func (t *Delegations) Penalized(id ClientID, now int64) bool {
	client := t.index.clients[id]
	if client == nil {
		return false
	}

	since, ok := t.overdueAtByAddr[client.host.addr]
	return ok && !periodOver(since, overduePenalty, now)
}
