package diskstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/vfs"
)

// maxSeparateSyncs is the number of files and directories that are synced one by one, at a flush
// each. That is better for a few, because syncfs also waits for the data of other programs.
const maxSeparateSyncs = 48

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
	epoch := o.epoch
	o.epoch++
	o.mu.Unlock()

	defer o.writeback.endSync()
	if err := o.writeback.drain(ctx); err == nil {
		o.failSyncs(o.syncAll(ctx, files, dirs))
	}

	// A step may have taken an error from the kernel, and have yet to record it.
	_ = o.writeback.awaitStep(ctx) // it fails only if ctx has ended
	ctxErr := ctx.Err()

	o.mu.Lock()
	defer o.mu.Unlock()

	// A failure takes precedence over cancellation, because a retried sync might falsely succeed.
	if o.syncErr != nil {
		return o.syncErr
	}
	if ctxErr != nil {
		// Files may have been skipped, so the next sync must redo everything.
		maps.Copy(o.dirtyFiles, files)
		maps.Copy(o.dirtyDirs, dirs)
		return ctxErr
	}

	o.syncedEpoch = epoch
	o.files.noteSynced(epoch)
	return nil
}

// failSyncs makes SyncObjects fail from now on, unless err is nil.
func (o *objects) failSyncs(err error) {
	if err == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.syncErr == nil {
		o.syncErr = err
	}
}

// syncAll makes files and directories durable. If ctx ends, it may skip some without an error.
//
// An error of syncfs does not say which file has failed. If all changed files have stayed open,
// their own descriptors tell whether it is one of ours. Otherwise only syncfs can know of a
// failure, so it must be called, and its error counts.
func (o *objects) syncAll(ctx context.Context, files map[fileKey]struct{}, dirs map[string]struct{}) error {
	keptOpen := func() bool { return o.files.keptOpenSince(o.syncedEpoch + 1) }

	// A file may be closed at any moment, so only the answer after a sync counts.
	if len(files)+len(dirs) <= maxSeparateSyncs && keptOpen() {
		if err := o.syncEach(ctx, files, dirs); err != nil || keptOpen() {
			return err
		}
	}
	if wait.Ended(ctx.Done()) {
		return nil
	}

	err := o.host.sync()

	// ext4 and XFS reserve space in advance, so their errors all come from the disk.
	diskFailed := errors.Is(err, unix.EIO) || (err != nil && o.host.isExt4OrXFS)
	switch {
	case diskFailed:
		// syncfs will not repeat the error, so no file may be left for a later sync to check.
		suspects := o.files.changedSince(o.syncedEpoch + 1)
		maps.Copy(suspects, files)
		if ownErr := o.syncEach(context.WithoutCancel(ctx), suspects, dirs); ownErr != nil {
			return ownErr
		}
		if !keptOpen() {
			return fmt.Errorf("store: sync the file system: %w", err)
		}
		return nil
	case err != nil:
		// The error may be about another user's space.
		return o.syncEach(ctx, files, dirs)
	case o.host.isExt4OrXFS:
		// There, fdatasync flushes the disk even for a clean file.
		return o.confirmSynced(files)
	default:
		// This costs no flush on Btrfs and ZFS, and on other file systems syncfs may do nothing.
		return o.syncEach(ctx, files, dirs)
	}
}

// confirmSynced makes up for what a successful syncfs leaves open on ext4 and XFS.
func (o *objects) confirmSynced(files map[fileKey]struct{}) error {
	flushed := false
	confirm := func(f *file) error {
		if flushed {
			// Before Linux 5.8, only the file itself reports that its data could not be written.
			return syncRange(f, 0, 0 /* to the end */, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
		}

		// XFS has not flushed the data's disk if it had nothing to log.
		flushed = true
		return syncFile(f)
	}
	for key := range files {
		if err := o.withFile(key, confirm); err != nil {
			return err
		}
	}

	// Before Linux 5.17, syncfs does not report that the journal has failed.
	_, err := vfs.Await(func() (struct{}, error) { return struct{}{}, vfs.Touch(o.root, time.Now()) })
	if err != nil {
		return fmt.Errorf("store: sync the file system: %w", err)
	}
	return nil
}

// syncEach is like syncAll, with a system call for each file and directory.
func (o *objects) syncEach(ctx context.Context, files map[fileKey]struct{}, dirs map[string]struct{}) error {
	var syncs errgroup.Group
	syncs.SetLimit(syncWorkers)
	for key := range files {
		if ctx.Err() == nil {
			syncs.Go(func() error { return o.withFile(key, syncFile) })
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
	return syncs.Wait()
}

// withFile calls fn with a file, unless it has been removed in the meantime.
func (o *objects) withFile(key fileKey, fn func(f *file) error) error {
	f, err := o.open(key, false /* create */)
	if err != nil || f == nil {
		return err
	}
	defer o.files.put(f)
	return fn(f)
}

func syncFile(f *file) error {
	if err := vfs.IgnoringEINTR(func() error { return unix.Fdatasync(f.fd) }); err != nil {
		return fmt.Errorf("store: sync object %x: %w", f.key.id, err)
	}
	return nil
}

// Writing reports whether the store is waiting for the disk to write objects.
func (o *objects) Writing() bool {
	_, busy := o.writeback.progress()
	return busy
}

// WriteProgress returns a number that changes while the objects' disk completes writes, also during
// a long sync. It never waits for the disk.
func (o *objects) WriteProgress() uint64 {
	runs, _ := o.writeback.progress()
	return uint64(runs) + o.host.completedWrites()
}
