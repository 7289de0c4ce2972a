package diskstore

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// SyncObjects implements Store.
func (o *objects) SyncObjects(ctx context.Context) error {
	o.syncMu.Lock()
	defer o.syncMu.Unlock()
	o.mu.Lock()
	if o.syncErr != nil {
		defer o.mu.Unlock()
		return o.syncErr
	}
	files, dirs := o.dirty, o.dirtyDirs
	o.dirty, o.dirtyDirs = map[fileKey]struct{}{}, map[string]struct{}{}
	o.mu.Unlock()

	type outcome struct{ failed, canceled error }
	jobs := make(chan func() error)
	outcomes := make(chan outcome, syncWorkers)
	for range syncWorkers {
		go func() {
			var out outcome
			for job := range jobs {
				if out.failed != nil {
					continue
				}
				if err := job(); errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
					out.canceled = err
				} else {
					out.failed = err
				}
			}
			outcomes <- out
		}()
	}
	for k := range files {
		jobs <- func() error { return o.syncFile(ctx, k) }
	}
	for dir := range dirs {
		jobs <- func() error {
			err := syncDir(dir)
			if isNotExist(err) { // the chunk directory was removed
				return nil
			}
			return err
		}
	}
	close(jobs)
	var failed, canceled error
	for range syncWorkers {
		out := <-outcomes
		failed, canceled = errors.Join(failed, out.failed), errors.Join(canceled, out.canceled)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if failed != nil { // a failure takes precedence over cancellation, because a retried sync might falsely succeed
		o.syncErr = failed
		return failed
	}
	if canceled != nil { // the next sync must redo everything
		for k := range files {
			o.dirty[k] = struct{}{}
		}
		for dir := range dirs {
			o.dirtyDirs[dir] = struct{}{}
		}
	}
	return canceled
}

func (o *objects) syncFile(ctx context.Context, k fileKey) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("store: sync objects: %w", err)
	}
	f, err := o.open(k, false)
	if err != nil || f == nil { // removed in the meantime
		return err
	}
	defer o.files.put(f)
	if err := ignoringEINTR(func() error { return unix.Fdatasync(f.fd) }); err != nil {
		return fmt.Errorf("store: sync object %x: %w", k.id, err)
	}
	return nil
}
