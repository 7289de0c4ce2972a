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

// startLockOffers queues notifications for waiters that have just been offered the locks that they
// wait for. It is called in apply and must not block.
func (f *Leader) startLockOffers(waiters []locks.Waiter) {
	f.mu.Lock()
	for _, waiter := range waiters {
		delete(f.lockOffers, waiter.ID) // discard any earlier offer
	}
	f.mu.Unlock()

	f.enqueue(waiters)
	wait.Notify(f.offerStarted)
}

// offerPollInterval is how often WatchLockOffers checks while an offer is outstanding.
// WatchLockOffers measures an offer's age by counting its checks, so that a pause of this process
// does not use up the offer.
const offerPollInterval = locks.OfferTimeout / 10

// WatchLockOffers runs until ctx is done, skipping waiters that do not claim an offered lock within
// locks.OfferTimeout. Otherwise a dead waiter would stall the queue: the clients behind it send no
// request that would cause it to be skipped, and DueCommands is called too rarely. propose submits
// a command. If that fails, DueCommands returns the command later.
func (f *Leader) WatchLockOffers(ctx context.Context, propose func(command []byte) error) {
	var ages map[uint64]time.Duration
	for ctx.Err() == nil {
		if len(ages) == 0 {
			_ = wait.For(ctx, f.offerStarted) // It fails only if ctx is done.
		}
		wait.Pause(ctx, offerPollInterval)

		var offered []locks.Waiter
		f.vol.View(func(*volume.Tx) { offered = f.program.table.Queue.Offers() })

		before := ages
		ages = make(map[uint64]time.Duration)
		for _, waiter := range offered {
			if waiter.Skipped {
				continue
			}
			if age := before[waiter.ID] + offerPollInterval; age < locks.OfferTimeout {
				ages[waiter.ID] = age
			} else {
				_ = propose(skipWaiterCommand(waiter.ID, false /* notified */))
			}
		}
	}
}

func skipWaiterCommand(waiter uint64, notified bool) []byte {
	e := xdr.NewEncoder([]byte{commandSkipWaiter})
	e.Uint64(waiter)
	e.Bool(notified)
	return e.Bytes()
}

// markNotified records that a client has been notified of the lock that is offered to the waiter
// with the given ID. It also clears lockOffer.since, so that the next check restarts the offer's
// claimTimeout.
func (f *Leader) markNotified(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lockOffers[id] = lockOffer{notified: true}
}

// checkLockOffers resends undelivered offer notifications, including those for offers made under an
// earlier leader. It returns the commands that skip waiters that have not claimed their locks. The
// caller holds the volume's lock and f.mu.
func (f *Leader) checkLockOffers(nowNS int64) (commands [][]byte) {
	// Rebuilding the map drops the offers that have ended.
	known := f.lockOffers
	f.lockOffers = make(map[uint64]lockOffer)

	var unnotified []locks.Waiter
	for _, waiter := range f.program.table.Queue.Offers() {
		offer := known[waiter.ID]
		if offer.since == 0 {
			offer.since = max(nowNS, 1) // 0 would mean that the timeout has not started.
		}
		f.lockOffers[waiter.ID] = offer

		if !offer.notified {
			unnotified = append(unnotified, waiter)
		}

		// A skipped waiter stays in the queue until its client has been notified, so a command
		// would change nothing before that.
		timedOut := nowNS-offer.since > claimTimeout
		commandHasEffect := offer.notified || !waiter.Skipped
		if timedOut && commandHasEffect {
			commands = append(commands, skipWaiterCommand(waiter.ID, offer.notified))
		}
	}

	f.enqueue(unnotified)
	return commands
}

// resendLockOffers notifies a client of the locks that are on offer to its waiters, after it has
// bound a back channel.
func (f *Leader) resendLockOffers(id locks.ClientID) {
	f.vol.View(func(*volume.Tx) {
		for _, waiter := range f.program.table.Queue.Offers() {
			if waiter.Client == id {
				f.enqueue([]locks.Waiter{waiter})
			}
		}
	})
}
