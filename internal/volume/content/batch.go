package content

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/storage/store"
)

// Request is one of the plans that a Batch reads.
type Request struct {
	Plan *Plan
	// Buf has the length of the plan's range, and is filled as by Plan.Read. If it is nil, the
	// blocks are only verified.
	Buf []byte
	// Failed is set if a block was not delivered. The plan may merely be out of date, so the caller
	// repeats the read with a new plan and Plan.Read, which also says what is wrong.
	Failed bool

	seals []uint32 // by block, the checksums of those that have none yet
}

// AppendSeals is like Plan.AppendSeals, for a request that has not failed.
func (r *Request) AppendSeals(seals []byte) []byte {
	return r.Plan.appendSeals(seals, &Faults{}, func(block uint64) uint32 { return r.seals[block-r.Plan.First] })
}

// Batch reads many plans for a background job, in the order of the disk.
//
// The order of files says little about that order: small files in host files of their own lie
// wherever the host has put them, concurrent writers share packs, and the blocks of a sparse object
// lie in the order in which they were written. So a Batch asks the host for the addresses. If the
// host does not tell, as ZFS does not, it goes by object and offset.
type Batch struct {
	Objects store.Store
	Disk    *pace.Disk
	From    Source
	// Progress, if not nil, is called between turns with the bytes just read. It may pause.
	Progress func(bytes uint64)
}

// piece is a run of stored blocks of one request.
type piece struct {
	place
	request *Request
	address uint64 // on the disk, or 0 if unknown
}

func (p *piece) bytes() uint64 { return (p.end - p.first) * BlockBytes }

func comparePieces(a, b piece) int {
	return cmp.Or(cmp.Compare(a.address, b.address), cmp.Compare(a.object, b.object), cmp.Compare(a.off, b.off))
}

// maxGapBytes is the longest gap between two pieces that is read to save a request. A cloud volume
// charges about as much for one, and a hard disk skips longer gaps by itself.
const maxGapBytes = 64 << 10

// gapTo returns the bytes between p and next, and whether one read should cover both.
func (p *piece) gapTo(next *piece) (gap uint64, ok bool) {
	end := p.offsetOf(p.end)
	if next.object != p.object || next.off < end || next.off-end > maxGapBytes {
		return 0, false
	}

	// If the distance on the disk differs, the gap is a hole or lies elsewhere.
	inLine := next.address == 0 || next.address-p.address == next.off-p.off
	return next.off - end, inLine
}

// adjoins reports whether the disk gets from p to next without a seek.
func (p *piece) adjoins(next *piece) bool {
	return p.address != 0 && next.address == p.address+p.bytes()
}

// Read reads and verifies the requests. It fails only if ctx ends. The caller must not hold a lock.
func (b *Batch) Read(ctx context.Context, requests []Request) error {
	var pieces []piece
	for i := range requests {
		pieces = requests[i].begin(pieces)
	}
	pieces, err := b.inDiskOrder(ctx, pieces)
	if err != nil {
		return err
	}

	for len(pieces) > 0 {
		pace.TurnstileFrom(ctx).Yield(ctx)
		count, bytes, err := b.readSome(ctx, pieces)
		if err != nil {
			return err
		}
		pieces = pieces[count:]
		if b.Progress != nil {
			b.Progress(bytes)
		}
	}
	return nil
}

// begin appends the request's pieces, and deals with the blocks that are not stored.
func (r *Request) begin(pieces []piece) []piece {
	plan := r.Plan
	r.Failed = slices.ContainsFunc(plan.blocks, func(b block) bool { return b.missing })
	if plan.Unsealed() {
		r.seals = make([]uint32, plan.Blocks())
	}

	for _, where := range plan.places {
		for first := where.first; first < where.end; {
			stored := plan.isStored(first)
			end := first + 1
			for end < min(where.end, first+ChunkBlocks) && plan.isStored(end) == stored {
				end++
			}

			switch {
			case where.offsetOf(end) > maxObjectBytes:
				r.Failed = true // Only Plan.Read handles the last block of the largest file.
			case stored:
				pieces = append(pieces, piece{place: where.part(first, end), request: r})
			case r.Buf != nil:
				clear(plan.slice(r.Buf, first, end))
			}
			first = end
		}
	}
	return pieces
}

// inDiskOrder finds the addresses of pieces, and returns the pieces sorted by them.
func (b *Batch) inDiskOrder(ctx context.Context, pieces []piece) ([]piece, error) {
	// Distant pieces of an object are mapped separately, since it may have millions of extents.
	const maxMapBytes = 16 << 20

	slices.SortFunc(pieces, comparePieces)
	var groups [][]piece
	for rest := pieces; len(rest) > 0; {
		count := 1
		for count < len(rest) && rest[count].object == rest[0].object && rest[count].off-rest[0].off < maxMapBytes {
			count++
		}
		groups = append(groups, rest[:count])
		rest = rest[count:]
	}

	located := make([]piece, 0, len(pieces))
	err := b.Disk.Each(ctx, len(groups), func(i int) error {
		group := groups[i]
		first, last := group[0], group[len(group)-1]
		extents := store.MapObject(b.Objects, first.object, int64(first.off), int64(last.offsetOf(last.end)-first.off))
		for _, whole := range group {
			located = appendLocated(located, whole, extents)
		}
		return nil
	})
	slices.SortFunc(located, comparePieces)
	return located, err
}

// appendLocated appends a piece with its address, divided where it is not contiguous on the disk.
func appendLocated(pieces []piece, rest piece, extents []store.Extent) []piece {
	for rest.first < rest.end {
		i, _ := slices.BinarySearchFunc(extents, rest.off+1, func(e store.Extent, end uint64) int {
			return cmp.Compare(e.Off+e.Length, end)
		})
		if i == len(extents) || extents[i].Off > rest.off {
			return append(pieces, rest)
		}

		skipped := rest.off - extents[i].Off
		head := rest
		head.end = min(rest.end, rest.first+BlocksTo(extents[i].Length-skipped))
		head.address = extents[i].Address + skipped
		pieces = append(pieces, head)
		rest.place = rest.part(head.end, rest.end)
	}
	return pieces
}

// turnBuffers holds the buffers that the disk fills. One is taken only once a turn has begun, so
// their number follows the disks and not the jobs. The runtime aligns them to pages, as direct I/O
// requires.
var turnBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readSome reads as many of the first pieces as fit in a turn, and returns their number and size.
func (b *Batch) readSome(ctx context.Context, pieces []piece) (count int, bytes uint64, err error) {
	var (
		buf    *[]byte
		reads  []store.Read
		readOf []int
	)
	err = b.Disk.Do(ctx, func(turn *pace.Turn) {
		size := max(min(turn.Bytes, memory.From(ctx).Scale(4*pace.MaxTurnBytes)), ChunkBlocks*BlockBytes)
		buf = turnBuffers.Get().(*[]byte)
		if len(*buf) < size {
			*buf = make([]byte, size)
		}
		reads, readOf = mergePieces(pieces, turn, (*buf)[:size])
		store.ReadObjects(b.Objects, reads, b.From == Disk)
	})
	if err != nil {
		return 0, 0, err
	}
	defer turnBuffers.Put(buf)

	for i, number := range readOf {
		next, read := &pieces[i], &reads[number]
		data := read.Buf[next.off-uint64(read.Off):][:next.bytes()]
		bytes += next.bytes()

		switch {
		case read.Err != nil || !next.verify(b.Objects, data):
			next.request.Failed = true
		case next.request.Buf != nil:
			copy(next.request.Plan.slice(next.request.Buf, next.first, next.end), data)
		}
	}
	return len(readOf), bytes, nil
}

// mergePieces returns reads into buf for as many of the first pieces as fit in it and in the turn.
// readOf has the index of the read for each of those pieces.
func mergePieces(pieces []piece, turn *pace.Turn, buf []byte) (reads []store.Read, readOf []int) {
	for i := range pieces {
		next := &pieces[i]
		length := next.bytes()
		extends, sequential := false, false
		if i > 0 {
			var gap uint64
			gap, extends = pieces[i-1].gapTo(next)
			sequential = extends || pieces[i-1].adjoins(next)
			if extends {
				length += gap
			}
		}

		if length > uint64(len(buf)) {
			break
		}
		if !sequential && !turn.TrySeek() {
			break
		}

		if !extends {
			reads = append(reads, store.Read{Object: next.object, Off: int64(next.off), Buf: buf[:0]})
		}
		last := &reads[len(reads)-1]
		last.Buf = last.Buf[:uint64(len(last.Buf))+length]
		buf = buf[length:]
		readOf = append(readOf, len(reads)-1)
	}
	return reads, readOf
}

// verify reports whether data holds the piece's blocks, and computes the checksums that they lack.
func (p *piece) verify(objects store.Store, data []byte) bool {
	plan := p.request.Plan
	var adoptedEnd uint64
	for block := p.first; block < p.end; block++ {
		want := &plan.blocks[block-plan.First]
		got := data[(block-p.first)*BlockBytes:][:BlockBytes]
		if want.unsealed {
			// Such a block has its length in place of a checksum.
			clear(got[want.sum:])
			adoptedEnd = p.offsetOf(block) + uint64(want.sum)
			p.request.seals[block-plan.First] = sumAt(0, got)
		} else if sumAt(0, got) != want.sum {
			return false
		}
	}
	if adoptedEnd == 0 {
		return true
	}

	length, err := objects.ObjectLength(p.object)
	return err == nil && adoptedEnd <= uint64(length)
}
