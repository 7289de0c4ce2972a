package locks

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// All waiters for locks on a file share one fair queue, regardless of protocol (RFC 8881 section
// 9.6). An NFSv3 waiter is granted its lock in apply. An NFSv4 waiter must request the lock again:
// once nothing conflicts with it, the lock is offered to it and its client is notified. Blocking
// requests for the same bytes then wait until the offer is claimed or offerTimeout passes.
// Non-blocking requests ignore offers, because they must not be denied a lock that no client holds.
//
// NFSv4 clients do not report when they stop waiting, so if applications use timeouts, most of a
// queue can be stale. When one waiter fails to claim an offer, all of the file's waiters are
// therefore skipped and notified. A waiter that retries regains its position, and gets the lock if
// it is free.
//
// The queue is replicated, so the next leader knows the outstanding offers and repeats their
// notifications.

// keyWaiter is the key prefix for NFSv4 waiters, which are keyed by the ID that determines their
// position in the queue.
const keyWaiter = 'j'

// offerTimeout is how long an offer holds back other blocking requests, in nanoseconds. A notified
// client retries within a few milliseconds.
const offerTimeout = 500e6

// OfferTimeout is how long an NFSv4 waiter may take to claim an offered lock before other waiters
// go first.
const OfferTimeout = time.Duration(offerTimeout)

// waiterName identifies a waiting NFSv4 lock owner.
type waiterName struct {
	client ClientID
	owner  string
}

// conflictingOffer returns an offer to another waiter that conflicts with a blocking request. It
// ignores offers if the queue is full, because requests that cannot join the queue would otherwise
// starve.
func (t *Queue) conflictingOffer(f *file, client ClientID, owner string, r rangelock.Range, write bool) (LockConflict, bool) {
	if len(f.waiters) >= t.limits.WaitersPerFile {
		return LockConflict{}, false
	}
	for _, w := range f.waiters {
		if w.offered && !t.isLate(w) && conflicting(w, client, owner, r, write) {
			typ := LockRead
			if w.Type.write() {
				typ = LockWrite
			}
			return LockConflict{Offset: w.byteRange.Start, Length: w.byteRange.Length(), Type: typ, Client: w.Client, Owner: w.Owner, offered: true}, true
		}
	}
	return LockConflict{}, false
}

// isLate reports whether a waiter has failed to claim its offer in time.
func (t *Queue) isLate(w *Waiter) bool {
	since := t.now - w.offeredAt
	return w.offered && (since < 0 || since >= offerTimeout)
}

// skipIfLate skips all of a file's waiters if an owner other than the requester has failed to claim
// its offer in time. It is called for blocking requests and returns the waiters to notify.
func (t *Queue) skipIfLate(kv KV, f *file, client ClientID, owner string) []Waiter {
	if !slices.ContainsFunc(f.waiters, func(w *Waiter) bool { return t.isLate(w) && (w.Client != client || w.Owner != owner) }) {
		return nil
	}
	return t.skipAll(kv, f)
}

// skipAll skips all of a file's NFSv4 waiters. It returns the waiters to notify, so that they retry
// if they are still waiting.
func (t *Queue) skipAll(kv KV, f *file) (toNotify []Waiter) {
	for _, w := range f.waiters {
		if !w.Skipped {
			t.skip(kv, w)
			toNotify = append(toNotify, *w)
		}
	}
	return append(toNotify, t.wake(kv, f)...)
}

func (t *Queue) skip(kv KV, w *Waiter) {
	w.offered = false
	w.Skipped = true
	t.offers[w.ID] = w
	t.mirror.putWaiter(kv, w)
}

// wait adds a denied request to the queue, or keeps its existing position. A request that cannot be
// queued is not notified and must poll. wait returns the waiters to notify, and ErrDeadlock if
// waiting would deadlock.
func (t *Queue) wait(kv KV, f *file, c *Client, owner string, a *LockArgs) ([]Waiter, nfsstatus.Status) {
	r, _ := rangelock.FromOffset(a.Offset, a.Length)
	var before *Waiter
	asked := uint64(0)
	for _, w := range f.waiters {
		if w.Client == c.id && w.Owner == owner && w.Type == a.Type && w.byteRange == r {
			before, asked = w, w.lastRequest
		}
	}
	certain, toNotify := t.deadlock(f, c.lockOwners[owner], r, a.Type.write(), asked)
	switch {
	case certain:
		if t.removeWaiter(kv, f, c.id, owner) {
			toNotify = t.wake(kv, f)
		}
		return toNotify, nfsstatus.ErrDeadlock
	case before == nil:
		offered := t.removeWaiter(kv, f, c.id, owner)
		t.enqueueV4(kv, f, c, owner, a, r)
		if offered {
			toNotify = append(toNotify, t.wake(kv, f)...)
		}
		return toNotify, nfsstatus.ErrDenied
	}
	offered := before.offered
	before.lastRequest = t.mirror.nextID()
	before.offered = false
	before.Skipped = false
	delete(t.offers, before.ID)
	t.mirror.putMeta(kv)
	t.mirror.putWaiter(kv, before)
	if offered { // another request took the lock first
		toNotify = append(toNotify, t.wake(kv, f)...)
	}
	return toNotify, nfsstatus.ErrDenied
}

func (t *Queue) enqueueV4(kv KV, f *file, c *Client, owner string, a *LockArgs, r rangelock.Range) {
	if len(f.waiters) >= t.limits.WaitersPerFile || t.v4Waits >= t.limits.Waiters || len(a.Handle) > maxHandleBytes ||
		len(t.waits[waiterName{c.id, owner}]) >= t.limits.WaitersPerOwner {
		return
	}
	w := &Waiter{Client: c.id, Ino: f.ino, Handle: string(a.Handle), Owner: owner, Type: a.Type, byteRange: r}
	if !t.budget.hasSpace(c.host, w.bytes()) {
		t.budget.limitHit = "" // no request is refused because of this limit
		return
	}
	w.ID = t.mirror.nextID()
	w.lastRequest = w.ID
	t.mirror.putMeta(kv)
	t.addV4Waiter(f, w)
	t.mirror.putWaiter(kv, w)
}

// bytes returns the number of bytes charged to the budget for w.
func (w *Waiter) bytes() int { return waiterBytes + len(w.Handle) + len(w.Owner) }

func (t *Queue) addV4Waiter(f *file, w *Waiter) {
	f.waiters = append(f.waiters, w)
	t.v4Waits++
	t.budget.Charge(t.index.clients[w.Client], w.bytes())
	name := waiterName{w.Client, w.Owner}
	t.waits[name] = append(t.waits[name], w)
	if w.offered || w.Skipped {
		t.offers[w.ID] = w
	}
}

// removeWaiter removes a lock owner's waiting request, of which there is at most one per file. It
// reports whether the owner had an offer, in which case other waiters may now be unblocked.
func (t *Queue) removeWaiter(kv KV, f *file, id ClientID, owner string) bool {
	return t.removeWaiters(kv, f, func(w *Waiter) bool { return w.Client == id && w.Owner == owner })
}

// removeWaiters removes the selected waiters of a file, and reports whether any of them had an
// offer.
func (t *Queue) removeWaiters(kv KV, f *file, which func(w *Waiter) bool) (offered bool) {
	if len(f.waiters) == 0 {
		return false
	}
	f.waiters = slices.DeleteFunc(f.waiters, func(w *Waiter) bool {
		if !which(w) {
			return false
		}
		offered = offered || w.offered
		delete(t.offers, w.ID)
		name := waiterName{w.Client, w.Owner}
		t.waits[name] = slices.DeleteFunc(t.waits[name], func(x *Waiter) bool { return x == w })
		if len(t.waits[name]) == 0 {
			delete(t.waits, name)
		}
		t.v4Waits--
		t.budget.Charge(t.index.clients[w.Client], -w.bytes())
		kv.Del(t.mirror.numberKey(keyWaiter, w.ID))
		return true
	})
	return offered
}

// setOffered sets whether a waiter has an offer, and reports whether that is a change.
func (t *Queue) setOffered(kv KV, w *Waiter, offered bool) bool {
	if w.offered == offered {
		return false
	}
	w.offered = offered
	if offered {
		w.offeredAt = t.now
		t.offers[w.ID] = w
	} else {
		delete(t.offers, w.ID)
	}
	t.mirror.putWaiter(kv, w)
	return true
}

// wake scans a file's queue after a lock was released. It grants locks to NFSv3 waiters, and
// returns the NFSv4 waiters that have just received an offer.
func (t *Queue) wake(kv KV, f *file) (woken []Waiter) {
	for again := true; again; {
		again = false
		queue := slices.Clone(f.queue)
		waiters := f.waiters
		var offers []*Waiter // offers to earlier waiters
		for len(queue) > 0 || len(waiters) > 0 {
			if len(waiters) == 0 || (len(queue) > 0 && queue[0].id < waiters[0].ID) {
				w := queue[0]
				queue = queue[1:]
				if !anyConflicting(offers, 0, "", span(w.offset, w.length), w.write) {
					again = t.grant(kv, f, w) || again
				}
				continue
			}
			w := waiters[0]
			waiters = waiters[1:]
			if w.Skipped {
				continue
			}
			_, locked := f.locks.Conflict(orNoOwner(t.index.clients[w.Client].lockOwners[w.Owner]), w.byteRange, w.Type.write())
			offered := !locked && !anyConflicting(offers, w.Client, w.Owner, w.byteRange, w.Type.write())
			if t.setOffered(kv, w, offered) && offered {
				woken = append(woken, *w)
			}
			if offered {
				offers = append(offers, w)
			}
		}
	}
	return woken
}

// conflicting reports whether a waiter's request conflicts with another owner's request.
func conflicting(w *Waiter, client ClientID, owner string, r rangelock.Range, write bool) bool {
	return (write || w.Type.write()) && overlap(w.byteRange, r) && (w.Client != client || w.Owner != owner)
}

func anyConflicting(offers []*Waiter, client ClientID, owner string, r rangelock.Range, write bool) bool {
	return slices.ContainsFunc(offers, func(w *Waiter) bool { return conflicting(w, client, owner, r, write) })
}

// Offers returns the NFSv4 waiters that are expected to retry, because they have an offer or were
// skipped, in arrival order.
func (t *Queue) Offers() []Waiter {
	var out []Waiter
	for _, id := range slices.Sorted(maps.Keys(t.offers)) {
		out = append(out, *t.offers[id])
	}
	return out
}

// SkipWaiter skips a waiter that was expected to retry and has not. If told is true, the waiter's
// client received the notification, and the waiter is removed from the queue.
func (t *Queue) SkipWaiter(kv KV, id uint64, told bool) (d DropResult) {
	w := t.offers[id]
	if w == nil {
		return d
	}
	f, late := t.index.files[w.Ino], !w.Skipped
	if told {
		t.removeWaiters(kv, f, func(o *Waiter) bool { return o == w })
	} else if late {
		t.skip(kv, w)
	}
	if late {
		d.Notify = t.skipAll(kv, f)
	}
	return d
}

func (t *mirror) putWaiter(kv KV, w *Waiter) {
	e := t.resetValue()
	e.Uint64(uint64(w.Client))
	e.Uint64(uint64(w.Ino))
	e.String(w.Handle)
	e.String(w.Owner)
	e.Uint32(uint32(w.Type))
	e.Uint64(w.byteRange.Start)
	e.Uint64(w.byteRange.End)
	e.Bool(w.offered)
	e.Bool(w.Skipped)
	e.Uint64(w.lastRequest)
	e.Int64(w.offeredAt)
	kv.Put(t.numberKey(keyWaiter, w.ID), e.Bytes())
}

func (l *loader) waiter(key []byte, d *xdr.Decoder) error {
	w := &Waiter{ID: binary.BigEndian.Uint64(key[1:]), Client: ClientID(d.Uint64()), Ino: schema.Ino(d.Uint64())}
	w.Handle, w.Owner, w.Type = d.String(MaxStoredBytes), d.String(MaxStoredBytes), LockType(d.Uint32())
	w.byteRange = rangelock.Range{Start: d.Uint64(), End: d.Uint64()}
	w.offered, w.Skipped, w.lastRequest, w.offeredAt = d.Bool(), d.Bool(), d.Uint64(), d.Int64()
	f := l.t.index.files[w.Ino]
	if f == nil || l.t.index.clients[w.Client] == nil || !w.Type.Valid() || w.byteRange.End < w.byteRange.Start {
		return Corrupt(key, "file or client not found, or invalid lock")
	}
	l.t.Queue.addV4Waiter(f, w)
	return nil
}
