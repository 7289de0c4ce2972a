package loadgen

import (
	"context"
	"errors"
	"fmt"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

const (
	heldName   = "held"
	heldLocks  = 16  // locks held for the whole run
	heldBytes  = 100 // length of each lock
	heldStride = 200 // distance between lock offsets; the gaps are unlocked
	holder     = "holder"
	tester     = "tester"
)

// lockWorker is a worker with two clients: one holds locks for the whole run, and the other tests
// them. The second client must be denied each locked range and find the gaps between the ranges
// unlocked.
type lockWorker struct {
	workload   *Workload
	holderFile Locker // opened by the client that holds the locks
	testerFile Locker
	next       int
}

func (w *Workload) newLockWorker(ctx context.Context) (worker, error) {
	locks := &lockWorker{workload: w}
	for _, side := range []*Locker{&locks.holderFile, &locks.testerFile} {
		client, err := w.mount(ctx)
		if err != nil {
			return nil, err
		}
		*side, err = client.OpenLocker(ctx, w.dir, heldName, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			return nil, fmt.Errorf("opening %s: %w", heldName, err)
		}
	}

	for i := range heldLocks {
		if err := locks.holderFile.Lock(ctx, holder, nfsclient.WriteLock, uint64(i*heldStride), heldBytes); err != nil {
			return nil, fmt.Errorf("locking %s: %w", heldName, err)
		}
	}

	w.lockWorker = locks
	return locks, nil
}

// step tests the next lock in turn.
func (h *lockWorker) step(ctx context.Context) error {
	h.next = (h.next + 1) % heldLocks
	if err := h.try(ctx, h.next); err != nil {
		return err
	}
	h.workload.recordOps(2, 0 /* bytes */) // the tests of the lock and of the gap
	h.workload.pause(ctx, h.workload.cfg.LockInterval)
	return nil
}

// try checks that lock i is held and that the gap after it is free. A lost lock is added to the
// findings, and is not an error.
func (h *lockWorker) try(ctx context.Context, i int) error {
	offset := uint64(i * heldStride)
	err := h.testerFile.TestLock(ctx, tester, nfsclient.ReadLock, offset, heldBytes)
	switch {
	case err == nil:
		h.workload.findings.addLostLock("bytes %d to %d of %s are locked, but another client could lock them",
			offset, offset+heldBytes-1, heldName)
	case !errors.Is(err, nfsstatus.ErrDenied):
		return fmt.Errorf("testing a lock on %s: %w", heldName, err)
	}

	err = h.testerFile.TestLock(ctx, tester, nfsclient.WriteLock, offset+heldBytes, heldStride-heldBytes)
	if err != nil {
		return fmt.Errorf("testing a free range of %s: %w", heldName, err)
	}
	return nil
}

// verify tests every lock again, then checks that the holder can still write and that a lock is
// free once the holder releases it.
func (h *lockWorker) verify(ctx context.Context, _ Client) error {
	for i := range heldLocks {
		if err := h.try(ctx, i); err != nil {
			return err
		}
	}

	if err := h.holderFile.Write(ctx, []byte(holder), 0); err != nil {
		h.workload.findings.addError(fmt.Errorf("writing to %s through the first open: %w", heldName, err))
	}

	if err := h.holderFile.Unlock(ctx, holder, 0, heldBytes); err != nil {
		h.workload.findings.addLostLock("unlocking %s: %v", heldName, err)
		return nil
	}
	if err := h.testerFile.TestLock(ctx, tester, nfsclient.WriteLock, 0, heldBytes); err != nil {
		h.workload.findings.addError(fmt.Errorf("testing a released lock on %s: %w", heldName, err))
	}

	// Take the lock again, because all locks are to be held until the workload is closed.
	if err := h.holderFile.Lock(ctx, holder, nfsclient.WriteLock, 0, heldBytes); err != nil {
		h.workload.findings.addError(fmt.Errorf("locking %s again: %w", heldName, err))
	}
	return nil
}
