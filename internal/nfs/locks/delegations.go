package locks

import (
	"cmp"
	"iter"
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
// delegation is recalled. Delegations and recalls are replicated, so that a new leader honors the
// previous leader's guarantees and repeats outstanding recalls. Write delegations are not granted,
// because they save too few requests.
//
// The holder may have locked the file locally, so a conflicting request revokes a delegation
// only if the holder is a courtesy client or the delegation is overdue: its holder has not
// returned it for a full lease, or has shown no sign of life since the recall. The leader
// determines these conditions by its clock (package nfs4) and records them with commands. Without a
// conflict, a delegation is revoked only if its holder cannot return it; see RevokeUnreturnable and
// DropLostGrant.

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
	// silencePenalty replaces overduePenalty for a holder that was marked silent. It has delayed
	// writers much less, and usually by accident.
	silencePenalty = int64(10 * time.Minute)
)

// Flags of sr_status_flags that are set until the client acknowledges the loss with FREE_STATEID,
// or until ForgetRevoked.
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
	// expired marks the record of an open or lock stateid that was revoked
	// (Delegations.keepRevokedStateID).
	expired
)

// lost reports whether the state was revoked and only its stateid remains, until the client learns
// of the loss.
func (p phase) lost() bool { return p >= revoked }

// Terms stands for the rules by which the holder of a delegation was allowed to read the file. The
// table only stores it. It is 0 before clusterversion.DelegationTerms.
type Terms uint64

// delegation is one client's delegation of one file. A revoked delegation has no file.
type delegation struct {
	id     uint64
	client *Client
	file   *file
	handle string
	terms  Terms
	phase  phase
	// overdue is true if the recall was not answered in time, so that a conflicting request revokes
	// the delegation.
	overdue bool
	silent  bool // it is overdue because of MarkSilent
	offered bool // see offered.go
}

// delegationSeqid is the seqid of every delegation's stateid, because nothing upgrades one.
const delegationSeqid = 1

func (d *delegation) stateID() StateID { return stateID(d.client, d.id, delegationSeqid) }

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
	// Silent is true if it is overdue because of MarkSilent, and has not been revoked.
	Silent bool
	// Offered is true if the client may never have received the delegation.
	Offered bool
}

// Delegate grants a read delegation to a client that has just opened a file for reading, if the
// delegation is likely to last. handle is the file handle that the client used, and now is the
// entry's time.
func (t *Delegations) Delegate(
	kv KV, id ClientID, ino schema.Ino, handle []byte, terms Terms, now int64,
) (StateID, bool) {
	candidate := &delegation{handle: string(handle), terms: terms}
	granted := t.delegate(kv, id, t.index.files[ino], candidate, now)
	if granted == nil {
		return StateID{}, false
	}
	return granted.stateID(), true
}

// delegate fills in the ID, client and file of a delegation, and adds it to the table. It returns
// nil if the delegation cannot be granted or is likely to be recalled soon.
func (t *Delegations) delegate(kv KV, id ClientID, file *file, delegation *delegation, now int64) *delegation {
	client := t.index.clients[id]
	if client == nil || file == nil {
		return nil
	}
	if !t.mayDelegate(client, file, len(delegation.handle)) {
		return nil
	}
	if t.recentlyRecalled(kv, file.ino, now) {
		return nil
	}
	if t.isPenalized(kv, client.host, now) {
		return nil
	}

	delegation.id = t.records.nextID()
	delegation.client = client
	delegation.file = file

	t.grants++
	t.records.putCounter(kv)
	t.addDelegation(delegation)
	t.records.putDelegation(kv, delegation)
	return delegation
}

// delegable reports whether the use of a file allows a new delegation. Existing locks also prevent
// it, because the holder will take locks locally.
func (t *Delegations) delegable(f *file) bool {
	onlyReaders := !f.hasAccess(AccessWrite) && !f.denies(AccessBoth)
	locked := f.v3Refs != 0 || f.locks.Len() != 0
	return onlyReaders && !locked && !t.awaitsReturn(f)
}

// awaitsReturn reports whether a writer may be waiting for a recalled delegation of a file. None
// waits for those of a dead holder, which stay recalled for a day.
func (t *Delegations) awaitsReturn(f *file) bool {
	if f.recallCount == 0 || !t.upgraded {
		return f.recallCount > 0
	}

	for client, delegation := range f.delegations {
		if delegation.phase == recalled && !delegation.overdue && !client.Lapsed() {
			return true
		}
	}
	return false
}

// atLimit reports whether the volume has Limits.Delegations. Those of courtesy clients count only
// toward the budget, or a few machines that have vanished would take them all for a day.
func (t *Delegations) atLimit() bool {
	count := len(t.byID)
	if count >= t.limits.Delegations && t.upgraded {
		for _, client := range t.courtesy {
			count -= len(client.delegations)
		}
	}
	return count >= t.limits.Delegations
}

// mayDelegate reports whether a delegation can be granted. file is nil if the file is not in use.
// handleBytes is the length of the file handle that the delegation would store.
func (t *Delegations) mayDelegate(client *Client, file *file, handleBytes int) bool {
	lostState := client.revokedCount+client.expiredCount > 0
	if client.ignoredRecall || lostState || handleBytes > maxHandleBytes {
		return false
	}
	if file != nil {
		alreadyHeld := file.delegations[client] != nil
		if alreadyHeld || !t.delegable(file) {
			return false
		}
	}
	if len(client.delegations) >= t.limits.DelegationsPerClient || t.atLimit() {
		return false
	}

	// Delegations are only an optimization, so they leave a part of each budget to opens and locks.
	size := delegationBytes + handleBytes
	fitsTotal := t.budget.usedBytes+size <= t.budget.limitBytes/delegationShare
	fitsHost := client.host.bytes+size <= t.budget.limitBytes/hostShare/delegationShare
	return fitsTotal && fitsHost
}

// BreakDelegations starts recalling a file's delegations, except the one held by the requester, and
// reports whether the request must wait for them. It is called for a request that changes the file
// or opens it for writing. Delegations that are overdue or belong to courtesy clients are revoked.
func (t *Delegations) BreakDelegations(
	kv KV, requester ClientID, ino schema.Ino, now int64,
) (mustWait bool, result DropResult) {
	file := t.index.files[ino]
	if file == nil || len(file.delegations) == 0 {
		return false, result
	}

	for _, delegation := range slices.SortedFunc(maps.Values(file.delegations), compareDelegations) {
		switch {
		case delegation.client.id == requester:
			continue
		case delegation.client.Lapsed(), delegation.silent:
			// An absent client's address is penalized only if it has left a recall unanswered.
			if delegation.phase == recalled {
				t.penalizeHost(kv, delegation, now)
			}
			effects := t.revoke(kv, delegation)
			result.Add(effects)
		case delegation.overdue:
			// The holder is alive and ignores recalls. It must not delay other clients again.
			delegation.client.ignoredRecall = true
			t.records.putClient(kv, delegation.client)
			t.penalizeHost(kv, delegation, now)
			effects := t.revoke(kv, delegation)
			result.Add(effects)
		default:
			mustWait = true
			t.Recall(kv, delegation.id)
		}
		t.recordRecall(kv, ino, now)
	}
	return mustWait, result
}

// ReturnDelegation is DELEGRETURN (RFC 8881 section 18.6).
func (t *Delegations) ReturnDelegation(kv KV, id ClientID, ino schema.Ino, sid StateID) (DropResult, nfsstatus.Status) {
	if status := t.CheckDelegation(id, ino, sid); status != nfsstatus.OK {
		return DropResult{}, status
	}

	delegation, _ := t.findDelegation(id, sid)
	return t.dropDelegation(kv, delegation), nfsstatus.OK
}

// CheckDelegation returns OK if sid is the client's delegation of the file.
func (t *Delegations) CheckDelegation(id ClientID, ino schema.Ino, sid StateID) nfsstatus.Status {
	delegation, status := t.findDelegation(id, sid)
	if status == nfsstatus.OK && delegation.file.ino != ino {
		return nfsstatus.ErrBadStateID
	}
	return status
}

// IsRecalled reports whether sid names a delegation that is being recalled.
func (t *Delegations) IsRecalled(sid StateID) bool {
	delegation := t.byID[sid.Counter()]
	return delegation != nil && delegation.phase == recalled
}

// Recall starts the recall of a delegation. It does nothing unless the delegation is held and not
// yet recalled.
func (t *Delegations) Recall(kv KV, id uint64) {
	if delegation := t.byID[id]; delegation != nil && delegation.phase == held {
		t.setPhase(delegation, recalled)
		t.records.putDelegation(kv, delegation)
	}
}

// MarkOverdue lets the next conflicting request revoke a delegation whose recall was not answered
// in time. It does nothing if the delegation has since been returned.
func (t *Delegations) MarkOverdue(kv KV, id uint64) {
	delegation := t.byID[id]
	if delegation == nil || delegation.phase != recalled || delegation.client.Lapsed() {
		return
	}

	delegation.overdue = true
	t.anyEnded = true // It no longer holds up a request.
	t.records.putDelegation(kv, delegation)
}

// renewRecalls gives a client that is back after an outage the full time to answer its recalls.
func (t *Delegations) renewRecalls(kv KV, client *Client) {
	for _, delegation := range slices.SortedFunc(maps.Values(client.delegations), compareDelegations) {
		// The leader sends no recalls to a courtesy client, so it must be told to resume.
		if delegation.phase == recalled {
			t.hasNewRecalls = true
		}
		if delegation.overdue {
			delegation.overdue = false
			delegation.silent = false
			t.records.putDelegation(kv, delegation)
		}
	}
}

// Held returns the sorted IDs of a client's delegations that have not been recalled. Client ID 0
// selects all clients.
func (t *Delegations) Held(id ClientID) (ids []uint64) {
	candidates := t.byID
	client := t.index.clients[id]
	unknownClient := client == nil && id != 0
	if unknownClient {
		return nil
	}
	if client != nil {
		candidates = client.delegations
	}

	for _, delegation := range candidates {
		if delegation.phase == held {
			ids = append(ids, delegation.id)
		}
	}
	slices.Sort(ids)
	return ids
}

// HeldOf returns the sorted IDs of a file's delegations that have not been recalled.
func (t *Delegations) HeldOf(ino schema.Ino) (ids []uint64) {
	file := t.index.files[ino]
	if file == nil {
		return nil
	}

	for _, delegation := range file.delegations {
		if delegation.phase == held {
			ids = append(ids, delegation.id)
		}
	}
	slices.Sort(ids)
	return ids
}

// ExportOf returns the export through which a delegation was granted.
func (t *Delegations) ExportOf(id uint64) uint32 {
	export, _ := schema.HandleExport([]byte(t.byID[id].handle))
	return export
}

// stale reports whether the handle with which the delegation was granted is no longer valid.
func (d *delegation) stale(handles *schema.Handles) bool {
	_, status := handles.Decode([]byte(d.handle))
	return status != nfsstatus.OK
}

// allStale reports whether all delegations of a delegated file were granted with handles that are
// stale now.
func (t *Delegations) allStale(ino schema.Ino, handles *schema.Handles) bool {
	for _, delegation := range t.index.files[ino].delegations {
		if !delegation.stale(handles) {
			return false
		}
	}
	return true
}

// Coverage says which files of an export may be delegated to a client.
type Coverage uint8

// The values of Coverage.
const (
	NoFiles Coverage = iota
	// OldFiles are those for which Delegations.IsOld is true.
	OldFiles
	AllFiles
)

// Holding stands for the delegations that a client at an address has in one export, on the same
// terms.
type Holding struct {
	Client ClientID
	Addr   string
	Export uint32
	Terms  Terms
}

// Entitlement returns which delegations of a holding may stay.
type Entitlement func(Holding) Coverage

// Scan holds the inputs with which Outdated last found nothing. It saves visiting every delegation
// each second while apply waits. The zero value is ready for use.
type Scan struct {
	table   *Delegations // Table.Load replaces it
	handles *schema.Handles
	changes uint64
	answers map[holding]Coverage
}

// holding is a Holding that follows the client to a new address.
type holding struct {
	client *Client
	export uint32
	terms  Terms
}

func (h holding) current() Holding {
	return Holding{Client: h.client.id, Addr: h.client.addr, Export: h.export, Terms: h.terms}
}

func (s *Scan) sameAnswers(entitled Entitlement) bool {
	for key, coverage := range s.answers {
		if entitled(key.current()) != coverage {
			return false
		}
	}
	return true
}

// Outdated returns the sorted IDs of the delegations that should be recalled and have not been yet.
// A delegation should be recalled if its file handle is stale, or if entitled returns NoFiles for
// its holding, or returns OldFiles and the file was recently locked. If handles is nil, file
// handles are not checked. now is a Unix time in nanoseconds.
func (t *Delegations) Outdated(last *Scan, handles *schema.Handles, now int64, entitled Entitlement) (ids []uint64) {
	// Handles go stale only when the volume replaces its Handles.
	sameHandles := last.table == t && last.handles == handles
	changes := t.grants + t.index.history.writes
	if sameHandles && last.changes == changes && last.sameAnswers(entitled) {
		return nil
	}

	answers := make(map[holding]Coverage)
	for id, delegation := range t.byID {
		if delegation.phase != held {
			continue
		}

		key := holding{client: delegation.client, export: t.ExportOf(id), terms: delegation.terms}
		coverage, known := answers[key]
		if !known {
			coverage = entitled(key.current())
			answers[key] = coverage
		}

		locked := coverage == OldFiles && t.RecentlyLocked(delegation.file.ino, now)
		if coverage == NoFiles || locked {
			ids = append(ids, id)
		} else if !sameHandles && handles != nil && delegation.stale(handles) {
			ids = append(ids, id)
		}
	}

	if len(ids) == 0 {
		*last = Scan{table: t, handles: handles, changes: changes, answers: answers}
	}
	slices.Sort(ids)
	return ids
}

// RecallExports recalls all delegations of the exports through which a file is delegated, unless a
// delegation of that file is being recalled already.
func (t *Delegations) RecallExports(kv KV, ino schema.Ino) {
	file := t.index.files[ino]
	if file == nil || file.recallCount > 0 {
		return
	}

	exports := make(map[uint32]bool)
	for _, delegation := range file.delegations {
		exports[t.ExportOf(delegation.id)] = true
	}

	for _, id := range t.Held(0 /* all clients */) {
		if exports[t.ExportOf(id)] {
			t.Recall(kv, id)
		}
	}
}

// penalizeHost recalls all delegations held by the address that has not returned one, and grants it
// none for a while. Otherwise a client could make writers wait for one file after another, and then
// start over under another name.
func (t *Delegations) penalizeHost(kv KV, unreturned *delegation, now int64) {
	host := unreturned.client.host
	if t.isPenalized(kv, host, now) {
		// A short penalty must not shield a live holder from the long one.
		ignoresRecalls := !unreturned.silent && !unreturned.client.Lapsed()
		if t.upgraded && ignoresRecalls {
			t.putPenalty(kv, host.addr, now)
		}
		return
	}

	if len(t.overdueAtByAddr) >= maxOverdue {
		t.endPenalty(kv, oldest(t.overdueAtByAddr))
	}
	since := now
	if unreturned.silent {
		since -= overduePenalty - silencePenalty // The record has no field for the length.
	}
	t.putPenalty(kv, host.addr, since)

	for _, id := range t.Held(0 /* all clients */) {
		if t.byID[id].client.host == host {
			t.Recall(kv, id)
		}
	}
}

// isPenalized reports whether an address has recently failed to return a delegation in time. It
// deletes the record of a penalty that has ended.
func (t *Delegations) isPenalized(kv KV, host *host, now int64) bool {
	since, ok := t.overdueAtByAddr[host.addr]
	if ok && periodOver(since, overduePenalty, now) {
		t.endPenalty(kv, host.addr)
		return false
	}
	return ok
}

// periodOver reports whether a period of the given length has ended. It also ends if the clock goes
// back to before its start.
func periodOver(start, length, now int64) bool {
	return now-start >= length || now < start
}

func (t *Delegations) putPenalty(kv KV, addr string, since int64) {
	t.overdueAtByAddr[addr] = since
	t.records.resetValue().Int64(since)
	kv.Put(t.records.overdueKey(addr), t.records.value.Bytes())
}

func (t *Delegations) endPenalty(kv KV, addr string) {
	delete(t.overdueAtByAddr, addr)
	kv.Del(t.records.overdueKey(addr))
}

// ForgetRevoked removes the record of a revoked delegation whose client has had time to learn of
// the revocation.
func (t *Delegations) ForgetRevoked(kv KV, id uint64) {
	if delegation := t.byID[id]; delegation != nil && delegation.phase.lost() {
		// The record no longer has a file, so dropping it has no effects to pass on.
		t.dropDelegation(kv, delegation)
	}
}

// Recalls returns the recalled and revoked delegations, sorted by ID. Revoked opens and locks
// appear as revoked delegations; see Delegations.keepRevokedStateID.
func (t *Delegations) Recalls() []Recall { return describeRecalls(maps.Values(t.recalls)) }

func describeRecalls(delegations iter.Seq[*delegation]) []Recall {
	sorted := slices.SortedFunc(delegations, compareDelegations)
	recalls := make([]Recall, 0, len(sorted))
	for _, delegation := range sorted {
		recall := Recall{
			ID:       delegation.id,
			Client:   delegation.client.id,
			StateID:  delegation.stateID(),
			Handle:   delegation.handle,
			Revoked:  delegation.phase.lost(),
			Courtesy: delegation.client.Lapsed(),
			Overdue:  delegation.overdue,
			Silent:   delegation.silent && delegation.phase == recalled,
			Offered:  delegation.offered,
		}
		if delegation.file != nil {
			recall.Ino = delegation.file.ino
		}
		recalls = append(recalls, recall)
	}
	return recalls
}

// StatusFlags returns the SEQUENCE status flags that report a client's lost state.
func (t *Delegations) StatusFlags(id ClientID) (flags uint32) {
	client := t.index.clients[id]
	if client == nil {
		return 0
	}

	if client.revokedCount > 0 {
		flags |= StatusRevoked
	}

	// Linux reacts to this flag by marking all its locks on the server as lost, without testing
	// them (nfs4_clear_open_state). Without the flag, it learns of a revoked stateid from
	// NFS4ERR_EXPIRED at the next use, and abandons only that stateid.
	if client.expiredCount > 0 && !client.isLinux() {
		flags |= StatusExpired
	}
	return flags
}

// HasDelegations reports whether any client has a delegation or a revoked stateid.
func (t *Delegations) HasDelegations() bool { return len(t.byID) > 0 }

// DelegatedToOthers reports whether any client except the requester has a delegation of the file,
// and whether all such delegations are being recalled. It ignores delegations that BreakDelegations
// would revoke. Revocation is left to the request itself, which may still fail its permission
// check.
func (t *Delegations) DelegatedToOthers(requester ClientID, ino schema.Ino) (others, allRecalled bool) {
	file := t.index.files[ino]
	if file == nil || len(file.delegations) == 0 {
		return false, false
	}

	allRecalled = true
	for client, delegation := range file.delegations {
		revocable := client.Lapsed() || delegation.overdue
		if client.id == requester || revocable {
			continue
		}

		others = true
		if delegation.phase != recalled {
			allRecalled = false
		}
	}
	return others, allRecalled
}

// AnyDelegated reports whether there are delegations of a file.
func (t *Delegations) AnyDelegated(ino schema.Ino) bool {
	file := t.index.files[ino]
	return file != nil && len(file.delegations) > 0
}

// Delegated reports whether a client has a delegation of a file.
func (t *Delegations) Delegated(id ClientID, ino schema.Ino) bool {
	client := t.index.clients[id]
	file := t.index.files[ino]
	return client != nil && file != nil && file.delegations[client] != nil
}

// Lost reports whether a client's delegation of a file was revoked, and the client has not
// acknowledged that yet.
func (t *Delegations) Lost(id ClientID, ino schema.Ino) bool {
	client := t.index.clients[id]
	if client == nil || client.revokedCount == 0 {
		return false
	}

	for _, delegation := range client.delegations {
		if delegation.phase != revoked {
			continue
		}
		if lost, ok := schema.HandleInode([]byte(delegation.handle)); ok && lost == ino {
			return true
		}
	}
	return false
}

// findDelegation returns the delegation for a stateid. If the stateid was revoked or has the wrong
// seqid, it returns both the record and an error status.
func (t *Delegations) findDelegation(id ClientID, sid StateID) (*delegation, nfsstatus.Status) {
	delegation := t.byID[sid.Counter()]
	if delegation == nil || delegation.client.id != id || !sid.belongsTo(id) {
		return nil, nfsstatus.ErrBadStateID
	}

	switch delegation.phase {
	case revoked:
		return delegation, nfsstatus.ErrDelegRevoked
	case expired:
		return delegation, nfsstatus.ErrExpired
	}
	return delegation, compareSeqid(sid.Seqid, delegationSeqid)
}

// checkIO implements Opens.CheckIO for a delegation stateid. status is the result of looking up the
// stateid.
func (d *delegation) checkIO(ino schema.Ino, access uint32, status nfsstatus.Status) nfsstatus.Status {
	switch {
	case status != nfsstatus.OK:
		return status
	case d.file.ino != ino:
		return nfsstatus.ErrBadStateID
	case access != AccessRead:
		return nfsstatus.ErrOpenMode
	}
	return nfsstatus.OK
}

// addDelegation adds a delegation to the indexes. A revoked delegation has no file.
func (t *Delegations) addDelegation(record *delegation) {
	if file := record.file; file != nil {
		if file.delegations == nil {
			file.delegations = make(map[*Client]*delegation)
		}
		file.delegations[record.client] = record
	}

	if record.client.delegations == nil {
		record.client.delegations = make(map[uint64]*delegation)
	}
	record.client.delegations[record.id] = record
	t.byID[record.id] = record
	t.budget.Charge(record.client, delegationBytes+len(record.handle))

	// setPhase moves a delegation from the count of its old phase to that of its new one. This
	// delegation is not counted yet, so it starts from the phase held, which has no count.
	initial := record.phase
	record.phase = held
	t.setPhase(record, initial)
}

// setPhase changes a delegation's phase and updates the counts. Every phase but held also lists the
// delegation in t.recalls, from which only dropDelegation removes it.
func (t *Delegations) setPhase(delegation *delegation, to phase) {
	if delegation.phase == recalled && delegation.file != nil {
		delegation.file.recallCount--
	}

	delegation.phase = to
	switch to {
	case recalled:
		delegation.file.recallCount++
		t.recalls[delegation.id] = delegation
		t.hasNewRecalls = true
	case revoked:
		delegation.client.revokedCount++
		t.recalls[delegation.id] = delegation
	case expired:
		delegation.client.expiredCount++
		t.recalls[delegation.id] = delegation
	case held:
	}
}

// revoke takes a delegation from a client that has not returned it, and reports that.
func (t *Delegations) revoke(kv KV, delegation *delegation) DropResult {
	t.index.recordRevocation(delegation.client, delegation.file.ino, RevokedDelegation)
	return t.detach(kv, delegation)
}

// detach marks a delegation as revoked and removes it from its file. The record remains until the
// client learns of the revocation.
func (t *Delegations) detach(kv KV, delegation *delegation) DropResult {
	file := delegation.file
	t.setPhase(delegation, revoked)
	delete(file.delegations, delegation.client)
	delegation.file = nil
	t.anyEnded = true

	t.records.putDelegation(kv, delegation)
	closed := t.index.pruneFile(file)
	return DropResult{Closed: closed}
}

// dropDelegation removes the record of a delegation in any phase.
func (t *Delegations) dropDelegation(kv KV, delegation *delegation) (result DropResult) {
	switch delegation.phase {
	case recalled:
		delegation.file.recallCount--
	case revoked:
		delegation.client.revokedCount--
	case expired:
		delegation.client.expiredCount--
	}

	// A held or recalled delegation has a file; a revoked or expired one has none.
	if file := delegation.file; file != nil {
		delete(file.delegations, delegation.client)
		t.anyEnded = true
		result.Closed = t.index.pruneFile(file)
	}

	delete(t.recalls, delegation.id)
	delete(t.byID, delegation.id)
	delete(delegation.client.delegations, delegation.id)
	t.budget.Charge(delegation.client, -delegationBytes-len(delegation.handle))
	kv.Del(t.records.numberKey(keyDelegation, delegation.id))
	return result
}

// dropDelegations removes all of a client's delegations.
func (t *Delegations) dropDelegations(kv KV, client *Client) (result DropResult) {
	for _, delegation := range slices.SortedFunc(maps.Values(client.delegations), compareDelegations) {
		effects := t.dropDelegation(kv, delegation)
		result.Add(effects)
	}
	return result
}

// delegationCount returns the number of delegations that the client still holds.
func (c *Client) delegationCount() int { return len(c.delegations) - c.revokedCount - c.expiredCount }

// knownDelegations is like delegationCount, but leaves out those that are only offered.
func (c *Client) knownDelegations() (n int) {
	for _, delegation := range c.delegations {
		if !delegation.offered && !delegation.phase.lost() {
			n++
		}
	}
	return n
}

// TakeRecalling reports whether any recall has started or must resume since the last call.
func (t *Delegations) TakeRecalling() bool {
	begun := t.hasNewRecalls
	t.hasNewRecalls = false
	return begun
}

// TakeEnded reports whether any delegation has ended since the last call.
func (t *Delegations) TakeEnded() bool {
	ended := t.anyEnded
	t.anyEnded = false
	return ended
}

// recordRecall records that a delegation of a file was recalled, so that the file is not delegated
// again for a while; see recentlyRecalled.
func (t *Delegations) recordRecall(kv KV, ino schema.Ino, now int64) {
	// One request may recall several delegations of the file.
	if t.recentRecalls[ino] == now {
		return
	}

	if _, ok := t.recentRecalls[ino]; !ok && len(t.recentRecalls) >= maxRecentRecalls {
		t.clearRecentRecall(kv, oldest(t.recentRecalls))
	}

	t.recentRecalls[ino] = now
	t.records.resetValue().Int64(now)
	kv.Put(t.records.numberKey(keyRecentRecall, uint64(ino)), t.records.value.Bytes())
}

// oldest returns the key with the earliest time. The lower key wins a tie, so that the result does
// not depend on map order.
func oldest[K cmp.Ordered](times map[K]int64) (first K) {
	found := false
	for key, when := range times {
		winsTie := when == times[first] && key < first
		if !found || when < times[first] || winsTie {
			found = true
			first = key
		}
	}
	return first
}

// recentlyRecalled reports whether a delegation of a file was recalled recently. A client that
// shares a file with writers would lose each new delegation immediately. The record of an older
// recall is deleted.
func (t *Delegations) recentlyRecalled(kv KV, ino schema.Ino, now int64) bool {
	recalledAt, ok := t.recentRecalls[ino]
	if ok && periodOver(recalledAt, t.limits.RecallBackoff, now) {
		t.clearRecentRecall(kv, ino)
		return false
	}
	return ok
}

func (t *Delegations) clearRecentRecall(kv KV, ino schema.Ino) {
	delete(t.recentRecalls, ino)
	kv.Del(t.records.numberKey(keyRecentRecall, uint64(ino)))
}

// These bits are stored in the same word as the phase.
const (
	overdueBit = 1 << 31
	offeredBit = 1 << 30
	silentBit  = 1 << 29 // needs clusterversion.PromptRevocation
	termsBit   = 1 << 28 // the terms follow the handle
)

func (t *recordWriter) putDelegation(kv KV, delegation *delegation) {
	phaseAndFlags := uint32(delegation.phase)
	if delegation.overdue {
		phaseAndFlags |= overdueBit
	}
	if delegation.offered {
		phaseAndFlags |= offeredBit
	}
	if delegation.silent {
		phaseAndFlags |= silentBit
	}
	if delegation.terms != 0 {
		phaseAndFlags |= termsBit
	}

	ino := schema.Ino(0)
	if delegation.file != nil {
		ino = delegation.file.ino
	}

	e := t.resetValue()
	e.Uint64(uint64(delegation.client.id))
	e.Uint32(phaseAndFlags)
	e.Uint64(uint64(ino))
	e.String(delegation.handle)
	if delegation.terms != 0 {
		e.Uint64(uint64(delegation.terms))
	}
	kv.Put(t.numberKey(keyDelegation, delegation.id), e.Bytes())
}

// delegation loads a delegation from its stored record.
func (l *loader) delegation(key []byte, d *xdr.Decoder) error {
	client := l.table.index.clients[ClientID(d.Uint64())]
	phaseAndFlags := d.Uint32()
	ino := schema.Ino(d.Uint64())
	delegation := &delegation{
		id:      keyNumber(key),
		client:  client,
		phase:   phase(phaseAndFlags &^ (overdueBit | offeredBit | silentBit | termsBit)),
		silent:  phaseAndFlags&silentBit != 0,
		overdue: phaseAndFlags&overdueBit != 0,
		offered: phaseAndFlags&offeredBit != 0,
		handle:  d.String(MaxStoredBytes),
	}
	if phaseAndFlags&termsBit != 0 {
		delegation.terms = Terms(d.Uint64())
	}

	if client == nil || d.Err() != nil || delegation.phase > expired {
		return Corrupt(key, "client not found, or invalid value")
	}

	if !delegation.phase.lost() {
		delegation.file = l.table.index.fileFor(ino)
	}
	l.table.Delegations.addDelegation(delegation)
	return nil
}
