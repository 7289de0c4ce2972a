package content

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
)

func FuzzChunk(f *testing.F) {
	c := chunk{version: 9, dataMask: 1<<63 | 5, unsealedMask: 4, patchedMask: 1}
	for i := range eachBit(c.dataMask) {
		c.sums[i] = 100
		c.versions[i] = 1 + i%8
	}
	f.Add(c.encode(new(store.Arena)))

	f.Fuzz(func(t *testing.T, b []byte) {
		var c, again chunk
		if !c.decode(b) {
			return
		}

		if !again.decode(c.encode(new(store.Arena))) || again != c {
			t.Fatalf("%+v became %+v, want it unchanged", c, again)
		}
		for i := range eachBit(c.dataMask) {
			if c.versions[i] == 0 || c.versions[i] > c.version {
				t.Fatalf("block %d has version %d, want 1 to the chunk's version %d", i, c.versions[i], c.version)
			}
		}
	})
}

func FuzzPatch(f *testing.F) {
	p := patch{version: 3}
	p.put(0, []byte("first"))
	p.put(BlockBytes-4, []byte("last"))
	f.Add(p.encode())

	f.Fuzz(func(t *testing.T, b []byte) {
		var p, again patch
		var ok bool
		p.version, ok = walkPatch(b, p.put)
		if !ok {
			return
		}

		again.version, ok = walkPatch(p.encode(), again.put)
		if !ok || again != p {
			t.Fatalf("%x became %x, want it to decode to the same patch", b, p.encode())
		}
	})
}

func FuzzExtent(f *testing.F) {
	f.Add(Key(prefixPlaced, 5, 9), extent{2, 9, 7, 100}.encode(new(store.Arena)))
	f.Fuzz(func(t *testing.T, key, b []byte) {
		_, e, err := decodeExtent(key, b)
		if err != nil {
			return
		}

		_, again, err := decodeExtent(key, e.encode(new(store.Arena)))
		if err != nil || again != e || e.first >= e.end || e.end > MaxBlocks {
			t.Fatalf("%+v became %+v (error %v), want it unchanged, not empty and within MaxBlocks", e, again, err)
		}
	})
}

func FuzzFreed(f *testing.F) {
	f.Add(Key(prefixFreed, packBit|bundleBit, 9), []byte{2, 77})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		freed, err := decodeFreed(key, value)
		if err == nil && (freed.First >= freed.End || freed.End > MaxBlocks) {
			t.Fatalf("got %+v, want a range that is not empty and within MaxBlocks", freed)
		}
	})
}

func FuzzDecodeOps(f *testing.F) {
	entry := bytes.Repeat([]byte("entry"), 20)
	f.Add(AppendOps(nil, []Op{
		{opWrite, 5, 9, 10, entry[50:60]}, {opWrite, 6, 0, 3, []byte("own")}, {opShare, packBit | 1, 0, 100, entry},
		{opTruncate, 7, 3, 0, nil}, {opPunch, 8, 1, 2, nil}, {opZero, 8, 1, 2, nil}, {opRemove, 9, 0, 0, nil},
	}, entry))

	f.Fuzz(func(t *testing.T, b []byte) {
		ops, err := DecodeOps(b, entry)
		if err != nil {
			return
		}

		same := func(a, b Op) bool {
			sameRange := a.object == b.object && a.off == b.off && a.length == b.length
			equal := a.kind == b.kind && sameRange && bytes.Equal(a.data, b.data)
			return equal && a.off+a.length <= maxObjectBytes
		}
		if again, err := DecodeOps(AppendOps(nil, ops, entry), entry); err != nil ||
			!slices.EqualFunc(ops, again, same) {
			t.Fatalf("%+v became %+v (error %v), want them unchanged and within maxBytes", ops, again, err)
		}
	})
}

// FuzzDecodeBlocks covers DecodeRange too.
func FuzzDecodeBlocks(f *testing.F) {
	blocks := Blocks{
		Range:    Range{5, MaxBlocks - 2, MaxBlocks},
		Versions: []uint64{0, 1 << 55},
		Intact:   []bool{false, true},
	}
	f.Add(blocks.AppendHead(nil), uint16(2*BlockBytes))
	blocks.Intact[1] = false // an answer without data
	f.Add(blocks.AppendHead(nil), uint16(0))

	f.Fuzz(func(t *testing.T, head []byte, dataBytes uint16) {
		blocks, _, err := DecodeBlocks(slices.Concat(head, make([]byte, dataBytes)))
		if err != nil {
			return
		}

		again, rest, err := DecodeBlocks(append(blocks.AppendHead(nil), blocks.Data...))
		size := blocks.Blocks() * BlockBytes
		if !slices.Contains(blocks.Intact, true) {
			size = 0
		}

		if _, pack := IsPack(blocks.File); pack {
			t.Fatalf("decoded %v of a pack, want an error", blocks.Range)
		}
		if err != nil || len(rest) > 0 || !reflect.DeepEqual(blocks, again) {
			t.Fatalf("%v became %v with %d bytes left (error %v), want the same blocks",
				blocks.Range, again.Range, len(rest), err)
		}
		if uint64(len(blocks.Data)) != size {
			t.Fatalf("%v has %d bytes of data, want %d", blocks.Range, len(blocks.Data), size)
		}
	})
}
