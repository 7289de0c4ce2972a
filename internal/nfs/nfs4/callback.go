package nfs4

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Numbers of the callback program (RFC 8881 section 19).
const (
	callbackVersion = 1
	cbProcNull      = 0
	cbProcCompound  = 1

	opnumCBSequence   = 11
	opnumCBNotifyLock = 13
)

const (
	// maxQueuedNotifications limits the number of queued notifications. Any that do not fit are
	// sent later.
	maxQueuedNotifications = 1024
	// callbackTimeout is how long a client may take to answer.
	callbackTimeout = 3 * time.Second
)

var (
	errCallbackBusy    = errors.New("nfs4: another callback is in progress on this session")
	errCallbackRefused = errors.New("nfs4: the client answered a callback with an error")
	errNoBackChannel   = errors.New("nfs4: the client has no back channel connection")
)

// Run recalls delegations, sends lock notifications and probes clients for liveness until ctx is
// done. The node calls Run when it becomes the leader. If Run is not running, clients fall back to
// polling.
func (f *Leader) Run(ctx context.Context) {
	// Apply stops notifying this Leader at the end, unless a newer one has replaced it already.
	defer f.program.leader.CompareAndSwap(f, nil)

	var work sync.WaitGroup
	wait.Go(ctx, &work, func() { f.runRecalls(ctx) })
	wait.Go(ctx, &work, func() { f.notifyAll(ctx) })
	wait.Go(ctx, &work, func() { f.runProbes(ctx) })
	work.Wait()
}

// notifyAll notifies clients of released locks until ctx is done. Each client with pending
// notifications gets its own goroutine, so an unresponsive client does not delay the others.
func (f *Leader) notifyAll(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()

	// queued has an entry for each client with a notification in progress.
	queued := make(map[locks.ClientID][]locks.Waiter)
	done := make(chan locks.ClientID)
	tell := func(id locks.ClientID, waiters []locks.Waiter) {
		queued[id] = nil // The empty entry marks the client as busy.
		wait.Go(ctx, &calls, func() {
			f.notifyLocks(ctx, waiters)
			select {
			case done <- id:
			case <-ctx.Done():
			}
		})
	}

	for {
		select {
		case <-ctx.Done():
			return
		case waiter := <-f.waitersToNotify:
			waiters, busy := queued[waiter.Client]
			sameWaiter := func(other locks.Waiter) bool { return other.ID == waiter.ID }
			switch {
			case !busy:
				tell(waiter.Client, []locks.Waiter{waiter})
			case len(waiters) < maxQueuedNotifications && !slices.ContainsFunc(waiters, sameWaiter):
				queued[waiter.Client] = append(waiters, waiter)
			}
		case id := <-done:
			if waiters := queued[id]; len(waiters) > 0 {
				tell(id, waiters)
			} else {
				delete(queued, id)
			}
		}
	}
}

// notifyLocks sends CB_NOTIFY_LOCK to one client for each of its waiters. A failed notification is
// resent later, for as long as the waiter is expected to retry.
func (f *Leader) notifyLocks(ctx context.Context, waiters []locks.Waiter) {
	for i := range waiters {
		err := f.notifyLock(ctx, &waiters[i])
		switch {
		case err == nil:
			f.markNotified(waiters[i].ID)
		case !errors.Is(err, errCallbackRefused):
			return // the remaining notifications would fail too
		}
	}
}

// enqueue queues waiters for notification. It is called in apply and must not block. If the queue
// is full, checkLockOffers queues the rest later.
func (f *Leader) enqueue(waiters []locks.Waiter) {
	for _, waiter := range waiters {
		select {
		case f.waitersToNotify <- waiter:
		default:
			return
		}
	}
}

// notifyLock sends one CB_NOTIFY_LOCK (RFC 8881 section 20.11).
func (f *Leader) notifyLock(ctx context.Context, waiter *locks.Waiter) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBNotifyLock)
	op.String(f.vol.ClientHandle(waiter.Handle))
	op.Uint64(uint64(waiter.Client))
	op.String(waiter.Owner)

	_, err := f.call(ctx, waiter.Client, op.Bytes(), false /* afterReplies */)
	return err
}

// call sends a single-operation callback to a client and returns its nfs_cb_resop4. If
// afterReplies is set, the client should execute it only once it has the replies to all of its
// mutating requests so far.
func (f *Leader) call(ctx context.Context, client locks.ClientID, op []byte, afterReplies bool) ([]byte, error) {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return nil, errNoBackChannel
	}

	f.mu.Lock()
	session := f.sessions[id]
	f.mu.Unlock()

	var info state.SessionInfo
	var status nfsstatus.Status
	f.vol.View(func(*volume.Tx) {
		info, status = f.program.sessions.Session(id)
		if status == nfsstatus.OK {
			// CBSec aliases the tables, and is used after their lock has been released.
			info.CBSec = append([]byte(nil), info.CBSec...)
		}
	})
	if session == nil || status != nfsstatus.OK {
		return nil, errNoBackChannel
	}

	sent := callback{op: op}
	if afterReplies {
		f.vol.View(func(*volume.Tx) { sent.referring = f.leases.LastMutations(f.program.sessions, id) })
	}

	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	return session.back.call(ctx, conn, id, &info, sent)
}

// callNull calls a client's CB_NULL procedure.
func (f *Leader) callNull(ctx context.Context, client locks.ClientID) error {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return errNoBackChannel
	}

	var program uint32
	var sec []byte
	f.vol.View(func(*volume.Tx) {
		if info, status := f.program.sessions.Session(id); status == nfsstatus.OK {
			program = info.CBProgram
			sec = append(sec, info.CBSec...)
		}
	})

	_, auth := decodeCallbackSec(sec)
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	_, err := conn.Call(ctx, program, callbackVersion, cbProcNull, &auth, nil)
	return err
}
