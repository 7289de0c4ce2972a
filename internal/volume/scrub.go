package volume

import (
	"bytes"
	"fmt"

	"holdfast/internal/volume/content"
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
func (v *Volume) Scrub(from []byte) (ScrubStep, error) { return v.scrub(from, false) }

// Unsealed reports whether some blocks may have no checksum. Once a whole pass of ScrubUnsealed has
// found none, the leader proposes an EntrySeal without payload, which clears the flag.
func (v *Volume) Unsealed() bool { return v.unsealed.Load() }

// ScrubUnsealed is like Scrub, but reads only the chunks in which blocks have no checksum.
func (v *Volume) ScrubUnsealed(from []byte) (ScrubStep, error) { return v.scrub(from, true) }

func (v *Volume) scrub(from []byte, unsealedOnly bool) (step ScrubStep, err error) {
	end := []byte{0xff}
	if unsealedOnly {
		if end = []byte{content.PrefixChunk + 1}; from == nil {
			from = []byte{content.PrefixChunk}
		}
	}
	var ranges []content.Range
	records, blocks := 0, uint64(0)
	err = v.store.Scan(from, end, func(key, value []byte) bool {
		r, isData := content.DataOf(key, value, unsealedOnly)
		if records++; records > scrubRecords || blocks+r.Blocks() > content.MaxRangeBlocks {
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
		return step, v.reportDamage(fmt.Errorf("volume %s: scrub: %w", v.name, err), false)
	}
	buf := rangeBuffers.Get().(*rangeBuffer)
	defer rangeBuffers.Put(buf)
	for _, r := range ranges {
		plan, faults, err := v.readBlocks(r, content.Disk, buf[:])
		if err != nil {
			return step, fmt.Errorf("volume %s: scrub inode %d: %w", v.name, r.File, err)
		}
		step.Bytes, step.Reads = step.Bytes+plan.Stored()*blockBytes, step.Reads+1
		step.Damaged = append(step.Damaged, faults.Damaged...)
		if plan.Unsealed() {
			step.Seals = plan.AppendSeals(step.Seals, buf[:], &faults)
		}
	}
	return step, nil
}

// applySeals applies an EntrySeal.
func (tx *Tx) applySeals(b []byte) error {
	if len(b) == 0 {
		tx.batch.Delete(keyUnsealed)
		tx.v.unsealed.Store(false)
	}
	for len(b) > 0 {
		file, changed, rest, err := tx.blocks.Seal(b)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBadEntry, err)
		}
		if b = rest; !changed {
			continue
		}
		if n, errno := tx.record(Ino(file)); errno == OK {
			tx.changeQuietly(n)
		}
	}
	return nil
}
