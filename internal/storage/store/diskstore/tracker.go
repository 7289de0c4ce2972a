package diskstore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"

	"holdfast/internal/base/wait"
)

// tracker keeps the change map of an open store, from the first Duplicate until ForgetChanges.
//
// As long as the file exists, it has the bits of every change that SyncObjects has made durable. A
// crash may lose the bits of later changes, as it may lose any of those changes. In a region
// without a bit, a duplicate thus holds what the store itself could hold after that crash, and the
// replay that repairs the store sets the bits again.
//
// A map that cannot be kept is deleted, which costs only the work of the duplicate.
type tracker struct {
	path    string
	current atomic.Pointer[changeMap] // nil if there is no file

	mu     wait.Mutex // held to change current
	closed bool
}

func changesPath(storeDir string) string { return filepath.Join(storeDir, trashDir, changesFile) }

// open continues the map of the store in dir, if it has one.
func (t *tracker) open(dir string) error {
	t.path = changesPath(dir)
	found, err := openChangeMap(t.path)
	if err != nil {
		return removeChangeMap(t.path)
	}
	t.current.Store(found)
	return nil
}

// start keeps the map if it has the given ID, and otherwise begins an empty one.
func (t *tracker) start(id uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed {
		return errors.New("store: the original has been closed")
	}
	if current := t.current.Load(); current != nil && current.id == id {
		return nil
	}
	if err := t.dropLocked(); err != nil {
		return err
	}

	// A full disk may be the reason for the duplicate, which can do without a map.
	created, err := createChangeMap(t.path)
	if err != nil {
		return removeChangeMap(t.path)
	}
	t.current.Store(created)
	return nil
}

// drop deletes a map, unless it has been replaced or the store has been closed.
func (t *tracker) drop(unwanted *changeMap) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed || t.current.Load() != unwanted {
		return nil
	}
	return t.dropLocked()
}

func (t *tracker) dropLocked() error {
	current := t.current.Load()
	if current == nil {
		return nil
	}

	// Changes are marked until a crash can no longer bring the file back.
	if err := removeChangeMap(t.path); err != nil {
		return fmt.Errorf("store: %w", err)
	}
	t.current.Store(nil)
	_ = current.file.Close() // its content no longer matters
	return nil
}

func (t *tracker) close() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.closed = true
	if current := t.current.Swap(nil); current != nil {
		return current.file.Close()
	}
	return nil
}

// updateChanges calls update on the store's change map, if it has one, and deletes the map if that
// fails. If even that fails, so do all later syncs.
func (d *Disk) updateChanges(update func(*changeMap) error) {
	current := d.tracker.current.Load()
	if current == nil {
		return
	}
	if err := update(current); err != nil {
		d.failSyncs(d.opt.retryIfFull(func() error { return d.tracker.drop(current) }))
	}
}

// SyncObjects implements Store.
func (d *Disk) SyncObjects(ctx context.Context) error {
	d.updateChanges((*changeMap).sync)
	return d.objects.SyncObjects(ctx)
}

// RecordsChanges reports whether the store records which regions change. It never waits.
func (d *Disk) RecordsChanges() bool { return d.tracker.current.Load() != nil }

// ForgetChanges stops recording which regions change, after which no Duplicate can continue an
// earlier one.
func (d *Disk) ForgetChanges() error {
	if current := d.tracker.current.Load(); current != nil {
		return d.tracker.drop(current)
	}
	return nil
}
