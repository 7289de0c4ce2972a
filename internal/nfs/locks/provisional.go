package locks

import (
	"maps"
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// The open that creates a file is in the table from the start, but for a moment the leader may
// answer its CLOSE from memory and log that later; see DESIGN.md in package nfs4. Such an open
// protects its file like any other. This file records for which opens that may have happened.

// certainty says whether an open in the table may have been closed.
type certainty uint32

const (
	// confirmed means that the open's CLOSE is logged before it is answered.
	confirmed certainty = iota
	// provisional means that the leader may know that the open has been closed.
	provisional
	// doubtful means that an earlier leader may have answered the open's CLOSE without logging it.
	doubtful
)

// is reports whether the open has the given certainty, and has not been upgraded or locked.
func (o *open) is(certainty certainty) bool {
	return o.certainty == certainty && o.seqid == 1 && len(o.lockStates) == 0
}

// setCertainty sets an open's certainty, and keeps the index of provisional opens in step.
func (t *Opens) setCertainty(open *open, certainty certainty) {
	open.certainty = certainty
	if certainty == provisional {
		t.provisional[open.id] = open
	} else {
		delete(t.provisional, open.id)
	}
}

// endProvisional sets the certainty of every provisional open whose StateID.Counter is less than
// below.
func (t *Opens) endProvisional(kv KV, below uint64, certainty certainty) {
	for _, id := range slices.Sorted(maps.Keys(t.provisional)) {
		if id < below {
			open := t.provisional[id]
			t.setCertainty(open, certainty)
			t.records.putOpen(kv, open)
		}
	}
}

// NextCounter returns a number above the StateID.Counter of all opens so far, except unlogged ones.
func (t *Opens) NextCounter() uint64 { return t.records.nextCounter }

// Provisional reports whether sid is a client's provisional open of a file, one whose CLOSE the
// leader may answer before logging it. If so, it returns the tag of the open's owner.
func (t *Opens) Provisional(client ClientID, ino schema.Ino, sid StateID) (Tag, bool) {
	if t.provisional[sid.Counter()] == nil {
		return 0, false
	}

	open, _, status := t.resolve(client, ino, sid)
	if status != nfsstatus.OK || !open.is(provisional) {
		return 0, false
	}
	return open.tag(), true
}

// IsProvisional reports whether the open with the given StateID.Counter is provisional, so that the
// leader may have closed it without the log.
func (t *Opens) IsProvisional(counter uint64) bool { return t.provisional[counter] != nil }

// AnyProvisional reports whether there is a provisional open with a counter below the given one.
func (t *Opens) AnyProvisional(below uint64) bool {
	for id := range t.provisional {
		if id < below {
			return true
		}
	}
	return false
}

// ConfirmBelow turns the provisional opens whose StateID.Counter is less than below into ordinary
// opens, whose CLOSE is logged before it is answered.
func (t *Opens) ConfirmBelow(kv KV, below uint64) { t.endProvisional(kv, below, confirmed) }

// DoubtBelow marks the provisional opens whose StateID.Counter is less than below as doubtful: an
// earlier leader may have closed them without logging it.
func (t *Opens) DoubtBelow(kv KV, below uint64) { t.endProvisional(kv, below, doubtful) }

// NoteUse confirms a doubtful open, one that an earlier leader may have closed. A logged request
// has presented its stateid, so the client still has it open.
func (t *Opens) NoteUse(kv KV, sid StateID) {
	if open := t.byID[sid.Counter()]; open != nil && open.certainty == doubtful {
		t.setCertainty(open, confirmed)
		t.records.putOpen(kv, open)
	}
}

// LogClose removes a provisional open whose CLOSE the leader has answered. counter is the open's
// StateID.Counter. LogClose does nothing if the open has already been removed, or if an OPEN that
// was already on its way has upgraded the open.
func (t *Opens) LogClose(kv KV, counter uint64) (result DropResult) {
	open := t.provisional[counter]
	if open == nil {
		return result
	}

	t.dropOpen(kv, open)
	if !t.index.inUse(open.file.ino) {
		result.Closed = []schema.Ino{open.file.ino}
	}
	result.Notify = t.queue.wake(kv, open.file)
	return result
}

// renumber gives an open a new stateid.
func (t *Opens) renumber(kv KV, open *open) {
	delete(t.byID, open.id)
	kv.Del(t.records.openKey(open.id))

	open.id = t.records.nextID()
	t.byID[open.id] = open
	t.records.putCounter(kv)
}
