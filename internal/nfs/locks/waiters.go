package locks

import (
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

// name returns the key of the waiter in Queue.waits.
func (w *Waiter) name() waiterName { return waiterName{client: w.Client, owner: w.Owner} }

// noV4Client takes the place of the client when an NFSv3 request is compared with NFSv4 waiters. No
// waiter belongs to it.
const noV4Client ClientID = 0

// belongsTo reports whether the waiter is a request of the given lock owner.
func (w *Waiter) belongsTo(client ClientID, owner string) bool {
	return w.Client == client && w.Owner == owner
}

// conflictingOffer returns an offer to another waiter that conflicts with a blocking request. It
// ignores offers if the queue is full, because requests that cannot join the queue would otherwise
// starve.
func (t *Queue) conflictingOffer(
	file *file, client ClientID, owner string, byteRange rangelock.Range, write bool,
) (LockConflict, bool) {
	if len(file.v4Waiters) >= t.limits.WaitersPerFile {
		return LockConflict{}, false
	}

	for _, waiter := range file.v4Waiters {
		validOffer := waiter.offered && !t.isLate(waiter)
		if !validOffer || !conflicting(waiter, client, owner, byteRange, write) {
			continue
		}

		conflict := LockConflict{
			Offset:  waiter.byteRange.Start,
			Length:  waiter.byteRange.Length(),
			Type:    LockRead,
			Client:  waiter.Client,
			Owner:   waiter.Owner,
			offered: true,
		}
		if waiter.Type.write() {
			conflict.Type = LockWrite
		}
		return conflict, true
	}
	return LockConflict{}, false
}

// isLate reports whether a waiter has failed to claim its offer in time.
func (t *Queue) isLate(waiter *Waiter) bool {
	return waiter.offered && periodOver(waiter.offeredAt, offerTimeout, t.now)
}

// skipIfLate skips all of a file's waiters if an owner other than the requester has failed to claim
// its offer in time. It is called for blocking requests and returns the waiters to notify.
func (t *Queue) skipIfLate(kv KV, file *file, client ClientID, owner string) []Waiter {
	for _, waiter := range file.v4Waiters {
		if t.isLate(waiter) && !waiter.belongsTo(client, owner) {
			return t.skipAll(kv, file)
		}
	}
	return nil
}

// skipAll skips all of a file's NFSv4 waiters. It returns the waiters to notify, so that they retry
// if they are still waiting.
func (t *Queue) skipAll(kv KV, file *file) (toNotify []Waiter) {
	for _, waiter := range file.v4Waiters {
		if !waiter.Skipped {
			t.skip(kv, waiter)
			toNotify = append(toNotify, *waiter)
		}
	}

	// With the offers withdrawn, NFSv3 waiters may get their locks.
	woken := t.wake(kv, file)
	return append(toNotify, woken...)
}

// skip withdraws any offer to a waiter, and lets others overtake it until it retries.
func (t *Queue) skip(kv KV, waiter *Waiter) {
	waiter.offered = false
	waiter.Skipped = true
	// Queue.offers has all waiters that are expected to retry, which includes the skipped ones.
	t.offers[waiter.ID] = waiter
	t.records.putWaiter(kv, waiter)
}

// queueDenied adds a denied request to the queue, or keeps its existing position. A request that
// cannot be queued is not notified and must poll. The results are the waiters to notify and the
// status for the request: ErrDeadlock if waiting would deadlock, and otherwise ErrDenied.
func (t *Queue) queueDenied(
	kv KV, file *file, client *Client, owner string, args *LockArgs,
) ([]Waiter, nfsstatus.Status) {
	// Opens.Lock has checked the range.
	byteRange, _ := rangelock.FromOffset(args.Offset, args.Length)

	var existing *Waiter
	var lastRequest uint64
	for _, waiter := range file.v4Waiters {
		sameLock := waiter.Type == args.Type && waiter.byteRange == byteRange
		if sameLock && waiter.belongsTo(client.id, owner) {
			existing = waiter
			lastRequest = waiter.lastRequest
		}
	}

	deadlocked, toNotify := t.deadlock(file, client.lockOwners[owner], byteRange, args.Type.write(), lastRequest)
	if deadlocked {
		hadOffer := t.removeWaiter(kv, file, client.id, owner)
		if hadOffer {
			toNotify = t.wake(kv, file)
		}
		return toNotify, nfsstatus.ErrDeadlock
	}

	var hadOffer bool
	if existing == nil {
		// An owner has at most one wait per file, so this request replaces any other.
		hadOffer = t.removeWaiter(kv, file, client.id, owner)
		t.enqueueV4(kv, file, client, owner, args, byteRange)
	} else {
		// If the waiter had an offer, another request has taken the lock first.
		hadOffer = existing.offered
		t.renewWait(kv, existing)
	}

	// The end of an offer may unblock other waiters.
	if hadOffer {
		toNotify = append(toNotify, t.wake(kv, file)...)
	}
	return toNotify, nfsstatus.ErrDenied
}

// renewWait records that a waiter has retried and was denied again. It keeps its position.
func (t *Queue) renewWait(kv KV, waiter *Waiter) {
	// The counter serves as a clock, by which deadlock tells which waiters have retried since when.
	waiter.lastRequest = t.records.nextID()
	waiter.offered = false
	waiter.Skipped = false
	delete(t.offers, waiter.ID)

	t.records.putCounter(kv)
	t.records.putWaiter(kv, waiter)
}

// enqueueV4 adds a request to the end of a file's queue, unless the file, the owner or the volume
// has too many waiters or the memory budget is used up. The client must then poll.
func (t *Queue) enqueueV4(kv KV, file *file, client *Client, owner string, args *LockArgs, byteRange rangelock.Range) {
	queueFull := len(file.v4Waiters) >= t.limits.WaitersPerFile || t.v4Waits >= t.limits.Waiters
	ownerFull := len(t.waits[waiterName{client: client.id, owner: owner}]) >= t.limits.WaitersPerOwner
	if queueFull || ownerFull || len(args.Handle) > maxHandleBytes {
		return
	}

	waiter := &Waiter{
		Client:    client.id,
		Ino:       file.ino,
		Handle:    string(args.Handle),
		Owner:     owner,
		Type:      args.Type,
		byteRange: byteRange,
	}
	if !t.budget.hasSpace(client.host, waiter.bytes()) {
		// hasSpace has recorded the limit for TakeLimit. The record is cleared, because the request
		// is denied by a conflicting lock and not by the limit.
		t.budget.limitHit = ""
		return
	}

	waiter.ID = t.records.nextID()
	waiter.lastRequest = waiter.ID
	t.records.putCounter(kv)
	t.addV4Waiter(file, waiter)
	t.records.putWaiter(kv, waiter)
}

// bytes returns the number of bytes charged to the budget for w.
func (w *Waiter) bytes() int { return waiterBytes + len(w.Handle) + len(w.Owner) }

// addV4Waiter adds a waiter to the indexes and charges it to the budget.
func (t *Queue) addV4Waiter(file *file, waiter *Waiter) {
	file.v4Waiters = append(file.v4Waiters, waiter)
	t.v4Waits++
	t.budget.Charge(t.index.clients[waiter.Client], waiter.bytes())

	name := waiter.name()
	t.waits[name] = append(t.waits[name], waiter)
	if waiter.offered || waiter.Skipped {
		t.offers[waiter.ID] = waiter
	}
}

// removeWaiter removes a lock owner's waiting request, of which there is at most one per file. It
// reports whether the owner had an offer, in which case other waiters may now be unblocked.
func (t *Queue) removeWaiter(kv KV, file *file, id ClientID, owner string) bool {
	return t.removeWaiters(kv, file, func(waiter *Waiter) bool { return waiter.belongsTo(id, owner) })
}

// removeWaiters removes the selected waiters of a file, and reports whether any of them had an
// offer.
func (t *Queue) removeWaiters(kv KV, file *file, selected func(waiter *Waiter) bool) (hadOffer bool) {
	if len(file.v4Waiters) == 0 {
		return false
	}

	file.v4Waiters = slices.DeleteFunc(file.v4Waiters, func(waiter *Waiter) bool {
		if !selected(waiter) {
			return false
		}
		if waiter.offered {
			hadOffer = true
		}
		t.forgetV4Waiter(kv, waiter)
		return true
	})
	return hadOffer
}

// forgetV4Waiter deletes a waiter from everything but its file's queue.
func (t *Queue) forgetV4Waiter(kv KV, waiter *Waiter) {
	delete(t.offers, waiter.ID)
	name := waiter.name()
	t.waits[name] = slices.DeleteFunc(t.waits[name], func(other *Waiter) bool { return other == waiter })
	if len(t.waits[name]) == 0 {
		delete(t.waits, name)
	}

	t.v4Waits--
	t.budget.Charge(t.index.clients[waiter.Client], -waiter.bytes())
	kv.Del(t.records.numberKey(keyWaiter, waiter.ID))
}

// setOffered sets whether a waiter has an offer, and reports whether that is a change.
func (t *Queue) setOffered(kv KV, waiter *Waiter, offered bool) bool {
	if waiter.offered == offered {
		return false
	}

	waiter.offered = offered
	if offered {
		waiter.offeredAt = t.now
		t.offers[waiter.ID] = waiter
	} else {
		delete(t.offers, waiter.ID)
	}
	t.records.putWaiter(kv, waiter)
	return true
}

// wake scans a file's queue after a lock was released. It grants locks to NFSv3 waiters, and
// returns the NFSv4 waiters that have just received an offer. It repeats the scan after a grant
// that has downgraded a lock, because that can unblock earlier waiters.
func (t *Queue) wake(kv KV, file *file) []Waiter {
	var woken []Waiter
	for {
		var downgraded bool
		woken, downgraded = t.wakeOnce(kv, file, woken)
		if !downgraded {
			return woken
		}
	}
}

// wakeOnce visits the waiters of both protocols in arrival order, and appends those that receive an
// offer to woken. It also reports whether a grant may have downgraded a lock, which can unblock
// waiters that it has already passed.
func (t *Queue) wakeOnce(kv KV, file *file, woken []Waiter) ([]Waiter, bool) {
	// The NFSv3 queue is copied because a grant can remove waiters from it.
	v3Waiters := slices.Clone(file.v3Waiters)
	v4Waiters := file.v4Waiters
	var earlierOffers []*Waiter
	downgraded := false

	for len(v3Waiters) > 0 || len(v4Waiters) > 0 {
		if v3IsNext(v3Waiters, v4Waiters) {
			waiter := v3Waiters[0]
			v3Waiters = v3Waiters[1:]
			if anyConflicting(earlierOffers, noV4Client, "" /* owner */, waiter.span(), waiter.write) {
				continue
			}
			if shrunk := t.grant(kv, file, waiter); shrunk {
				downgraded = true
			}
			continue
		}

		waiter := v4Waiters[0]
		v4Waiters = v4Waiters[1:]
		if waiter.Skipped {
			continue
		}

		offered := t.mayOffer(file, waiter, earlierOffers)
		changed := t.setOffered(kv, waiter, offered)
		if !offered {
			continue
		}
		earlierOffers = append(earlierOffers, waiter)
		if changed {
			woken = append(woken, *waiter)
		}
	}
	return woken, downgraded
}

// v3IsNext reports whether the earliest waiter of two queues is in the NFSv3 queue.
func v3IsNext(v3Waiters []*v3Waiter, v4Waiters []*Waiter) bool {
	if len(v3Waiters) == 0 {
		return false
	}
	return len(v4Waiters) == 0 || v3Waiters[0].id < v4Waiters[0].ID
}

// mayOffer reports whether a waiter conflicts with neither a held lock nor an earlier offer.
func (t *Queue) mayOffer(file *file, waiter *Waiter, earlierOffers []*Waiter) bool {
	owner := t.index.clients[waiter.Client].lockOwners[waiter.Owner]
	write := waiter.Type.write()
	if _, locked := file.locks.Conflict(orNoOwner(owner), waiter.byteRange, write); locked {
		return false
	}
	return !anyConflicting(earlierOffers, waiter.Client, waiter.Owner, waiter.byteRange, write)
}

// conflicting reports whether a waiter's request conflicts with another owner's request.
func conflicting(waiter *Waiter, client ClientID, owner string, byteRange rangelock.Range, write bool) bool {
	exclusive := write || waiter.Type.write()
	return exclusive && overlap(waiter.byteRange, byteRange) && !waiter.belongsTo(client, owner)
}

func anyConflicting(waiters []*Waiter, client ClientID, owner string, byteRange rangelock.Range, write bool) bool {
	return slices.ContainsFunc(waiters, func(waiter *Waiter) bool {
		return conflicting(waiter, client, owner, byteRange, write)
	})
}

// Offers returns the NFSv4 waiters that are expected to retry, because they have an offer or were
// skipped, in arrival order.
func (t *Queue) Offers() []Waiter {
	var offers []Waiter
	for _, id := range slices.Sorted(maps.Keys(t.offers)) {
		offers = append(offers, *t.offers[id])
	}
	return offers
}

// SkipWaiter handles an NFSv4 waiter that was expected to retry and has not. If told is true, its
// client received the notification, so the waiter is removed from the queue. Otherwise it stays,
// but others may overtake it. Unless the waiter had been skipped before, the file's other NFSv4
// waiters are skipped too, and are returned for notification.
func (t *Queue) SkipWaiter(kv KV, id uint64, told bool) (result DropResult) {
	waiter := t.offers[id]
	if waiter == nil {
		return result
	}

	file := t.index.files[waiter.Ino]
	alreadySkipped := waiter.Skipped
	if told {
		t.removeWaiters(kv, file, func(other *Waiter) bool { return other == waiter })
	}
	if alreadySkipped {
		return result
	}
	if !told {
		t.skip(kv, waiter)
	}

	// One unclaimed offer suggests that more of the queue is stale.
	result.Notify = t.skipAll(kv, file)
	return result
}

func (t *recordWriter) putWaiter(kv KV, waiter *Waiter) {
	e := t.resetValue()
	e.Uint64(uint64(waiter.Client))
	e.Uint64(uint64(waiter.Ino))
	e.String(waiter.Handle)
	e.String(waiter.Owner)
	e.Uint32(uint32(waiter.Type))
	e.Uint64(waiter.byteRange.Start)
	e.Uint64(waiter.byteRange.End)
	e.Bool(waiter.offered)
	e.Bool(waiter.Skipped)
	e.Uint64(waiter.lastRequest)
	e.Int64(waiter.offeredAt)
	kv.Put(t.numberKey(keyWaiter, waiter.ID), e.Bytes())
}

func (l *loader) waiter(key []byte, d *xdr.Decoder) error {
	waiter := &Waiter{
		ID:          keyNumber(key),
		Client:      ClientID(d.Uint64()),
		Ino:         schema.Ino(d.Uint64()),
		Handle:      d.String(MaxStoredBytes),
		Owner:       d.String(MaxStoredBytes),
		Type:        LockType(d.Uint32()),
		byteRange:   rangelock.Range{Start: d.Uint64(), End: d.Uint64()},
		offered:     d.Bool(),
		Skipped:     d.Bool(),
		lastRequest: d.Uint64(),
		offeredAt:   d.Int64(),
	}

	file := l.table.index.files[waiter.Ino]
	validLock := waiter.Type.Valid() && waiter.byteRange.Start <= waiter.byteRange.End
	if file == nil || l.table.index.clients[waiter.Client] == nil || !validLock {
		return Corrupt(key, "file or client not found, or invalid lock")
	}

	l.table.Queue.addV4Waiter(file, waiter)
	return nil
}
