package replica

import (
	"errors"
	"fmt"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// flushInterval is the least time from the start of one flush of buffered entries to the next. No
// client waits for these flushes, and cloud disks ration them.
const flushInterval = 4 * time.Millisecond

// flushWorker makes buffered entries durable.
func (r *Replica) flushWorker() {
	r.flushes.serve(r.ctx.Done(), func([]struct{}) bool {
		began := time.Now()
		if err := r.syncLog(); err != nil {
			r.fail(fmt.Errorf("%w: log: %w", ErrNotDurable, err))
			return false
		}

		r.call(r.core.FlushDone)
		wait.Pause(r.ctx, flushInterval-time.Since(began))
		return true
	})
}

func (r *Replica) syncLog() error {
	if err := r.cfg.Log.Sync(); err != nil {
		return r.logFailed(fmt.Errorf("flush: %w", err))
	}
	return nil
}

// settle makes the log durable, and records that a power failure can no longer cost any entries.
func (r *Replica) settle() error {
	if r.meta.buffering() == notBuffering {
		return nil
	}
	if err := r.syncLog(); err != nil {
		return err
	}
	return r.meta.setBuffering(notBuffering)
}

// The values of Meta.Buffering that are not a Config.Boot.
const (
	// notBuffering means that every acknowledged entry is durable.
	notBuffering = ""
	// failedBoot matches no boot, so the next start assumes that buffered entries were lost.
	failedBoot = "failed"
)

// logFailed returns cause, the error of a write or sync of the log. If the log has failed while it
// was buffering, logFailed first tries to record in the Meta that buffered entries may be lost. The
// kernel may drop pages that it could not write, although the machine keeps running.
func (r *Replica) logFailed(cause error) error {
	if r.meta.buffering() == notBuffering || !errors.Is(cause, wal.ErrFailed) {
		return cause
	}
	return errors.Join(cause, r.meta.setBuffering(failedBoot))
}

func (k *metaManager) buffering() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current.Buffering
}

// setBuffering durably sets Meta.Buffering to boot, which is Config.Boot, notBuffering or
// failedBoot. It never replaces failedBoot, because the next start must learn that entries may be
// lost.
func (k *metaManager) setBuffering(boot string) error {
	if k.buffering() == boot {
		return nil
	}

	return k.update(func(m *durable.Meta) {
		if m.Buffering != failedBoot {
			m.Buffering = boot
		}
	})
}
