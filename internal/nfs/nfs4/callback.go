package nfs4

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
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
	// notifyQueue bounds the notifications that wait to be sent. What does not fit is sent later.
	notifyQueue = 1024
	// callbackTimeout is how long a client may take to answer.
	callbackTimeout = 3 * time.Second
)

var (
	errCallbackBusy    = errors.New("nfs4: a callback of this session is under way")
	errCallbackRefused = errors.New("nfs4: the client answered a callback with an error")
	errNoBackChannel   = errors.New("nfs4: no connection carries the client's back channel")
)

// Run recalls delegations, sends notifications about locks that came free, and asks clients whether
// they are there, until ctx ends. The
// node runs it while it leads; without it clients poll.
func (f *Front) Run(ctx context.Context) {
	defer f.p.front.CompareAndSwap(f, nil)
	var work sync.WaitGroup
	wait.Go(ctx, &work, func() { f.recallAll(ctx) })
	wait.Go(ctx, &work, func() { f.notifyAll(ctx) })
	wait.Go(ctx, &work, func() { f.askAll(ctx) })
	work.Wait()
}

// notifyAll tells clients which locks came free, until ctx ends. Each client has a goroutine of its
// own while there is something to tell it, so that one that does not answer keeps only itself
// waiting.
func (f *Front) notifyAll(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	later := make(map[state.ClientID][]state.Waiter) // of clients that are being told
	done := make(chan state.ClientID)
	tell := func(id state.ClientID, waiters []state.Waiter) {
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
				tell(w.Client, []state.Waiter{w})
			case len(waiters) < notifyQueue && !slices.ContainsFunc(waiters, func(o state.Waiter) bool { return o.ID == w.ID }):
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

// notifyLocks tells one client. What fails is repeated for as long as the waiters are to ask.
func (f *Front) notifyLocks(ctx context.Context, waiters []state.Waiter) {
	for i := range waiters {
		switch err := f.notifyLock(ctx, &waiters[i]); {
		case err == nil:
			f.told(waiters[i].ID)
		case !errors.Is(err, errCallbackRefused):
			return // nor would it hear of the others
		}
	}
}

// enqueue takes waiters from apply and must not block it.
func (f *Front) enqueue(waiters []state.Waiter) {
	for _, w := range waiters {
		select {
		case f.notify <- w:
		default:
			return
		}
	}
}

// notifyLock sends one CB_NOTIFY_LOCK (RFC 8881 section 20.11).
func (f *Front) notifyLock(ctx context.Context, w *state.Waiter) error {
	op := xdr.NewEncoder(nil)
	op.Uint32(opnumCBNotifyLock)
	op.String(w.Handle)
	op.Uint64(uint64(w.Client))
	op.String(w.Owner)
	_, err := f.call(ctx, w.Client, op.Bytes())
	return err
}

// call sends a callback of one operation to a client, and returns its nfs_cb_resop4.
func (f *Front) call(ctx context.Context, client state.ClientID, op []byte) ([]byte, error) {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return nil, errNoBackChannel
	}
	f.mu.Lock()
	s := f.sessions[id]
	f.mu.Unlock()
	var info state.SessionInfo
	st := state.ErrBadSession
	f.v.View(func(*volume.Tx) {
		if info, st = f.p.tables.Session(id); st == statusOK {
			info.CBSec = append([]byte(nil), info.CBSec...)
		}
	})
	if s == nil || st != statusOK {
		return nil, errNoBackChannel
	}
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	result, err := s.back.call(ctx, conn, id, &info, op)
	if err == nil {
		f.noteAbsent(client, false)
	}
	return result, err
}

// null calls a client's procedure that does nothing.
func (f *Front) null(ctx context.Context, client state.ClientID) error {
	id, conn, ok := f.leases.BackChannelOf(client)
	if !ok {
		return errNoBackChannel
	}
	var program uint32
	var sec []byte
	f.v.View(func(*volume.Tx) {
		if info, st := f.p.tables.Session(id); st == statusOK {
			program, sec = info.CBProgram, append(sec, info.CBSec...)
		}
	})
	_, auth := decodeCallbackSec(sec)
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	_, err := conn.Call(ctx, program, callbackVersion, cbProcNull, &auth, nil)
	return err
}
