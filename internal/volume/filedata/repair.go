package filedata

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/txn"
)

// Blocks verifies and repairs one replica's file data, outside of any transaction. It is safe for
// concurrent use.
type Blocks struct {
	base *txn.Base
	// received lists the missing blocks that Take has written since the last Settle, and installs
	// counts the calls to Install. Both are guarded by ApplyMu.
	received []content.Range
	installs uint64
	// settleMu serializes Settle, so that no call returns before its blocks are recorded.
	settleMu wait.Mutex
	// unsaved is set, under settleMu, while a crash could make received blocks missing again.
	unsaved atomic.Bool
}

// NewBlocks returns the Blocks of a volume, of which there must be only one.
func NewBlocks(base *txn.Base) *Blocks { return &Blocks{base: base} }

// MaxSupplyBlocks is the number of blocks that one call of Supply may be asked for.
const MaxSupplyBlocks = 4 * content.MaxRangeBlocks

// Missing returns the number of bytes of file data that this replica has not received since it
// installed an Image. It never waits for the disk.
//
// A replica that misses nothing counts as a copy, and must still be one after a crash. So the
// result is at least one block until Settle has made the record of all received blocks durable.
func (bl *Blocks) Missing() uint64 {
	blocks := bl.base.Missing.Load()
	if bl.unsaved.Load() {
		blocks = max(blocks, 1)
	}
	return blocks * content.BlockBytes
}

// NextMissing returns the missing ranges that follow the given one, as many as Supply accepts. The
// zero Range starts at the beginning.
func (bl *Blocks) NextMissing(after content.Range) (found []content.Range, err error) {
	err = bl.ViewBlocks(func(t *content.Txn) { found = t.NextMissing(after, MaxSupplyBlocks) })
	if err != nil {
		return nil, bl.base.ReportDamage(fmt.Errorf("volume %s: list missing blocks: %w", bl.base.Name, err), false)
	}
	return found, nil
}

// Supply reads and verifies ranges for another replica, and calls yield with each. The blocks are
// valid only during the call. It returns the ranges that are damaged here. Each range must have at
// most content.MaxRangeBlocks.
func (bl *Blocks) Supply(ranges []content.Range, yield func(b *content.Blocks) error) (damaged []content.Range, err error) {
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)
	for _, r := range ranges {
		plan, faults, err := bl.ReadBlocks(r, content.Cache, buf[:])
		if err != nil {
			return damaged, fmt.Errorf("volume %s: read blocks of inode %d: %w", bl.base.Name, r.File, err)
		}
		damaged = append(damaged, faults.Damaged...)
		b := plan.Answer(buf[:r.Blocks()*content.BlockBytes], &faults)
		if err := yield(&b); err != nil {
			return damaged, err
		}
	}
	return damaged, nil
}

// RangeBuffer holds the longest range. The runtime aligns objects of this size to pages, as direct
// I/O requires.
type RangeBuffer [content.MaxRangeBlocks * content.BlockBytes]byte

// RangeBuffers is a pool of *RangeBuffer.
var RangeBuffers = sync.Pool{New: func() any { return new(RangeBuffer) }}

// Take writes those blocks from another replica that match this replica's records. Blocks that
// were missing remain so until Settle is called.
func (bl *Blocks) Take(b *content.Blocks) (out content.Outcome, err error) {
	bl.base.ApplyMu.Lock() // no entry may change the blocks between the comparison and the write
	defer bl.base.ApplyMu.Unlock()
	if bl.base.Failed.Load() {
		return out, fmt.Errorf("volume %s: write received blocks: %w", bl.base.Name, txn.ErrInvalid)
	}
	var ops []content.Op
	before := bl.base.Missing.Load()
	err = bl.ChangeLocal(func(t *content.Txn) {
		out = t.Take(b)
		ops = t.Ops
		if bl.base.Unsealed.Load() {
			t.NoteLost(bl.base.Store, 0)
		}
	})
	if err == nil && bl.base.Missing.Load() > before {
		err = bl.base.Store.FlushMeta(context.Background()) // the writes destroy the evidence of the loss
	}
	if err == nil {
		err = content.Apply(ops, bl.base.Store, bl.base.Packs)
	}
	if err != nil {
		return content.Outcome{}, bl.base.ReportDamage(fmt.Errorf("volume %s: write received blocks: %w", bl.base.Name, err), false)
	}
	if bl.base.Missing.Load() > 0 {
		bl.received = append(bl.received, out.Written...)
	}
	return out, nil
}

// Settle makes the blocks that Take has written durable, and then records that they are no longer
// missing. An error means that the disk has failed.
func (bl *Blocks) Settle(ctx context.Context) error { return bl.settleReceived(ctx, false) }

// SaveProgress is like Settle, but makes the record of the received blocks durable even if others
// are still missing, so that they are not fetched again after a crash.
func (bl *Blocks) SaveProgress(ctx context.Context) error { return bl.settleReceived(ctx, true) }

func (bl *Blocks) settleReceived(ctx context.Context, save bool) error {
	bl.settleMu.Lock()
	defer bl.settleMu.Unlock()
	bl.base.ApplyMu.Lock()
	received := bl.received
	installs := bl.installs
	bl.received = nil
	bl.base.ApplyMu.Unlock()
	err := bl.base.Store.SyncObjects(ctx)
	for ranges := range slices.Chunk(received, 64) { // apply waits for each step
		if err != nil {
			break
		}
		bl.base.ApplyMu.Lock()
		if bl.installs == installs {
			bl.unsaved.Store(true)
			err = bl.ChangeLocal(func(t *content.Txn) {
				for _, r := range ranges {
					t.Received(r)
				}
			})
		}
		bl.base.ApplyMu.Unlock()
	}
	if err == nil && bl.unsaved.Load() && (save || bl.base.Missing.Load() == 0) {
		err = bl.base.Store.FlushMeta(ctx)
		bl.unsaved.Store(err != nil)
	}
	if err != nil {
		return bl.base.ReportDamage(fmt.Errorf("volume %s: sync received blocks: %w", bl.base.Name, err), true)
	}
	return nil
}

// Verify reads a range of at most content.MaxRangeBlocks, and returns the blocks that this replica
// cannot deliver.
func (bl *Blocks) Verify(r content.Range, from content.Source) (content.Faults, error) {
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)
	_, faults, err := bl.ReadBlocks(r, from, buf[:])
	if err != nil {
		return faults, fmt.Errorf("volume %s: verify inode %d: %w", bl.base.Name, r.File, err)
	}
	return faults, nil
}

// Fill makes one pass over the missing blocks, and takes them from another open replica. Blocks
// that the other replica lacks or has changed remain missing. step is called before each few MiB,
// and ends the pass if it fails.
func (bl *Blocks) Fill(ctx context.Context, from *Blocks, step func(bytes uint64) error) error {
	for at := (content.Range{}); ; {
		ranges, err := bl.NextMissing(at)
		if err != nil || len(ranges) == 0 {
			return errors.Join(err, bl.Settle(ctx))
		}
		at = ranges[len(ranges)-1]
		if err := cmp.Or(ctx.Err(), step(content.Bytes(ranges))); err != nil {
			return err
		}
		if _, err := from.Supply(ranges, func(b *content.Blocks) error { _, err := bl.Take(b); return err }); err != nil {
			return err
		}
	}
}

// ForgetReceived is called, with ApplyMu held, before an image changes which blocks are missing.
func (bl *Blocks) ForgetReceived() {
	bl.received = nil
	bl.installs = bl.installs + 1
}

// ChangeLocal commits the changes that fn makes to the records that differ between replicas.
// ApplyMu must be held.
func (bl *Blocks) ChangeLocal(fn func(t *content.Txn)) error {
	var b store.Batch
	var missing uint64
	err := bl.ViewBlocks(func(t *content.Txn) {
		fn(t)
		t.Publish(&b)
		missing = t.Missing
	})
	if err != nil || len(b.Ops) == 0 {
		return err
	}
	bl.base.Mu.Lock()
	defer bl.base.Mu.Unlock()
	if err := bl.base.Store.Commit(&b); err != nil {
		return err
	}
	bl.base.Missing.Store(missing)
	return nil
}
