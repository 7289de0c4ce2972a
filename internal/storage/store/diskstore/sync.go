package diskstore

import (
	"context"
	"fmt"
	"maps"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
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
	o.dirty = map[fileKey]struct{}{}
	o.dirtyDirs = map[string]struct{}{}
	o.mu.Unlock()

	var syncs errgroup.Group
	syncs.SetLimit(syncWorkers)
	for k := range files {
		if ctx.Err() == nil {
			syncs.Go(func() error { return o.syncFile(k) })
		}
	}
	for dir := range dirs {
		syncs.Go(func() error {
			if err := syncDir(dir); !isNotExist(err) { // a chunk directory may have been removed
				return err
			}
			return nil
		})
	}
	failed, canceled := syncs.Wait(), ctx.Err()
	o.mu.Lock()
	defer o.mu.Unlock()
	if failed != nil { // a failure takes precedence over cancellation, because a retried sync might falsely succeed
		o.syncErr = failed
		return failed
	}
	if canceled != nil { // the next sync must redo everything
		maps.Copy(o.dirty, files)
		maps.Copy(o.dirtyDirs, dirs)
	}
	return canceled
}

func (o *objects) syncFile(k fileKey) error {
	f, err := o.open(k, false)
	if err != nil || f == nil { // removed in the meantime
		return err
	}
	defer o.files.put(f)
	if err := vfs.IgnoringEINTR(func() error { return unix.Fdatasync(f.fd) }); err != nil {
		return fmt.Errorf("store: sync object %x: %w", k.id, err)
	}
	return nil
}
