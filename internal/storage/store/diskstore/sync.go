package diskstore

import (
	"context"
	"fmt"
	"maps"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// SyncObjects implements Store. Once a sync has failed, all later calls return its error, because
// the kernel may have dropped the data that it could not write.
func (o *objects) SyncObjects(ctx context.Context) error {
	o.syncMu.Lock()
	defer o.syncMu.Unlock()

	o.mu.Lock()
	if o.syncErr != nil {
		defer o.mu.Unlock()
		return o.syncErr
	}
	files, dirs := o.dirtyFiles, o.dirtyDirs
	o.dirtyFiles = map[fileKey]struct{}{}
	o.dirtyDirs = map[string]struct{}{}
	o.mu.Unlock()

	var syncs errgroup.Group
	syncs.SetLimit(syncWorkers)
	for key := range files {
		if ctx.Err() == nil {
			syncs.Go(func() error { return o.syncFile(key) })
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
	syncErr := syncs.Wait()
	ctxErr := ctx.Err()

	o.mu.Lock()
	defer o.mu.Unlock()

	// A failure takes precedence over cancellation, because a retried sync might falsely succeed.
	if syncErr != nil {
		o.syncErr = syncErr
		return syncErr
	}
	if ctxErr != nil {
		// Files may have been skipped, so the next sync must redo everything.
		maps.Copy(o.dirtyFiles, files)
		maps.Copy(o.dirtyDirs, dirs)
	}
	return ctxErr
}

// syncFile syncs a file, unless it has been removed in the meantime.
func (o *objects) syncFile(key fileKey) error {
	f, err := o.open(key, false /* create */)
	if err != nil || f == nil {
		return err
	}
	defer o.files.put(f)

	if err := vfs.IgnoringEINTR(func() error { return unix.Fdatasync(f.fd) }); err != nil {
		return fmt.Errorf("store: sync object %x: %w", key.id, err)
	}
	return nil
}
