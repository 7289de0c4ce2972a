package nfs4

import (
	"context"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// claimTimeout is how long a client may take to claim an offered lock. The lock is never claimed if
// the application has stopped waiting. A client that was waiting during a failover reconnects only
// when it has something to send; Linux retries after 30 seconds.
const claimTimeout = int64(2 * time.Second)

// lockOffer is the leader's state for a waiter that has been offered its lock.
type lockOffer struct {
	since    int64 // when the timeout started; 0 means that it starts at the next check
	notified bool
}

// startOffers queues notifications for new offers. It is called in apply and must not block.
func (f *Leader) startOffers(waiters []locks.Waiter) {
	f.mu.Lock()
	for _, w := range waiters {
		delete(f.offers, w.ID) // discard any earlier offer
	}
	f.mu.Unlock()
	f.enqueue(waiters)
	wait.Notify(f.offerStarted)
}

// offerPollInterval is how often WatchOffers checks while an offer is outstanding. It waits for
// time to pass, and counts checks so that a pause of this process does not use up an offer.
const offerPollInterval = locks.OfferTimeout / 10

// WatchOffers runs until ctx is done, skipping waiters that do not claim an offered lock within
// locks.OfferTimeout. Otherwise a dead waiter would stall the queue: the clients behind it send no
// request that would cause it to be skipped, and Expired is called too rarely. propose submits a
// command. If that fails, Expired returns the command later.
func (f *Leader) WatchOffers(ctx context.Context, propose func(command []byte) error) {
	var seen map[uint64]time.Duration
	for ctx.Err() == nil {
		if len(seen) == 0 {
			_ = wait.For(ctx, f.offerStarted)
		}
		wait.Pause(ctx, offerPollInterval)
		var turns []locks.Waiter
		f.v.View(func(*volume.Tx) { turns = f.p.table.Queue.Offers() })
		before := seen
		seen = make(map[uint64]time.Duration)
		for _, w := range turns {
			switch age := before[w.ID] + offerPollInterval; {
			case w.Skipped:
			case age < locks.OfferTimeout:
				seen[w.ID] = age
			default:
				_ = propose(skipWaiterCommand(w.ID, false))
			}
		}
	}
}

func skipWaiterCommand(waiter uint64, told bool) []byte {
	e := xdr.NewEncoder([]byte{commandSkipWaiter})
	e.Uint64(waiter)
	e.Bool(told)
	return e.Bytes()
}

// markNotified records that a client has been notified of an offer.
func (f *Leader) markNotified(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.offers[id] = lockOffer{notified: true}
}

// checkOffers resends undelivered offer notifications, including those for offers made under an
// earlier leader. It returns the commands that skip waiters that have not claimed their locks. The
// caller holds the volume's lock and f.mu.
func (f *Leader) checkOffers(nowNS int64) (commands [][]byte) {
	known := f.offers
	f.offers = make(map[uint64]lockOffer)
	var unnotified []locks.Waiter
	for _, w := range f.p.table.Queue.Offers() {
		at := known[w.ID]
		if at.since == 0 {
			at.since = max(nowNS, 1)
		}
		f.offers[w.ID] = at
		if !at.notified {
			unnotified = append(unnotified, w)
		}
		if nowNS-at.since > claimTimeout && (at.notified || !w.Skipped) {
			commands = append(commands, skipWaiterCommand(w.ID, at.notified))
		}
	}
	f.enqueue(unnotified)
	return commands
}

// resendOffers notifies a client of its outstanding offers after it has bound a back channel.
func (f *Leader) resendOffers(id locks.ClientID) {
	f.v.View(func(*volume.Tx) {
		for _, w := range f.p.table.Queue.Offers() {
			if w.Client == id {
				f.enqueue([]locks.Waiter{w})
			}
		}
	})
}
