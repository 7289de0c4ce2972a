package content

// ScanData calls fn with each run of blocks that hold data, in order, until fn fails.
func ScanData(records Scanner, fn func(span Range) error) error {
	var run Range
	var stopErr error
	var record chunk
	err := records.Scan([]byte{PrefixChunk}, []byte{PrefixChunk + 1}, func(key, value []byte) bool {
		file, chunkNum, err := splitKey(key)
		_, ok := record.decodeMasks(value)
		if err != nil || !ok {
			stopErr = corrupt("chunk", key)
			return false
		}

		for first, end := range eachRun(chunkNum, record.dataMask) {
			if run.File == file && run.End == first {
				run.End = end
				continue
			}
			if run.Blocks() > 0 {
				if stopErr = fn(run); stopErr != nil {
					return false
				}
			}
			run = Range{File: file, First: first, End: end}
		}
		return true
	})

	switch {
	case stopErr != nil:
		return stopErr
	case err != nil || run.Blocks() == 0:
		return err
	}
	return fn(run)
}

// Doubt records that the blocks of span, which must hold data, are missing. They keep their places.
func (t *Txn) Doubt(span Range) { t.markMissing(span) }

// PlanRecheck returns a plan that reads the missing blocks of span as if they were present, and
// treats all others as holes. It leaves out the blocks that have no checksum, and those that were
// written after the index upTo: their places may hold an earlier version with the same checksum.
func (t *Txn) PlanRecheck(span Range, upTo uint64) *Plan {
	plan := t.Plan(span)
	for i, was := range plan.blocks {
		if was.missing && !was.unsealed && was.version <= upTo {
			plan.blocks[i].missing = false
		} else {
			plan.blocks[i] = block{}
		}
	}
	return plan
}

// Intact returns the blocks that Read has verified. faults is its result.
func (p *Plan) Intact(faults *Faults) (verified []Range) {
	for i, intact := range p.Answer(nil /* data */, faults).Intact {
		if intact {
			verified = appendBlock(verified, p.File, p.First+uint64(i))
		}
	}
	return verified
}
