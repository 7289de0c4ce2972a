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

// scrubRecords bounds the number of records in one step.
const scrubRecords = 1024

// Scrub verifies the records from a position on, and up to about 1 MiB of the file data that they
// describe, bypassing the page cache. A nil position is the beginning. Positions stay valid across
// restarts. Missing blocks are skipped.
func (bl *Blocks) Scrub(from []byte) (ScrubStep, error) { return bl.scrub(from, false) }

// Unsealed reports whether some blocks may have no checksum. Once a whole pass of ScrubUnsealed has
// found none, the leader proposes an EntrySeal without payload, which clears the flag.
func (bl *Blocks) Unsealed() bool { return bl.base.Unsealed.Load() }

// ScrubUnsealed is like Scrub, but reads only the chunks in which blocks have no checksum.
func (bl *Blocks) ScrubUnsealed(from []byte) (ScrubStep, error) { return bl.scrub(from, true) }

func (bl *Blocks) scrub(from []byte, unsealedOnly bool) (step ScrubStep, err error) {
	end := []byte{0xff}
	if unsealedOnly {
		end = []byte{content.PrefixChunk + 1}
		if from == nil {
			from = []byte{content.PrefixChunk}
		}
	}
	var ranges []content.Range
	records, blocks := 0, uint64(0)
	err = bl.base.Store.Scan(from, end, func(key, value []byte) bool {
		r, isData := content.DataOf(key, value, unsealedOnly)
		records++
		if records > scrubRecords || blocks+r.Blocks() > content.MaxRangeBlocks {
			step.Next = bytes.Clone(key)
			return false
		}
		step.Bytes += uint64(len(key) + len(value))
		blocks += r.Blocks()
		if last := len(ranges) - 1; isData && last >= 0 && ranges[last].File == r.File && ranges[last].End == r.First {
			ranges[last].End = r.End
		} else if isData {
			ranges = append(ranges, r)
		}
		return true
	})
	if err != nil {
		return step, bl.base.ReportDamage(fmt.Errorf("volume %s: scrub: %w", bl.base.Name, err), false)
	}
	buf := RangeBuffers.Get().(*RangeBuffer)
	defer RangeBuffers.Put(buf)
	for _, r := range ranges {
		plan, faults, err := bl.ReadBlocks(r, content.Disk, buf[:])
		if err != nil {
			return step, fmt.Errorf("volume %s: scrub inode %d: %w", bl.base.Name, r.File, err)
		}
		step.Bytes = step.Bytes + plan.Stored()*content.BlockBytes
		step.Reads = step.Reads + 1
		step.Damaged = append(step.Damaged, faults.Damaged...)
		if plan.Unsealed() {
			step.Seals = plan.AppendSeals(step.Seals, buf[:], &faults)
		}
	}
	return step, nil
}

// ApplySeals applies an EntrySeal.
func (fd *Files) ApplySeals(b []byte) error {
	if len(b) == 0 {
		fd.tx.Batch.Delete(schema.KeyUnsealed)
		fd.tx.Base.Unsealed.Store(false)
	}
	for len(b) > 0 {
		file, changed, rest, err := fd.tx.Blocks.Seal(b)
		if err != nil {
			return fmt.Errorf("%w: %w", schema.ErrBadEntry, err)
		}
		b = rest
		if !changed {
			continue
		}
		if n, errno := fd.tx.Record(schema.Ino(file)); errno == nfsstatus.OK {
			fd.tx.ChangeQuietly(n)
		}
	}
	return nil
}
