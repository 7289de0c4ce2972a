package filedata

import (
	"bytes"
	"fmt"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// ScrubStep is the result of one step of a scrub.
type ScrubStep struct {
	// Next is the position of the next step, or nil after the last.
	Next []byte
	// Bytes is the amount of file data and metadata that was read, and Reads is the number of
	// separate places.
	Bytes, Reads uint64
	// Damaged lists the blocks that failed.
	Damaged []content.Range
	// Seals is the payload of an EntrySeal for the blocks that have no checksum, or nil.
	Seals []byte
}

// maxScrubRecords bounds the number of records in one step.
const maxScrubRecords = 1024

// Scrub verifies the records from a position on, and up to about 1 MiB of the file data that they
// describe, bypassing the page cache. A nil position is the beginning. Positions stay valid across
// restarts. Missing blocks are skipped.
func (bl *Blocks) Scrub(from []byte) (ScrubStep, error) {
	return bl.scrub(from, false /* unsealedOnly */)
}

// Unsealed reports whether some blocks may have no checksum. Once a whole pass of ScrubUnsealed has
// found none, the leader proposes an EntrySeal without payload, which clears the flag.
func (bl *Blocks) Unsealed() bool { return bl.base.Unsealed.Load() }

// ScrubUnsealed is like Scrub, but reads only the chunks in which blocks have no checksum.
func (bl *Blocks) ScrubUnsealed(from []byte) (ScrubStep, error) {
	return bl.scrub(from, true /* unsealedOnly */)
}

// scrubMetadata reads the records of one step, which makes the store verify them. It returns the
// step so far, and the file data that the records describe.
func (bl *Blocks) scrubMetadata(from []byte, unsealedOnly bool) (step ScrubStep, ranges []content.Range, err error) {
	end := []byte{0xff} // beyond all keys
	if unsealedOnly {
		end = []byte{content.PrefixChunk + 1}
		if from == nil {
			from = []byte{content.PrefixChunk}
		}
	}

	var records int
	var blocks uint64
	err = bl.base.Store.Scan(from, end, func(key, value []byte) bool {
		span, isData := content.DataOf(key, value, unsealedOnly)
		records++
		if records > maxScrubRecords || blocks+span.Blocks() > content.MaxRangeBlocks {
			step.Next = bytes.Clone(key)
			return false
		}

		step.Bytes += uint64(len(key) + len(value))
		blocks += span.Blocks()
		if !isData {
			return true
		}

		// Adjacent chunks of a file are read together.
		last := len(ranges) - 1
		if last >= 0 && ranges[last].File == span.File && ranges[last].End == span.First {
			ranges[last].End = span.End
		} else {
			ranges = append(ranges, span)
		}
		return true
	})
	return step, ranges, err
}

// scrub implements Scrub and ScrubUnsealed.
func (bl *Blocks) scrub(from []byte, unsealedOnly bool) (ScrubStep, error) {
	step, ranges, err := bl.scrubMetadata(from, unsealedOnly)
	if err != nil {
		err = fmt.Errorf("volume %s: scrub: %w", bl.base.Name, err)
		return step, bl.base.ReportDamage(err, false /* stops */)
	}

	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)
	for _, span := range ranges {
		plan, faults, err := bl.ReadBlocks(span, content.Disk, buf[:])
		if err != nil {
			return step, fmt.Errorf("volume %s: scrub inode %d: %w", bl.base.Name, span.File, err)
		}

		step.Bytes += plan.StoredBlocks() * content.BlockBytes
		step.Reads++
		step.Damaged = append(step.Damaged, faults.Damaged...)
		if plan.Unsealed() {
			step.Seals = plan.AppendSeals(step.Seals, buf[:], &faults)
		}
	}
	return step, nil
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
