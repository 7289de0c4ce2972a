package diskstore

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"

	"holdfast/internal/storage/store"
)

// TestReadObjects compares batches with single reads: in holes, across the ends of files, in files
// that do not exist, and without the alignment that direct I/O needs.
func TestReadObjects(t *testing.T) {
	const block, objects, count = 4096, 6, 2*maxInFlight + 1
	disk := openDisk(t, t.TempDir())
	source := rand.NewChaCha8([32]byte{})
	random := rand.New(source)
	for id := range uint64(objects) {
		data := make([]byte, 3*block+100*id)
		_, _ = source.Read(data) // never fails
		check(t, disk.WriteObject(1+id, block, data))
	}

	for _, uncached := range []bool{false, true} {
		buf := bytes.Repeat([]byte{9}, count*2*block)
		reads := make([]store.Read, count)
		for i := range reads {
			off := random.Int64N(6)*block + random.Int64N(10)/9
			reads[i] = store.Read{Object: 1 + random.Uint64N(objects+1), Off: off, Buf: buf[i*2*block:][:2*block]}
		}
		disk.ReadObjects(reads, uncached)

		want := make([]byte, 2*block)
		for _, read := range reads {
			check(t, read.Err)
			check(t, disk.ReadObject(read.Object, read.Off, want))
			if !bytes.Equal(read.Buf, want) {
				t.Fatalf("uncached %t: object %d at %d differs from a single read", uncached, read.Object, read.Off)
			}
		}
	}

	check(t, os.Remove(disk.base(1)))
	reads := []store.Read{{Object: 1, Buf: make([]byte, 16*block)}}
	disk.ReadObjects(reads, true /* uncached */)
	if !bytes.Equal(reads[0].Buf, make([]byte, 16*block)) {
		t.Error("an uncached read got the data of a deleted file, want zeros")
	}
}
