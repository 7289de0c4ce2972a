package filedata

import (
	"context"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/txn"
)

// ReadRanges is like ReadBlocks for many ranges of a background job. It reads as many as fit in buf
// at a time, in the order of the disk, and calls yield for each in the given order. buf must hold
// the longest range. The arguments of yield are valid only during the call.
func (bl *Blocks) ReadRanges(
	ctx context.Context, ranges []content.Range, buf []byte,
	yield func(plan *content.Plan, data []byte, faults *content.Faults) error,
) error {
	for len(ranges) > 0 {
		count := 1
		room := uint64(len(buf))/content.BlockBytes - ranges[0].Blocks()
		for count < len(ranges) && ranges[count].Blocks() <= room {
			room -= ranges[count].Blocks()
			count++
		}

		requests, err := bl.readWindow(ctx, ranges[:count], buf)
		if err != nil {
			return err
		}
		for _, request := range requests {
			plan := request.Plan
			var faults content.Faults
			if request.Failed {
				plan, faults, err = bl.ReadBlocks(plan.Range, content.Cache, request.Buf)
				if err != nil {
					return err
				}
			}
			if err := yield(plan, request.Buf, &faults); err != nil {
				return err
			}
		}
		ranges = ranges[count:]
	}
	return nil
}

// readWindow reads ranges into consecutive parts of buf.
func (bl *Blocks) readWindow(ctx context.Context, ranges []content.Range, buf []byte) ([]content.Request, error) {
	bl.windowMu.Lock()
	defer bl.windowMu.Unlock()

	requests, mark, err := bl.planRanges(ranges)
	if err != nil {
		return nil, err
	}
	for i, span := range ranges {
		size := span.Blocks() * content.BlockBytes
		requests[i].Buf = buf[:size]
		buf = buf[size:]
	}
	return requests, bl.base.ReadPlans(ctx, requests, txn.ReadOptions{From: content.Cache, Mark: mark})
}

// rangesPerLock is the number of ranges whose records are read or changed while Apply waits.
const rangesPerLock = 64

// planRanges returns a request without a buffer for each range, and the mark for ReadPlans.
func (bl *Blocks) planRanges(ranges []content.Range) (requests []content.Request, mark uint64, err error) {
	bl.readPreloader.Preload(bl.base.Store, ranges)
	bl.base.View(func() { mark = bl.base.ChangeMark() })

	requests = make([]content.Request, 0, len(ranges))
	for some := range slices.Chunk(ranges, rangesPerLock) {
		err := bl.ViewBlocks(func(records *content.Txn) {
			for _, span := range some {
				requests = append(requests, content.Request{Plan: records.Plan(span)})
			}
		})
		if err != nil {
			return nil, 0, bl.base.ReportDamage(err, false /* stops */)
		}
	}
	return requests, mark, nil
}
