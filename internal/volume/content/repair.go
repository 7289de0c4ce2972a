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

// Answer returns the answer that consists of a Read into data and its faults.
func (p *Plan) Answer(data []byte, f *Faults) Blocks {
	b := Blocks{Range: p.Range, Versions: make([]uint64, len(p.blocks)), Intact: make([]bool, len(p.blocks)), Data: data}
	for i := range p.blocks {
		b.Versions[i], b.Intact[i] = p.blocks[i].version, p.stored(p.First+uint64(i))
	}
	for _, r := range f.Damaged {
		clear(b.Intact[r.First-p.First : r.End-p.First])
	}
	if !slices.Contains(b.Intact, true) {
		b.Data = nil
	}
	return b
}

// Outcome says what became of the blocks that another replica sent.
type Outcome struct {
	// Written lists the blocks that were right and have been written.
	Written []Range
	// Lacking lists the blocks that the other replica cannot read either. Other lists those of
	// which it has another version, because one of the two replicas is behind.
	Lacking, Other []Range
}

// Take adds the writes of those blocks that are the ones that this replica's records describe.
// The blocks remain missing, if they were, until Received is called.
func (t *Txn) Take(b *Blocks) (out Outcome) {
	p := t.Plan(b.Range, true)
	for _, at := range p.places {
		for n := at.first; n < at.end; n++ {
			i := n - p.First
			var data []byte
			if b.Intact[i] {
				data = p.slice(b.Data, n, n+1)
			}
			switch own := &p.blocks[i]; {
			case own.version == 0:
			case own.version != b.Versions[i]:
				out.Other = appendBlock(out.Other, p.File, n)
			case !b.Intact[i] || (!own.unsealed && sumAt(0, data) != own.sum):
				out.Lacking = appendBlock(out.Lacking, p.File, n)
			default:
				out.Written = appendBlock(out.Written, p.File, n)
				off := at.off + (n-at.first)*BlockBytes
				t.write(at.object, off, data[:min(BlockBytes, maxBytes-off)])
			}
		}
	}
	return out
}

// LoadMissing returns the number of blocks that the records list as missing.
func LoadMissing(records store.Reader) (uint64, error) {
	var t Txn
	t.records.Reset(records)
	n := t.number(Key(prefixCount, 0, 0))
	return n, t.Err()
}

// Received records that no block of r is missing.
func (t *Txn) Received(r Range) {
	if t.Missing == 0 {
		return
	}
	if n := totalBlocks(t.cut(prefixMissing, r)); n > 0 {
		t.Missing -= n
		t.setNumber(Key(prefixCount, 0, 0), t.Missing)
	}
}

// lack records that the blocks of r are missing.
func (t *Txn) lack(r Range) {
	t.Received(r)
	t.add(prefixMissing, r.File, extent{first: r.First, end: r.End})
	t.Missing += r.Blocks()
	t.setNumber(Key(prefixCount, 0, 0), t.Missing)
}

// NextMissing returns missing ranges that follow the given range, with at most the given number of
// blocks in all.
func (t *Txn) NextMissing(after Range, blocks uint64) (found []Range) {
	t.scanExtents(Key(prefixMissing, after.File, after.End+1), []byte{prefixMissing + 1}, func(file uint64, e extent) bool {
		if file == after.File {
			e.first = max(e.first, after.End)
		}
		for e.first < e.end && blocks > 0 {
			n := min(e.blocks(), blocks, MaxRangeBlocks)
			found = append(found, Range{file, e.first, e.first + n})
			e.first = e.first + n
			blocks = blocks - n
		}
		return blocks > 0
	})
	return found
}

const rangeBytes = 24

// AppendRange appends the encoding of r: the file, the first block and the end, each a u64.
func AppendRange(b []byte, r Range) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, r.File), r.First), r.End)
}

// DecodeRange decodes a range of at most MaxRangeBlocks from the start of b.
func DecodeRange(b []byte) (r Range, rest []byte, err error) {
	if len(b) < rangeBytes {
		return r, nil, ErrBadMessage
	}
	r = Range{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])}
	if r.File >= packBit || r.First >= r.End || r.End > MaxBlocks || r.Blocks() > MaxRangeBlocks {
		return r, nil, ErrBadMessage
	}
	return r, b[rangeBytes:], nil
}

// AppendHead appends the encoding of everything but Data, which follows it on the wire: the range,
// and for each block the uvarint of twice its version, plus one if it is intact.
func (b *Blocks) AppendHead(out []byte) []byte {
	out = AppendRange(out, b.Range)
	for i, v := range b.Versions {
		v <<= 1
		if b.Intact[i] {
			v++
		}
		out = binary.AppendUvarint(out, v)
	}
	return out
}

// DecodeBlocks decodes one answer from the start of in. Its Data aliases in.
func DecodeBlocks(in []byte) (b Blocks, rest []byte, err error) {
	if b.Range, in, err = DecodeRange(in); err != nil {
		return b, nil, err
	}
	b.Versions, b.Intact = make([]uint64, b.Blocks()), make([]bool, b.Blocks())
	for i := range b.Versions {
		v, n := binary.Uvarint(in)
		if n <= 0 {
			return b, nil, ErrBadMessage
		}
		b.Versions[i], b.Intact[i], in = v>>1, v&1 != 0, in[n:]
	}
	if !slices.Contains(b.Intact, true) {
		return b, in, nil
	}
	size := b.Blocks() * BlockBytes
	if uint64(len(in)) < size {
		return b, nil, ErrBadMessage
	}
	b.Data = in[:size]
	return b, in[size:], nil
}
