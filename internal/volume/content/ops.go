package content

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"holdfast/internal/storage/store"
)

type opKind uint8

const (
	opWrite    opKind = 1 // data at off
	opTruncate opKind = 2 // to off
	opPunch    opKind = 3
	opAllocate opKind = 4
	opRemove   opKind = 5
	opZero     opKind = 6 // writes less than a block of zeros
	opShare    opKind = 7 // the log's pack holds data at off
	opShorten  opKind = 8 // to off, if the object is longer; never part of an entry's effects

	// dataInEntryBit is set in the kind of an encoded Op whose data is part of the log entry.
	dataInEntryBit = 0x80
)

// Op is one change of an object.
type Op struct {
	kind        opKind
	object      uint64
	off, length uint64
	data        []byte
}

// Object returns the object that op changes.
func (op *Op) Object() uint64 { return op.object }

// Bytes returns the most disk space that op can take.
func (op *Op) Bytes() uint64 {
	if op.kind == opAllocate || op.kind == opWrite || op.kind == opShare {
		return op.length
	}
	return 0
}

// WithoutData returns op with only its kind and range. The result cannot be run.
func (op *Op) WithoutData() Op {
	return Op{kind: op.kind, object: op.object, off: op.off, length: op.length}
}

// Clone returns op with its own copy of the data.
func (op *Op) Clone() Op {
	clone := *op
	clone.data = slices.Clone(op.data)
	return clone
}

// write adds a write to t.Ops, or extends the preceding write if it is adjacent on disk and in
// memory.
func (t *Txn) write(object, off uint64, data []byte) {
	// The Ops before the fence may have run already.
	if n := len(t.Ops); n > t.fence {
		last := &t.Ops[n-1]
		at, ok := OffsetIn(last.data[:cap(last.data)], data)
		adjacentInMemory := ok && at == len(last.data)
		adjacentOnDisk := last.object == object && last.off+last.length == off
		if last.kind == opWrite && adjacentInMemory && adjacentOnDisk {
			last.data = last.data[:at+len(data)]
			last.length = uint64(len(last.data))
			return
		}
	}

	t.Ops = append(t.Ops, Op{kind: opWrite, object: object, off: off, length: uint64(len(data)), data: data})
}

// Fence returns the number of Ops, and keeps later changes from being merged into them.
func (t *Txn) Fence() int {
	t.fence = len(t.Ops)
	return t.fence
}

// op adds a change without data to t.Ops, unless its range is empty.
func (t *Txn) op(kind opKind, object, off, length uint64) {
	if length > 0 {
		t.Ops = append(t.Ops, Op{kind: kind, object: object, off: off, length: length})
	}
}

// opBlocks adds a change of whole blocks of a home object.
func (t *Txn) opBlocks(kind opKind, span Range) {
	off := span.First * BlockBytes
	// The last block of the largest file ends beyond the largest object.
	end := min(span.End*BlockBytes, maxObjectBytes)
	t.op(kind, span.File, off, end-off)
}

// maxObjectBytes is the size of the largest object.
const maxObjectBytes = 1<<63 - 1

// Run carries out the change. A reservation that the host refuses gives store.ErrNotReserved.
func (op *Op) Run(objects store.Store, packs Packs) error {
	var err error
	off := int64(op.off)
	switch op.kind {
	case opWrite:
		err = objects.WriteObject(op.object, off, op.data)
	case opZero:
		err = objects.WriteObject(op.object, off, zeros[:op.length])
	case opShare:
		err = objects.ShareObject(op.object, off, op.data, packs.PackPath(op.object&^packBit))
	case opTruncate:
		err = objects.TruncateObject(op.object, off)
	case opShorten:
		var length int64
		length, err = objects.ObjectLength(op.object)
		if err == nil && length > off {
			err = objects.TruncateObject(op.object, off)
		}
	case opPunch:
		err = objects.PunchObject(op.object, off, int64(op.length))
	case opAllocate:
		err = objects.AllocateObject(op.object, off, int64(op.length))
	case opRemove:
		err = objects.RemoveObject(op.object)
	}

	if err != nil {
		return fmt.Errorf("object %x: %w", op.object, err)
	}
	return nil
}

// Apply carries out the changes of a log entry. The entry is committed, so a reservation that the
// host refuses does not fail it.
func Apply(ops []Op, objects store.Store, packs Packs) error {
	for i := range ops {
		if err := ops[i].Run(objects, packs); err != nil && !errors.Is(err, store.ErrNotReserved) {
			return err
		}
	}
	return nil
}

// WholeBlocks joins each write with the zeros that fill its last block. The host must read a block
// that is not cached before it can change a part of it, which would cost a replay a seek for each
// file. The result reuses the memory of ops.
func WholeBlocks(ops []Op) []Op {
	joined := ops[:0]
	for _, op := range ops {
		if len(joined) > 0 && op.kind == opZero {
			last := &joined[len(joined)-1]
			if last.kind == opWrite && last.object == op.object && last.off+last.length == op.off {
				last.data = slices.Concat(last.data, zeros[:op.length])
				last.length += op.length
				continue
			}
		}
		joined = append(joined, op)
	}
	return joined
}

// ReservedBytes returns the space that the changes reserve.
func ReservedBytes(ops []Op) (bytes uint64) {
	for i := range ops {
		if ops[i].kind == opAllocate {
			bytes += ops[i].length
		}
	}
	return bytes
}

// OffsetIn returns the offset of part within whole, if part is a subslice of whole.
func OffsetIn(whole, part []byte) (int, bool) {
	if len(part) == 0 || len(whole) == 0 {
		return 0, false
	}

	// If part starts before whole, the difference wraps around and is too large.
	at := uintptr(unsafe.Pointer(unsafe.SliceData(part))) - uintptr(unsafe.Pointer(unsafe.SliceData(whole)))
	if at > uintptr(len(whole)) || uintptr(len(part)) > uintptr(len(whole))-at {
		return 0, false
	}
	return int(at), true
}

// AppendOps encodes the changes of a log entry. Each is a kind u8 and the uvarints object, offset
// and length. Any data follows, or its uvarint offset if it is part of the entry.
func AppendOps(encoded []byte, ops []Op, entry []byte) []byte {
	for i := range ops {
		op := &ops[i]
		kind := op.kind
		offInEntry, dataInEntry := OffsetIn(entry, op.data)
		if dataInEntry {
			kind |= dataInEntryBit
		}

		encoded = append(encoded, byte(kind))
		for _, v := range [...]uint64{op.object, op.off, op.length} {
			encoded = binary.AppendUvarint(encoded, v)
		}
		if dataInEntry {
			encoded = binary.AppendUvarint(encoded, uint64(offInEntry))
		} else {
			encoded = append(encoded, op.data...)
		}
	}
	return encoded
}

// DecodeOps is the inverse of AppendOps. The result aliases both arguments.
func DecodeOps(encoded, entry []byte) (ops []Op, err error) {
	readUvarint := func() uint64 {
		v, n := binary.Uvarint(encoded)
		if n <= 0 {
			err = fmt.Errorf("%w: the effects are truncated", ErrCorrupt)
			return 0
		}
		encoded = encoded[n:]
		return v
	}

	for len(encoded) > 0 && err == nil {
		op := Op{kind: opKind(encoded[0] &^ dataInEntryBit)}
		dataInEntry := encoded[0]&dataInEntryBit != 0
		encoded = encoded[1:]
		op.object = readUvarint()
		op.off = readUvarint()
		op.length = readUvarint()
		if !op.validEffect() {
			return nil, fmt.Errorf("%w: an effect of kind %d for %d bytes at %d",
				ErrCorrupt, op.kind, op.length, op.off)
		}

		hasData := op.kind == opWrite || op.kind == opShare
		if !hasData {
			ops = append(ops, op)
			continue
		}

		switch {
		case dataInEntry:
			offInEntry := readUvarint()
			if offInEntry > uint64(len(entry)) || op.length > uint64(len(entry))-offInEntry {
				return nil, fmt.Errorf(
					"%w: the data of an effect lies outside the log entry, which may be the wrong entry", ErrCorrupt)
			}
			op.data = entry[offInEntry : offInEntry+op.length]
		case op.length > uint64(len(encoded)):
			return nil, fmt.Errorf("%w: the data of an effect is truncated", ErrCorrupt)
		default:
			op.data = encoded[:op.length]
			encoded = encoded[op.length:]
		}
		ops = append(ops, op)
	}
	return ops, err
}

// validEffect reports whether a log entry can have made a change of this kind and range.
func (op *Op) validEffect() bool {
	if op.kind < opWrite || op.kind > opShare {
		return false
	}
	if op.kind == opZero && op.length > BlockBytes {
		return false
	}
	return op.off <= maxObjectBytes && op.length <= maxObjectBytes-op.off
}
