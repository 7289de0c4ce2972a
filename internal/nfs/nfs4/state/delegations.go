package state

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// A client with a read delegation of a file (RFC 8881 section 10.4) knows that nobody changes it,
// or opens it for writing, before the delegation is back: so it opens, reads and closes the file
// without asking. Whoever wants to change the file is told to ask again, by any protocol, and the
// delegation is recalled. Who holds what, and what is recalled, is replicated, so that a new leader
// keeps what its predecessor promised, and recalls again what is still out.
//
// One who has a write delegation may even change the file without telling: see written.go.
//
// The holder may have locked the file locally, so only a conflicting request revokes a delegation,
// and only when it would also take an ordinary lock: the holder is a courtesy client, or it has
// left a recall unanswered for as long as a lease lasts. The leader decides both by its clock
// (package nfs4) and records them with commands.

const (
	delegationBytes = 640 // and its file handle
	// delegationShare is by what the budget is divided to give what may be taken when a delegation
	// is given: they save work, while opens and locks are needed.
	delegationShare = 2
	// maxDisturbed bounds the files that are known to have been recalled lately.
	maxDisturbed = 1024
	// overdueTime is for how long an address gets no delegations after one was not returned in
	// time, and maxOverdue bounds the addresses.
	overdueTime = int64(time.Hour)
	maxOverdue  = 1024
)

// Flags of sr_status_flags that are set until the client acknowledges the loss with FREE_STATEID.
const (
	// StatusExpired is SEQ4_STATUS_EXPIRED_SOME_STATE_REVOKED: the client has lost opens or locks.
	StatusExpired uint32 = 0x00000010
	// StatusRevoked is SEQ4_STATUS_RECALLABLE_STATE_REVOKED: the client has lost a delegation.
	StatusRevoked uint32 = 0x00000040
)

// phase is how far a delegation is from its end.
type phase uint32

const (
	held phase = iota
	recalled
	revoked
	// expired marks the record of an open or lock stateid that was revoked (Tables.expire).
	expired
)

// lost reports whether only the stateid is left, until the client has learned of the loss.
func (p phase) lost() bool { return p >= revoked }

// delegation is what a client has of one file. One that was revoked has no file any more.
type delegation struct {
	id     uint64
	client *client
	file   *file
	handle string
	phase  phase
	// overdue: the recall was not answered in time, so a conflicting request revokes it.
	overdue bool
	// write: the client may change the file. change is the file's change attribute as the client
	// knows it.
	write  bool
	change uint64
	// refused is when a write of the client was first refused; 0 if none was.
	refused int64
}

func (d *delegation) stateID() StateID { return stateID(d.client, d.id, 1) }

func compareDelegations(a, b *delegation) int { return cmp.Compare(a.id, b.id) }

// Recall is a delegation that its client is to return.
type Recall struct {
	// ID is of this delegation alone.
	ID      uint64
	Client  ClientID
	StateID StateID
	// Handle is the file handle that the client opened the file with.
	Handle string
	// Revoked says that it was taken away; the client may not know. Silent says that it is a
	// courtesy client.
	Revoked, Silent bool
	// Overdue says that the next conflicting request revokes it.
	Overdue bool
}

// Delegate gives a client that has just opened a file for reading a delegation of it, if it is
// likely to keep it. handle is what the client knows the file by; now is the time of the entry.
func (t *Tables) Delegate(kv KV, id ClientID, ino volume.Ino, handle []byte, now int64) (StateID, bool) {
	return t.delegate(kv, id, ino, &delegation{handle: string(handle)}, now)
}

func (t *Tables) delegate(kv KV, id ClientID, ino volume.Ino, d *delegation, now int64) (StateID, bool) {
	c, f := t.clients[id], t.files[ino]
	if c == nil || f == nil || !t.mayDelegate(c, f, d) || t.isDisturbed(kv, ino, now) || t.isOverdue(kv, c.host, now) {
		return StateID{}, false
	}
	d.id, d.client, d.file = t.take(), c, f
	t.putMeta(kv)
	t.addDelegation(d)
	t.putDelegation(kv, d)
	return d.stateID(), true
}

// mayDelegate reports whether nothing stands against a delegation. Locks of others are in the way
// as well, as the client will take locks without asking.
func (t *Tables) mayDelegate(c *client, f *file, d *delegation) bool {
	n := delegationBytes + len(d.handle)
	switch {
	case !c.confirmed || c.late || c.revoked+c.expired > 0 || len(d.handle) > maxHandleBytes:
		return false
	case d.write && !t.mayWriteAlone(c, f) || !d.write && f.access[1] > 0:
		return false
	case f.deny != [2]int{} || f.held > 0 || f.locks.Len() > 0:
		return false
	case f.delegations[c] != nil || f.recalled > 0 || f.writer != nil:
		return false
	case len(c.delegations) >= t.limits.DelegationsEach || len(t.delegations) >= t.limits.Delegations:
		return false
	}
	return t.bytes+n <= t.budget/delegationShare && c.host.bytes+n <= t.budget/hostShare/delegationShare
}

// Disturb is for a request that changes a file, or wants to be able to: it begins the recall of the
// delegations that others than the client who asks have of it, and reports whether to wait for
// them. Those that are overdue or belong to courtesy clients are revoked.
func (t *Tables) Disturb(kv KV, by ClientID, ino volume.Ino, now int64) (out bool, d Dropped) {
	f := t.files[ino]
	if f == nil || len(f.delegations) == 0 {
		return false, d
	}
	for _, del := range slices.SortedFunc(maps.Values(f.delegations), compareDelegations) {
		switch {
		case del.client.id == by:
			continue
		case del.client.lapsed != 0:
			if del.phase == recalled {
				t.noteOverdue(kv, del.client.host, now)
			}
			d.Add(t.revoke(kv, del))
		case del.overdue:
			// The holder is alive and ignores recalls. It must not delay other clients again.
			del.client.late = true
			t.putClient(kv, del.client)
			t.noteOverdue(kv, del.client.host, now)
			d.Add(t.revoke(kv, del))
		default:
			out = true
			t.Recall(kv, del.id)
		}
		t.noteDisturbed(kv, ino, now)
	}
	return out, d
}

// GiveBack is DELEGRETURN (RFC 8881 section 18.6).
func (t *Tables) GiveBack(kv KV, id ClientID, ino volume.Ino, sid StateID) (Dropped, Status) {
	if st := t.CheckDelegation(id, ino, sid); st != OK {
		return Dropped{}, st
	}
	d, _ := t.findDelegation(id, sid)
	return t.dropDelegation(kv, d), OK
}

// CheckDelegation returns OK if a client has a delegation of a file by that stateid.
func (t *Tables) CheckDelegation(id ClientID, ino volume.Ino, sid StateID) Status {
	d, st := t.findDelegation(id, sid)
	if st == OK && d.file.ino != ino {
		return ErrBadStateID
	}
	return st
}

// Recall begins the recall of a delegation. By itself that never leads to a revocation.
func (t *Tables) Recall(kv KV, id uint64) {
	if d := t.delegations[id]; d != nil && d.phase == held {
		t.setPhase(d, recalled)
		t.putDelegation(kv, d)
	}
}

// MarkOverdue lets the next conflicting request revoke a delegation whose recall was not answered
// in time. One that has been returned meanwhile is ignored.
func (t *Tables) MarkOverdue(kv KV, id uint64) {
	if d := t.delegations[id]; d != nil && d.phase == recalled && d.client.lapsed == 0 {
		d.overdue = true
		t.putDelegation(kv, d)
	}
}

// renewRecalls gives a client that is back after an outage the full time to answer its recalls.
func (t *Tables) renewRecalls(kv KV, c *client) {
	for _, d := range slices.SortedFunc(maps.Values(c.delegations), compareDelegations) {
		t.recalling = t.recalling || d.phase == recalled
		if d.overdue {
			d.overdue = false
			t.putDelegation(kv, d)
		}
	}
}

// Held returns the numbers of a client's delegations that have not been recalled, in order. With
// client 0 it returns those of all clients.
func (t *Tables) Held(id ClientID) (all []uint64) {
	some := t.delegations
	if c := t.clients[id]; c != nil {
		some = c.delegations
	} else if id != 0 {
		return nil
	}
	for _, d := range some {
		if d.phase == held {
			all = append(all, d.id)
		}
	}
	slices.Sort(all)
	return all
}

// noteOverdue has an address return all delegations at once, and get none for a while: a client
// could have writers wait for one file after the other, and begin again by another name.
func (t *Tables) noteOverdue(kv KV, h *host, now int64) {
	if t.isOverdue(kv, h, now) {
		return
	}
	if len(t.overdue) >= maxOverdue {
		t.forgive(kv, oldest(t.overdue))
	}
	t.overdue[h.addr] = now
	t.begin().Int64(now)
	kv.Put(t.overdueKey(h.addr), t.value.Bytes())
	for _, id := range t.Held(0) {
		if t.delegations[id].client.host == h {
			t.Recall(kv, id)
		}
	}
}

// isOverdue reports whether an address has lately not returned a delegation in time.
func (t *Tables) isOverdue(kv KV, h *host, now int64) bool {
	at, ok := t.overdue[h.addr]
	if ok && (now-at >= overdueTime || now < at) {
		t.forgive(kv, h.addr)
		return false
	}
	return ok
}

func (t *Tables) forgive(kv KV, addr string) {
	delete(t.overdue, addr)
	kv.Del(t.overdueKey(addr))
}

// ForgetRevoked ends the memory of a delegation that was revoked, and whose client has had the time
// to find out.
func (t *Tables) ForgetRevoked(kv KV, id uint64) {
	if d := t.delegations[id]; d != nil && d.phase.lost() {
		t.dropDelegation(kv, d)
	}
}

// Recalls returns the delegations that are to be returned, and those that were revoked, by id.
func (t *Tables) Recalls() []Recall {
	out := make([]Recall, 0, len(t.recalls))
	for _, d := range slices.SortedFunc(maps.Values(t.recalls), compareDelegations) {
		out = append(out, Recall{
			ID: d.id, Client: d.client.id, StateID: d.stateID(), Handle: d.handle,
			Revoked: d.phase.lost(), Silent: d.client.lapsed != 0, Overdue: d.overdue,
		})
	}
	return out
}

// StatusFlags returns what the reply to a client's SEQUENCE has to say of state that it has lost.
func (t *Tables) StatusFlags(id ClientID) (flags uint32) {
	c := t.clients[id]
	if c != nil && c.revoked > 0 {
		flags |= StatusRevoked
	}
	// Linux reacts to this flag by marking all its locks on the server as lost, without testing
	// them (nfs4_clear_open_state). It learns of a revoked stateid from NFS4ERR_EXPIRED at its next
	// use instead, and then gives up only that one.
	if c != nil && c.expired > 0 && !t.IsLinux(id) {
		flags |= StatusExpired
	}
	return flags
}

// HasDelegations reports whether anybody has one.
func (t *Tables) HasDelegations() bool { return len(t.delegations) > 0 }

// HoldsDelegations reports whether a client has any.
func (t *Tables) HoldsDelegations(id ClientID) bool {
	c := t.clients[id]
	return c != nil && c.delegated() > 0
}

// DelegatedToOthers reports whether others than a client have delegations of a file, and whether
// all of them are recalled. Those that Disturb would revoke do not count: that is left to the
// request itself, which may yet fail its permission check.
func (t *Tables) DelegatedToOthers(by ClientID, ino volume.Ino) (others, all bool) {
	f := t.files[ino]
	if f == nil || len(f.delegations) == 0 {
		return false, false
	}
	all = true
	for c, d := range f.delegations {
		if c.id != by && c.lapsed == 0 && !d.overdue {
			others = true
			all = all && d.phase == recalled
		}
	}
	return others, all
}

// AnyDelegated reports whether there are delegations of a file.
func (t *Tables) AnyDelegated(ino volume.Ino) bool {
	f := t.files[ino]
	return f != nil && len(f.delegations) > 0
}

// Delegated reports whether a client has a delegation of a file.
func (t *Tables) Delegated(id ClientID, ino volume.Ino) bool {
	c, f := t.clients[id], t.files[ino]
	return c != nil && f != nil && f.delegations[c] != nil
}

// findDelegation returns the delegation behind a stateid.
func (t *Tables) findDelegation(id ClientID, sid StateID) (*delegation, Status) {
	d := t.delegations[binary.BigEndian.Uint64(sid.Other[4:])]
	if d == nil || d.client.id != id || d.stateID().Other != sid.Other {
		return nil, ErrBadStateID
	}
	switch d.phase {
	case revoked:
		return d, ErrDelegRevoked
	case expired:
		return d, ErrExpired
	}
	return d, compareSeqid(sid.Seqid, 1)
}

// checkIO is Tables.CheckIO under a delegation, whose own status is st.
func (d *delegation) checkIO(ino volume.Ino, access uint32, st Status) Status {
	switch {
	case st != OK:
		return st
	case d.file.ino != ino:
		return ErrBadStateID
	case access != AccessRead && !d.write:
		return ErrOpenMode
	}
	return OK
}

// addDelegation enters a delegation into the indexes. One that was revoked has no file.
func (t *Tables) addDelegation(d *delegation) {
	if f := d.file; f != nil {
		if f.delegations == nil {
			f.delegations = make(map[*client]*delegation)
		}
		f.delegations[d.client] = d
		t.setWriter(f, d)
	}
	if d.client.delegations == nil {
		d.client.delegations = make(map[uint64]*delegation)
	}
	d.client.delegations[d.id] = d
	t.delegations[d.id] = d
	t.charge(d.client, delegationBytes+len(d.handle))
	p := d.phase
	d.phase = held
	t.setPhase(d, p)
}

// setPhase moves a delegation on.
func (t *Tables) setPhase(d *delegation, to phase) {
	if d.phase == recalled && d.file != nil {
		d.file.recalled--
	}
	switch d.phase = to; to {
	case recalled:
		d.file.recalled++
		t.recalls[d.id], t.recalling = d, true
	case revoked:
		d.client.revoked++
		t.recalls[d.id] = d
	case expired:
		d.client.expired++
		t.recalls[d.id] = d
	case held:
	}
}

// revoke takes the file from a delegation. The rest stays until the client knows.
func (t *Tables) revoke(kv KV, d *delegation) Dropped {
	f := d.file
	t.noteRevoked(d.client, f.ino, RevokedDelegation)
	t.setPhase(d, revoked)
	t.leave(f, d)
	d.file, t.returned = nil, true
	t.putDelegation(kv, d)
	return Dropped{Closed: t.letGo(f)}
}

// leave takes a delegation out of its file's index.
func (t *Tables) leave(f *file, d *delegation) {
	delete(f.delegations, d.client)
	if f.writer == d {
		f.writer = nil
		t.writers--
	}
}

func (t *Tables) dropDelegation(kv KV, d *delegation) (out Dropped) {
	switch d.phase {
	case revoked:
		d.client.revoked--
	case expired:
		d.client.expired--
	}
	if f := d.file; f != nil {
		t.setPhase(d, held)
		t.leave(f, d)
		t.returned = true
		out.Closed = t.letGo(f)
	}
	delete(t.recalls, d.id)
	delete(t.delegations, d.id)
	delete(d.client.delegations, d.id)
	t.charge(d.client, -delegationBytes-len(d.handle))
	kv.Del(t.numberKey(keyDelegation, d.id))
	return out
}

// dropDelegations takes away all that a client has.
func (t *Tables) dropDelegations(kv KV, c *client) (out Dropped) {
	for _, d := range slices.SortedFunc(maps.Values(c.delegations), compareDelegations) {
		out.Add(t.dropDelegation(kv, d))
	}
	return out
}

// delegated counts the delegations that a client still has.
func (c *client) delegated() int { return len(c.delegations) - c.revoked - c.expired }

// TakeRecalling reports whether recalls have begun since it was last asked.
func (t *Tables) TakeRecalling() bool {
	begun := t.recalling
	t.recalling = false
	return begun
}

// TakeReturned reports whether delegations have ended since it was last asked.
func (t *Tables) TakeReturned() bool {
	ended := t.returned
	t.returned = false
	return ended
}

// noteDisturbed notes that a delegation of a file did not last.
func (t *Tables) noteDisturbed(kv KV, ino volume.Ino, now int64) {
	if t.disturbed[ino] == now {
		return
	}
	if _, ok := t.disturbed[ino]; !ok && len(t.disturbed) >= maxDisturbed {
		t.calm(kv, oldest(t.disturbed))
	}
	t.disturbed[ino] = now
	t.begin().Int64(now)
	kv.Put(t.numberKey(keyDisturbed, uint64(ino)), t.value.Bytes())
}

// oldest returns what happened first.
func oldest[K cmp.Ordered](times map[K]int64) (first K) {
	found := false
	for k, at := range times {
		if !found || at < times[first] || at == times[first] && k < first {
			found, first = true, k
		}
	}
	return first
}

// isDisturbed reports whether a delegation of a file was recalled lately: who shares a file with
// writers would lose each one at once.
func (t *Tables) isDisturbed(kv KV, ino volume.Ino, now int64) bool {
	at, ok := t.disturbed[ino]
	if ok && (now-at >= t.limits.Calm || now < at) {
		t.calm(kv, ino)
		return false
	}
	return ok
}

func (t *Tables) calm(kv KV, ino volume.Ino) {
	delete(t.disturbed, ino)
	kv.Del(t.numberKey(keyDisturbed, uint64(ino)))
}

// overdueBit is stored in the word of a delegation's phase.
const overdueBit = 1 << 31

func (t *Tables) putDelegation(kv KV, d *delegation) {
	e := t.begin()
	e.Uint64(uint64(d.client.id))
	word := uint32(d.phase)
	if d.overdue {
		word |= overdueBit
	}
	e.Uint32(word)
	ino := volume.Ino(0)
	if d.file != nil {
		ino = d.file.ino
	}
	e.Uint64(uint64(ino))
	e.String(d.handle)
	if d.write {
		e.Uint64(d.change)
		e.Int64(d.refused)
	}
	kv.Put(t.numberKey(keyDelegation, d.id), e.Bytes())
}

// delegation takes one in from the mirror.
func (l *loader) delegation(key []byte, d *xdr.Decoder) error {
	c := l.t.clients[ClientID(d.Uint64())]
	word := d.Uint32()
	del := &delegation{id: binary.BigEndian.Uint64(key[1:]), client: c, phase: phase(word &^ overdueBit), overdue: word&overdueBit != 0}
	ino := volume.Ino(d.Uint64())
	del.handle = d.String(maxOpaque)
	if d.Err() == nil && d.Remaining() > 0 {
		del.write, del.change, del.refused = true, d.Uint64(), d.Int64()
	}
	if c == nil || d.Err() != nil || del.phase > expired {
		return corrupt(key, "no client, or bad value")
	}
	if !del.phase.lost() {
		del.file = l.t.fileFor(ino)
	}
	l.t.addDelegation(del)
	return nil
}
