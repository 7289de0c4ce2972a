package content

import (
	"encoding/binary"
	"errors"
	"holdfast/internal/storage/store"
	"slices"
)

// MaxRangeBlocks is the length of the longest range that replicas ask each other for.
const MaxRangeBlocks = 256

// ErrBadMessage is returned for ranges or blocks that no replica can have sent.
var ErrBadMessage = errors.New("volume: malformed list of blocks")

// Blocks is one replica's answer to a request for a range.
type Blocks struct {
	Range
	// Versions holds the version of each block on that replica, or 0 for a hole. Intact says which
	// of them it could read.
	Versions []uint64
	Intact   []bool
	// Data holds all blocks of the range, without their patches. It is empty if none is intact.
	Data []byte
}

// Answer describes the result of Read for another replica: the version of each block, and whether
// it is intact here. data is the buffer that Read has filled, and faults is what it has returned.
func (p *Plan) Answer(data []byte, faults *Faults) Blocks {
	answer := Blocks{
		Range:    p.Range,
		Versions: make([]uint64, len(p.blocks)),
		Intact:   make([]bool, len(p.blocks)),
		Data:     data,
	}
	for i := range p.blocks {
		answer.Versions[i] = p.blocks[i].version
		answer.Intact[i] = p.isStored(p.First + uint64(i))
	}

	for _, span := range faults.Damaged {
		clear(answer.Intact[span.First-p.First : span.End-p.First])
	}
	if !slices.Contains(answer.Intact, true) {
		answer.Data = nil
	}
	return answer
}

// Outcome says what became of the blocks that another replica sent.
type Outcome struct {
	// Written lists the blocks that were right and have been written.
	Written []Range
	// Lacking lists the blocks that the other replica cannot read either. Other lists those of
	// which it has another version, because one of the two replicas is behind.
	Lacking, Other []Range
}

// Take compares the blocks from another replica with this replica's records, and adds a write to
// Ops for each that matches. The blocks remain missing, if they were, until ClearMissing is called.
func (t *Txn) Take(answer *Blocks) (outcome Outcome) {
	plan := t.Plan(answer.Range)
	defer plan.Release()

	for _, where := range plan.places {
		for block := where.first; block < where.end; block++ {
			i := block - plan.First
			own := &plan.blocks[i]
			if isHole := own.version == 0; isHole {
				continue
			}
			if own.version != answer.Versions[i] {
				outcome.Other = appendBlock(outcome.Other, plan.File, block)
				continue
			}
			if !answer.Intact[i] {
				outcome.Lacking = appendBlock(outcome.Lacking, plan.File, block)
				continue
			}

			data := plan.slice(answer.Data, block, block+1)
			if !own.unsealed && sumAt(0, data) != own.sum {
				outcome.Lacking = appendBlock(outcome.Lacking, plan.File, block)
				continue
			}

			outcome.Written = appendBlock(outcome.Written, plan.File, block)

			// The last block of the largest file ends beyond the largest object.
			off := where.offsetOf(block)
			t.write(where.object, off, data[:min(BlockBytes, maxObjectBytes-off)])
		}
	}
	return outcome
}

// LoadMissing returns the number of blocks that the records list as missing.
func LoadMissing(records store.Reader) (uint64, error) {
	var t Txn
	t.records.Reset(records)
	missing := t.number(Key(prefixCount, 0, countMissing))
	return missing, t.Err()
}

// ClearMissing records that no block of span is missing.
func (t *Txn) ClearMissing(span Range) {
	if t.Missing == 0 {
		return
	}

	received := t.cut(nil /* buf */, prefixMissing, span)
	if blocks := totalBlocks(received); blocks > 0 {
		t.Missing -= blocks
		t.setNumber(Key(prefixCount, 0, countMissing), t.Missing)
	}
}

// markMissing records that the blocks of span are missing.
func (t *Txn) markMissing(span Range) {
	// The blocks that are missing already are taken out first, because extents must not overlap.
	t.ClearMissing(span)

	t.addExtent(prefixMissing, span.File, extent{first: span.First, end: span.End})
	t.Missing += span.Blocks()
	t.setNumber(Key(prefixCount, 0, countMissing), t.Missing)
}

// NextMissing returns missing ranges that follow the given range, with at most the given number of
// blocks in all.
func (t *Txn) NextMissing(after Range, blocks uint64) (found []Range) {
	// Extents are stored under their ends, so the scan starts at the first that ends beyond after.
	from := Key(prefixMissing, after.File, after.End+1)
	t.scanExtents(from, []byte{prefixMissing + 1}, func(file uint64, missing extent) bool {
		if file == after.File {
			missing.first = max(missing.first, after.End)
		}

		for missing.first < missing.end && blocks > 0 {
			length := min(missing.blocks(), blocks, MaxRangeBlocks)
			found = append(found, Range{File: file, First: missing.first, End: missing.first + length})
			missing.first += length
			blocks -= length
		}
		return blocks > 0
	})
	return found
}

// rangeBytes is the size of an encoded Range.
const rangeBytes = 24

// AppendRange appends the encoding of span: the file, the first block and the end, each a u64.
func AppendRange(b []byte, span Range) []byte {
	b = binary.BigEndian.AppendUint64(b, span.File)
	b = binary.BigEndian.AppendUint64(b, span.First)
	return binary.BigEndian.AppendUint64(b, span.End)
}

// DecodeRange decodes a range of at most MaxRangeBlocks from the start of message.
func DecodeRange(message []byte) (span Range, rest []byte, err error) {
	if len(message) < rangeBytes {
		return span, nil, ErrBadMessage
	}

	span.File = binary.BigEndian.Uint64(message)
	span.First = binary.BigEndian.Uint64(message[8:])
	span.End = binary.BigEndian.Uint64(message[16:])
	inBounds := span.File < packBit && span.First < span.End && span.End <= MaxBlocks
	if !inBounds || span.Blocks() > MaxRangeBlocks {
		return span, nil, ErrBadMessage
	}
	return span, message[rangeBytes:], nil
}

// AppendHead appends the encoding of everything but Data, which follows it on the wire: the range,
// and for each block the uvarint of twice its version, plus one if it is intact.
func (b *Blocks) AppendHead(out []byte) []byte {
	out = AppendRange(out, b.Range)
	for i, version := range b.Versions {
		tagged := version << 1
		if b.Intact[i] {
			tagged++
		}
		out = binary.AppendUvarint(out, tagged)
	}
	return out
}

// DecodeBlocks decodes one answer from the start of message, which its Data aliases. AppendHead
// describes the encoding.
func DecodeBlocks(message []byte) (answer Blocks, rest []byte, err error) {
	answer.Range, message, err = DecodeRange(message)
	if err != nil {
		return answer, nil, err
	}

	answer.Versions = make([]uint64, answer.Blocks())
	answer.Intact = make([]bool, answer.Blocks())
	for i := range answer.Versions {
		tagged, n := binary.Uvarint(message)
		if n <= 0 {
			return answer, nil, ErrBadMessage
		}
		answer.Versions[i] = tagged >> 1
		answer.Intact[i] = tagged&1 != 0
		message = message[n:]
	}

	if !slices.Contains(answer.Intact, true) {
		// No data follows if no block is intact.
		return answer, message, nil
	}

	size := answer.Blocks() * BlockBytes
	if uint64(len(message)) < size {
		return answer, nil, ErrBadMessage
	}
	answer.Data = message[:size]
	return answer, message[size:], nil
}
