package store

import (
	"bytes"
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

func TestCRCZeros(t *testing.T) {
	rnd := rand.New(rand.NewPCG(3, 0))
	for range 200 {
		data := make([]byte, rnd.IntN(50))
		for i := range data {
			data[i] = byte(rnd.Uint32())
		}
		n := rnd.IntN(5000)
		got := crcZeros(crc32.Checksum(data, castagnoli), int64(n))
		if want := crc32.Checksum(append(data, make([]byte, n)...), castagnoli); got != want {
			t.Fatalf("%d bytes and %d zeros: %x, want %x", len(data), n, got, want)
		}
	}
}

func FuzzReadStream(f *testing.F) {
	m := NewMem()
	for i := range 100 {
		if err := m.Commit(&Batch{Ops: []Op{{OpSet, []byte{byte(i)}, bytes.Repeat([]byte{1}, i)}}}); err != nil {
			f.Fatal(err)
		}
	}
	snap, _ := m.SnapshotMeta()
	var b bytes.Buffer
	if _, err := snap.WriteTo(&b); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte(streamMagic + "\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		total := 0
		_ = ReadStream(bytes.NewReader(stream), func(k, v []byte) error {
			total += len(k) + len(v)
			return nil
		})
		if total > len(stream) {
			t.Fatalf("%d bytes of pairs out of %d", total, len(stream))
		}
	})
}
