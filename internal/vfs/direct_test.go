package vfs

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"testing"
)

// TestUncachedWrites mixes them with others, and with reads that bring all into the page cache.
func TestUncachedWrites(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	f, err := OS().Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	source := rand.NewChaCha8([32]byte{})
	rng := rand.New(source)
	var want []byte
	for _, size := range []int64{0, 1, pageBytes, pageBytes + 1, 3 * pageBytes, directBytes + 3*pageBytes} {
		for _, off := range []int64{0, 1, pageBytes - 1, pageBytes} {
			for _, write := range []func([][]byte, int64) (int64, error){f.WriteVUncached, f.WriteVAt} {
				b := make([]byte, size)
				_, _ = source.Read(b)
				cut := rng.Int64N(size + 1)
				if n, err := write([][]byte{b[:cut], nil, b[cut:]}, off); n != size || err != nil {
					t.Fatalf("%d bytes at %d: wrote %d, %v", size, off, n, err)
				}
				if size > 0 {
					want = append(want, make([]byte, max(int(off+size)-len(want), 0))...)
					copy(want[off:], b)
				}
				if got, err := ReadFile(OS(), name); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("%d bytes at %d: something else is read, %v", size, off, err)
				}
			}
		}
	}
}

func TestWriteDirectWhereItCannot(t *testing.T) {
	f, err := OS().Open("/dev/null") // which refuses O_DIRECT
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if n, err := f.WriteVUncached([][]byte{make([]byte, UncachedBytes)}, 1); n != UncachedBytes || err != nil {
		t.Errorf("wrote %d bytes, %v", n, err)
	}
}
