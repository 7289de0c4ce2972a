package filedata

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/txn"
)

// Blocks verifies and repairs one replica's file data, outside of any transaction. It is safe for
// concurrent use.
type Blocks struct {
	base *txn.Base
	// received lists the missing blocks that Take has written since the last Settle, and
	// installCount counts the calls to Install. Both are used only within base.BetweenEntries.
	received     []content.Range
	installCount uint64
	// settleMu serializes Settle, so that no call returns before its blocks are recorded.
	settleMu wait.Mutex
	// hasUnsavedProgress is set, under settleMu, while a crash could make received blocks missing
	// again.
	hasUnsavedProgress atomic.Bool
	// windowMu serializes readWindow, or the disk would seek between the requests of a rebuild.
	windowMu wait.Mutex
	// These follow the calls to ReadRanges and to NextMissing.
	readPreloader, missingPreloader content.Preloader
}

// NewBlocks returns the Blocks of a volume, of which there must be only one.
func NewBlocks(base *txn.Base) *Blocks { return &Blocks{base: base} }

// MaxSupplyBlocks is the number of blocks that a replica of any release may be asked for at once.
const MaxSupplyBlocks = 4 * content.MaxRangeBlocks

// MaxBulkBlocks is the same from clusterversion.BulkRequests on. A hard disk takes about fourteen
// times as long to read them as to seek.
const MaxBulkBlocks = 4 * MaxSupplyBlocks

// Missing returns the number of bytes of file data that this replica has not received since it
// installed an Image. It never waits for the disk.
//
// A replica that misses nothing counts as a copy, and must still be one after a crash. So the
// result is at least one block until Settle has made the record of all received blocks durable.
func (bl *Blocks) Missing() uint64 {
	blocks := bl.base.Missing.Load()
	if bl.hasUnsavedProgress.Load() {
		blocks = max(blocks, 1)
	}
	return blocks * content.BlockBytes
}

// NextMissing returns the missing ranges that follow the given one, up to a number of blocks. The
// zero Range starts at the beginning.
func (bl *Blocks) NextMissing(after content.Range, blocks uint64) (found []content.Range, err error) {
	err = bl.ViewBlocks(func(records *content.Txn) { found = records.NextMissing(after, blocks) })
	if err != nil {
		err = fmt.Errorf("volume %s: list missing blocks: %w", bl.base.Name, err)
		return nil, bl.base.ReportDamage(err, false /* stops */)
	}

	// Take would otherwise wait for the disk while it holds off Apply.
	bl.missingPreloader.Preload(bl.base.Store, found)
	return found, nil
}

// Supply reads and verifies ranges for another replica, and calls yield with each. The blocks are
// valid only during the call. It returns the ranges that are damaged here. Each range must have at
// most content.MaxRangeBlocks.
func (bl *Blocks) Supply(
	ranges []content.Range, yield func(answer *content.Blocks) error,
) (damaged []content.Range, err error) {
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)

	for _, span := range ranges {
		plan, faults, err := bl.ReadBlocks(span, content.Cache, buf[:])
		if err != nil {
			return damaged, fmt.Errorf("volume %s: read blocks of inode %d: %w", bl.base.Name, span.File, err)
		}
		damaged = append(damaged, faults.Damaged...)

		answer := plan.Answer(buf[:span.Blocks()*content.BlockBytes], &faults)
		if err := yield(&answer); err != nil {
			return damaged, err
		}
	}
	return damaged, nil
}

// BulkBytes returns the size of the buffer that SupplyBulk uses on a node.
func BulkBytes(plan *memory.Plan) int {
	const most = MaxBulkBlocks * content.BlockBytes
	return min(max(plan.Scale(3*most), len(RangeBuffer{})), most)
}

var bulkBuffers = sync.Pool{New: func() any { return new([]byte) }}

// SupplyBulk is like Supply for blocks that no client is waiting for. It reads them in the order of
// the disk, and yields to clients.
func (bl *Blocks) SupplyBulk(
	ctx context.Context, ranges []content.Range, yield func(answer *content.Blocks) error,
) (damaged []content.Range, err error) {
	size := min(BulkBytes(memory.From(ctx)), int(content.Bytes(ranges)))
	buf := bulkBuffers.Get().(*[]byte)
	defer bulkBuffers.Put(buf)
	if len(*buf) < size {
		*buf = make([]byte, size)
	}

	err = bl.ReadRanges(ctx, ranges, (*buf)[:size],
		func(plan *content.Plan, data []byte, faults *content.Faults) error {
			damaged = append(damaged, faults.Damaged...)
			return yield(new(plan.Answer(data, faults)))
		})
	if err != nil {
		return damaged, fmt.Errorf("volume %s: supply blocks: %w", bl.base.Name, err)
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
func (bl *Blocks) Take(answers ...*content.Blocks) (outcome content.Outcome, err error) {
	// Apply need not wait for most of the backlog.
	var applied uint64
	bl.base.View(func() { applied = bl.base.State.Applied })
	if err := bl.base.WriteBacklog(applied); err != nil {
		return outcome, err
	}

	// No entry may change the blocks between the comparison and the write.
	bl.base.BetweenEntries(func() {
		err = bl.base.WriteBacklog(txn.AllEntries)
		if err == nil {
			outcome, err = bl.take(answers)
		}
	})
	return outcome, err
}

// take implements Take, within base.BetweenEntries.
func (bl *Blocks) take(answers []*content.Blocks) (content.Outcome, error) {
	if bl.base.Failed.Load() {
		// An entry is half applied, so the records may not describe the objects.
		return content.Outcome{}, fmt.Errorf("volume %s: write received blocks: %w", bl.base.Name, txn.ErrInvalid)
	}

	outcome, err := bl.writeMatching(answers)
	if err != nil {
		err = fmt.Errorf("volume %s: write received blocks: %w", bl.base.Name, err)
		return content.Outcome{}, bl.base.ReportDamage(err, false /* stops */)
	}

	// If nothing is missing, the blocks have replaced damaged ones, and no record needs to change.
	if bl.base.Missing.Load() > 0 {
		bl.received = append(bl.received, outcome.Written...)
	}
	return outcome, nil
}

// writeMatching writes the blocks of answers whose versions and checksums match this replica's.
func (bl *Blocks) writeMatching(answers []*content.Blocks) (outcome content.Outcome, err error) {
	var ops []content.Op
	missingBefore := bl.base.Missing.Load()
	err = bl.changeLocal(func(records *content.Txn) {
		for _, answer := range answers {
			one := records.Take(answer)
			outcome.Written = append(outcome.Written, one.Written...)
			outcome.Lacking = append(outcome.Lacking, one.Lacking...)
			outcome.Other = append(outcome.Other, one.Other...)
		}
		ops = records.Ops
		if bl.base.Unsealed.Load() {
			records.NoteLost(bl.base.Store, 0 /* from */)
		}
	})
	if err != nil {
		return outcome, err
	}

	// If NoteLost has marked blocks as missing, that record must be durable first. Only the short
	// length of the object shows the loss, and the writes may extend the object.
	if bl.base.Missing.Load() > missingBefore {
		if err := bl.base.Store.FlushMeta(context.Background()); err != nil {
			return outcome, err
		}
	}

	err = content.Apply(ops, bl.base.Store, bl.base.Packs)
	return outcome, err
}

// Settle makes the blocks that Take has written durable, and then records that they are no longer
// missing. An error means that the disk has failed.
func (bl *Blocks) Settle(ctx context.Context) error { return bl.settleReceived(ctx, false /* save */) }

// SaveProgress is like Settle, but makes the record of the received blocks durable even if others
// are still missing, so that they are not fetched again after a crash.
func (bl *Blocks) SaveProgress(ctx context.Context) error {
	return bl.settleReceived(ctx, true /* save */)
}

// settleReceived implements Settle, or SaveProgress if save is set.
func (bl *Blocks) settleReceived(ctx context.Context, save bool) error {
	bl.settleMu.Lock()
	defer bl.settleMu.Unlock()

	failed := func(err error) error {
		err = fmt.Errorf("volume %s: sync received blocks: %w", bl.base.Name, err)
		return bl.base.ReportDamage(err, true /* stops */)
	}

	var received []content.Range
	var installs uint64
	bl.base.BetweenEntries(func() {
		received = bl.received
		installs = bl.installCount
		bl.received = nil
	})

	if err := bl.base.Store.SyncObjects(ctx); err != nil {
		return failed(err)
	}

	for ranges := range slices.Chunk(received, rangesPerLock) {
		var err error
		bl.base.BetweenEntries(func() { err = bl.recordReceived(ranges, installs) })
		if err != nil {
			return failed(err)
		}
	}

	// A replica that misses nothing counts as a copy, and must still be one after a crash.
	mustSave := save || bl.base.Missing.Load() == 0
	if mustSave && bl.hasUnsavedProgress.Load() {
		if err := bl.base.Store.FlushMeta(ctx); err != nil {
			return failed(err)
		}
		bl.hasUnsavedProgress.Store(false)
	}
	return nil
}

// recordReceived records that ranges are no longer missing. installs is the value of
// bl.installCount when they were written. It runs within base.BetweenEntries, and settleMu must be
// held.
func (bl *Blocks) recordReceived(ranges []content.Range, installs uint64) error {
	if bl.installCount != installs {
		// An image has been installed since, which may call for other versions of these blocks.
		return nil
	}

	bl.hasUnsavedProgress.Store(true)
	return bl.changeLocal(func(records *content.Txn) {
		for _, span := range ranges {
			records.ClearMissing(span)
		}
	})
}

// Verify reads a range of at most content.MaxRangeBlocks, and returns the blocks that this replica
// cannot deliver.
func (bl *Blocks) Verify(span content.Range, from content.Source) (content.Faults, error) {
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)

	_, faults, err := bl.ReadBlocks(span, from, buf[:])
	if err != nil {
		return faults, fmt.Errorf("volume %s: verify inode %d: %w", bl.base.Name, span.File, err)
	}
	return faults, nil
}

// Fill makes one pass over the missing blocks, and takes them from another open replica. Blocks
// that the other replica lacks or has changed remain missing. step is called with the size of each
// batch of a few MiB before that is copied, and ends the pass if it fails.
func (bl *Blocks) Fill(ctx context.Context, from *Blocks, step func(bytes uint64) error) error {
	take := func(answer *content.Blocks) error {
		_, err := bl.Take(answer)
		return err
	}

	// Settling now and then bounds the list of received ranges.
	const batchesPerSettle = 64

	var last content.Range
	for batch := 1; ; batch++ {
		ranges, err := bl.NextMissing(last, MaxBulkBlocks)
		if err != nil || len(ranges) == 0 {
			settleErr := bl.Settle(ctx)
			return errors.Join(err, settleErr)
		}
		last = ranges[len(ranges)-1]

		ctxErr := ctx.Err()
		stepErr := step(content.Bytes(ranges))
		if ctxErr != nil {
			return ctxErr
		}
		if stepErr != nil {
			return stepErr
		}

		if _, err := from.SupplyBulk(ctx, ranges, take); err != nil {
			return err
		}
		if batch%batchesPerSettle == 0 {
			if err := bl.Settle(ctx); err != nil {
				return err
			}
		}
	}
}

// ForgetReceived keeps Settle from recording the blocks that Take has written so far. It is called
// within txn.Base.BetweenEntries, before an image changes which blocks are missing.
func (bl *Blocks) ForgetReceived() {
	bl.received = nil
	bl.installCount++
}

// ChangeLocal commits the changes that fn makes to the records that differ between replicas.
func (bl *Blocks) ChangeLocal(fn func(records *content.Txn)) (err error) {
	bl.base.BetweenEntries(func() { err = bl.changeLocal(fn) })
	return err
}

// changeLocal implements ChangeLocal, within base.BetweenEntries.
func (bl *Blocks) changeLocal(fn func(records *content.Txn)) error {
	var batch store.Batch
	var missing uint64
	err := bl.ViewBlocks(func(records *content.Txn) {
		fn(records)
		records.Publish(&batch)
		missing = records.Missing
	})
	if err != nil || len(batch.Ops) == 0 {
		return err
	}
	return bl.base.CommitLocal(&batch, missing)
}
