package diskstore

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
)

// A read looks at three layers of metadata, from the newest to the oldest:
//
//   - the batches that Pebble does not have yet (stagedTable);
//   - copies of what Pebble has, by key (recordCache) and by range (spanCache);
//   - Pebble.
//
// Stage touches only the first layer. A spill writes a whole table to Pebble in one batch, so a
// crash leaves a state that once existed. It then updates the copies, and only then drops the
// table, so readers cannot tell how far it has come.

// staging is the first layer.
type staging struct {
	spillBytes int // the size of a table from which Spill writes it
	maxBytes   int // the size beyond which Stage does not leave that to Spill

	// writeMu is held to write to Pebble and to replace view. It remains held during a write stall.
	writeMu wait.Mutex
	// addMu is held to add to the active table or to replace it. It is taken after writeMu.
	addMu    sync.Mutex
	view     atomic.Pointer[stagingView]
	spillDue atomic.Bool
}

// stagingView is replaced before and after each write to Pebble.
type stagingView struct {
	active   *stagedTable
	spilling *stagedTable // older than active; nil unless it is being written
	// bypassed is set while a batch that is in neither table is being written. The copies may then
	// be older than Pebble, and must not be used.
	bypassed bool
}

// These bound the time that a spill takes, and the deleted keys that a scan has to pass.
const (
	spillKeys     = 1024
	maxSpillBytes = 512 << 10
)

func (s *staging) init(memTableBytes int) {
	// Pebble flushes at once after a batch of half a memtable.
	s.spillBytes = min(memTableBytes/4, maxSpillBytes)
	s.maxBytes = max(memTableBytes/2, maxSpillBytes)
	s.view.Store(&stagingView{active: new(stagedTable)})
}

// tryAdd stages ops, unless that would exceed maxBytes.
func (s *staging) tryAdd(ops []store.Op) bool {
	s.addMu.Lock()
	defer s.addMu.Unlock()

	table := s.view.Load().active
	if table.bytes+stagedSize(ops) > s.maxBytes {
		return false
	}

	table.add(ops)
	if table.bytes >= s.spillBytes || table.keys >= spillKeys {
		s.spillDue.Store(true)
	}
	return true
}

// rotate makes the active table the spilling one, and returns the new view. writeMu must be held.
func (s *staging) rotate() *stagingView {
	s.addMu.Lock()
	defer s.addMu.Unlock()

	view := &stagingView{active: new(stagedTable), spilling: s.view.Load().active}
	s.view.Store(view)
	s.spillDue.Store(false)
	return view
}

// Commit implements Store.
func (m *metadata) Commit(b *store.Batch) error {
	if err := m.Stage(b); err != nil {
		return err
	}
	return m.Spill()
}

// Stage implements Store.
func (m *metadata) Stage(b *store.Batch) error {
	if err := m.db.stage(b.Ops); err != nil {
		return fmt.Errorf("store: commit: %w", err)
	}
	return nil
}

// Spill implements Store.
func (m *metadata) Spill() error {
	if !m.db.staging.spillDue.Load() {
		return nil
	}
	if err := m.db.spill(); err != nil {
		return fmt.Errorf("store: commit: %w", err)
	}
	return nil
}

func (d *database) stage(ops []store.Op) error {
	if err := d.check(); err != nil {
		return err
	}

	deletesRange := slices.ContainsFunc(ops, func(op store.Op) bool { return op.Kind == store.OpDeleteRange })
	if !deletesRange {
		if added := d.staging.tryAdd(ops); added {
			return nil
		}
	}
	return d.writeThrough(ops)
}

// writeThrough writes the staged batches to Pebble, and then ops. Batches that are staged meanwhile
// count as later ones.
func (d *database) writeThrough(ops []store.Op) error {
	copies := make(arena, 0, payloadSize(ops))
	copied := make([]store.Op, len(ops))
	for i, op := range ops {
		copied[i] = store.Op{Kind: op.Kind, Key: copies.clone(op.Key), Value: copies.clone(op.Value)}
	}

	d.staging.writeMu.Lock()
	defer d.staging.writeMu.Unlock()
	if err := d.spillLocked(); err != nil {
		return err
	}

	active := d.staging.view.Load().active
	d.staging.view.Store(&stagingView{active: active, bypassed: true})
	defer d.staging.view.Store(&stagingView{active: active})
	return d.writeLocked(copied)
}

// spill writes all staged batches to Pebble.
func (d *database) spill() error {
	d.staging.writeMu.Lock()
	defer d.staging.writeMu.Unlock()
	return d.spillLocked()
}

// spillLocked is like spill for a caller that holds writeMu.
func (d *database) spillLocked() error {
	view := d.staging.view.Load()
	if view.spilling == nil && view.active.batches.Load() == 0 {
		return nil
	}
	if err := d.check(); err != nil {
		return err
	}

	view = d.staging.rotate()
	if err := d.writeLocked(view.spilling.newestOps()); err != nil {
		// The table stays for readers, and no later batch may reach Pebble without it.
		d.fail(err)
		return err
	}
	d.staging.view.Store(&stagingView{active: view.active})
	return nil
}

// writeLocked writes ops to Pebble and updates the caches. It retains ops. writeMu must be held.
func (d *database) writeLocked(ops []store.Op) error {
	if err := d.check(); err != nil {
		return err
	}

	batch := d.NewBatch()
	defer batch.Close()
	for i := range ops {
		op := &ops[i]
		var err error
		switch op.Kind {
		case store.OpSet:
			err = batch.Set(op.Key, op.Value, nil)
		case store.OpDelete:
			err = batch.Delete(op.Key, nil)
		case store.OpDeleteRange:
			if bytes.Compare(op.Key, op.Value) < 0 {
				err = batch.DeleteRange(op.Key, op.Value, nil)
			}
		}
		if err != nil {
			return err
		}
	}

	d.space.committedPos.Add(uint64(batch.Len() + len(ops)*opOverhead))
	if err := d.Apply(batch, pebble.NoSync); err != nil {
		return err
	}

	d.records.committed(ops)
	d.spans.committed(ops)
	return nil
}
