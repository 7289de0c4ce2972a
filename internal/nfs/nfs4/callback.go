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

// Numbers of the callback program (RFC 8881 section 20.1).
const (
	callbackVersion = 1
	cbProcNull      = 0
	cbProcCompound  = 1

	opnumCBSequence   = 11
	opnumCBNotifyLock = 13
)

const (
	// notifyQueue limits the number of queued notifications. Any that do not fit are sent later.
	notifyQueue = 1024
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
	defer f.p.leader.CompareAndSwap(f, nil)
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
	later := make(map[locks.ClientID][]locks.Waiter) // queued for clients with a notification in progress
	done := make(chan locks.ClientID)
	tell := func(id locks.ClientID, waiters []locks.Waiter) {
		later[id] = nil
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
		case w := <-f.notify:
			waiters, busy := later[w.Client]
			switch {
			case !busy:
				tell(w.Client, []locks.Waiter{w})
			case len(waiters) < notifyQueue && !slices.ContainsFunc(waiters, func(o locks.Waiter) bool { return o.ID == w.ID }):
				later[w.Client] = append(waiters, w)
			}
		case id := <-done:
			if waiters := later[id]; len(waiters) > 0 {
				tell(id, waiters)
			} else {
				delete(later, id)
			}
		}
	}
}

// notifyLocks sends CB_NOTIFY_LOCK to one client for each of its waiters. A failed notification is
// resent later, for as long as the waiter is expected to retry.
func (f *Leader) notifyLocks(ctx context.Context, waiters []locks.Waiter) {
	for i := range waiters {
		switch err := f.notifyLock(ctx, &waiters[i]); {
		case err == nil:
			f.markNotified(waiters[i].ID)
		case !errors.Is(err, errCallbackRefused):
			return // the remaining notifications would fail too
		}
	}
}

// enqueue queues waiters for notification. It is called in apply and must not block.
func (f *Leader) enqueue(waiters []locks.Waiter) {
	for _, w := range waiters {
		select {
		case f.notify <- w:
		default:
			return
		}
	}
}

// notifyLock sends one CB_NOTIFY_LOCK (RFC 8881 section 20.11).
func (f *Leader) notifyLock(ctx context.Context, w *locks.Waiter) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBNotifyLock)
	op.String(f.v.ClientHandle(w.Handle))
	op.Uint64(uint64(w.Client))
	op.String(w.Owner)
	_, err := f.call(ctx, w.Client, op.Bytes())
	return err
}

// call sends a single-operation callback to a client and returns its nfs_cb_resop4.
func (f *Leader) call(ctx context.Context, client locks.ClientID, op []byte) ([]byte, error) {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return nil, errNoBackChannel
	}
	f.mu.Lock()
	s := f.sessions[id]
	f.mu.Unlock()
	var info state.SessionInfo
	st := nfsstatus.ErrBadSession
	f.v.View(func(*volume.Tx) {
		if info, st = f.p.sessions.Session(id); st == nfsstatus.OK {
			info.CBSec = append([]byte(nil), info.CBSec...)
		}
	})
	if s == nil || st != nfsstatus.OK {
		return nil, errNoBackChannel
	}
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	return s.back.call(ctx, conn, id, &info, op)
}

// null calls a client's CB_NULL procedure.
func (f *Leader) null(ctx context.Context, client locks.ClientID) error {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return errNoBackChannel
	}
	var program uint32
	var sec []byte
	f.v.View(func(*volume.Tx) {
		if info, st := f.p.sessions.Session(id); st == nfsstatus.OK {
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
