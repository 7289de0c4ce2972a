package filedata

import (
	"bytes"
	"context"
	"fmt"

	"holdfast/internal/base/pace"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// ScrubStep is the result of one step of a scrub.
type ScrubStep struct {
	// Next is the position of the next step, or nil after the last.
	Next []byte
	// Bytes is the amount of file data and metadata that was read, and Ranges is the number of
	// ranges of file data.
	Bytes, Ranges uint64
	// Damaged lists the blocks that failed.
	Damaged []content.Range
	// Seals holds the payloads of EntrySeal for the blocks that have no checksum.
	Seals [][]byte
}

// addSeals adds seals to the last payload, or starts another, so that no entry takes long to apply.
func (s *ScrubStep) addSeals(seals []byte) {
	const payloadBytes = 8 << 10

	last := len(s.Seals) - 1
	if last >= 0 && len(s.Seals[last]) < payloadBytes {
		s.Seals[last] = append(s.Seals[last], seals...)
	} else if len(seals) > 0 {
		s.Seals = append(s.Seals, seals)
	}
}

// ScrubOptions are the options of Scrub.
type ScrubOptions struct {
	// Bytes is the file data in a step, and counts as at least 1 MiB. The disk is swept once in
	// each step, so larger ones need fewer seeks. A step takes about a fortieth of this in memory.
	Bytes uint64
	// UnsealedOnly restricts the scrub to the chunks in which blocks have no checksum.
	UnsealedOnly bool
	// Progress, if not nil, is called during the step with the bytes just read. It may pause.
	Progress func(bytes uint64)
}

// Unsealed reports whether some blocks may have no checksum. Once a whole pass of Scrub has found
// none, the leader proposes an EntrySeal without payload, which clears the flag.
func (bl *Blocks) Unsealed() bool { return bl.base.Unsealed.Load() }

// Scrub verifies some records from a position on, and the file data that they describe, bypassing
// the page cache. A nil position is the beginning. Positions stay valid across restarts. Missing
// blocks are skipped.
func (bl *Blocks) Scrub(ctx context.Context, from []byte, options ScrubOptions) (ScrubStep, error) {
	step, ranges, err := bl.scrubMetadata(ctx, from, options)
	if err != nil {
		err = fmt.Errorf("volume %s: scrub: %w", bl.base.Name, err)
		return step, bl.base.ReportDamage(err, false /* stops */)
	}
	metadataBytes := step.Bytes

	if err := bl.scrubData(ctx, ranges, options, &step); err != nil {
		return step, fmt.Errorf("volume %s: scrub: %w", bl.base.Name, err)
	}
	if options.Progress != nil {
		options.Progress(metadataBytes)
	}
	return step, nil
}

// scrubMetadata reads the records of one step, which makes the store verify them. It returns the
// step so far, and the file data that the records describe.
func (bl *Blocks) scrubMetadata(
	ctx context.Context, from []byte, options ScrubOptions,
) (step ScrubStep, ranges []content.Range, err error) {
	// minBlocks is the least that a chunk counts for, because of the memory of its plan.
	const minBlocks = 4

	end := []byte{0xff} // beyond all keys
	if options.UnsealedOnly {
		end = []byte{content.PrefixChunk + 1}
		if from == nil {
			from = []byte{content.PrefixChunk}
		}
	}

	room := max(options.Bytes/content.BlockBytes, content.MaxRangeBlocks)
	maxRecordBytes := min(room*content.BlockBytes, pace.MaxTurnBytes)
	err = store.ScanInTurns(ctx, bl.base.Store, bl.base.MetadataDisk, from, end, func(key, value []byte) bool {
		span, isData := content.DataOf(key, value, options.UnsealedOnly)
		blocks := max(span.Blocks(), minBlocks)
		if step.Bytes >= maxRecordBytes || (isData && blocks > room) {
			step.Next = bytes.Clone(key)
			return false
		}

		step.Bytes += uint64(len(key) + len(value))
		if isData {
			room -= blocks
			ranges = appendChunk(ranges, span)
		}
		return true
	})
	step.Ranges = uint64(len(ranges))
	return step, ranges, err
}

// appendChunk adds the blocks of a chunk to ranges, and extends the last range if it can.
func appendChunk(ranges []content.Range, span content.Range) []content.Range {
	if len(ranges) > 0 {
		last := &ranges[len(ranges)-1]
		if last.File == span.File && last.End == span.First && span.End-last.First <= content.MaxRangeBlocks {
			last.End = span.End
			return ranges
		}
	}
	return append(ranges, span)
}

// scrubData verifies ranges, and adds the results to step.
func (bl *Blocks) scrubData(ctx context.Context, ranges []content.Range, options ScrubOptions, step *ScrubStep) error {
	requests, mark, err := bl.planRanges(ranges)
	if err != nil {
		return err
	}
	err = bl.base.ReadPlans(ctx, requests, txn.ReadOptions{From: content.Disk, Mark: mark, Progress: options.Progress})
	if err != nil {
		return err
	}

	var failed []content.Range
	for _, request := range requests {
		step.Bytes += request.Plan.StoredBlocks() * content.BlockBytes
		if request.Failed {
			failed = append(failed, request.Plan.Range)
		} else if request.Plan.Unsealed() {
			step.addSeals(request.AppendSeals(nil))
		}
	}

	// Most of these have merely been written since they were planned.
	return bl.base.Disk.Each(ctx, len(failed), func(i int) error {
		buf := RangeBuffers.Get().(*RangeBuffer)
		defer RangeBuffers.Put(buf)

		plan, faults, err := bl.ReadBlocks(failed[i], content.Disk, buf[:])
		if err != nil {
			return fmt.Errorf("inode %d: %w", failed[i].File, err)
		}
		step.Damaged = append(step.Damaged, faults.Damaged...)
		step.addSeals(plan.AppendSeals(nil, buf[:], &faults))
		return nil
	})
}

// ApplySeals applies an EntrySeal. An empty payload says that all blocks have checksums now.
func (fd *Files) ApplySeals(payload []byte) error {
	if len(payload) == 0 {
		fd.tx.Batch.Delete(schema.KeyUnsealed)
		fd.tx.Base.Unsealed.Store(false)
	}

	for len(payload) > 0 {
		file, changed, rest, err := fd.tx.Blocks.Seal(payload)
		if err != nil {
			return fmt.Errorf("%w: %w", schema.ErrBadEntry, err)
		}
		payload = rest
		if !changed {
			continue
		}

		// Images find changed records through their inode.
		if inode, status := fd.tx.Record(schema.Ino(file)); status == nfsstatus.OK {
			fd.tx.ChangeQuietly(inode)
		}
	}
	return nil
}
