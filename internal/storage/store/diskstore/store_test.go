package diskstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"holdfast/internal/storage/store"
)

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 1)) }

func openDisk(t testing.TB, dir string) *Disk {
	t.Helper()
	d, err := Open(dir, Options{OpenFiles: 4})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// dump lists all pairs.
func dump(t testing.TB, scan func(lo, hi []byte, fn func(k, v []byte) bool) error) []string {
	t.Helper()
	var all []string
	check(t, scan(nil, nil, func(k, v []byte) bool {
		all = append(all, fmt.Sprintf("%x=%x", k, v))
		return true
	}))
	return all
}

// randomBatch returns up to four changes of keys from a small range.
func randomBatch(rnd *rand.Rand) *store.Batch {
	var batch store.Batch
	key := func() []byte { return binary.BigEndian.AppendUint16(nil, uint16(rnd.IntN(300))) }

	for range 1 + rnd.IntN(4) {
		switch rnd.IntN(8) {
		default:
			batch.Set(key(), binary.BigEndian.AppendUint64(nil, rnd.Uint64())[:rnd.IntN(9)])
		case 5, 6:
			batch.Delete(key())
		case 7:
			lo := key()
			hi := binary.BigEndian.AppendUint16(nil, binary.BigEndian.Uint16(lo)+uint16(rnd.IntN(10)))
			batch.DeleteRange(lo, hi)
		}
	}
	return &batch
}

// randomOffset returns an offset near an error-prone boundary: a page, a chunk, or the limit of
// off_t.
func randomOffset(rnd *rand.Rand) int64 {
	base := []int64{0, 0, 4096, 40960, chunkBytes, 3 * chunkBytes}[rnd.IntN(6)]
	return max(0, base+int64(rnd.IntN(20000))-10000)
}

// randomObjectChange makes the same random change in each of the stores.
func randomObjectChange(rnd *rand.Rand, stores ...store.Store) error {
	id := uint64(1 + rnd.IntN(6))
	off := randomOffset(rnd)
	length := int64(1 + rnd.IntN(9000))
	data := make([]byte, length)
	for i := range data {
		data[i] = byte(rnd.Uint32())
	}

	kind := rnd.IntN(10)
	for _, target := range stores {
		var err error
		switch kind {
		default:
			err = target.WriteObject(id, off, data)
		case 5:
			err = target.TruncateObject(id, off)
		case 6:
			err = target.PunchObject(id, off, length)
		case 7:
			err = target.AllocateObject(id, off, length)
		case 8:
			err = target.RemoveObject(id)
		case 9:
			err = target.TruncateObject(id, 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// compareObjects checks that cached and uncached reads of disk return what model holds.
func compareObjects(t *testing.T, model, disk store.Store, rnd *rand.Rand) {
	t.Helper()
	for id := uint64(1); id < 7; id++ {
		want := make([]byte, 30000)
		got := make([]byte, 30000)
		for _, off := range []int64{0, 30000, chunkBytes - 10000, 3*chunkBytes - 10000, randomOffset(rnd)} {
			for _, read := range []func(uint64, int64, []byte) error{disk.ReadObject, disk.ReadObjectUncached} {
				check(t, model.ReadObject(id, off, want))
				check(t, read(id, off, got))
				if !bytes.Equal(want, got) {
					t.Fatalf("object %d at offset %d: the disk's data differs from the model's", id, off)
				}
			}
		}
	}
}

func TestMemAndDiskAgree(t *testing.T) {
	dir := t.TempDir()
	disk := openDisk(t, dir)
	model := store.NewMem()
	defer func() { check(t, disk.Close()) }()

	rnd := newRand(1)
	for i := range 3000 {
		b := randomBatch(rnd)
		check(t, model.Commit(b))
		check(t, disk.Commit(b))
		check(t, randomObjectChange(rnd, model, disk))

		switch rnd.IntN(60) {
		case 0:
			compareObjects(t, model, disk, rnd)
		case 1:
			want := dump(t, model.Scan)
			got := dump(t, disk.Scan)
			if !slices.Equal(want, got) {
				t.Fatalf("Scan after %d batches: got %v, want %v", i, got, want)
			}
		case 2:
			key := binary.BigEndian.AppendUint16(nil, uint16(rnd.IntN(300)))
			want, wantErr := model.Get(key)
			got, gotErr := disk.Get(key)
			if !bytes.Equal(want, got) ||
				errors.Is(wantErr, store.ErrNotFound) != errors.Is(gotErr, store.ErrNotFound) {
				t.Fatalf("Get(%x): got %x, %v, want %x, %v", key, got, gotErr, want, wantErr)
			}
		case 3:
			check(t, disk.SyncObjects(context.Background()))
			check(t, disk.FlushMeta(context.Background()))
		case 4:
			check(t, disk.Close())
			disk = openDisk(t, dir)
		}
	}
	compareObjects(t, model, disk, rnd)

	for _, s := range []store.Store{model, disk} {
		for id := range uint64(7) {
			check(t, s.RemoveObject(id))
		}
		check(t, s.ListObjects(func(id uint64) bool {
			t.Errorf("%T: object %d is listed after its removal", s, id)
			return true
		}))
	}
}

// TestMemCrash checks both crash guarantees: the metadata matches some commit since the flush, and
// every page of an object holds data that was written to it since the sync.
func TestMemCrash(t *testing.T) {
	ctx := context.Background()
	for seed := range uint64(50) {
		rnd := newRand(seed)
		m := store.NewMem()
		var states [][]string
		for i := range 60 {
			check(t, m.Commit(randomBatch(rnd)))
			states = append(states, dump(t, m.Scan))
			check(t, m.WriteObject(1, 0, bytes.Repeat([]byte{byte(i + 1)}, 100)))
			if i == 30 {
				check(t, m.FlushMeta(ctx))
				check(t, m.SyncObjects(ctx))
			}
		}

		m.Crash(rnd)
		got := dump(t, m.Scan)
		at := slices.IndexFunc(states, func(s []string) bool { return slices.Equal(s, got) })
		if at < 0 {
			t.Fatalf("metadata after the crash: got %v, want the state after one of the commits", got)
		}
		if last := lastIndexFunc(states, func(s []string) bool { return slices.Equal(s, got) }); last < 30 {
			t.Fatalf("got the metadata of commit %d, want that of the flushed commit 30 or later", last)
		}

		page := make([]byte, 100)
		check(t, m.ReadObject(1, 0, page))
		for _, b := range page {
			if b < 31 {
				t.Fatalf("the object holds the value %d, want the synced value 31 or a later one", b)
			}
		}
	}
}

func lastIndexFunc[T any](s []T, fn func(T) bool) int {
	for i := len(s) - 1; i >= 0; i-- {
		if fn(s[i]) {
			return i
		}
	}
	return -1
}

// TestDiskCrashLeavesPrefix cuts the power of Pebble's file system at random moments.
func TestDiskCrashLeavesPrefix(t *testing.T) {
	ctx := context.Background()
	opt := Options{MemTableBytes: 256 << 10, CacheBytes: 1 << 20}.withDefaults()
	for seed := range uint64(12) {
		rnd := newRand(seed)
		fs := vfs.NewCrashableMem()
		m, err := openMetadata(fs, "meta", opt)
		check(t, err)
		syncRoot(t, fs)

		flushed := 0
		count := 200 + rnd.IntN(1500)
		for i := 1; i <= count; i++ {
			var b store.Batch
			b.Set([]byte("count"), binary.BigEndian.AppendUint32(nil, uint32(i)))
			b.Set(binary.BigEndian.AppendUint32([]byte("key"), uint32(i)), bytes.Repeat([]byte{byte(i)}, 500))
			check(t, m.Commit(&b))
			if rnd.IntN(300) == 0 {
				check(t, m.FlushMeta(ctx))
				flushed = i
			}
		}

		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: newRand(seed)})
		check(t, m.close())
		after, err := openMetadata(crashed, "meta", opt)
		check(t, err)

		kept := 0
		if v, err := after.Get([]byte("count")); err == nil {
			kept = int(binary.BigEndian.Uint32(v))
		}
		if kept < flushed || kept > count {
			t.Fatalf("seed %d: %d batches survived, want from %d (flushed) to %d (all)", seed, kept, flushed, count)
		}

		for i := 1; i <= count; i++ {
			_, err := after.Get(binary.BigEndian.AppendUint32([]byte("key"), uint32(i)))
			if (err == nil) != (i <= kept) {
				t.Fatalf("seed %d: Get of batch %d: got %v, want exactly the first %d batches to exist",
					seed, i, err, kept)
			}
		}
		check(t, after.close())
	}
}

// syncRoot syncs the store's directory as Open does.
func syncRoot(t *testing.T, fs vfs.FS) {
	root, err := fs.OpenDir("/")
	check(t, err)
	check(t, root.Sync())
	check(t, root.Close())
}

// TestTrashIsEmptied waits for the condition that it checks. Closing a store stops its trash
// goroutine.
func TestTrashIsEmptied(t *testing.T) {
	d := openDisk(t, t.TempDir())
	for id := range uint64(600) {
		check(t, d.WriteObject(id, 0, []byte("x")))
		check(t, d.RemoveObject(id))
	}

	d.trash.empty()
	names, err := vfs.Default.List(d.trash.dir)
	check(t, err)
	if len(names) > 0 {
		t.Errorf("%d files are left in the trash, want none", len(names))
	}
	check(t, d.Close())
}

func TestMemFlipObject(t *testing.T) {
	ctx := context.Background()
	m := store.NewMem()
	if err := errors.Join(m.WriteObject(1, 0, []byte("abcd")), m.SyncObjects(ctx)); err != nil {
		t.Fatal(err)
	}

	noObject := m.FlipObject(2, 0, 0)
	pastEnd := m.FlipObject(1, 4, 0)
	inData := m.FlipObject(1, 1, 0)
	if noObject || pastEnd || !inData {
		t.Errorf("FlipObject: got %t for no object, %t past the end, %t in the data, want false, false, true",
			noObject, pastEnd, inData)
	}

	read := func(want string) {
		t.Helper()
		got := make([]byte, 4)
		if err := m.ReadObject(1, 0, got); err != nil || string(got) != want {
			t.Errorf("ReadObject: got %q, %v, want %q", got, err, want)
		}
	}
	read("accd")

	m.Crash(rand.New(rand.NewPCG(1, 1)))
	read("accd")

	if err := m.WriteObject(1, 1, []byte("b")); err != nil {
		t.Fatal(err)
	}
	read("abcd")
}
