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
	// State is the client's NSM state, which grows with each of its restarts.
	State int32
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
	id             uint64 // determines its position in the queue
	owner          *lockOwner
	file           *file
	write          bool
	offset, length uint64 // as requested
	handle, oh     string
	granted        bool
	// held is true if the owner has other locks in the range, acquired before or after the grant.
	held bool
	// contested is true if the grant has caused another request to be denied. It is a hint for the
	// leader and is not replicated.
	contested bool
}

type shareKey struct {
	ino schema.Ino
	oh  string
}

// v3Share is an NLM share reservation, as used by DOS programs.
type v3Share struct {
	id           uint64
	client       *Client
	file         *file
	oh           string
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

func svidName(svid int32) string { return strconv.Itoa(int(svid)) }

// findV3 returns the lock owner for o, or nil if o neither holds nor waits for a lock.
func (t *V3) findV3(o *V3Owner) *lockOwner {
	if c := t.clients[v3Name{o.Addr, o.Name}]; c != nil {
		return c.lockOwners[svidName(o.Svid)]
	}
	return nil
}

// LockV3 implements NLM_LOCK. It can fail with ErrDenied and the conflicting lock, ErrDeadlock, or
// ErrDelay at a limit. A blocking request that is denied joins the file's queue, or keeps its
// existing position. If the queue is full, LockV3 returns ErrNoSpace and the conflicting lock.
func (t *V3) LockV3(kv KV, a *V3Request) (LockConflict, DropResult, nfsstatus.Status) {
	d := t.dropStaleOwner(kv, a)
	if f := t.index.files[a.Ino]; f != nil && a.Wait {
		d.Notify = append(d.Notify, t.queue.skipIfLate(kv, f, 0, "")...)
	}
	conflicting, more, st := t.lockV3(kv, a)
	d.Add(more)
	return conflicting, d, st
}

// dropStaleOwner releases the locks of an earlier process that had the same svid before its machine
// restarted. Clients reuse svids after a restart. If the two processes were treated as one, the
// restart notification would release nothing and the old locks would remain forever.
func (t *V3) dropStaleOwner(kv KV, a *V3Request) DropResult {
	o := t.findV3(&a.V3Owner)
	if o == nil || o.state == a.State {
		return DropResult{}
	}
	files := make(map[*file]bool)
	t.dropOwner(kv, o, files)
	return t.afterDrop(kv, files)
}

func (t *V3) lockV3(kv KV, a *V3Request) (LockConflict, DropResult, nfsstatus.Status) {
	r := a.span()
	if f := t.index.files[a.Ino]; f != nil {
		var conflicting LockConflict
		held, ok := f.conflict(t.findV3(&a.V3Owner), r, a.Write)
		if ok {
			f.contest(held.Owner)
			conflicting = conflictFrom(held)
		} else if a.Wait {
			conflicting, ok = t.queue.conflictingOffer(f, 0, "", r, a.Write)
		}
		if ok {
			d, st := DropResult{}, nfsstatus.ErrDenied
			if a.Wait {
				d, st = t.waitV3(kv, f, a)
			}
			return conflicting, d, st
		}
	}
	o := t.ownerV3(kv, &a.V3Owner, 2*rangeBytes)
	if o == nil {
		return LockConflict{}, DropResult{}, nfsstatus.ErrDelay
	}
	if !t.index.hasSpaceForRanges(o.client, 2) {
		t.pruneOwner(kv, o)
		return LockConflict{}, DropResult{}, nfsstatus.ErrDelay
	}
	if o.state != a.State {
		o.state = a.State
		t.mirror.putV3Owner(kv, o)
	}
	f := t.index.fileFor(a.Ino)
	for _, w := range f.waitsOf(o) { // this reply notifies the client
		if w.write == a.Write && span(w.offset, w.length) == r {
			t.queue.dequeue(kv, w)
		}
	}
	t.queue.supersedeGrants(kv, f, o, r, a.Write)
	var d DropResult
	shrunk := t.index.changeV3(kv, f, o, func() { f.locks.Lock(o, r, a.Write, &t.index.changes) })
	if shrunk { // a downgrade may unblock waiters
		d.Notify = t.queue.wake(kv, f)
	}
	return LockConflict{}, d, nfsstatus.OK
}

// KnowsV3 reports whether an owner holds or awaits any lock.
func (t *V3) KnowsV3(o *V3Owner) bool { return t.findV3(o) != nil }

// HoldsV3 reports whether the owner of l has that lock already.
func (t *V3) HoldsV3(l *V3Lock) bool {
	f, o := t.index.files[l.Ino], t.findV3(&l.V3Owner)
	return f != nil && o != nil && f.locks.Covers(o, l.span(), l.Write)
}

// TestV3 is NLM_TEST. It returns ErrDenied and the conflicting lock, or OK. svid is the holding
// process if it belongs to an NFSv3 client, and 0 otherwise.
func (t *V3) TestV3(l *V3Lock) (d LockConflict, svid int32, st nfsstatus.Status) {
	f := t.index.files[l.Ino]
	if f == nil {
		return d, 0, nfsstatus.OK
	}
	held, ok := f.conflict(t.findV3(&l.V3Owner), l.span(), l.Write)
	if !ok || held.Owner.client.lapsedAt != 0 { // as in TestLock
		return d, 0, nfsstatus.OK
	}
	if held.Owner.client.v3 != nil {
		n, _ := strconv.ParseInt(held.Owner.owner, 10, 32) // generated by svidName
		svid = int32(n)
	}
	return conflictFrom(held), svid, nfsstatus.ErrDenied
}

// UnlockV3 is NLM_UNLOCK. Unlocking an unlocked range is not an error. It returns ErrDelay if
// splitting a lock would exceed the limit. It cancels the owner's wait for exactly this range,
// because clients also abandon waits this way. It also cancels the pending notification of any
// grant that overlaps the range.
func (t *V3) UnlockV3(kv KV, l *V3Lock) (DropResult, nfsstatus.Status) {
	o, f, r := t.findV3(&l.V3Owner), t.index.files[l.Ino], l.span()
	if o == nil || f == nil {
		return DropResult{}, nfsstatus.OK
	}
	if f.locks.Splits(o, r) && !t.index.hasSpaceForRanges(o.client, 1) {
		return DropResult{}, nfsstatus.ErrDelay
	}
	for _, w := range f.waitsOf(o) {
		wants := span(w.offset, w.length)
		if wants == r || (w.granted && overlap(wants, r)) {
			t.queue.dequeue(kv, w)
		}
	}
	t.index.changeV3(kv, f, o, func() { f.locks.Unlock(o, r, &t.index.changes) })
	return t.afterRelease(kv, o, f), nfsstatus.OK
}

// CancelV3 is NLM_CANCEL: the caller stops waiting and does not get the lock. It returns ErrDenied
// if the caller already has the lock and has been notified, in which case it can unlock it.
func (t *V3) CancelV3(kv KV, l *V3Lock) (DropResult, nfsstatus.Status) {
	o, f, r := t.findV3(&l.V3Owner), t.index.files[l.Ino], l.span()
	if o == nil || f == nil {
		return DropResult{}, nfsstatus.OK
	}
	for _, w := range f.waitsOf(o) {
		if w.write == l.Write && span(w.offset, w.length) == r {
			return t.cancelWait(kv, w), nfsstatus.OK
		}
	}
	if f.locks.Covers(o, r, l.Write) {
		return DropResult{}, nfsstatus.ErrDenied
	}
	return DropResult{}, nfsstatus.OK
}

// Grants returns the granted locks whose clients may not have been notified yet, in request order.
func (t *Queue) Grants() []V3Grant {
	var out []V3Grant
	for _, id := range slices.Sorted(maps.Keys(t.grants)) {
		w := t.grants[id]
		out = append(out, V3Grant{
			ID: id, Handle: w.handle, OH: w.oh,
			V3Lock: V3Lock{V3Owner: w.owner.v3Owner(), Ino: w.file.ino, Write: w.write, Offset: w.offset, Length: w.length},
		})
	}
	return out
}

// Granted reports whether Grants includes the grant with the given ID.
func (t *Queue) Granted(id uint64) bool { return t.grants[id] != nil }

// TakeGranted reports whether a waiter has been granted a lock since the last call.
func (t *Queue) TakeGranted() bool {
	granted := t.granted
	t.granted = false
	return granted
}

// AckGrant records that a client has been notified of a grant.
func (t *Queue) AckGrant(kv KV, id uint64) {
	if w := t.grants[id]; w != nil {
		t.dequeue(kv, w)
	}
}

// contest records that one of an owner's locks has caused a request to be denied.
func (f *file) contest(o *lockOwner) {
	for _, w := range o.waits {
		w.contested = w.contested || (w.file == f && w.granted)
	}
}

// Contested reports whether another request is waiting for, or was denied because of, the lock
// granted as id (see Grants).
func (t *Queue) Contested(id uint64) bool {
	w := t.grants[id]
	if w == nil {
		return false
	}
	r := span(w.offset, w.length)
	return w.contested || anyConflicting(w.file.waiters, 0, "", r, w.write) || slices.ContainsFunc(w.file.queue, func(o *v3Waiter) bool {
		return o.owner.client != w.owner.client && !o.granted && (o.write || w.write) && overlap(span(o.offset, o.length), r)
	})
}

// RevokeGrant revokes a granted lock whose notification cannot have reached the client. It also
// cancels the client's other waits for the file, each of which would delay the queue in the same
// way. A live client resends those requests.
func (t *V3) RevokeGrant(kv KV, id uint64) DropResult {
	w := t.queue.grants[id]
	if w == nil {
		return DropResult{}
	}
	for _, o := range slices.Clone(w.file.queue) {
		if o.owner.client == w.owner.client && !o.granted {
			t.queue.dequeue(kv, o)
			t.pruneOwner(kv, o.owner)
		}
	}
	return t.cancelWait(kv, w)
}

// RestartedV3 releases the state that a client held before it restarted. state is the client's new
// NSM state number. Locks acquired since the restart are kept, because clients may repeat
// SM_NOTIFY. State 0 releases everything (NLM_FREE_ALL).
func (t *V3) RestartedV3(kv KV, addr, name string, state int32) DropResult {
	var d DropResult
	for _, c := range t.clientsByName(addr, name) {
		d.Add(t.dropV3(kv, c, func(o *lockOwner) bool { return state == 0 || o.state != state }))
	}
	return d
}

// HeldV3 reports whether RestartedV3 would release any locks or waits (locks), and whether it would
// release any share reservations (shares).
func (t *V3) HeldV3(addr, name string, state int32) (locks, shares bool) {
	for _, c := range t.clientsByName(addr, name) {
		for _, o := range c.lockOwners {
			locks = locks || o.state != state
		}
		shares = shares || len(c.v3.shares) > 0
	}
	return locks, shares
}

// StatesV3 returns the NSM state numbers under which a machine acquired its locks. addr and name
// identify the machine as in a restart notification.
func (t *V3) StatesV3(addr, name string) []int32 {
	var all []int32
	for _, c := range t.clientsByName(addr, name) {
		for _, o := range c.lockOwners {
			all = append(all, o.state)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// clientsByName returns the clients that a restart notification refers to. A machine identifies
// itself by its full name, short name or address. The source address alone is not enough, because
// several machines may share it behind a NAT.
func (t *V3) clientsByName(addr, name string) []*Client {
	var out []*Client
	for k, c := range t.clients {
		if k.addr == addr && (name == addr || SameMachine(k.name, name)) {
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(a, b *Client) int { return cmp.Compare(a.id, b.id) })
	return out
}

// UDPSuffix ends the names of NFSv3 clients that lock over UDP. It keeps their owners apart from
// those of TCP, on which a datagram with a forged source must not act.
const UDPSuffix = " (UDP)"

// budgetKey returns the address whose share of the budget an NFSv3 client uses. All clients over
// UDP have one share together, so that forged sources cannot use up those of others.
func budgetKey(addr, name string) string {
	if strings.HasSuffix(name, UDPSuffix) {
		return "UDP"
	}
	return addr
}

// SameMachine reports whether two names can refer to the same machine. Either may omit the domain
// or use the multicast DNS domain, as macOS does.
func SameMachine(a, b string) bool {
	a, b = strings.TrimSuffix(a, UDPSuffix), strings.TrimSuffix(b, UDPSuffix)
	a, b = strings.TrimSuffix(a, ".local"), strings.TrimSuffix(b, ".local")
	if strings.EqualFold(a, b) {
		return true
	}
	short, _, dotted := strings.Cut(a, ".")
	other, _, otherDotted := strings.Cut(b, ".")
	return dotted != otherDotted && strings.EqualFold(short, other)
}

// dropV3 removes a client's share reservations, and the locks and waits of each owner for which the
// filter returns true.
func (t *V3) dropV3(kv KV, c *Client, which func(*lockOwner) bool) DropResult {
	files := make(map[*file]bool)
	for _, o := range slices.SortedFunc(maps.Values(c.lockOwners), compareLockOwners) {
		if which(o) {
			t.dropOwner(kv, o, files)
		}
	}
	for _, s := range c.sharesByID() {
		files[s.file] = true
		t.dropShare(kv, s)
	}
	t.pruneClient(kv, c)
	return t.afterDrop(kv, files)
}

// dropOwner removes an owner's locks and waits, and adds the affected files to files.
func (t *V3) dropOwner(kv KV, o *lockOwner, files map[*file]bool) {
	for _, f := range slices.SortedFunc(maps.Keys(o.files), compareFiles) {
		files[f] = true
		t.dropLocksV3(kv, o, f)
	}
	t.pruneOwner(kv, o)
}

// afterDrop wakes the waiters of files from which state was removed, and releases unused files.
func (t *V3) afterDrop(kv KV, files map[*file]bool) (d DropResult) {
	for _, f := range slices.SortedFunc(maps.Keys(files), compareFiles) {
		d.Notify = append(d.Notify, t.queue.wake(kv, f)...)
		d.Closed = append(d.Closed, t.index.releaseFile(f)...)
	}
	return d
}

// dropLocksV3 removes an owner's locks and waits on a file.
func (t *V3) dropLocksV3(kv KV, o *lockOwner, f *file) {
	for _, w := range f.waitsOf(o) {
		t.queue.dequeue(kv, w)
	}
	t.index.changeV3(kv, f, o, func() { f.locks.Drop(o, &t.index.changes) })
}

// OnlyV3 reports whether a file is held by NFSv3 clients and no others.
func (t *V3) OnlyV3(ino schema.Ino) bool {
	f := t.index.files[ino]
	return f != nil && f.opens == 0 && f.v3Refs > 0
}

// ForgetFileV3 removes all NFSv3 state on a file, unless other clients also hold the file.
func (t *V3) ForgetFileV3(kv KV, ino schema.Ino) DropResult {
	if !t.OnlyV3(ino) {
		return DropResult{}
	}
	f := t.index.files[ino]
	for _, c := range t.sortedV3() {
		for _, o := range slices.SortedFunc(maps.Values(c.lockOwners), compareLockOwners) {
			if o.files[f] > 0 {
				t.dropLocksV3(kv, o, f)
				t.pruneOwner(kv, o)
			}
		}
		for _, s := range c.sharesByID() {
			if s.file == f {
				t.dropShare(kv, s)
			}
		}
		t.pruneClient(kv, c)
	}
	return DropResult{Notify: t.queue.wake(kv, f), Closed: t.index.releaseFile(f)}
}

func compareFiles(a, b *file) int { return cmp.Compare(a.ino, b.ino) }

// Add merges more into d.
func (d *DropResult) Add(more DropResult) {
	d.Closed = append(d.Closed, more.Closed...)
	d.Notify = append(d.Notify, more.Notify...)
}

// waitV3 queues a denied request unless waiting would deadlock.
func (t *V3) waitV3(kv KV, f *file, a *V3Request) (DropResult, nfsstatus.Status) {
	o, r := t.findV3(&a.V3Owner), a.span()
	// A cycle that includes an NFSv4 waiter cannot be confirmed now, only when that waiter retries.
	certain, toNotify := t.queue.deadlock(f, o, r, a.Write, 0)
	switch {
	case certain:
		for _, w := range f.waitsOf(o) {
			if w.write == a.Write && span(w.offset, w.length) == r {
				return t.cancelWait(kv, w), nfsstatus.ErrDeadlock
			}
		}
		return DropResult{}, nfsstatus.ErrDeadlock
	case !t.enqueue(kv, f, a):
		return DropResult{}, nfsstatus.ErrNoSpace
	}
	return DropResult{Notify: toNotify}, nfsstatus.ErrDenied
}

// enqueue adds a denied request to the queue unless it is already there. It reports false if the
// queue is full. The queue is limited because each unlock scans all of the file's waiters while
// blocking the volume.
func (t *V3) enqueue(kv KV, f *file, a *V3Request) bool {
	if o := t.findV3(&a.V3Owner); o != nil {
		r := a.span()
		if slices.ContainsFunc(f.queue, func(w *v3Waiter) bool {
			return w.owner == o && w.write == a.Write && span(w.offset, w.length) == r
		}) {
			return true
		}
	}
	if h := t.budget.hosts[budgetKey(a.Addr, a.Name)]; t.queue.v3Waits >= t.limits.V3Waits || (h != nil && h.waits >= t.limits.V3WaitsPerHost) {
		return t.budget.RecordLimit(LimitWaits)
	}
	if len(a.Handle) > maxHandleBytes || len(a.OH) > t.limits.OwnerBytes {
		return false
	}
	o := t.ownerV3(kv, &a.V3Owner, waiterBytes+len(a.Handle)+len(a.OH))
	if o == nil {
		return false
	}
	if o.state != a.State {
		o.state = a.State
		t.mirror.putV3Owner(kv, o)
	}
	w := &v3Waiter{
		id: t.mirror.nextID(), owner: o, file: f, write: a.Write, offset: a.Offset, length: a.Length,
		handle: string(a.Handle), oh: string(a.OH),
	}
	t.mirror.putMeta(kv)
	t.queue.addWaiter(w)
	t.mirror.putV3Waiter(kv, w)
	return true
}

func (t *Queue) addWaiter(w *v3Waiter) {
	w.file.queue = append(w.file.queue, w)
	w.owner.waits = append(w.owner.waits, w)
	if w.granted {
		t.grants[w.id] = w
	}
	t.countWait(w, 1)
}

// dequeue removes a waiter. A lock that was already granted remains held.
func (t *Queue) dequeue(kv KV, w *v3Waiter) {
	f := w.file
	same := func(x *v3Waiter) bool { return x == w }
	f.queue = slices.DeleteFunc(f.queue, same)
	w.owner.waits = slices.DeleteFunc(w.owner.waits, same)
	delete(t.grants, w.id)
	t.countWait(w, -1)
	kv.Del(t.mirror.numberKey(keyV3Waiter, w.id))
}

// countWait updates the counts for a waiter that is added (1) or removed (-1).
func (t *Queue) countWait(w *v3Waiter, n int) {
	c := w.owner.client
	t.v3Waits += n
	c.host.waits += n
	t.index.hold(w.owner, w.file, n)
	t.budget.Charge(c, n*(waiterBytes+len(w.handle)+len(w.oh)))
}

// cancelWait removes a waiter that no longer wants its lock. A granted lock is released, unless the
// owner has other locks in the range, in which case it keeps everything. A lock kept too long only
// blocks others, whereas a lock lost too early corrupts data.
func (t *V3) cancelWait(kv KV, w *v3Waiter) DropResult {
	o, f := w.owner, w.file
	t.queue.dequeue(kv, w)
	if w.granted && !w.held {
		t.index.changeV3(kv, f, o, func() { f.locks.Unlock(o, span(w.offset, w.length), &t.index.changes) })
	}
	return t.afterRelease(kv, o, f)
}

// supersedeGrants updates o's pending grants that overlap r when o acquires a lock on r. A grant is
// pending if its client may not have been notified. The granted locks are then kept even if their
// waits are canceled. If the new lock downgrades a grant, the grant's notification is dropped, and
// the client retries if it is still waiting.
func (t *Queue) supersedeGrants(kv KV, f *file, o *lockOwner, r rangelock.Range, write bool) {
	for _, w := range f.waitsOf(o) {
		switch {
		case !w.granted || !overlap(span(w.offset, w.length), r):
		case w.write && !write:
			t.dequeue(kv, w)
		case !w.held:
			w.held = true
			t.mirror.putV3Waiter(kv, w)
		}
	}
}

// afterRelease wakes waiters after an owner has released a lock, and removes records that are now
// empty.
func (t *V3) afterRelease(kv KV, o *lockOwner, f *file) DropResult {
	t.pruneOwner(kv, o)
	notify := t.queue.wake(kv, f)
	return DropResult{Notify: notify, Closed: t.index.releaseFile(f)}
}

// grant gives a waiter its lock if nothing conflicts with it. It reports whether that may unblock
// other waiters, which happens if the grant downgrades a lock that the owner held.
func (t *Queue) grant(kv KV, f *file, w *v3Waiter) bool {
	c, r := w.owner.client, span(w.offset, w.length)
	if w.granted || c.ranges+2 > t.limits.LocksPerClient || t.index.ranges+2 > t.limits.Locks {
		return false
	}
	if _, ok := f.locks.Conflict(w.owner, r, w.write); ok {
		return false
	}
	t.supersedeGrants(kv, f, w.owner, r, w.write)
	w.granted, w.held = true, f.locks.Touches(w.owner, r)
	shrunk := t.index.changeV3(kv, f, w.owner, func() { f.locks.Lock(w.owner, r, w.write, &t.index.changes) })
	t.grants[w.id], t.granted = w, true
	t.mirror.putV3Waiter(kv, w)
	return shrunk
}

// changeV3 calls fn to change an owner's locks on a file, and mirrors the changes. It reports
// whether any lock was removed or reduced.
func (t *index) changeV3(kv KV, f *file, o *lockOwner, fn func()) bool {
	before := f.locks.Held(o)
	t.changes.Reset()
	fn()
	t.mirrorRanges(kv, f, o.client)
	switch after := f.locks.Held(o); {
	case after && !before:
		t.hold(o, f, 1)
	case before && !after:
		t.hold(o, f, -1)
	}
	return len(t.changes.Removed) > 0
}

// waitsOf returns an owner's waits on the file, including granted ones.
func (f *file) waitsOf(o *lockOwner) (out []*v3Waiter) {
	for _, w := range o.waits {
		if w.file == f {
			out = append(out, w)
		}
	}
	return out
}

// hold adjusts the reference counts that keep an owner and a file in the tables. The owner's locks
// on the file count as one reference, and each wait as another.
func (t *index) hold(o *lockOwner, f *file, n int) {
	f.v3Refs += n
	o.files[f] += n
	if o.files[f] == 0 {
		delete(o.files, f)
	}
}

// releaseFile removes a file that is no longer open, delegated or locked, and returns its inode if
// it did.
func (t *index) releaseFile(f *file) []schema.Ino {
	if f.opens > 0 || f.v3Refs > 0 || len(f.delegations) > 0 || t.files[f.ino] != f {
		return nil
	}
	delete(t.files, f.ino)
	return []schema.Ino{f.ino}
}

// ownerV3 finds or creates a lock owner and its client. It returns nil unless the budget has space
// for both records and for another need bytes.
func (t *V3) ownerV3(kv KV, v3Owner *V3Owner, need int) *lockOwner {
	c := t.clientV3(kv, v3Owner, lockOwnerBytes+need)
	if c == nil {
		return nil
	}
	if o := c.lockOwners[svidName(v3Owner.Svid)]; o != nil {
		return o
	}
	o := &lockOwner{id: t.mirror.nextID(), client: c, owner: svidName(v3Owner.Svid)}
	t.mirror.putMeta(kv)
	t.addV3Owner(o)
	t.mirror.putV3Owner(kv, o)
	return o
}

func (t *V3) addV3Owner(o *lockOwner) {
	o.files = make(map[*file]int)
	o.client.lockOwners[o.owner] = o
	t.budget.Charge(o.client, lockOwnerBytes+len(o.owner))
}

// clientV3 finds or creates a client.
func (t *V3) clientV3(kv KV, v3Owner *V3Owner, need int) *Client {
	c := t.clients[v3Name{v3Owner.Addr, v3Owner.Name}]
	if c != nil {
		if !t.budget.hasSpace(c.host, need) {
			return nil
		}
		return c
	}
	h := t.budget.hosts[budgetKey(v3Owner.Addr, v3Owner.Name)]
	if h == nil {
		h = &host{}
	}
	if len(t.clients) >= t.limits.Clients || h.clients >= t.limits.Clients/hostShare {
		t.budget.RecordLimit(LimitClients)
		return nil
	}
	if len(v3Owner.Name) > t.limits.OwnerBytes || !t.budget.hasSpace(h, need+clientBytes+len(v3Owner.Name)) {
		return nil
	}
	c = &Client{id: ClientID(t.mirror.nextID()), owner: v3Owner.Name, addr: v3Owner.Addr}
	t.mirror.putMeta(kv)
	t.addV3Client(c)
	t.mirror.putV3Client(kv, c)
	return c
}

func (t *V3) addV3Client(c *Client) {
	c.v3 = &v3Client{shares: make(map[shareKey]*v3Share)}
	c.lockOwners = make(map[string]*lockOwner)
	t.budget.attachHost(c)
	t.budget.Charge(c, clientBytes+len(c.owner))
	t.clients[v3Name{c.addr, c.owner}] = c
}

// pruneOwner removes an owner that has no locks or waits, and then its client if that is unused
// too.
func (t *V3) pruneOwner(kv KV, o *lockOwner) {
	c := o.client
	if len(o.files) > 0 || c.lockOwners[o.owner] != o {
		return
	}
	delete(c.lockOwners, o.owner)
	t.budget.Charge(c, -lockOwnerBytes-len(o.owner))
	kv.Del(t.mirror.numberKey(keyV3Owner, o.id))
	t.pruneClient(kv, c)
}

func (t *V3) pruneClient(kv KV, c *Client) {
	name := v3Name{c.addr, c.owner}
	if len(c.lockOwners) > 0 || len(c.v3.shares) > 0 || t.clients[name] != c {
		return
	}
	delete(t.clients, name)
	t.budget.Charge(c, -clientBytes-len(c.owner))
	t.budget.detachHost(c)
	kv.Del(t.mirror.numberKey(keyV3Client, uint64(c.id)))
}

func (o *lockOwner) v3Owner() V3Owner {
	n, _ := strconv.ParseInt(o.owner, 10, 32) // generated by svidName
	return V3Owner{Addr: o.client.addr, Name: o.client.owner, Svid: int32(n)}
}

// sortedV3 returns the NFSv3 clients, sorted by ID.
func (t *V3) sortedV3() []*Client {
	return slices.SortedFunc(maps.Values(t.clients), func(a, b *Client) int { return cmp.Compare(a.id, b.id) })
}
