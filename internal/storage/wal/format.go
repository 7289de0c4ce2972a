package wal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"

	"go.etcd.io/raft/v3/raftpb"
)

const (
	version = 2

	segmentMagic       = "HFastLog"
	segmentHeaderBytes = 4096 // a full page, so that no frame write touches it
	segmentFieldBytes  = 40

	frameMagic       = 0x4d465348
	frameHeaderBytes = 104
	descriptorBytes  = 24
	referenceBytes   = 20
	frameAlign       = 8
	pageBytes        = 4096
)

// Flags of a frame.
const (
	flagReset  = 1 // all earlier frames are void
	flagClosed = 2 // the log was closed after this frame
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(buf []byte) uint32 { return crc32.Checksum(buf, castagnoli) }

// segmentHeader is the content of a segment's first page.
type segmentHeader struct {
	seq  uint64
	salt uint64
	size int64
}

// encode returns the first page of a segment. The package documentation has the layout.
func (h *segmentHeader) encode() []byte {
	buf := make([]byte, segmentHeaderBytes)
	copy(buf, segmentMagic)

	order := binary.LittleEndian
	order.PutUint32(buf[8:], version)
	order.PutUint64(buf[16:], h.seq)
	order.PutUint64(buf[24:], h.salt)
	order.PutUint64(buf[32:], uint64(h.size))
	order.PutUint32(buf[12:], checksum(buf[16:segmentFieldBytes]))
	return buf
}

// decodeSegmentHeader decodes buf, the first segmentFieldBytes of a segment. The error describes
// why buf is invalid.
func decodeSegmentHeader(buf []byte) (segmentHeader, error) {
	order := binary.LittleEndian
	if string(buf[:8]) != segmentMagic {
		return segmentHeader{}, fmt.Errorf("it does not start with %q", segmentMagic)
	}
	if v := order.Uint32(buf[8:]); v != version {
		return segmentHeader{}, &VersionError{Version: v}
	}
	if order.Uint32(buf[12:]) != checksum(buf[16:segmentFieldBytes]) {
		return segmentHeader{}, fmt.Errorf("the checksum of the segment header does not match")
	}

	header := segmentHeader{
		seq:  order.Uint64(buf[16:]),
		salt: order.Uint64(buf[24:]),
		size: int64(order.Uint64(buf[32:])),
	}
	if header.size < segmentHeaderBytes || header.size > MaxSegmentBytes {
		return segmentHeader{}, fmt.Errorf("invalid segment size of %d bytes", header.size)
	}
	return header, nil
}

// point is a position in the log.
type point struct {
	index, term uint64
}

// frameHeader is a frame without its entries.
type frameHeader struct {
	salt          uint64
	offset        int64
	synced        int64
	prevEnd       int64
	hard          raftpb.HardState
	trunc         point
	first         uint64
	count         int
	length        int64
	descriptorSum uint32 // checksum of the descriptors
	flags         uint32
}

// encode writes the header to the start of buf. The package documentation has the layout.
func (h *frameHeader) encode(buf []byte) {
	order := binary.LittleEndian
	order.PutUint64(buf[0:], h.salt)
	order.PutUint64(buf[8:], uint64(h.offset))
	order.PutUint32(buf[16:], frameMagic)
	order.PutUint64(buf[24:], uint64(h.synced))
	order.PutUint64(buf[32:], uint64(h.prevEnd))
	order.PutUint64(buf[40:], h.hard.Term)
	order.PutUint64(buf[48:], h.hard.Vote)
	order.PutUint64(buf[56:], h.hard.Commit)
	order.PutUint64(buf[64:], h.trunc.index)
	order.PutUint64(buf[72:], h.trunc.term)
	order.PutUint64(buf[80:], h.first)
	order.PutUint32(buf[88:], uint32(h.count))
	order.PutUint32(buf[92:], uint32(h.length))
	order.PutUint32(buf[96:], h.descriptorSum)
	order.PutUint32(buf[100:], h.flags)

	order.PutUint32(buf[20:], frameChecksum(buf))
}

// frameChecksum returns the checksum of an encoded frame header, which covers all but its own
// field.
func frameChecksum(buf []byte) uint32 {
	return crc32.Update(checksum(buf[:20]), castagnoli, buf[24:frameHeaderBytes])
}

// decodeFrameHeader decodes the frame header buf, read at offset off of a segment with the given
// salt and size. It reports whether buf is a valid header for that segment and offset.
func decodeFrameHeader(buf []byte, salt uint64, off, size int64) (frameHeader, bool) {
	if len(buf) < frameHeaderBytes {
		return frameHeader{}, false
	}

	order := binary.LittleEndian
	belongsHere := order.Uint64(buf[0:]) == salt && order.Uint64(buf[8:]) == uint64(off)
	if !belongsHere {
		return frameHeader{}, false
	}
	intact := order.Uint32(buf[16:]) == frameMagic && order.Uint32(buf[20:]) == frameChecksum(buf)
	if !intact {
		return frameHeader{}, false
	}

	header := frameHeader{
		salt:    salt,
		offset:  off,
		synced:  int64(order.Uint64(buf[24:])),
		prevEnd: int64(order.Uint64(buf[32:])),
		hard: raftpb.HardState{
			Term:   order.Uint64(buf[40:]),
			Vote:   order.Uint64(buf[48:]),
			Commit: order.Uint64(buf[56:]),
		},
		trunc:         point{index: order.Uint64(buf[64:]), term: order.Uint64(buf[72:])},
		first:         order.Uint64(buf[80:]),
		count:         int(order.Uint32(buf[88:])),
		length:        int64(order.Uint32(buf[92:])),
		descriptorSum: order.Uint32(buf[96:]),
		flags:         order.Uint32(buf[100:]),
	}

	// The checksum already implies these conditions. They are checked so that memory safety does
	// not depend on it.
	validLength := header.length >= header.dataOffset() && header.length <= size-off && header.length%frameAlign == 0
	validIndexes := header.first <= math.MaxUint64-uint64(header.count)
	validOffsets := header.synced >= 0 && header.synced <= off && header.prevEnd >= 0
	return header, validLength && validIndexes && validOffsets
}

// dataOffset returns the offset of the first entry's data in the frame.
func (h *frameHeader) dataOffset() int64 { return frameHeaderBytes + int64(h.count)*descriptorBytes }

// descriptor describes one entry of a frame.
type descriptor struct {
	term      uint64
	length    uint32
	checksum  uint32
	kind      raftpb.EntryType
	bulkPages uint16    // size of the bulk; if not 0, the stored data starts with a reference
	ref       reference // set by scanner.frame
}

// hasBulk reports whether a part of the entry is in a pack.
func (d descriptor) hasBulk() bool { return d.bulkPages > 0 }

// locAt returns the location of the entry if its stored data is at off.
func (d *descriptor) locAt(off int64) loc {
	return loc{off: uint32(off), length: d.length, checksum: d.checksum, kind: uint16(d.kind), bulkPages: d.bulkPages}
}

// encode writes the descriptor to the start of buf. The package documentation has the layout.
func (d *descriptor) encode(buf []byte) {
	order := binary.LittleEndian
	order.PutUint64(buf[0:], d.term)
	order.PutUint32(buf[8:], d.length)
	order.PutUint32(buf[12:], d.checksum)
	order.PutUint32(buf[16:], uint32(d.kind))
	order.PutUint32(buf[20:], uint32(d.bulkPages)) // with the two zero bytes that follow
}

func decodeDescriptor(buf []byte) descriptor {
	order := binary.LittleEndian
	return descriptor{
		term:      order.Uint64(buf[0:]),
		length:    order.Uint32(buf[8:]),
		checksum:  order.Uint32(buf[12:]),
		kind:      raftpb.EntryType(order.Uint32(buf[16:])),
		bulkPages: order.Uint16(buf[20:]),
	}
}

// reference stands for the bulk of an entry in a frame.
type reference struct {
	pack        uint64
	packOffset  uint32 // of the bulk in the pack
	entryOffset uint32 // of the bulk in the entry's data
	checksum    uint32 // of the whole entry's data
}

func (r *reference) encode() []byte {
	buf := make([]byte, referenceBytes)
	order := binary.LittleEndian
	order.PutUint64(buf[0:], r.pack)
	order.PutUint32(buf[8:], r.packOffset)
	order.PutUint32(buf[12:], r.entryOffset)
	order.PutUint32(buf[16:], r.checksum)
	return buf
}

func decodeReference(buf []byte) reference {
	order := binary.LittleEndian
	return reference{
		pack:        order.Uint64(buf[0:]),
		packOffset:  order.Uint32(buf[8:]),
		entryOffset: order.Uint32(buf[12:]),
		checksum:    order.Uint32(buf[16:]),
	}
}

// decodeDescriptors decodes the h.count descriptors in buf and reports whether they match the frame
// header.
func (h *frameHeader) decodeDescriptors(buf []byte) ([]descriptor, bool) {
	if checksum(buf) != h.descriptorSum {
		return nil, false
	}

	descriptors := make([]descriptor, h.count)
	length := h.dataOffset()
	for i := range descriptors {
		descriptors[i] = decodeDescriptor(buf[i*descriptorBytes:])
		length += int64(descriptors[i].length)
	}
	return descriptors, roundUp(length, frameAlign) == h.length
}

// frameBytes returns the length of a frame of entries.
func frameBytes(entries []raftpb.Entry) int64 {
	n := int64(frameHeaderBytes + len(entries)*descriptorBytes)
	for i := range entries {
		n += int64(len(entries[i].Data))
	}
	return roundUp(n, frameAlign)
}

// roundUp returns the least multiple of unit, a power of two, that is not below n.
func roundUp(n, unit int64) int64 { return (n + unit - 1) &^ (unit - 1) }
