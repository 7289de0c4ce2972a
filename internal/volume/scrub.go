package volume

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
func (v *Volume) Scrub(from []byte) (step ScrubStep, err error) {
	var ranges []content.Range
	records, blocks := 0, uint64(0)
	err = v.store.Scan(from, []byte{0xff}, func(key, value []byte) bool {
		r, isData := content.DataOf(key, value)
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
	for len(b) > 0 {
		file, changed, rest, err := tx.blocks.Seal(b)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrBadEntry, err)
		}
		if b = rest; !changed {
			continue
		}
		if n, errno := tx.inode(Ino(file)); errno == OK {
			tx.changeQuietly(n)
		}
	}
	return nil
}

// changeQuietly records that the records of n have changed in a way that clients cannot see.
func (tx *Tx) changeQuietly(n *Inode) {
	m := *n
	m.quietIndex = tx.index
	tx.inodes[m.Ino] = &m
}
