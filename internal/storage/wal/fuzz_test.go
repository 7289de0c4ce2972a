package wal

import (
	"encoding/binary"
	"errors"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs/simdisk"
)

func FuzzDecodeFrameHeader(f *testing.F) {
	header := frameHeader{
		salt:    5,
		offset:  4096,
		synced:  4096,
		prevEnd: 8000,
		hard:    raftpb.HardState{Term: 3, Vote: 2, Commit: 1},
		trunc:   point{index: 1, term: 2},
		first:   7,
		count:   1,
		length:  136,
		flags:   flagReset,
	}
	b := make([]byte, frameHeaderBytes)
	header.encode(b)
	f.Add(b, uint64(5), int64(4096), int64(MinSegmentBytes))

	f.Fuzz(func(t *testing.T, encoded []byte, salt uint64, off, size int64) {
		h, ok := decodeFrameHeader(encoded, salt, off, size)
		if !ok {
			return
		}
		if h.length > size-off || h.dataOffset() > h.length {
			t.Errorf("accepted %+v in a segment of %d bytes, want only frames that fit", h, size)
		}

		again := make([]byte, frameHeaderBytes)
		h.encode(again)
		if string(again) != string(encoded[:frameHeaderBytes]) {
			t.Errorf("decoded and encoded again: got %x, want %x", again, encoded[:frameHeaderBytes])
		}
	})
}

// fuzzSegment builds a segment of frames with valid checksums, followed by raw. The frames' fields
// come from spec, 12 bytes per frame.
func fuzzSegment(spec, raw []byte) []byte {
	const salt = 0x1122334455667788
	seg := (&segmentHeader{seq: 1, salt: salt, size: MinSegmentBytes}).encode()

	for len(spec) >= 12 {
		count := int(spec[0] % 5)
		size := uint32(spec[1])
		off := int64(len(seg))
		header := frameHeader{
			salt:    salt,
			offset:  off,
			synced:  off - int64(spec[2]%3)*8,
			prevEnd: int64(spec[3] % 2),
			hard:    raftpb.HardState{Term: uint64(spec[4]), Vote: uint64(spec[5]), Commit: uint64(spec[6])},
			trunc:   point{index: uint64(spec[7]), term: uint64(spec[8])},
			first:   uint64(spec[9]) - uint64(spec[10]%2)*2,
			count:   count,
			flags:   uint32(spec[11] % 4),
		}
		header.length = roundUp(header.dataOffset()+int64(count)*int64(size), frameAlign)

		frame := make([]byte, header.length)
		for i := range count {
			d := descriptor{term: uint64(spec[4]), length: size, checksum: checksum(make([]byte, size))}
			d.bulkPages = uint16(spec[11] / 64) // refers to a pack that does not exist
			d.encode(frame[frameHeaderBytes+i*descriptorBytes:])
		}
		header.descriptorSum = checksum(frame[frameHeaderBytes:header.dataOffset()])
		header.encode(frame)

		seg = append(seg, frame...)
		spec = spec[12:]
	}

	seg = append(seg, raw...)
	if len(seg) < MinSegmentBytes {
		seg = append(seg, make([]byte, MinSegmentBytes-len(seg))...)
	}
	return seg
}

// FuzzOpen opens a log with a single fabricated segment. Open must return an error or a consistent
// log.
func FuzzOpen(f *testing.F) {
	f.Add([]byte{2, 100, 0, 0, 1, 1, 0, 0, 0, 1, 0, 0, 1, 50, 0, 0, 1, 1, 2, 0, 0, 3, 0, 0}, []byte(nil))
	f.Add([]byte{0, 0, 0, 0, 1, 1, 9, 9, 1, 0, 0, 1, 1, 50, 0, 0, 1, 1, 9, 9, 1, 10, 0, 0}, []byte("rest"))
	f.Add([]byte{2, 100, 0, 0, 1, 1, 0, 0, 0, 1, 0, 64, 1, 19, 0, 0, 1, 1, 2, 0, 0, 3, 0, 64}, []byte(nil))
	f.Add([]byte{}, binary.LittleEndian.AppendUint64(nil, 0x1122334455667788))
	// a truncation index that decreases
	f.Add([]byte("2\x0f@\xf9d\u0398\x0f@\x00\x00\x05\xff\xff\x05\x00\x01\x01\x02\x00\x00\x00\x03\x00\x01"), []byte(nil))

	f.Fuzz(func(t *testing.T, spec, raw []byte) {
		fsys := simdisk.New(1)
		must(t, fsys.MkdirAll(testDir))
		must(t, overwrite(fsys, testDir+"/0000000000000001.seg", 0, fuzzSegment(spec, raw)))

		opts := testOptions(newRand(1))
		log, err := Open(fsys, testDir, opts)
		if err != nil {
			if !errors.Is(err, ErrCorrupt) {
				t.Fatalf("Open: got %v, want success or ErrCorrupt", err)
			}
			return
		}

		first := log.FirstIndex()
		last := log.LastIndex()
		if log.HardState().Commit > last || first > last+1 {
			t.Fatalf("got first %d, last %d, commit %d, want first <= last+1 and commit <= last",
				first, last, log.HardState().Commit)
		}
		var missing *PayloadError
		if _, err := log.Entries(first, last+1, 1<<62); err != nil && !errors.As(err, &missing) {
			t.Fatalf("Entries: got %v, want success or a PayloadError", err)
		}

		must(t, log.Append(Batch{Entries: span(last+1, last+1, 300, 10)}))
		log = mustOpen(t, fsys, opts)
		if log.LastIndex() != last+1 {
			t.Fatalf("last entry %d after a reopen, want %d", log.LastIndex(), last+1)
		}
	})
}
