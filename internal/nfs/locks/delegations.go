package locks

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// A read delegation (RFC 8881 section 10.4) guarantees that no other client changes the file or
// opens it for writing until the delegation is returned. The holder can therefore open, read and
// close the file locally. A request to change the file, in any protocol, is told to retry while the
// delegation is recalled. Delegations and recalls are replicated, so that a new leader honors its
// predecessor's guarantees and repeats outstanding recalls.
// Write delegations are not granted, because they save too few requests.
//
// The holder may have locked the file locally, so only a conflicting request revokes a delegation,
// and only when it could also revoke an ordinary lock: the holder is a courtesy client, or has left
// a recall unanswered for a full lease. The leader determines both conditions by its clock (package
// nfs4) and records them with commands.

const (
	delegationBytes = 640 // plus the file handle
	// delegationShare stops new delegations once usage exceeds 1/delegationShare of the budget.
	// Delegations are only an optimization, whereas opens and locks are essential.
	delegationShare = 2
	// maxRecentRecalls limits the number of files tracked as recently recalled.
	maxRecentRecalls = 1024
	// overduePenalty is how long an address gets no delegations after failing to return one in
	// time. maxOverdue limits the number of such addresses.
	overduePenalty = int64(time.Hour)
	maxOverdue     = 1024
)

// Flags of sr_status_flags that are set until the client acknowledges the loss with FREE_STATEID.
const (
	// StatusExpired is SEQ4_STATUS_EXPIRED_SOME_STATE_REVOKED: the client has lost opens or locks.
	StatusExpired uint32 = 0x00000010
	// StatusRevoked is SEQ4_STATUS_RECALLABLE_STATE_REVOKED: the client has lost a delegation.
	StatusRevoked uint32 = 0x00000040
)

// phase is the stage of a delegation's life cycle.
type phase uint32

const (
	held phase = iota
	recalled
	revoked
	// expired marks the record of an open or lock stateid that was revoked (Delegations.expire).
	expired
)

// lost reports whether the state was revoked and only its stateid remains, until the client learns
// of the loss.
func (p phase) lost() bool { return p >= revoked }

// delegation is one client's delegation of one file. A revoked delegation has no file.
type delegation struct {
	id     uint64
	client *Client
	file   *file
	handle string
	phase  phase
	// overdue is true if the recall was not answered in time, so that a conflicting request revokes
	// the delegation.
	overdue bool
	offered bool // see offered.go
}

func (d *delegation) stateID() StateID { return stateID(d.client, d.id, 1) }

func compareDelegations(a, b *delegation) int { return cmp.Compare(a.id, b.id) }

// Recall is a delegation that its client must return.
type Recall struct {
	// ID uniquely identifies the delegation.
	ID      uint64
	Client  ClientID
	Ino     schema.Ino // 0 if Revoked
	StateID StateID
	// Handle is the file handle that the client opened the file with.
	Handle string
	// Revoked is true if the delegation was revoked, which the client may not know yet. Courtesy is
	// true if the holder is a courtesy client.
	Revoked, Courtesy bool
	// Overdue is true if the next conflicting request revokes the delegation.
	Overdue bool
	// Offered is true if the client may never have received the delegation.
	Offered bool
}

// Delegate grants a read delegation to a client that has just opened a file for reading, if the
// delegation is likely to last. handle is the file handle that the client used, and now is the
// entry's time.
func (t *Delegations) Delegate(kv KV, id ClientID, ino schema.Ino, handle []byte, now int64) (StateID, bool) {
	if d := t.delegate(kv, id, t.index.files[ino], &delegation{handle: string(handle)}, now); d != nil {
		return d.stateID(), true
	}
	return StateID{}, false
}

// delegate completes d and adds it to the table. It returns nil if d is not likely to last.
func (t *Delegations) delegate(kv KV, id ClientID, f *file, d *delegation, now int64) *delegation {
	c := t.index.clients[id]
	if c == nil || f == nil || !t.mayDelegate(c, f, len(d.handle)) || t.recentlyRecalled(kv, f.ino, now) || t.isOverdue(kv, c.host, now) {
		return nil
	}
	d.id = t.mirror.nextID()
	d.client = c
	d.file = f
	t.mirror.putMeta(kv)
	t.addDelegation(d)
	t.mirror.putDelegation(kv, d)
	return d
}

// delegable reports whether the use of a file allows a new delegation. Existing locks also prevent
// it, because the holder will take locks locally.
func (f *file) delegable() bool {
	return f.access[1] == 0 && f.deny == [2]int{} && f.v3Refs == 0 && f.locks.Len() == 0 && f.recallCount == 0
}

// mayDelegate reports whether a delegation can be granted. f is nil if the file is not in use.
func (t *Delegations) mayDelegate(c *Client, f *file, handleBytes int) bool {
	n := delegationBytes + handleBytes
	switch {
	case c.late || c.revokedCount+c.expiredCount > 0 || handleBytes > maxHandleBytes:
		return false
	case f != nil && (!f.delegable() || f.delegations[c] != nil):
		return false
	case len(c.delegations) >= t.limits.DelegationsPerClient || len(t.byID) >= t.limits.Delegations:
		return false
	}
	return t.budget.bytes+n <= t.budget.limit/delegationShare && c.host.bytes+n <= t.budget.limit/hostShare/delegationShare
}

// BreakDelegations starts recalling a file's delegations, except the one held by the requesting
// client (by), and reports whether the request must wait for them. It is called for a request that
// changes the file or opens it for writing. Delegations that are overdue or belong to courtesy
// clients are revoked.
func (t *Delegations) BreakDelegations(kv KV, by ClientID, ino schema.Ino, now int64) (out bool, d DropResult) {
	f := t.index.files[ino]
	if f == nil || len(f.delegations) == 0 {
		return false, d
	}
	for _, del := range slices.SortedFunc(maps.Values(f.delegations), compareDelegations) {
		switch {
		case del.client.id == by:
			continue
		case del.client.lapsedAt != 0:
			if del.phase == recalled {
				t.penalizeHost(kv, del.client.host, now)
			}
			d.Add(t.revoke(kv, del))
		case del.overdue:
			// The holder is alive and ignores recalls. It must not delay other clients again.
			del.client.late = true
			t.mirror.putClient(kv, del.client)
			t.penalizeHost(kv, del.client.host, now)
			d.Add(t.revoke(kv, del))
		default:
			out = true
			t.Recall(kv, del.id)
		}
		t.recordRecall(kv, ino, now)
	}
	return out, d
}

// ReturnDelegation is DELEGRETURN (RFC 8881 section 18.6).
func (t *Delegations) ReturnDelegation(kv KV, id ClientID, ino schema.Ino, sid StateID) (DropResult, nfsstatus.Status) {
	if st := t.CheckDelegation(id, ino, sid); st != nfsstatus.OK {
		return DropResult{}, st
	}
	d, _ := t.findDelegation(id, sid)
	return t.dropDelegation(kv, d), nfsstatus.OK
}

// CheckDelegation returns OK if sid is the client's delegation of the file.
func (t *Delegations) CheckDelegation(id ClientID, ino schema.Ino, sid StateID) nfsstatus.Status {
	d, st := t.findDelegation(id, sid)
	if st == nfsstatus.OK && d.file.ino != ino {
		return nfsstatus.ErrBadStateID
	}
	return st
}

// Recall starts the recall of a delegation. A recall alone never leads to a revocation.
func (t *Delegations) Recall(kv KV, id uint64) {
	if d := t.byID[id]; d != nil && d.phase == held {
		t.setPhase(d, recalled)
		t.mirror.putDelegation(kv, d)
	}
}

// MarkOverdue lets the next conflicting request revoke a delegation whose recall was not answered
// in time. It does nothing if the delegation has since been returned.
func (t *Delegations) MarkOverdue(kv KV, id uint64) {
	if d := t.byID[id]; d != nil && d.phase == recalled && d.client.lapsedAt == 0 {
		d.overdue = true
		t.mirror.putDelegation(kv, d)
	}
}

// renewRecalls gives a client that is back after an outage the full time to answer its recalls.
func (t *Delegations) renewRecalls(kv KV, c *Client) {
	for _, d := range slices.SortedFunc(maps.Values(c.delegations), compareDelegations) {
		t.recalling = t.recalling || d.phase == recalled
		if d.overdue {
			d.overdue = false
			t.mirror.putDelegation(kv, d)
		}
	}
}

// Held returns the sorted IDs of a client's delegations that have not been recalled. Client ID 0
// selects all clients.
func (t *Delegations) Held(id ClientID) (all []uint64) {
	some := t.byID
	if c := t.index.clients[id]; c != nil {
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

// Export returns the export through which a delegation was granted.
func (t *Delegations) Export(id uint64) uint32 {
	export, _ := schema.HandleExport([]byte(t.byID[id].handle))
	return export
}

func (d *delegation) stale(handles *schema.Handles) bool {
	_, errno := handles.Decode([]byte(d.handle))
	return errno != nfsstatus.OK
}

// allStale reports whether all delegations of a delegated file were granted with handles that are
// stale now.
func (t *Delegations) allStale(ino schema.Ino, handles *schema.Handles) bool {
	for _, d := range t.index.files[ino].delegations {
		if !d.stale(handles) {
			return false
		}
	}
	return true
}

// Outdated returns the sorted IDs of the delegations that have not been recalled although their
// handles are stale, or their holders' addresses are no longer entitled to them. If handles is nil,
// they are not checked.
func (t *Delegations) Outdated(handles *schema.Handles, entitled func(addr string, export uint32) bool) (ids []uint64) {
	type holding struct {
		client *Client
		export uint32
	}
	answers := make(map[holding]bool)
	for id, d := range t.byID {
		if d.phase != held {
			continue
		}
		h := holding{d.client, t.Export(id)}
		ok, known := answers[h]
		if !known {
			ok = entitled(d.client.addr, h.export)
			answers[h] = ok
		}
		if !ok || (handles != nil && d.stale(handles)) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// RecallExports recalls all delegations of the exports through which a file is delegated, unless
// the file's are being recalled already.
func (t *Delegations) RecallExports(kv KV, ino schema.Ino) {
	f := t.index.files[ino]
	if f == nil || f.recallCount > 0 {
		return
	}
	exports := make(map[uint32]bool)
	for _, d := range f.delegations {
		exports[t.Export(d.id)] = true
	}
	for _, id := range t.Held(0) {
		if exports[t.Export(id)] {
			t.Recall(kv, id)
		}
	}
}

// penalizeHost recalls all delegations held by an address and grants it none for a while. Otherwise
// a client could make writers wait for one file after another, and then start over under another
// name.
func (t *Delegations) penalizeHost(kv KV, h *host, now int64) {
	if t.isOverdue(kv, h, now) {
		return
	}
	if len(t.overdue) >= maxOverdue {
		t.clearOverdue(kv, oldest(t.overdue))
	}
	t.overdue[h.addr] = now
	t.mirror.resetValue().Int64(now)
	kv.Put(t.mirror.overdueKey(h.addr), t.mirror.value.Bytes())
	for _, id := range t.Held(0) {
		if t.byID[id].client.host == h {
			t.Recall(kv, id)
		}
	}
}

// isOverdue reports whether an address has recently failed to return a delegation in time.
func (t *Delegations) isOverdue(kv KV, h *host, now int64) bool {
	at, ok := t.overdue[h.addr]
	if ok && (now-at >= overduePenalty || now < at) {
		t.clearOverdue(kv, h.addr)
		return false
	}
	return ok
}

func (t *Delegations) clearOverdue(kv KV, addr string) {
	delete(t.overdue, addr)
	kv.Del(t.mirror.overdueKey(addr))
}

// ForgetRevoked removes the record of a revoked delegation whose client has had time to learn of
// the revocation.
func (t *Delegations) ForgetRevoked(kv KV, id uint64) {
	if d := t.byID[id]; d != nil && d.phase.lost() {
		t.dropDelegation(kv, d)
	}
}

// Recalls returns the recalled and revoked delegations, sorted by ID.
func (t *Delegations) Recalls() []Recall {
	out := make([]Recall, 0, len(t.recalls))
	for _, d := range slices.SortedFunc(maps.Values(t.recalls), compareDelegations) {
		out = append(out, Recall{
			ID: d.id, Client: d.client.id, StateID: d.stateID(), Handle: d.handle,
			Revoked: d.phase.lost(), Courtesy: d.client.lapsedAt != 0, Overdue: d.overdue, Offered: d.offered,
		})
		if d.file != nil {
			out[len(out)-1].Ino = d.file.ino
		}
	}
	return out
}

// StatusFlags returns the SEQUENCE status flags that report a client's lost state.
func (t *Delegations) StatusFlags(id ClientID) (flags uint32) {
	c := t.index.clients[id]
	if c != nil && c.revokedCount > 0 {
		flags |= StatusRevoked
	}
	// Linux reacts to this flag by marking all its locks on the server as lost, without testing
	// them (nfs4_clear_open_state). Without the flag, it learns of a revoked stateid from
	// NFS4ERR_EXPIRED at the next use, and abandons only that stateid.
	if c != nil && c.expiredCount > 0 && !c.isLinux() {
		flags |= StatusExpired
	}
	return flags
}

// HasDelegations reports whether any client has a delegation.
func (t *Delegations) HasDelegations() bool { return len(t.byID) > 0 }

// DelegatedToOthers reports whether any client except the requesting client (by) has a delegation
// of the file, and whether all such delegations are being recalled. It ignores delegations that
// BreakDelegations would revoke. Revocation is left to the request itself, which may still fail its
// permission check.
func (t *Delegations) DelegatedToOthers(by ClientID, ino schema.Ino) (others, all bool) {
	f := t.index.files[ino]
	if f == nil || len(f.delegations) == 0 {
		return false, false
	}
	all = true
	for c, d := range f.delegations {
		if c.id != by && c.lapsedAt == 0 && !d.overdue {
			others = true
			all = all && d.phase == recalled
		}
	}
	return others, all
}

// AnyDelegated reports whether there are delegations of a file.
func (t *Delegations) AnyDelegated(ino schema.Ino) bool {
	f := t.index.files[ino]
	return f != nil && len(f.delegations) > 0
}

// Delegated reports whether a client has a delegation of a file.
func (t *Delegations) Delegated(id ClientID, ino schema.Ino) bool {
	c := t.index.clients[id]
	f := t.index.files[ino]
	return c != nil && f != nil && f.delegations[c] != nil
}

// findDelegation returns the delegation for a stateid.
func (t *Delegations) findDelegation(id ClientID, sid StateID) (*delegation, nfsstatus.Status) {
	d := t.byID[sid.Counter()]
	if d == nil || d.client.id != id || !sid.belongsTo(id) {
		return nil, nfsstatus.ErrBadStateID
	}
	switch d.phase {
	case revoked:
		return d, nfsstatus.ErrDelegRevoked
	case expired:
		return d, nfsstatus.ErrExpired
	}
	return d, compareSeqid(sid.Seqid, 1)
}

// checkIO implements Opens.CheckIO for a delegation stateid. st is the result of looking up the
// stateid.
func (d *delegation) checkIO(ino schema.Ino, access uint32, st nfsstatus.Status) nfsstatus.Status {
	switch {
	case st != nfsstatus.OK:
		return st
	case d.file.ino != ino:
		return nfsstatus.ErrBadStateID
	case access != AccessRead:
		return nfsstatus.ErrOpenMode
	}
	return nfsstatus.OK
}

// addDelegation adds a delegation to the indexes. A revoked delegation has no file.
func (t *Delegations) addDelegation(d *delegation) {
	if f := d.file; f != nil {
		if f.delegations == nil {
			f.delegations = make(map[*Client]*delegation)
		}
		f.delegations[d.client] = d
	}
	if d.client.delegations == nil {
		d.client.delegations = make(map[uint64]*delegation)
	}
	d.client.delegations[d.id] = d
	t.byID[d.id] = d
	t.budget.Charge(d.client, delegationBytes+len(d.handle))
	p := d.phase
	d.phase = held
	t.setPhase(d, p)
}

// setPhase changes a delegation's phase and updates the counts.
func (t *Delegations) setPhase(d *delegation, to phase) {
	if d.phase == recalled && d.file != nil {
		d.file.recallCount--
	}
	d.phase = to
	switch to {
	case recalled:
		d.file.recallCount++
		t.recalls[d.id], t.recalling = d, true
	case revoked:
		d.client.revokedCount++
		t.recalls[d.id] = d
	case expired:
		d.client.expiredCount++
		t.recalls[d.id] = d
	case held:
	}
}

// revoke detaches a delegation from its file. The record remains until the client learns of the
// revocation.
func (t *Delegations) revoke(kv KV, d *delegation) DropResult {
	f := d.file
	t.index.recordRevocation(d.client, f.ino, RevokedDelegation)
	t.setPhase(d, revoked)
	delete(f.delegations, d.client)
	d.file = nil
	t.returned = true
	t.mirror.putDelegation(kv, d)
	return DropResult{Closed: t.index.releaseFile(f)}
}

func (t *Delegations) dropDelegation(kv KV, d *delegation) (out DropResult) {
	switch d.phase {
	case revoked:
		d.client.revokedCount--
	case expired:
		d.client.expiredCount--
	}
	if f := d.file; f != nil {
		t.setPhase(d, held)
		delete(f.delegations, d.client)
		t.returned = true
		out.Closed = t.index.releaseFile(f)
	}
	delete(t.recalls, d.id)
	delete(t.byID, d.id)
	delete(d.client.delegations, d.id)
	t.budget.Charge(d.client, -delegationBytes-len(d.handle))
	kv.Del(t.mirror.numberKey(keyDelegation, d.id))
	return out
}

// dropDelegations removes all of a client's delegations.
func (t *Delegations) dropDelegations(kv KV, c *Client) (out DropResult) {
	for _, d := range slices.SortedFunc(maps.Values(c.delegations), compareDelegations) {
		out.Add(t.dropDelegation(kv, d))
	}
	return out
}

// delegationCount returns the number of delegations that the client still holds.
func (c *Client) delegationCount() int { return len(c.delegations) - c.revokedCount - c.expiredCount }

// knownDelegations is like delegationCount, but leaves out those that are only offered.
func (c *Client) knownDelegations() (n int) {
	for _, d := range c.delegations {
		if !d.offered && !d.phase.lost() {
			n++
		}
	}
	return n
}

// TakeRecalling reports whether any recall has started since the last call.
func (t *Delegations) TakeRecalling() bool {
	begun := t.recalling
	t.recalling = false
	return begun
}

// TakeReturned reports whether any delegation has ended since the last call.
func (t *Delegations) TakeReturned() bool {
	ended := t.returned
	t.returned = false
	return ended
}

// recordRecall records that a delegation of a file was recalled.
func (t *Delegations) recordRecall(kv KV, ino schema.Ino, now int64) {
	if t.recentRecalls[ino] == now {
		return
	}
	if _, ok := t.recentRecalls[ino]; !ok && len(t.recentRecalls) >= maxRecentRecalls {
		t.clearRecentRecall(kv, oldest(t.recentRecalls))
	}
	t.recentRecalls[ino] = now
	t.mirror.resetValue().Int64(now)
	kv.Put(t.mirror.numberKey(keyRecentRecall, uint64(ino)), t.mirror.value.Bytes())
}

// oldest returns the key with the earliest time.
func oldest[K cmp.Ordered](times map[K]int64) (first K) {
	found := false
	for k, at := range times {
		if !found || at < times[first] || (at == times[first] && k < first) {
			found, first = true, k
		}
	}
	return first
}

// recentlyRecalled reports whether a delegation of a file was recalled recently. A client that
// shares a file with writers would lose each new delegation immediately.
func (t *Delegations) recentlyRecalled(kv KV, ino schema.Ino, now int64) bool {
	at, ok := t.recentRecalls[ino]
	if ok && (now-at >= t.limits.RecallBackoff || now < at) {
		t.clearRecentRecall(kv, ino)
		return false
	}
	return ok
}

func (t *Delegations) clearRecentRecall(kv KV, ino schema.Ino) {
	delete(t.recentRecalls, ino)
	kv.Del(t.mirror.numberKey(keyRecentRecall, uint64(ino)))
}

// These bits are stored in the same word as the phase.
const (
	overdueBit = 1 << 31
	offeredBit = 1 << 30
)

func (t *mirror) putDelegation(kv KV, d *delegation) {
	e := t.resetValue()
	e.Uint64(uint64(d.client.id))
	word := uint32(d.phase)
	if d.overdue {
		word |= overdueBit
	}
	if d.offered {
		word |= offeredBit
	}
	e.Uint32(word)
	ino := schema.Ino(0)
	if d.file != nil {
		ino = d.file.ino
	}
	e.Uint64(uint64(ino))
	e.String(d.handle)
	kv.Put(t.numberKey(keyDelegation, d.id), e.Bytes())
}

// delegation loads a delegation from the mirror.
func (l *loader) delegation(key []byte, d *xdr.Decoder) error {
	c := l.t.index.clients[ClientID(d.Uint64())]
	word := d.Uint32()
	del := &delegation{id: binary.BigEndian.Uint64(key[1:]), client: c, phase: phase(word &^ (overdueBit | offeredBit))}
	del.overdue = word&overdueBit != 0
	del.offered = word&offeredBit != 0
	ino := schema.Ino(d.Uint64())
	del.handle = d.String(MaxStoredBytes)
	if c == nil || d.Err() != nil || del.phase > expired {
		return Corrupt(key, "client not found, or invalid value")
	}
	if !del.phase.lost() {
		del.file = l.t.index.fileFor(ino)
	}
	l.t.Delegations.addDelegation(del)
	return nil
}
