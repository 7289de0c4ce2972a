package locks

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// NFSv3 clients lock files with a separate protocol, the Network Lock Manager (X/Open XNFS, chapter
// 10). Their locks are in the same sets as NFSv4 locks, so the two kinds exclude each other. Unlike
// NFSv4 locks, they have no open and no lease. They last until they are unlocked, the client
// reports a restart, or an administrator releases the client.
//
// An NFSv3 waiter is notified that it has the lock, not that the lock may be available. The lock is
// therefore acquired on the waiter's behalf when it becomes free, and the leader calls the client
// until the notification is delivered.

const (
	waiterBytes = 1024 // plus the handle and owner
	shareBytes  = 512  // plus the owner
)

// V3Owner identifies a process on an NFSv3 client. It includes the address because clones share a
// host name, and the name because machines behind a gateway share an address.
type V3Owner struct {
	Addr string // without a port
	Name string // caller_name
	Svid int32  // the process
}

// V3Lock describes an NLM lock (nlm4_lock).
type V3Lock struct {
	V3Owner
	Ino   schema.Ino
	Write bool
	// Offset and Length are in bytes. A Length of 0 extends to the end of the file.
	Offset, Length uint64
}

// V3Request holds the arguments of NLM_LOCK.
type V3Request struct {
	V3Lock
	// NSMState is the client's NSM state, which grows with each of its restarts.
	NSMState int32
	// Wait is true if the caller waits for the lock. The client identifies the request by Handle
	// and OH.
	Wait       bool
	Handle, OH []byte
}

// V3Grant is a lock that was granted to a waiting client, which may not have been notified yet.
type V3Grant struct {
	ID uint64
	V3Lock
	Handle, OH string
}

// v3Name identifies an NFSv3 client.
type v3Name struct{ addr, name string }

// v3Client holds the fields that only NFSv3 clients have.
type v3Client struct {
	shares map[shareKey]*v3Share
}

// v3Waiter is an NFSv3 request that is waiting for a lock, or whose lock has been granted but whose
// client may not have been notified yet.
type v3Waiter struct {
	id                  uint64 // determines its position in the queue
	owner               *lockOwner
	file                *file
	write               bool
	offset, length      uint64 // as requested
	handle, ownerHandle string
	granted             bool
	// keepLock is true if the owner has other locks in the range, acquired before or after the
	// grant.
	keepLock bool
	// contested is true if one of the owner's locks on the file has denied a request since the
	// grant. It is a hint for the leader and is not replicated.
	contested bool
}

type shareKey struct {
	ino         schema.Ino
	ownerHandle string
}

// v3Share is an NLM share reservation, as used by DOS programs.
type v3Share struct {
	id           uint64
	client       *Client
	file         *file
	ownerHandle  string
	access, deny uint32
}

// span returns the byte range of a lock. A range that would overflow extends to the end of the
// file, as in Linux.
func span(offset, length uint64) rangelock.Range {
	if length == 0 || length-1 > rangelock.EOF-offset {
		return rangelock.Range{Start: offset, End: rangelock.EOF}
	}
	return rangelock.Range{Start: offset, End: offset + length - 1}
}

func overlap(a, b rangelock.Range) bool { return a.Start <= b.End && b.Start <= a.End }

func (l *V3Lock) span() rangelock.Range { return span(l.Offset, l.Length) }

func (w *v3Waiter) span() rangelock.Range { return span(w.offset, w.length) }

// wants reports whether the waiter has requested exactly this lock.
func (w *v3Waiter) wants(byteRange rangelock.Range, write bool) bool {
	return w.write == write && w.span() == byteRange
}

// svidName returns the name of the lock owner that stands for a process.
func svidName(svid int32) string { return strconv.Itoa(int(svid)) }

// findV3 returns the lock owner for a process, or nil if it neither holds nor waits for a lock.
func (t *V3) findV3(process *V3Owner) *lockOwner {
	if client := t.clients[v3Name{addr: process.Addr, name: process.Name}]; client != nil {
		return client.lockOwners[svidName(process.Svid)]
	}
	return nil
}

// LockV3 implements NLM_LOCK. It can fail with ErrDenied and the conflicting lock, ErrDeadlock, or
// ErrDelay if there are too many clients or locks or the memory budget is used up. A blocking
// request that is denied joins the file's queue, or keeps its existing position. If the queue is
// full, LockV3 returns ErrNoSpace and the conflicting lock.
func (t *V3) LockV3(kv KV, request *V3Request) (LockConflict, DropResult, nfsstatus.Status) {
	result := t.dropStaleOwner(kv, request)
	if file := t.index.files[request.Ino]; file != nil && request.Wait {
		skipped := t.queue.skipIfLate(kv, file, noV4Client, "" /* owner */)
		result.Notify = append(result.Notify, skipped...)
	}

	conflict, effects, status := t.lockV3(kv, request)
	result.Add(effects)
	return conflict, result, status
}

// dropStaleOwner releases the locks of an earlier process that had the same svid before its machine
// restarted. Clients reuse svids after a restart. If the two processes were treated as one, the
// restart notification would release nothing and the old locks would remain forever.
func (t *V3) dropStaleOwner(kv KV, request *V3Request) DropResult {
	owner := t.findV3(&request.V3Owner)
	if owner == nil || owner.nsmState == request.NSMState {
		return DropResult{}
	}

	files := make(map[*file]bool)
	t.dropOwner(kv, owner, files)
	return t.afterDrop(kv, files)
}

// lockV3 grants, denies or queues a request, after LockV3 has cleared stale state out of its way.
func (t *V3) lockV3(kv KV, request *V3Request) (LockConflict, DropResult, nfsstatus.Status) {
	byteRange := request.span()
	if file := t.index.files[request.Ino]; file != nil {
		// A held lock denies any request, but an offer to a waiter denies only a blocking one.
		var conflict LockConflict
		held, denied := file.conflict(t.findV3(&request.V3Owner), byteRange, request.Write)
		if denied {
			file.contest(held.Owner)
			conflict = conflictFrom(held)
		} else if request.Wait {
			conflict, denied = t.queue.conflictingOffer(file, noV4Client, "" /* owner */, byteRange, request.Write)
		}

		if denied {
			if !request.Wait {
				return conflict, DropResult{}, nfsstatus.ErrDenied
			}
			result, status := t.queueDeniedV3(kv, file, request)
			return conflict, result, status
		}
	}

	owner := t.ensureOwner(kv, &request.V3Owner, maxRangesPerLock*rangeBytes)
	if owner == nil {
		return LockConflict{}, DropResult{}, nfsstatus.ErrDelay
	}
	if !t.index.hasSpaceForRanges(owner.client, maxRangesPerLock) {
		t.pruneOwner(kv, owner) // It may have been created only for this request.
		return LockConflict{}, DropResult{}, nfsstatus.ErrDelay
	}

	// A new owner has no NSM state yet. RestartedV3 needs it to tell old locks from new ones.
	if owner.nsmState != request.NSMState {
		owner.nsmState = request.NSMState
		t.records.putV3Owner(kv, owner)
	}

	// A wait for this lock ends without a callback, because the reply notifies the client.
	file := t.index.fileFor(request.Ino)
	for _, waiter := range file.waitsOf(owner) {
		if waiter.wants(byteRange, request.Write) {
			t.queue.dequeue(kv, waiter)
		}
	}
	t.queue.supersedeGrants(kv, file, owner, byteRange, request.Write)

	shrunk := t.index.changeV3(kv, file, owner, func() {
		file.locks.Lock(owner, byteRange, request.Write, &t.index.changes)
	})

	// A downgrade may unblock waiters.
	var result DropResult
	if shrunk {
		result.Notify = t.queue.wake(kv, file)
	}
	return LockConflict{}, result, nfsstatus.OK
}

// KnowsV3 reports whether an owner holds or awaits any lock.
func (t *V3) KnowsV3(process *V3Owner) bool { return t.findV3(process) != nil }

// HoldsV3 reports whether the owner of lock has that lock already.
func (t *V3) HoldsV3(lock *V3Lock) bool {
	file := t.index.files[lock.Ino]
	owner := t.findV3(&lock.V3Owner)
	return file != nil && owner != nil && file.locks.Covers(owner, lock.span(), lock.Write)
}

// TestV3 is NLM_TEST. It returns ErrDenied and the conflicting lock, or OK. svid is the holding
// process if it belongs to an NFSv3 client, and 0 otherwise.
func (t *V3) TestV3(lock *V3Lock) (conflict LockConflict, svid int32, status nfsstatus.Status) {
	file := t.index.files[lock.Ino]
	if file == nil {
		return LockConflict{}, 0, nfsstatus.OK
	}

	held, denied := file.conflict(t.findV3(&lock.V3Owner), lock.span(), lock.Write)
	if !denied {
		return LockConflict{}, 0, nfsstatus.OK
	}

	if held.Owner.client.isV3() {
		svid = held.Owner.v3Owner().Svid
	}
	return conflictFrom(held), svid, nfsstatus.ErrDenied
}

// UnlockV3 is NLM_UNLOCK. Unlocking an unlocked range is not an error. It returns ErrDelay if
// splitting a lock would exceed the number of ranges or the memory that is allowed. It cancels the
// owner's wait for exactly this range, because clients also abandon waits this way. It also cancels
// the pending notification of any grant that overlaps the range.
func (t *V3) UnlockV3(kv KV, lock *V3Lock) (DropResult, nfsstatus.Status) {
	owner := t.findV3(&lock.V3Owner)
	file := t.index.files[lock.Ino]
	if owner == nil || file == nil {
		return DropResult{}, nfsstatus.OK
	}

	byteRange := lock.span()
	// Unlocking the middle of a lock leaves one more range than before.
	if file.locks.Splits(owner, byteRange) && !t.index.hasSpaceForRanges(owner.client, 1) {
		return DropResult{}, nfsstatus.ErrDelay
	}

	for _, waiter := range file.waitsOf(owner) {
		overlapsGrant := waiter.granted && overlap(waiter.span(), byteRange)
		if waiter.span() == byteRange || overlapsGrant {
			t.queue.dequeue(kv, waiter)
		}
	}

	t.index.changeV3(kv, file, owner, func() { file.locks.Unlock(owner, byteRange, &t.index.changes) })
	return t.afterRelease(kv, owner, file), nfsstatus.OK
}

// CancelV3 is NLM_CANCEL: the caller stops waiting and does not get the lock. It returns ErrDenied
// if the caller already has the lock and has been notified, in which case it can unlock it.
func (t *V3) CancelV3(kv KV, lock *V3Lock) (DropResult, nfsstatus.Status) {
	owner := t.findV3(&lock.V3Owner)
	file := t.index.files[lock.Ino]
	if owner == nil || file == nil {
		return DropResult{}, nfsstatus.OK
	}

	byteRange := lock.span()
	for _, waiter := range file.waitsOf(owner) {
		if waiter.wants(byteRange, lock.Write) {
			return t.cancelWait(kv, waiter), nfsstatus.OK
		}
	}

	if file.locks.Covers(owner, byteRange, lock.Write) {
		return DropResult{}, nfsstatus.ErrDenied
	}
	return DropResult{}, nfsstatus.OK
}

// Grants returns the granted locks whose clients may not have been notified yet, in request order.
func (t *Queue) Grants() []V3Grant {
	var grants []V3Grant
	for _, id := range slices.Sorted(maps.Keys(t.grants)) {
		waiter := t.grants[id]
		lock := V3Lock{
			V3Owner: waiter.owner.v3Owner(),
			Ino:     waiter.file.ino,
			Write:   waiter.write,
			Offset:  waiter.offset,
			Length:  waiter.length,
		}
		grants = append(grants, V3Grant{ID: id, V3Lock: lock, Handle: waiter.handle, OH: waiter.ownerHandle})
	}
	return grants
}

// GrantPending reports whether the grant with the given ID still has to be delivered to its client.
func (t *Queue) GrantPending(id uint64) bool { return t.grants[id] != nil }

// TakeGranted reports whether a waiter has been granted a lock since the last call.
func (t *Queue) TakeGranted() bool {
	granted := t.hasNewGrants
	t.hasNewGrants = false
	return granted
}

// AckGrant records that a client has been notified of a grant.
func (t *Queue) AckGrant(kv KV, id uint64) {
	if waiter := t.grants[id]; waiter != nil {
		t.dequeue(kv, waiter)
	}
}

// contest records that one of an owner's locks has caused a request to be denied. It marks the
// owner's unacknowledged grants on the file, for Queue.Contested.
func (f *file) contest(owner *lockOwner) {
	for _, waiter := range owner.waits {
		if waiter.file == f && waiter.granted {
			waiter.contested = true
		}
	}
}

// Contested reports whether the lock granted as id (see Grants) is in demand: another client waits
// for it, or one of its owner's locks on the file has denied a request since the grant.
func (t *Queue) Contested(id uint64) bool {
	grant := t.grants[id]
	if grant == nil {
		return false
	}
	if grant.contested {
		return true
	}

	byteRange := grant.span()
	if anyConflicting(grant.file.v4Waiters, noV4Client, "" /* owner */, byteRange, grant.write) {
		return true
	}

	for _, other := range grant.file.v3Waiters {
		if other.granted || other.owner.client == grant.owner.client {
			continue
		}
		exclusive := other.write || grant.write
		if exclusive && overlap(other.span(), byteRange) {
			return true
		}
	}
	return false
}

// RevokeGrant revokes a granted lock whose notification cannot have reached the client. It also
// cancels the client's other waits for the file, each of which would delay the queue in the same
// way. A live client resends those requests.
func (t *V3) RevokeGrant(kv KV, id uint64) DropResult {
	waiter := t.queue.grants[id]
	if waiter == nil {
		return DropResult{}
	}

	for _, other := range slices.Clone(waiter.file.v3Waiters) {
		if other.owner.client == waiter.owner.client && !other.granted {
			t.queue.dequeue(kv, other)
			t.pruneOwner(kv, other.owner)
		}
	}

	return t.cancelWait(kv, waiter)
}

// RestartedV3 releases the state that a client held before it restarted. state is the client's new
// NSM state number. Locks acquired since the restart are kept, because clients may repeat
// SM_NOTIFY. State 0 releases everything (NLM_FREE_ALL).
func (t *V3) RestartedV3(kv KV, addr, name string, state int32) DropResult {
	predatesRestart := func(owner *lockOwner) bool { return owner.predates(state) }

	var result DropResult
	for _, client := range t.clientsByName(addr, name) {
		effects := t.dropV3(kv, client, predatesRestart)
		result.Add(effects)
	}
	return result
}

// predates reports whether the owner is from before the restart that gave its machine this NSM
// state number. Every owner predates the state 0.
func (o *lockOwner) predates(nsmState int32) bool { return nsmState == 0 || o.nsmState != nsmState }

// RestartReleasesV3 reports whether RestartedV3 would release any locks or waits (locks), and
// whether it would release any share reservations (shares).
func (t *V3) RestartReleasesV3(addr, name string, state int32) (locks, shares bool) {
	for _, client := range t.clientsByName(addr, name) {
		for _, owner := range client.lockOwners {
			if owner.predates(state) {
				locks = true
			}
		}
		if len(client.v3.shares) > 0 {
			shares = true
		}
	}
	return locks, shares
}

// NSMStatesV3 returns the NSM state numbers under which a machine acquired its locks. addr and name
// identify the machine as in a restart notification.
func (t *V3) NSMStatesV3(addr, name string) []int32 {
	var states []int32
	for _, client := range t.clientsByName(addr, name) {
		for _, owner := range client.lockOwners {
			states = append(states, owner.nsmState)
		}
	}

	slices.Sort(states)
	return slices.Compact(states)
}

// clientsByName returns the clients that a restart notification refers to. A machine identifies
// itself by its full name, short name or address. The source address alone is not enough, because
// several machines may share it behind a NAT.
func (t *V3) clientsByName(addr, name string) []*Client {
	var clients []*Client
	for key, client := range t.clients {
		if key.addr != addr {
			continue
		}
		if name == addr || SameMachine(key.name, name) {
			clients = append(clients, client)
		}
	}

	slices.SortFunc(clients, compareClients)
	return clients
}

// UDPSuffix ends the names of NFSv3 clients that lock over UDP. It keeps their owners apart from
// those of TCP, on which a datagram with a forged source must not act.
const UDPSuffix = " (UDP)"

// budgetKey returns the key in Budget.hosts under which an NFSv3 client's usage is counted, which
// is normally its address. All clients over UDP count as one address, so that datagrams with forged
// sources cannot use up the allowance of a real client.
func budgetKey(addr, name string) string {
	if strings.HasSuffix(name, UDPSuffix) {
		return "UDP"
	}
	return addr
}

// SameMachine reports whether two names can refer to the same machine. Either may omit the domain
// or use the multicast DNS domain, as macOS does.
func SameMachine(a, b string) bool {
	a = trimMachineName(a)
	b = trimMachineName(b)
	if strings.EqualFold(a, b) {
		return true
	}

	// Names that differ can match only if exactly one of them omits the domain.
	hostA, _, hasDomainA := strings.Cut(a, ".")
	hostB, _, hasDomainB := strings.Cut(b, ".")
	return hasDomainA != hasDomainB && strings.EqualFold(hostA, hostB)
}

// trimMachineName removes the suffixes that do not help to tell machines apart.
func trimMachineName(name string) string {
	name = strings.TrimSuffix(name, UDPSuffix)
	return strings.TrimSuffix(name, ".local")
}

// dropV3 removes a client's share reservations, and the locks and waits of each owner for which the
// filter returns true.
func (t *V3) dropV3(kv KV, client *Client, filter func(*lockOwner) bool) DropResult {
	files := make(map[*file]bool)
	for _, owner := range slices.SortedFunc(maps.Values(client.lockOwners), compareLockOwners) {
		if filter(owner) {
			t.dropOwner(kv, owner, files)
		}
	}

	for _, share := range client.sharesByID() {
		files[share.file] = true
		t.dropShare(kv, share)
	}

	t.pruneClient(kv, client)
	return t.afterDrop(kv, files)
}

// dropOwner removes an owner's locks and waits, and adds the affected files to files.
func (t *V3) dropOwner(kv KV, owner *lockOwner, files map[*file]bool) {
	for _, file := range slices.SortedFunc(maps.Keys(owner.files), compareFiles) {
		files[file] = true
		t.dropLocksV3(kv, owner, file)
	}
	t.pruneOwner(kv, owner)
}

// afterDrop wakes the waiters of files from which state was removed, and releases unused files.
func (t *V3) afterDrop(kv KV, files map[*file]bool) (result DropResult) {
	for _, file := range slices.SortedFunc(maps.Keys(files), compareFiles) {
		result.Notify = append(result.Notify, t.queue.wake(kv, file)...)
		closed := t.index.pruneFile(file)
		result.Closed = append(result.Closed, closed...)
	}
	return result
}

// dropLocksV3 removes an owner's locks and waits on a file.
func (t *V3) dropLocksV3(kv KV, owner *lockOwner, file *file) {
	for _, waiter := range file.waitsOf(owner) {
		t.queue.dequeue(kv, waiter)
	}
	t.index.changeV3(kv, file, owner, func() { file.locks.Drop(owner, &t.index.changes) })
}

// OnlyV3 reports whether a file is held by NFSv3 clients and has no NFSv4 open in the table.
// Delegations do not count.
func (t *V3) OnlyV3(ino schema.Ino) bool {
	file := t.index.files[ino]
	return file != nil && file.openCount == 0 && file.v3Refs > 0
}

// ForgetFileV3 removes all NFSv3 state on a file, if OnlyV3 is true for it.
func (t *V3) ForgetFileV3(kv KV, ino schema.Ino) DropResult {
	if !t.OnlyV3(ino) {
		return DropResult{}
	}

	file := t.index.files[ino]
	for _, client := range t.sortedV3() {
		for _, owner := range slices.SortedFunc(maps.Values(client.lockOwners), compareLockOwners) {
			if owner.files[file] > 0 {
				t.dropLocksV3(kv, owner, file)
				t.pruneOwner(kv, owner)
			}
		}
		for _, share := range client.sharesByID() {
			if share.file == file {
				t.dropShare(kv, share)
			}
		}
		t.pruneClient(kv, client)
	}

	toNotify := t.queue.wake(kv, file)
	closed := t.index.pruneFile(file)
	return DropResult{Notify: toNotify, Closed: closed}
}

func compareFiles(a, b *file) int { return cmp.Compare(a.ino, b.ino) }

// Add merges more into d.
func (d *DropResult) Add(more DropResult) {
	d.Closed = append(d.Closed, more.Closed...)
	d.Notify = append(d.Notify, more.Notify...)
}

// queueDeniedV3 queues a denied request unless waiting would deadlock. It returns ErrDenied if the
// request now waits, ErrNoSpace if it cannot be queued, or ErrDeadlock.
func (t *V3) queueDeniedV3(kv KV, file *file, request *V3Request) (DropResult, nfsstatus.Status) {
	owner := t.findV3(&request.V3Owner)
	byteRange := request.span()

	// A cycle that includes an NFSv4 waiter cannot be confirmed now, only when that waiter retries.
	deadlocked, toNotify := t.queue.deadlock(file, owner, byteRange, request.Write, 0 /* lastRequest */)
	if deadlocked {
		// If the request is a repetition, its earlier wait must end too.
		for _, waiter := range file.waitsOf(owner) {
			if waiter.wants(byteRange, request.Write) {
				return t.cancelWait(kv, waiter), nfsstatus.ErrDeadlock
			}
		}
		return DropResult{}, nfsstatus.ErrDeadlock
	}

	if queued := t.enqueue(kv, file, request); !queued {
		return DropResult{}, nfsstatus.ErrNoSpace
	}
	return DropResult{Notify: toNotify}, nfsstatus.ErrDenied
}

// enqueue adds a denied request to the queue unless it is already there. It reports false if the
// queue is full. The queue is limited because each unlock scans all of the file's waiters while
// blocking the volume.
func (t *V3) enqueue(kv KV, file *file, request *V3Request) bool {
	if owner := t.findV3(&request.V3Owner); owner != nil {
		byteRange := request.span()
		for _, waiter := range file.v3Waiters {
			if waiter.owner == owner && waiter.wants(byteRange, request.Write) {
				return true
			}
		}
	}

	host := t.budget.hosts[budgetKey(request.Addr, request.Name)]
	hostFull := host != nil && host.waitCount >= t.limits.V3WaitsPerHost
	if hostFull || t.queue.v3Waits >= t.limits.V3Waits {
		t.budget.RecordLimit(LimitWaits)
		return false
	}
	if len(request.Handle) > maxHandleBytes || len(request.OH) > t.limits.OwnerBytes {
		return false
	}

	owner := t.ensureOwner(kv, &request.V3Owner, waiterBytes+len(request.Handle)+len(request.OH))
	if owner == nil {
		return false
	}

	// A new owner has no NSM state yet. RestartedV3 needs it to tell old waits from new ones.
	if owner.nsmState != request.NSMState {
		owner.nsmState = request.NSMState
		t.records.putV3Owner(kv, owner)
	}

	waiter := &v3Waiter{
		id:          t.records.nextID(),
		owner:       owner,
		file:        file,
		write:       request.Write,
		offset:      request.Offset,
		length:      request.Length,
		handle:      string(request.Handle),
		ownerHandle: string(request.OH),
	}

	t.records.putCounter(kv)
	t.queue.addV3Waiter(waiter)
	t.records.putV3Waiter(kv, waiter)
	return true
}

// addV3Waiter adds an NFSv3 waiter to the indexes and charges it to the budget.
func (t *Queue) addV3Waiter(waiter *v3Waiter) {
	waiter.file.v3Waiters = append(waiter.file.v3Waiters, waiter)
	waiter.owner.waits = append(waiter.owner.waits, waiter)
	if waiter.granted {
		t.grants[waiter.id] = waiter
	}
	t.countWait(waiter, 1)
}

// dequeue removes a waiter. A lock that was already granted remains held.
func (t *Queue) dequeue(kv KV, waiter *v3Waiter) {
	file := waiter.file
	same := func(other *v3Waiter) bool { return other == waiter }
	file.v3Waiters = slices.DeleteFunc(file.v3Waiters, same)
	waiter.owner.waits = slices.DeleteFunc(waiter.owner.waits, same)
	delete(t.grants, waiter.id)

	t.countWait(waiter, -1)
	kv.Del(t.records.numberKey(keyV3Waiter, waiter.id))
}

// countWait updates the counts for a waiter that is added (1) or removed (-1).
func (t *Queue) countWait(waiter *v3Waiter, n int) {
	client := waiter.owner.client
	t.v3Waits += n
	client.host.waitCount += n
	t.index.adjustV3Refs(waiter.owner, waiter.file, n)
	t.budget.Charge(client, n*(waiterBytes+len(waiter.handle)+len(waiter.ownerHandle)))
}

// cancelWait removes a waiter that no longer wants its lock. A granted lock is released, unless the
// owner has other locks in the range, in which case it keeps everything. A lock kept too long only
// blocks others, whereas a lock lost too early corrupts data.
func (t *V3) cancelWait(kv KV, waiter *v3Waiter) DropResult {
	owner := waiter.owner
	file := waiter.file

	t.queue.dequeue(kv, waiter)
	if waiter.granted && !waiter.keepLock {
		t.index.changeV3(kv, file, owner, func() { file.locks.Unlock(owner, waiter.span(), &t.index.changes) })
	}
	return t.afterRelease(kv, owner, file)
}

// supersedeGrants updates owner's pending grants that overlap byteRange when owner acquires a lock
// on byteRange. A grant is pending if its client may not have been notified. The granted locks are
// then kept even if their waits are canceled. If the new lock downgrades a grant, the grant's
// notification is dropped, and the client retries if it is still waiting.
func (t *Queue) supersedeGrants(kv KV, file *file, owner *lockOwner, byteRange rangelock.Range, write bool) {
	for _, waiter := range file.waitsOf(owner) {
		overlappingGrant := waiter.granted && overlap(waiter.span(), byteRange)
		if !overlappingGrant {
			continue
		}

		downgraded := waiter.write && !write
		if downgraded {
			t.dequeue(kv, waiter)
		} else if !waiter.keepLock {
			waiter.keepLock = true
			t.records.putV3Waiter(kv, waiter)
		}
	}
}

// afterRelease wakes waiters after an owner has released a lock, and removes records that are now
// empty.
func (t *V3) afterRelease(kv KV, owner *lockOwner, file *file) DropResult {
	t.pruneOwner(kv, owner)
	toNotify := t.queue.wake(kv, file)
	closed := t.index.pruneFile(file)
	return DropResult{Notify: toNotify, Closed: closed}
}

// grant gives an NFSv3 waiter its lock if no held lock conflicts with it and the limits on locked
// ranges allow it. The result does not say whether the lock was granted. It says whether the grant
// replaced a range that the owner held, which may be a downgrade that unblocks other waiters.
func (t *Queue) grant(kv KV, file *file, waiter *v3Waiter) bool {
	clientFull := waiter.owner.client.rangeCount+maxRangesPerLock > t.limits.LocksPerClient
	tableFull := t.index.rangeCount+maxRangesPerLock > t.limits.Locks
	if waiter.granted || clientFull || tableFull {
		return false
	}

	byteRange := waiter.span()
	if _, denied := file.locks.Conflict(waiter.owner, byteRange, waiter.write); denied {
		return false
	}

	t.supersedeGrants(kv, file, waiter.owner, byteRange, waiter.write)
	waiter.granted = true
	// If the owner has locks in the range already, undoing the grant would release those too.
	waiter.keepLock = file.locks.Touches(waiter.owner, byteRange)
	shrunk := t.index.changeV3(kv, file, waiter.owner, func() {
		file.locks.Lock(waiter.owner, byteRange, waiter.write, &t.index.changes)
	})

	t.grants[waiter.id] = waiter
	t.hasNewGrants = true
	t.records.putV3Waiter(kv, waiter)
	return shrunk
}

// changeV3 calls fn to change an NFSv3 owner's locks on a file, and writes the changes to the KV.
// fn must collect its changes in t.changes, which changeV3 has emptied. The result says whether any
// range was removed or replaced, which may unblock waiters.
func (t *index) changeV3(kv KV, file *file, owner *lockOwner, fn func()) bool {
	heldBefore := file.locks.Held(owner)
	t.changes.Reset()
	fn()
	t.storeRanges(kv, file, owner.client)

	// All of an owner's locks on a file count as one reference.
	heldAfter := file.locks.Held(owner)
	switch {
	case heldAfter && !heldBefore:
		t.adjustV3Refs(owner, file, 1)
	case heldBefore && !heldAfter:
		t.adjustV3Refs(owner, file, -1)
	}
	return len(t.changes.Removed) > 0
}

// waitsOf returns an owner's waits on the file, including granted ones. The list is a copy, so the
// caller may dequeue waiters while it iterates.
func (f *file) waitsOf(owner *lockOwner) (waits []*v3Waiter) {
	for _, waiter := range owner.waits {
		if waiter.file == f {
			waits = append(waits, waiter)
		}
	}
	return waits
}

// adjustV3Refs adds n, which may be negative, to the reference counts that keep an owner and a file
// in the tables. The owner's locks on the file count as one reference, and each wait as another.
func (t *index) adjustV3Refs(owner *lockOwner, file *file, n int) {
	file.v3Refs += n
	owner.files[file] += n
	if owner.files[file] == 0 {
		delete(owner.files, file)
	}
}

// pruneFile removes a file's entry from the index if the file is no longer open, delegated or
// locked. It returns a list for DropResult.Closed, which has the file's inode if the entry was
// removed and is otherwise empty.
func (t *index) pruneFile(file *file) []schema.Ino {
	inUse := file.openCount > 0 || file.v3Refs > 0 || len(file.delegations) > 0
	alreadyReleased := t.files[file.ino] != file
	if inUse || alreadyReleased {
		return nil
	}

	delete(t.files, file.ino)
	return []schema.Ino{file.ino}
}

// ensureOwner finds or creates a lock owner and its client. It returns nil unless the budget has
// space for both records and for another need bytes.
func (t *V3) ensureOwner(kv KV, process *V3Owner, need int) *lockOwner {
	client := t.ensureClient(kv, process, lockOwnerBytes+need)
	if client == nil {
		return nil
	}
	if owner := client.lockOwners[svidName(process.Svid)]; owner != nil {
		return owner
	}

	owner := &lockOwner{id: t.records.nextID(), client: client, name: svidName(process.Svid)}
	t.records.putCounter(kv)
	t.addV3Owner(owner)
	t.records.putV3Owner(kv, owner)
	return owner
}

func (t *V3) addV3Owner(owner *lockOwner) {
	owner.files = make(map[*file]int)
	owner.client.lockOwners[owner.name] = owner
	t.budget.Charge(owner.client, lockOwnerBytes+len(owner.name))
}

// ensureClient finds or creates a client. It returns nil unless the limits allow for the client and
// for another need bytes.
func (t *V3) ensureClient(kv KV, process *V3Owner, need int) *Client {
	client := t.clients[v3Name{addr: process.Addr, name: process.Name}]
	if client != nil {
		if !t.budget.hasSpace(client.host, need) {
			return nil
		}
		return client
	}

	usage := t.budget.hosts[budgetKey(process.Addr, process.Name)]
	if usage == nil {
		usage = &host{}
	}
	tableFull := len(t.clients) >= t.limits.Clients
	hostFull := usage.clientCount >= t.limits.Clients/hostShare
	if tableFull || hostFull {
		t.budget.RecordLimit(LimitClients)
		return nil
	}
	if len(process.Name) > t.limits.OwnerBytes {
		return nil
	}
	if !t.budget.hasSpace(usage, need+clientBytes+len(process.Name)) {
		return nil
	}

	client = &Client{id: ClientID(t.records.nextID()), owner: process.Name, addr: process.Addr}
	t.records.putCounter(kv)
	t.addV3Client(client)
	t.records.putV3Client(kv, client)
	return client
}

func (t *V3) addV3Client(client *Client) {
	client.v3 = &v3Client{shares: make(map[shareKey]*v3Share)}
	client.lockOwners = make(map[string]*lockOwner)
	t.budget.attachHost(client)
	t.budget.Charge(client, clientBytes+len(client.owner))
	t.clients[v3Name{addr: client.addr, name: client.owner}] = client
}

// pruneOwner removes an owner that has no locks or waits, and then its client if that is unused
// too.
func (t *V3) pruneOwner(kv KV, owner *lockOwner) {
	client := owner.client
	alreadyPruned := client.lockOwners[owner.name] != owner
	if len(owner.files) > 0 || alreadyPruned {
		return
	}

	delete(client.lockOwners, owner.name)
	t.budget.Charge(client, -lockOwnerBytes-len(owner.name))
	kv.Del(t.records.numberKey(keyV3Owner, owner.id))
	t.pruneClient(kv, client)
}

// pruneClient removes a client that has no lock owners and no share reservations.
func (t *V3) pruneClient(kv KV, client *Client) {
	name := v3Name{addr: client.addr, name: client.owner}
	inUse := len(client.lockOwners) > 0 || len(client.v3.shares) > 0
	alreadyPruned := t.clients[name] != client
	if inUse || alreadyPruned {
		return
	}

	delete(t.clients, name)
	t.budget.Charge(client, -clientBytes-len(client.owner))
	t.budget.detachHost(client)
	kv.Del(t.records.numberKey(keyV3Client, uint64(client.id)))
}

// v3Owner returns the process that a lock owner of an NFSv3 client stands for.
func (o *lockOwner) v3Owner() V3Owner {
	// The name comes from svidName, so it is a number.
	svid, _ := strconv.ParseInt(o.name, 10, 32)
	return V3Owner{Addr: o.client.addr, Name: o.client.owner, Svid: int32(svid)}
}

// sortedV3 returns the NFSv3 clients, sorted by ID.
func (t *V3) sortedV3() []*Client {
	return slices.SortedFunc(maps.Values(t.clients), compareClients)
}
