package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"holdfast/internal/volume/content"
)

// MaxSupplyBlocks is the number of blocks that one call of Supply may be asked for.
const MaxSupplyBlocks = 4 * content.MaxRangeBlocks

// Missing returns the number of bytes of file data that this replica has not received since it
// installed an Image. It never waits for the disk.
//
// A replica that misses nothing counts as a copy, and must still be one after a crash. So the
// result is at least one block until Settle has made the record of all received blocks durable.
func (v *Volume) Missing() uint64 {
	blocks := v.missing.Load()
	if v.unsaved.Load() {
		blocks = max(blocks, 1)
	}
	return blocks * blockBytes
}

// NextMissing returns the missing ranges that follow the given one, as many as Supply accepts. The
// zero Range starts at the beginning.
func (v *Volume) NextMissing(after content.Range) (found []content.Range, err error) {
	err = v.viewBlocks(func(t *content.Txn) { found = t.NextMissing(after, MaxSupplyBlocks) })
	if err != nil {
		return nil, v.reportDamage(fmt.Errorf("volume %s: list missing blocks: %w", v.name, err), false)
	}
	return found, nil
}

// Supply reads and verifies ranges for another replica, and calls yield with each. The blocks are
// valid only during the call. It returns the ranges that are damaged here. Each range must have at
// most content.MaxRangeBlocks.
func (v *Volume) Supply(ranges []content.Range, yield func(b *content.Blocks) error) (damaged []content.Range, err error) {
	buf := rangeBuffers.Get().(*rangeBuffer)
	defer rangeBuffers.Put(buf)
	for _, r := range ranges {
		plan, faults, err := v.readBlocks(r, content.Cache, buf[:])
		if err != nil {
			return damaged, fmt.Errorf("volume %s: read blocks of inode %d: %w", v.name, r.File, err)
		}
		damaged = append(damaged, faults.Damaged...)
		b := plan.Answer(buf[:r.Blocks()*blockBytes], &faults)
		if err := yield(&b); err != nil {
			return damaged, err
		}
	}
	return damaged, nil
}

// rangeBuffer holds the longest range. The runtime aligns objects of this size to pages, as direct
// I/O requires.
type rangeBuffer [content.MaxRangeBlocks * blockBytes]byte

var rangeBuffers = sync.Pool{New: func() any { return new(rangeBuffer) }}

// Take writes those blocks from another replica that match this replica's records. Blocks that
// were missing remain so until Settle is called.
func (v *Volume) Take(b *content.Blocks) (out content.Outcome, err error) {
	v.applyMu.Lock() // no entry may change the blocks between the comparison and the write
	defer v.applyMu.Unlock()
	if v.Failed() {
		return out, fmt.Errorf("volume %s: write received blocks: %w", v.name, ErrInvalid)
	}
	var ops []content.Op
	before := v.missing.Load()
	err = v.changeLocal(func(t *content.Txn) {
		out = t.Take(b)
		ops = t.Ops
		if v.unsealed.Load() {
			t.NoteLost(v.store, 0)
		}
	})
	if err == nil && v.missing.Load() > before {
		err = v.store.FlushMeta(context.Background()) // the writes destroy the evidence of the loss
	}
	if err == nil {
		err = content.Apply(ops, v.store, v.packs)
	}
	if err != nil {
		return content.Outcome{}, v.reportDamage(fmt.Errorf("volume %s: write received blocks: %w", v.name, err), false)
	}
	if v.missing.Load() > 0 {
		v.received = append(v.received, out.Written...)
	}
	return out, nil
}

// Settle makes the blocks that Take has written durable, and then records that they are no longer
// missing. An error means that the disk has failed.
func (v *Volume) Settle(ctx context.Context) error { return v.settleReceived(ctx, false) }

// SaveProgress is like Settle, but makes the record of the received blocks durable even if others
// are still missing, so that they are not fetched again after a crash.
func (v *Volume) SaveProgress(ctx context.Context) error { return v.settleReceived(ctx, true) }

func (v *Volume) settleReceived(ctx context.Context, save bool) error {
	v.settleMu.Lock()
	defer v.settleMu.Unlock()
	v.applyMu.Lock()
	received, installs := v.received, v.installs
	v.received = nil
	v.applyMu.Unlock()
	err := v.store.SyncObjects(ctx)
	for ranges := range slices.Chunk(received, 64) { // apply waits for each step
		if err != nil {
			break
		}
		v.applyMu.Lock()
		if v.installs == installs {
			v.unsaved.Store(true)
			err = v.changeLocal(func(t *content.Txn) {
				for _, r := range ranges {
					t.Received(r)
				}
			})
		}
		v.applyMu.Unlock()
	}
	if err == nil && v.unsaved.Load() && (save || v.missing.Load() == 0) {
		err = v.store.FlushMeta(ctx)
		v.unsaved.Store(err != nil)
	}
	if err != nil {
		return v.reportDamage(fmt.Errorf("volume %s: sync received blocks: %w", v.name, err), true)
	}
	return nil
}

// Verify reads a range of at most content.MaxRangeBlocks, and returns the blocks that this replica
// cannot deliver.
func (v *Volume) Verify(r content.Range, from content.Source) (content.Faults, error) {
	buf := rangeBuffers.Get().(*rangeBuffer)
	defer rangeBuffers.Put(buf)
	_, faults, err := v.readBlocks(r, from, buf[:])
	if err != nil {
		return faults, fmt.Errorf("volume %s: verify inode %d: %w", v.name, r.File, err)
	}
	return faults, nil
}

// Fill makes one pass over the missing blocks, and takes them from another open replica. Blocks
// that the other replica lacks or has changed remain missing. step is called before each few MiB,
// and ends the pass if it fails.
func (v *Volume) Fill(ctx context.Context, from *Volume, step func(bytes uint64) error) error {
	for at := (content.Range{}); ; {
		ranges, err := v.NextMissing(at)
		if err != nil || len(ranges) == 0 {
			return errors.Join(err, v.Settle(ctx))
		}
		at = ranges[len(ranges)-1]
		if err := cmp.Or(ctx.Err(), step(content.Bytes(ranges))); err != nil {
			return err
		}
		if _, err := from.Supply(ranges, func(b *content.Blocks) error { _, err := v.Take(b); return err }); err != nil {
			return err
		}
	}
}
