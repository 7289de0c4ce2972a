package filedata

import (
	"context"
	"errors"
	"fmt"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// A new member may start from the files of a former one. It must not rely on their blocks before it
// has read them, so DoubtAll makes them all missing. The rebuild then calls Recheck before it asks
// any other replica.

// ErrIncomplete is returned by DoubtAll for a replica that lacks some of its state.
var ErrIncomplete = errors.New("it was still being built")

// DoubtAll durably marks all blocks as missing, and records that Recheck may find them. No entry
// may be applied meanwhile. After a crash, it must be called again.
func (bl *Blocks) DoubtAll(ctx context.Context) error {
	if err := bl.beginDoubt(); err != nil {
		return err
	}

	var pending []content.Range
	commit := func() error {
		err := bl.ChangeLocal(func(records *content.Txn) {
			for _, span := range pending {
				records.Doubt(span)
			}
		})
		pending = pending[:0]
		return errors.Join(err, ctx.Err())
	}
	err := content.ScanData(bl.base.Store, func(span content.Range) error {
		pending = append(pending, span)
		if len(pending) < rangesPerLock {
			return nil
		}
		return commit()
	})
	if err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}
	return bl.base.Store.FlushMeta(ctx)
}

// beginDoubt records the index up to which every block has been written to its place.
func (bl *Blocks) beginDoubt() error {
	var valid bool
	var applied uint64
	bl.base.View(func() { valid, applied = bl.base.Valid, bl.base.State.Applied })

	earlier, err := bl.doubtedUpTo()
	switch {
	case err != nil:
		return err
	case !valid || applied == 0:
		return ErrIncomplete
	case earlier != 0:
		return nil
	case bl.Missing() > 0:
		// Their places may hold earlier versions, and nothing would tell them from the others.
		return ErrIncomplete
	}

	var batch store.Batch
	batch.Set(schema.KeyDoubted, schema.AppendNumbers(nil, applied))
	return bl.base.Store.Commit(&batch)
}

// doubtedUpTo returns the value of schema.KeyDoubted, or 0.
func (bl *Blocks) doubtedUpTo() (index uint64, err error) {
	value, err := schema.Get(bl.base.Store, schema.KeyDoubted)
	if value != nil && !schema.ReadNumbers(value, &index) {
		return 0, fmt.Errorf("%w: the index of the blocks to recheck", content.ErrCorrupt)
	}
	return index, err
}

// Recheck makes the one pass over the missing blocks that is due after DoubtAll. Those that match
// their checksums where they lie are no longer missing, and found is called with their bytes. If
// the pass is interrupted, the next call continues it. After that, Recheck does nothing.
func (bl *Blocks) Recheck(ctx context.Context, found func(bytes uint64)) error {
	if upTo, err := bl.doubtedUpTo(); upTo == 0 {
		return err
	}
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)

	// Saving bounds the list of received ranges, and what is read again after a crash.
	const stepsPerSave = 1024

	var last content.Range
	for step := 1; ; step++ {
		ranges, err := bl.NextMissing(last, content.MaxRangeBlocks)
		if err != nil {
			return err
		}
		if len(ranges) == 0 {
			return bl.endRecheck(ctx)
		}
		last = ranges[len(ranges)-1]

		verified, err := bl.recheckRanges(ctx, ranges, buf[:])
		if err != nil {
			return err
		}
		found(content.Bytes(verified))

		if step%stepsPerSave == 0 {
			if err := bl.SaveProgress(ctx); err != nil {
				return err
			}
		}
	}
}

// recheckRanges reads ranges that fit in buf together. It treats their intact blocks like those
// that Take has written, and returns them.
func (bl *Blocks) recheckRanges(
	ctx context.Context, ranges []content.Range, buf []byte,
) (verified []content.Range, err error) {
	var installs uint64
	bl.base.BetweenEntries(func() { installs = bl.installCount })
	upTo, err := bl.doubtedUpTo() // an image may have changed it
	if err != nil {
		return nil, err
	}

	var requests []content.Request
	err = bl.ViewBlocks(func(records *content.Txn) {
		for _, span := range ranges {
			size := span.Blocks() * content.BlockBytes
			requests = append(requests, content.Request{Plan: records.PlanRecheck(span, upTo), Buf: buf[:size]})
			buf = buf[size:]
		}
	})
	if err != nil {
		return nil, bl.base.ReportDamage(err, false /* stops */)
	}
	if err := bl.base.ReadPlans(ctx, requests, txn.ReadOptions{From: content.Cache}); err != nil {
		return nil, err
	}

	for _, request := range requests {
		var faults content.Faults
		if request.Failed {
			if faults, err = request.Plan.Read(bl.base.Store, content.Cache, request.Buf); err != nil {
				return nil, err
			}
		}
		verified = append(verified, request.Plan.Intact(&faults)...)
	}

	bl.base.BetweenEntries(func() {
		if bl.installCount == installs {
			bl.received = append(bl.received, verified...)
		}
	})
	return verified, ctx.Err()
}

// endRecheck records that the blocks which are still missing must be fetched.
func (bl *Blocks) endRecheck(ctx context.Context) error {
	if err := bl.SaveProgress(ctx); err != nil {
		return err
	}

	var batch store.Batch
	batch.Delete(schema.KeyDoubted)
	return bl.base.Store.Commit(&batch)
}
