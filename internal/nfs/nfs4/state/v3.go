package state

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
)

// Clients of NFSv3 lock files by another protocol, the Network Lock Manager (X/Open XNFS, chapter
// 10). Their locks are in the same sets as those of NFSv4, so that each excludes the other. What
// differs: no open and no lease stands behind them. They last until they are unlocked, until the
// client says that it has restarted, or until a person releases it.
//
// Who waits is told when the lock is there, not that it might be had: so the lock is taken in the
// waiter's name when it comes free, and the leader calls until the client has heard of it.

const (
	waiterBytes = 1024 // and its handle and owner
	shareBytes  = 512  // and its owner
)

// V3Owner names a process of an NFSv3 client. The address is part of it, as the host names of
// clones are the same; the name is, as machines behind one gateway have one address.
type V3Owner struct {
	Addr string // without a port
	Name string // caller_name
	Svid int32  // the process
}

// V3Lock is a lock as NLM names it (nlm4_lock).
type V3Lock struct {
	V3Owner
	Ino   volume.Ino
	Write bool
	// Offset and Length are in bytes; a length of 0 is to the end of file.
	Offset, Length uint64
}

// V3Request is a LOCK of NLM.
type V3Request struct {
	V3Lock
	// State is the client's NSM state, which grows with each of its restarts.
	State int32
	// Wait says that the caller waits for the lock. Handle and OH are what it knows it by.
	Wait       bool
	Handle, OH []byte
}

// V3Grant is a lock that came free for a client that waited for it, and may not know yet.
type V3Grant struct {
	ID uint64
	V3Lock
	Handle, OH string
}

// v3Name is what tells clients of NFSv3 apart.
type v3Name struct{ addr, name string }

// v3Client is the part of a client that only those of NFSv3 have.
type v3Client struct {
	shares map[shareKey]*v3Share
}

// v3Waiter is somebody who waits for a lock, or has got it and may not know.
type v3Waiter struct {
	id             uint64 // by which they come first
	owner          *lockOwner
	file           *file
	write          bool
	offset, length uint64 // as asked for
	handle, oh     string
	granted        bool
	// held says that the owner has other locks in that range, from before or after it was granted.
	held bool
	// contested says that the grant has denied another request. It is a hint for the leader, and
	// is not replicated.
	contested bool
}

type shareKey struct {
	ino volume.Ino
	oh  string
}

// v3Share is a share reservation of NLM, as programs for DOS make them.
type v3Share struct {
	id           uint64
	client       *client
	file         *file
	oh           string
	access, deny uint32
}

// span returns the bytes that a lock is about. One that would end beyond all files ends with them,
// as in Linux.
func span(offset, length uint64) rangelock.Range {
	if length == 0 || length-1 > rangelock.EOF-offset {
		return rangelock.Range{Start: offset, End: rangelock.EOF}
	}
	return rangelock.Range{Start: offset, End: offset + length - 1}
}

func overlap(a, b rangelock.Range) bool { return a.Start <= b.End && b.Start <= a.End }

func (l *V3Lock) span() rangelock.Range { return span(l.Offset, l.Length) }

func svidName(svid int32) string { return strconv.Itoa(int(svid)) }

// findV3 returns a lock owner, nil if it holds nothing and waits for nothing.
func (t *Tables) findV3(o *V3Owner) *lockOwner {
	if c := t.v3[v3Name{o.Addr, o.Name}]; c != nil {
		return c.lockOwners[svidName(o.Svid)]
	}
	return nil
}

// LockV3 is NLM_LOCK: ErrDenied with the lock in the way, ErrDeadlock, ErrDelay at the limits. A
// denied request that waits has a place in the file's queue afterwards, or the one that it had; if
// too many wait already, it gets ErrNoSpace with the lock in the way. That a lock is reclaimed
// makes no difference, as none was lost.
func (t *Tables) LockV3(kv KV, a *V3Request) (Denied, Dropped, Status) {
	d := t.dropFormer(kv, a)
	if f := t.files[a.Ino]; f != nil && a.Wait {
		d.Notify = append(d.Notify, t.passLate(kv, f, 0, "")...)
	}
	inTheWay, more, st := t.lockV3(kv, a)
	d.Add(more)
	return inTheWay, d, st
}

// dropFormer takes away what a process held whose number another has now, as its machine has
// restarted since: clients number them from the start again. Once the two are taken for one, the
// notice of the restart frees nothing, and nobody ever would.
func (t *Tables) dropFormer(kv KV, a *V3Request) Dropped {
	o := t.findV3(&a.V3Owner)
	if o == nil || o.state == a.State {
		return Dropped{}
	}
	files := make(map[*file]bool)
	t.dropOwner(kv, o, files)
	return t.dropped(kv, files)
}

func (t *Tables) lockV3(kv KV, a *V3Request) (Denied, Dropped, Status) {
	r := a.span()
	if f := t.files[a.Ino]; f != nil {
		var inTheWay Denied
		held, ok := f.conflict(t.findV3(&a.V3Owner), r, a.Write)
		if ok {
			f.contest(held.Owner)
			inTheWay = denied(held)
		} else if a.Wait {
			inTheWay, ok = t.ahead(f, 0, "", r, a.Write)
		}
		if ok {
			d, st := Dropped{}, ErrDenied
			if a.Wait {
				d, st = t.waitV3(kv, f, a)
			}
			return inTheWay, d, st
		}
	}
	o := t.ownerV3(kv, &a.V3Owner, 2*rangeBytes)
	if o == nil {
		return Denied{}, Dropped{}, ErrDelay
	}
	if !t.roomForRanges(o.client, 2) {
		t.tidyOwner(kv, o)
		return Denied{}, Dropped{}, ErrDelay
	}
	if o.state != a.State {
		o.state = a.State
		t.putV3Owner(kv, o)
	}
	f := t.fileFor(a.Ino)
	for _, w := range f.waitsOf(o) { // it knows now
		if w.write == a.Write && span(w.offset, w.length) == r {
			t.dequeue(kv, w)
		}
	}
	t.overtake(kv, f, o, r, a.Write)
	var d Dropped
	shrunk := t.changeV3(kv, f, o, func() { f.locks.Lock(o, r, a.Write, &t.changes) })
	if shrunk { // a downgrade lets others in
		d.Notify = t.wake(kv, f)
	}
	return Denied{}, d, OK
}

// TestV3 is NLM_TEST: ErrDenied with the lock in the way. The process that holds it is known if it
// is one of an NFSv3 client; otherwise it is 0.
func (t *Tables) TestV3(l *V3Lock) (d Denied, svid int32, st Status) {
	f := t.files[l.Ino]
	if f == nil {
		return d, 0, OK
	}
	held, ok := f.conflict(t.findV3(&l.V3Owner), l.span(), l.Write)
	if !ok || held.Owner.client.lapsed != 0 { // as in TestLock
		return d, 0, OK
	}
	if held.Owner.client.v3 != nil {
		n, _ := strconv.ParseInt(held.Owner.owner, 10, 32) // svidName made it
		svid = int32(n)
	}
	return denied(held), svid, ErrDenied
}

// UnlockV3 is NLM_UNLOCK. Unlocking what is not locked is no error. ErrDelay is for a split beyond
// the limit. Who waits for just these bytes does so no longer: clients that have given up say it in
// this way, too. Nor is it told of a lock that it was granted and of which it now gives up a part.
func (t *Tables) UnlockV3(kv KV, l *V3Lock) (Dropped, Status) {
	o, f, r := t.findV3(&l.V3Owner), t.files[l.Ino], l.span()
	if o == nil || f == nil {
		return Dropped{}, OK
	}
	if f.locks.Splits(o, r) && !t.roomForRanges(o.client, 1) {
		return Dropped{}, ErrDelay
	}
	for _, w := range f.waitsOf(o) {
		wants := span(w.offset, w.length)
		if wants == r || w.granted && overlap(wants, r) {
			t.dequeue(kv, w)
		}
	}
	t.changeV3(kv, f, o, func() { f.locks.Unlock(o, r, &t.changes) })
	return t.released(kv, o, f), OK
}

// CancelV3 is NLM_CANCEL: the caller waits no longer, and has not got the lock. ErrDenied: it has
// it, and knows; it can unlock it.
func (t *Tables) CancelV3(kv KV, l *V3Lock) (Dropped, Status) {
	o, f, r := t.findV3(&l.V3Owner), t.files[l.Ino], l.span()
	if o == nil || f == nil {
		return Dropped{}, OK
	}
	for _, w := range f.waitsOf(o) {
		if w.write == l.Write && span(w.offset, w.length) == r {
			return t.giveUp(kv, w), OK
		}
	}
	if f.locks.Covers(o, r, l.Write) {
		return Dropped{}, ErrDenied
	}
	return Dropped{}, OK
}

// Grants returns the locks that came free for clients that waited and may not know yet, in the
// order in which they had asked.
func (t *Tables) Grants() []V3Grant {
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

// Granted reports whether Grants has the one with an id.
func (t *Tables) Granted(id uint64) bool { return t.grants[id] != nil }

// TakeGranted reports whether somebody who waited has got a lock since it was last asked.
func (t *Tables) TakeGranted() bool {
	granted := t.granted
	t.granted = false
	return granted
}

// Told notes that a client knows of its lock.
func (t *Tables) Told(kv KV, id uint64) {
	if w := t.grants[id]; w != nil {
		t.dequeue(kv, w)
	}
}

// contest notes that a lock of an owner has denied a request.
func (f *file) contest(o *lockOwner) {
	for _, w := range o.waits {
		w.contested = w.contested || w.file == f && w.granted
	}
}

// Contested reports whether another request wants the bytes of a grant (see Grants).
func (t *Tables) Contested(id uint64) bool {
	w := t.grants[id]
	if w == nil {
		return false
	}
	r := span(w.offset, w.length)
	return w.contested || anyInTheWay(w.file.waiters, 0, "", r, w.write) || slices.ContainsFunc(w.file.queue, func(o *v3Waiter) bool {
		return o.owner.client != w.owner.client && !o.granted && (o.write || w.write) && overlap(span(o.offset, o.length), r)
	})
}

// TakeBack takes a lock away again of which its client cannot have heard. The client's other waits
// for the file end too, or each would delay the queue in turn; a live client repeats them.
func (t *Tables) TakeBack(kv KV, id uint64) Dropped {
	w := t.grants[id]
	if w == nil {
		return Dropped{}
	}
	for _, o := range slices.Clone(w.file.queue) {
		if o.owner.client == w.owner.client && !o.granted {
			t.dequeue(kv, o)
			t.tidyOwner(kv, o.owner)
		}
	}
	return t.giveUp(kv, w)
}

// RestartedV3 frees what a client held before it restarted with the state number that it tells. It
// is for SM_NOTIFY, which clients repeat: what they have locked since then stays. With state 0 all
// goes (NLM_FREE_ALL).
func (t *Tables) RestartedV3(kv KV, addr, name string, state int32) Dropped {
	var d Dropped
	for _, c := range t.namedV3(addr, name) {
		d.Add(t.dropV3(kv, c, func(o *lockOwner) bool { return state == 0 || o.state != state }))
	}
	return d
}

// HeldV3 reports whether RestartedV3 would free any locks or waits, and any share reservations.
func (t *Tables) HeldV3(addr, name string, state int32) (locks, shares bool) {
	for _, c := range t.namedV3(addr, name) {
		for _, o := range c.lockOwners {
			locks = locks || o.state != state
		}
		shares = shares || len(c.v3.shares) > 0
	}
	return locks, shares
}

// StatesV3 returns the state numbers with which the clients that a notice is about took what they
// hold.
func (t *Tables) StatesV3(addr, name string) []int32 {
	var all []int32
	for _, c := range t.namedV3(addr, name) {
		for _, o := range c.lockOwners {
			all = append(all, o.state)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// namedV3 returns the clients that a notice is about. A machine calls itself by its full name, the
// short one, or its address. Where it comes from is not enough: behind a NAT there are several.
func (t *Tables) namedV3(addr, name string) []*client {
	var out []*client
	for k, c := range t.v3 {
		if k.addr == addr && (name == addr || SameMachine(k.name, name)) {
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(a, b *client) int { return cmp.Compare(a.id, b.id) })
	return out
}

// SameMachine reports whether two names can be of one machine: one may lack the domain, or have
// that of multicast DNS, as with macOS.
func SameMachine(a, b string) bool {
	a, b = strings.TrimSuffix(a, ".local"), strings.TrimSuffix(b, ".local")
	if strings.EqualFold(a, b) {
		return true
	}
	short, _, dotted := strings.Cut(a, ".")
	other, _, otherDotted := strings.Cut(b, ".")
	return dotted != otherDotted && strings.EqualFold(short, other)
}

// dropV3 takes away what some owners of a client hold and wait for, and its share reservations.
func (t *Tables) dropV3(kv KV, c *client, which func(*lockOwner) bool) Dropped {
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
	t.tidyClient(kv, c)
	return t.dropped(kv, files)
}

// dropOwner takes away what an owner holds and waits for, and notes of which files.
func (t *Tables) dropOwner(kv KV, o *lockOwner, files map[*file]bool) {
	for _, f := range slices.SortedFunc(maps.Keys(o.files), compareFiles) {
		files[f] = true
		t.dropLocksV3(kv, o, f)
	}
	t.tidyOwner(kv, o)
}

// dropped lets others in after something was taken away of some files.
func (t *Tables) dropped(kv KV, files map[*file]bool) (d Dropped) {
	for _, f := range slices.SortedFunc(maps.Keys(files), compareFiles) {
		d.Notify = append(d.Notify, t.wake(kv, f)...)
		d.Closed = append(d.Closed, t.letGo(f)...)
	}
	return d
}

// dropLocksV3 takes away what an owner holds of a file, and waits for.
func (t *Tables) dropLocksV3(kv KV, o *lockOwner, f *file) {
	for _, w := range f.waitsOf(o) {
		t.dequeue(kv, w)
	}
	t.changeV3(kv, f, o, func() { f.locks.Drop(o, &t.changes) })
}

// OnlyV3 reports whether clients of NFSv3 hold something of a file, and no others do.
func (t *Tables) OnlyV3(ino volume.Ino) bool {
	f := t.files[ino]
	return f != nil && f.opens == 0 && f.held > 0
}

// ForgetFileV3 takes away what clients of NFSv3 hold of a file, unless others hold it, too.
func (t *Tables) ForgetFileV3(kv KV, ino volume.Ino) Dropped {
	if !t.OnlyV3(ino) {
		return Dropped{}
	}
	f := t.files[ino]
	for _, c := range t.sortedV3() {
		for _, o := range slices.SortedFunc(maps.Values(c.lockOwners), compareLockOwners) {
			if o.files[f] > 0 {
				t.dropLocksV3(kv, o, f)
				t.tidyOwner(kv, o)
			}
		}
		for _, s := range c.sharesByID() {
			if s.file == f {
				t.dropShare(kv, s)
			}
		}
		t.tidyClient(kv, c)
	}
	return Dropped{Notify: t.wake(kv, f), Closed: t.letGo(f)}
}

func compareFiles(a, b *file) int { return cmp.Compare(a.ino, b.ino) }

// Add joins what two changes mean for others.
func (d *Dropped) Add(more Dropped) {
	d.Closed = append(d.Closed, more.Closed...)
	d.Notify = append(d.Notify, more.Notify...)
}

// waitV3 lets a denied request wait, unless that would be for ever.
func (t *Tables) waitV3(kv KV, f *file, a *V3Request) (Dropped, Status) {
	o, r := t.findV3(&a.V3Owner), a.span()
	// What a client of NFSv4 has asked for before cannot be certain now: it is when that one asks.
	certain, tell := t.deadlock(f, o, r, a.Write, 0)
	switch {
	case certain:
		for _, w := range f.waitsOf(o) {
			if w.write == a.Write && span(w.offset, w.length) == r {
				return t.giveUp(kv, w), ErrDeadlock
			}
		}
		return Dropped{}, ErrDeadlock
	case !t.enqueue(kv, f, a):
		return Dropped{}, ErrNoSpace
	}
	return Dropped{Notify: tell}, ErrDenied
}

// enqueue gives a denied request a place in the queue, unless it has one. It reports false where
// there is no room: each release of a lock looks at all who wait for the file, and the volume waits
// meanwhile.
func (t *Tables) enqueue(kv KV, f *file, a *V3Request) bool {
	if o := t.findV3(&a.V3Owner); o != nil {
		r := a.span()
		if slices.ContainsFunc(f.queue, func(w *v3Waiter) bool {
			return w.owner == o && w.write == a.Write && span(w.offset, w.length) == r
		}) {
			return true
		}
	}
	if h := t.hosts[a.Addr]; t.v3Waits >= t.limits.V3Waits || h != nil && h.waits >= t.limits.V3WaitsPerHost {
		return t.refuse(LimitWaits)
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
		t.putV3Owner(kv, o)
	}
	w := &v3Waiter{
		id: t.take(), owner: o, file: f, write: a.Write, offset: a.Offset, length: a.Length,
		handle: string(a.Handle), oh: string(a.OH),
	}
	t.putMeta(kv)
	t.addWaiter(w)
	t.putV3Waiter(kv, w)
	return true
}

func (t *Tables) addWaiter(w *v3Waiter) {
	w.file.queue = append(w.file.queue, w)
	w.owner.waits = append(w.owner.waits, w)
	if w.granted {
		t.grants[w.id] = w
	}
	t.countWait(w, 1)
}

// dequeue ends a wait. If the lock was granted, it stays.
func (t *Tables) dequeue(kv KV, w *v3Waiter) {
	f, same := w.file, func(x *v3Waiter) bool { return x == w }
	f.queue = slices.DeleteFunc(f.queue, same)
	w.owner.waits = slices.DeleteFunc(w.owner.waits, same)
	delete(t.grants, w.id)
	t.countWait(w, -1)
	kv.Del(t.numberKey(keyV3Waiter, w.id))
}

// countWait counts a waiter that comes (1) or goes (-1).
func (t *Tables) countWait(w *v3Waiter, n int) {
	c := w.owner.client
	t.v3Waits += n
	c.host.waits += n
	t.hold(w.owner, w.file, n)
	t.charge(c, n*(waiterBytes+len(w.handle)+len(w.oh)))
}

// giveUp ends a wait whose caller does not want the lock any more. If it was granted, it is free
// again; but where the owner had locks there before, it keeps what it has now: one kept too long
// excludes, one lost too early corrupts.
func (t *Tables) giveUp(kv KV, w *v3Waiter) Dropped {
	o, f := w.owner, w.file
	t.dequeue(kv, w)
	if w.granted && !w.held {
		t.changeV3(kv, f, o, func() { f.locks.Unlock(o, span(w.offset, w.length), &t.changes) })
	}
	return t.released(kv, o, f)
}

// overtake is for an owner that gets a lock on r while its client may not know of others that it
// was granted there. They stay when those waits are given up. Where one shrinks, the client is not
// told of it any more: it asks again if it still waits.
func (t *Tables) overtake(kv KV, f *file, o *lockOwner, r rangelock.Range, write bool) {
	for _, w := range f.waitsOf(o) {
		switch {
		case !w.granted || !overlap(span(w.offset, w.length), r):
		case w.write && !write:
			t.dequeue(kv, w)
		case !w.held:
			w.held = true
			t.putV3Waiter(kv, w)
		}
	}
}

// released lets others in after an owner has given something up, and forgets what is left of
// nothing.
func (t *Tables) released(kv KV, o *lockOwner, f *file) Dropped {
	t.tidyOwner(kv, o)
	notify := t.wake(kv, f)
	return Dropped{Notify: notify, Closed: t.letGo(f)}
}

// grant gives somebody the lock that he waits for if nothing stands against it. It reports whether
// that lets others in: he may have had more than he waited for.
func (t *Tables) grant(kv KV, f *file, w *v3Waiter) bool {
	c, r := w.owner.client, span(w.offset, w.length)
	if w.granted || c.ranges+2 > t.limits.LocksPerClient || t.ranges+2 > t.limits.Locks {
		return false
	}
	if _, ok := f.locks.Conflict(w.owner, r, w.write); ok {
		return false
	}
	t.overtake(kv, f, w.owner, r, w.write)
	w.granted, w.held = true, f.locks.Touches(w.owner, r)
	shrunk := t.changeV3(kv, f, w.owner, func() { f.locks.Lock(w.owner, r, w.write, &t.changes) })
	t.grants[w.id], t.granted = w, true
	t.putV3Waiter(kv, w)
	return shrunk
}

// changeV3 lets fn change an owner's locks on a file, and mirrors what it did. It reports whether
// any lock went or shrank.
func (t *Tables) changeV3(kv KV, f *file, o *lockOwner, fn func()) bool {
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

// waitsOf returns the waits of an owner for locks of the file, those that were granted too.
func (f *file) waitsOf(o *lockOwner) (out []*v3Waiter) {
	for _, w := range o.waits {
		if w.file == f {
			out = append(out, w)
		}
	}
	return out
}

// hold counts what keeps an owner and a file in the tables: its locks on the file as one, and each
// wait.
func (t *Tables) hold(o *lockOwner, f *file, n int) {
	f.held += n
	if o.files[f] += n; o.files[f] == 0 {
		delete(o.files, f)
	}
}

// letGo forgets a file that nobody has open, delegated or locked, and returns it then.
func (t *Tables) letGo(f *file) []volume.Ino {
	if f.opens > 0 || f.held > 0 || len(f.delegations) > 0 || t.files[f.ino] != f {
		return nil
	}
	delete(t.files, f.ino)
	return []volume.Ino{f.ino}
}

// ownerV3 finds or makes a lock owner and its client; nil if there is no room for them and need
// bytes more.
func (t *Tables) ownerV3(kv KV, who *V3Owner, need int) *lockOwner {
	c := t.clientV3(kv, who, lockOwnerBytes+need)
	if c == nil {
		return nil
	}
	if o := c.lockOwners[svidName(who.Svid)]; o != nil {
		return o
	}
	o := &lockOwner{id: t.take(), client: c, owner: svidName(who.Svid)}
	t.putMeta(kv)
	t.addV3Owner(o)
	t.putV3Owner(kv, o)
	return o
}

func (t *Tables) addV3Owner(o *lockOwner) {
	o.files = make(map[*file]int)
	o.client.lockOwners[o.owner] = o
	t.charge(o.client, lockOwnerBytes+len(o.owner))
}

// clientV3 finds or makes a client.
func (t *Tables) clientV3(kv KV, who *V3Owner, need int) *client {
	c := t.v3[v3Name{who.Addr, who.Name}]
	if c != nil {
		if !t.room(c.host, need) {
			return nil
		}
		return c
	}
	h := t.hosts[who.Addr]
	if h == nil {
		h = &host{}
	}
	if len(t.v3) >= t.limits.Clients || h.clients >= t.limits.Clients/hostShare {
		t.refuse(LimitClients)
		return nil
	}
	if len(who.Name) > t.limits.OwnerBytes || !t.room(h, need+clientBytes+len(who.Name)) {
		return nil
	}
	c = &client{id: ClientID(t.take()), owner: who.Name, addr: who.Addr}
	t.putMeta(kv)
	t.addV3Client(c)
	t.putV3Client(kv, c)
	return c
}

func (t *Tables) addV3Client(c *client) {
	c.v3 = &v3Client{shares: make(map[shareKey]*v3Share)}
	c.lockOwners = make(map[string]*lockOwner)
	t.settle(c)
	t.charge(c, clientBytes+len(c.owner))
	t.v3[v3Name{c.addr, c.owner}] = c
}

// tidyOwner forgets an owner that holds nothing and waits for nothing, and so its client.
func (t *Tables) tidyOwner(kv KV, o *lockOwner) {
	c := o.client
	if len(o.files) > 0 || c.lockOwners[o.owner] != o {
		return
	}
	delete(c.lockOwners, o.owner)
	t.charge(c, -lockOwnerBytes-len(o.owner))
	kv.Del(t.numberKey(keyV3Owner, o.id))
	t.tidyClient(kv, c)
}

func (t *Tables) tidyClient(kv KV, c *client) {
	name := v3Name{c.addr, c.owner}
	if len(c.lockOwners) > 0 || len(c.v3.shares) > 0 || t.v3[name] != c {
		return
	}
	delete(t.v3, name)
	t.charge(c, -clientBytes-len(c.owner))
	t.unsettle(c)
	kv.Del(t.numberKey(keyV3Client, uint64(c.id)))
}

func (o *lockOwner) v3Owner() V3Owner {
	n, _ := strconv.ParseInt(o.owner, 10, 32) // svidName made it
	return V3Owner{Addr: o.client.addr, Name: o.client.owner, Svid: int32(n)}
}

// sortedV3 returns the clients of NFSv3, by id.
func (t *Tables) sortedV3() []*client {
	return slices.SortedFunc(maps.Values(t.v3), func(a, b *client) int { return cmp.Compare(a.id, b.id) })
}
