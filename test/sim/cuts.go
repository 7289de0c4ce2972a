package sim

import (
	"fmt"

	"github.com/anishathalye/porcupine"

	"holdfast/internal/wire/xdr"
)

// cuts lists files that are written in blocks, truncated, extended and hole-punched, and are read
// whole. Removed data must not reappear. One file has blocks so small that the volume stores it
// inline with the metadata until it grows.
var cuts = []simFile{
	{name: "short", blockBytes: 1500, blocks: cutBlocks},
	{name: "long", blockBytes: 5000, blocks: cutBlocks},
	{name: "wide", blockBytes: 9000, blocks: cutBlocks},
}

const cutBlocks = 4

// cutKind is a kind of operation on a file in cuts.
type cutKind uint8

const (
	cutRead cutKind = iota
	cutWrite
	cutSize
	cutPunch
)

func (k cutKind) String() string { return [...]string{"read", "write", "size", "punch"}[k] }

// cutOp is an operation on a file in cuts.
type cutOp struct {
	kind  cutKind
	block int    // the block to write, or the last block of the hole
	value uint64 // the value to write
	// halves is the new size or the start of the hole, in half blocks.
	halves int
	// state is the result of a read.
	state cutState
}

// cutState is the content of a file in cuts.
type cutState struct {
	halves int // the size
	values [cutBlocks]uint64
	// half marks blocks in which only the first half of the value remains. The second half reads as
	// zeros or is past the end of the file.
	half [cutBlocks]bool
}

// cutModel models the whole file.
var cutModel = porcupine.Model{
	Init: func() any { return cutState{} },
	Step: func(state, in, out any) (bool, any) {
		next := state.(cutState)
		op := in.(cutOp)
		switch op.kind {
		case cutWrite:
			next.write(op.block, op.value)
		case cutSize:
			next.size(op.halves)
		case cutPunch:
			next.zero(op.halves, op.block)
		case cutRead:
			return out.(cutOp).state == next, next
		}
		return true, next
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v -> %+v", in, out) },
}

func (s *cutState) write(block int, value uint64) {
	s.halves = max(s.halves, 2*(block+1))
	s.values[block] = value
	s.half[block] = false
}

func (s *cutState) size(halves int) {
	s.halves = halves
	s.zero(halves, cutBlocks-1)
}

// zero zeroes the range from the given number of half blocks to the end of the given block.
func (s *cutState) zero(halves, block int) {
	for i := range block + 1 {
		// left is the number of half blocks that are kept, from the start of block i.
		switch left := halves - 2*i; {
		case left <= 0:
			s.values[i] = 0
			s.half[i] = false
		case left == 1:
			s.half[i] = s.values[i] != 0 // a block of zeros looks the same as before
		}
	}
}

// parseCut decodes the bytes of a file. It returns false if they are not a possible content.
func parseCut(file *simFile, data []byte) (state cutState, ok bool) {
	half := file.blockBytes / 2
	if len(data)%half != 0 || len(data) > cutBlocks*file.blockBytes {
		return state, false
	}
	state.halves = len(data) / half

	whole := make([]byte, cutBlocks*file.blockBytes)
	copy(whole, data)
	for i := range cutBlocks {
		block := whole[i*file.blockBytes:][:file.blockBytes]
		value, ok := valueOf(block, file.blockBytes)
		if !ok {
			// The only other valid content is a block that was cut in the middle: half of a value,
			// followed by zeros.
			var first uint64
			if first, ok = valueOf(block[:half], half); !ok {
				return state, false
			}
			for _, c := range block[half:] {
				if c != 0 {
					return state, false
				}
			}

			value = first
			state.half[i] = true
		}
		state.values[i] = value
	}
	return state, true
}

func cutKey(file *simFile) string { return "cuts " + file.name }

// cut performs a random operation on one of the files in cuts.
func (p *clientProcess) cut(file *simFile, then func()) {
	oracle := &p.client.world.oracle
	var op cutOp
	switch roll := p.rng.IntN(10); {
	case roll < 4:
		op = cutOp{kind: cutWrite, block: p.rng.IntN(cutBlocks), value: oracle.newValue()}
	case roll < 7:
		op = cutOp{kind: cutSize, halves: p.rng.IntN(2*cutBlocks + 1)}
	case roll < 8 && p.client.hasSessions(): // DEALLOCATE needs NFSv4.2
		block := p.rng.IntN(cutBlocks)
		op = cutOp{kind: cutPunch, block: block, halves: p.rng.IntN(2*block + 2)}
	default:
		p.readCut(file, then)
		return
	}

	p.stateFor(file, func(id string) {
		if id == "" {
			then() // the session was lost before anything was sent
			return
		}

		pending := oracle.begin(p, cutKey(file), op)
		done := p.changed(pending, op.kind.String()+" "+file.name, cutOp{}, then)
		at := uint64(op.halves * file.blockBytes / 2)
		switch {
		case op.kind == cutWrite:
			p.write(file, id, op.block, contentOf(op.value, file.blockBytes), done)
		case p.client.v3:
			p.setSize3(file, at, done)
		case op.kind == cutPunch:
			p.punch(file, id, at, uint64((op.block+1)*file.blockBytes)-at, done)
		default:
			p.setSize4(file, id, at, done)
		}
	})
}

// readCut reads the whole of a file.
func (p *clientProcess) readCut(file *simFile, then func()) {
	pending := p.client.world.oracle.begin(p, cutKey(file), cutOp{kind: cutRead})
	p.read(file, 0, cutBlocks*file.blockBytes, func(data []byte, status nfsStatus) {
		switch {
		case status == stLost:
			pending.drop()
			then()
			return
		case status != stOK:
			p.unexpected("READ "+file.name, status)
			return
		}

		state, ok := parseCut(file, data)
		if p.garbled(ok, "from "+file.name) {
			pending.drop()
			then()
			return
		}

		pending.end(cutOp{state: state})
		then()
	})
}

func (p *clientProcess) setSize4(file *simFile, stateid string, size uint64, done func(status nfsStatus)) {
	p.stateful(cacheReply, func(args *compound) {
		args.putFH(file.fh).op(opSetAttr)
		args.Fixed([]byte(stateid))
		args.bitmap(attrSize)

		var e xdr.Encoder
		e.Uint64(size)
		args.Opaque(e.Bytes())
	}, func(reply *results) {
		if reply.skip(opPutFH, opSetAttr) == stOK {
			reply.skipBitmap()
		}
		done(reply.check())
	})
}

func (p *clientProcess) setSize3(file *simFile, size uint64, done func(status nfsStatus)) {
	p.call3(proc3SetAttr, func(e *xdr.Encoder) {
		e.String(file.fh)
		for range 3 { // mode, owner and group are unchanged
			e.Uint32(0)
		}
		e.Bool(true) // the size is set
		e.Uint64(size)
		for range 3 { // both times are unchanged, and there is no guard
			e.Uint32(0)
		}
	}, func(status nfsStatus, _ *xdr.Decoder) { done(status) })
}

func (p *clientProcess) punch(file *simFile, stateid string, off, length uint64, done func(status nfsStatus)) {
	p.stateful(cacheReply, func(args *compound) {
		args.minorVersion(2)
		args.putFH(file.fh).op(opDeallocate)
		args.Fixed([]byte(stateid))
		args.Uint64(off)
		args.Uint64(length)
	}, func(reply *results) {
		reply.skip(opPutFH, opDeallocate)
		done(reply.check())
	})
}
