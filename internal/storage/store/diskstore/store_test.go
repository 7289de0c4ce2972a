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

func randomBatch(rnd *rand.Rand) *store.Batch {
	var b store.Batch
	key := func() []byte { return binary.BigEndian.AppendUint16(nil, uint16(rnd.IntN(300))) }
	for range 1 + rnd.IntN(4) {
		switch rnd.IntN(8) {
		default:
			b.Set(key(), binary.BigEndian.AppendUint64(nil, rnd.Uint64())[:rnd.IntN(9)])
		case 5, 6:
			b.Delete(key())
		case 7:
			lo := key()
			hi := binary.BigEndian.AppendUint16(nil, binary.BigEndian.Uint16(lo)+uint16(rnd.IntN(10)))
			b.DeleteRange(lo, hi)
		}
	}
	return &b
}

// randomOffset returns an offset near an error-prone boundary: a page, a chunk, or the limit of
// off_t.
func randomOffset(rnd *rand.Rand) int64 {
	base := []int64{0, 0, 4096, 40960, chunkBytes, 3 * chunkBytes}[rnd.IntN(6)]
	return max(0, base+int64(rnd.IntN(20000))-10000)
}

func randomObjectChange(rnd *rand.Rand, stores ...store.Store) error {
	id, off, length := uint64(1+rnd.IntN(6)), randomOffset(rnd), int64(1+rnd.IntN(9000))
	data := make([]byte, length)
	for i := range data {
		data[i] = byte(rnd.Uint32())
	}
	kind := rnd.IntN(10)
	for _, s := range stores {
		var err error
		switch kind {
		default:
			err = s.WriteObject(id, off, data)
		case 5:
			err = s.TruncateObject(id, off)
		case 6:
			err = s.PunchObject(id, off, length)
		case 7:
			err = s.AllocateObject(id, off, length)
		case 8:
			err = s.RemoveObject(id)
		case 9:
			err = s.TruncateObject(id, 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func compareObjects(t *testing.T, a, b store.Store, rnd *rand.Rand) {
	t.Helper()
	for id := uint64(1); id < 7; id++ {
		x := make([]byte, 30000)
		y := make([]byte, 30000)
		for _, off := range []int64{0, 30000, chunkBytes - 10000, 3*chunkBytes - 10000, randomOffset(rnd)} {
			for _, read := range []func(uint64, int64, []byte) error{b.ReadObject, b.ReadObjectUncached} {
				check(t, a.ReadObject(id, off, x))
				check(t, read(id, off, y))
				if !bytes.Equal(x, y) {
					t.Fatalf("object %d differs at %d", id, off)
				}
			}
		}
	}
}

func TestMemAndDiskAgree(t *testing.T) {
	dir := t.TempDir()
	d, m := openDisk(t, dir), store.NewMem()
	defer func() { check(t, d.Close()) }()
	rnd := newRand(1)
	for i := range 3000 {
		b := randomBatch(rnd)
		check(t, m.Commit(b))
		check(t, d.Commit(b))
		check(t, randomObjectChange(rnd, m, d))
		switch rnd.IntN(60) {
		case 0:
			compareObjects(t, m, d, rnd)
		case 1:
			if x, y := dump(t, m.Scan), dump(t, d.Scan); !slices.Equal(x, y) {
				t.Fatalf("after %d batches: %v and %v", i, x, y)
			}
		case 2:
			key := binary.BigEndian.AppendUint16(nil, uint16(rnd.IntN(300)))
			x, errX := m.Get(key)
			y, errY := d.Get(key)
			if !bytes.Equal(x, y) || errors.Is(errX, store.ErrNotFound) != errors.Is(errY, store.ErrNotFound) {
				t.Fatalf("get %x: %x %v and %x %v", key, x, errX, y, errY)
			}
		case 3:
			check(t, d.SyncObjects(context.Background()))
			check(t, d.FlushMeta(context.Background()))
		case 4:
			check(t, d.Close())
			d = openDisk(t, dir)
		}
	}
	compareObjects(t, m, d, rnd)
	for _, s := range []store.Store{m, d} {
		for id := range uint64(7) {
			check(t, s.RemoveObject(id))
		}
		check(t, s.ListObjects(func(id uint64) bool {
			t.Errorf("%T: object %d is still there", s, id)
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
			t.Fatal("metadata is no prefix of the commits")
		}
		if last := lastIndexFunc(states, func(s []string) bool { return slices.Equal(s, got) }); last < 30 {
			t.Fatalf("metadata of commit %d: flushed batches are gone", last)
		}
		page := make([]byte, 100)
		check(t, m.ReadObject(1, 0, page))
		for _, b := range page {
			if b < 31 {
				t.Fatalf("byte %d: synced data is gone", b)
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
		flushed, count := 0, 200+rnd.IntN(1500)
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
			t.Fatalf("seed %d: %d of %d batches are there, %d were flushed", seed, kept, count, flushed)
		}
		for i := 1; i <= count; i++ {
			_, err := after.Get(binary.BigEndian.AppendUint32([]byte("key"), uint32(i)))
			if (err == nil) != (i <= kept) {
				t.Fatalf("seed %d: batch %d of %d kept: %v", seed, i, kept, err)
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
		t.Errorf("%d files left in the trash", len(names))
	}
	check(t, d.Close())
}

func TestMemFlipObject(t *testing.T) {
	ctx := context.Background()
	m := store.NewMem()
	if err := errors.Join(m.WriteObject(1, 0, []byte("abcd")), m.SyncObjects(ctx)); err != nil {
		t.Fatal(err)
	}
	if m.FlipObject(2, 0, 0) || m.FlipObject(1, 4, 0) || !m.FlipObject(1, 1, 0) {
		t.Error("a bit flips where nothing is, or none where something is")
	}
	read := func(want string) {
		t.Helper()
		got := make([]byte, 4)
		if err := m.ReadObject(1, 0, got); err != nil || string(got) != want {
			t.Errorf("%q, %v; want %q", got, err, want)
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
