package diskstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/storage/store"
)

// cachedFirst scans as the store's frequent callers do.
type cachedFirst struct{ *Disk }

func (c cachedFirst) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	rest := c.ScanCached(lo, hi, fn)
	if rest == nil {
		return nil
	}
	return c.Disk.Scan(rest, hi, fn)
}

// numberedKey returns a key like those of a file's chunks and extents.
func numberedKey(kind byte, n int) []byte {
	return binary.BigEndian.AppendUint64([]byte{kind, 0, 0, 0, 0, 0, 0, 0, 1}, uint64(n))
}

// fill commits count records of the given size, under the even numbers.
func fill(t testing.TB, disk *Disk, kind byte, count, size int) {
	var batch store.Batch
	for i := range count {
		batch.Reset()
		batch.Set(numberedKey(kind, 2*i), make([]byte, size))
		check(t, disk.Commit(&batch))
	}
	check(t, disk.FlushMeta(t.Context()))
	disk.db.measure()
}

func stopScan(_, _ []byte) bool     { return false }
func continueScan(_, _ []byte) bool { return true }

// TestLayersAgreeWithMem reads two stores that share a cache, at every step of their spills.
func TestLayersAgreeWithMem(t *testing.T) {
	for seed, cacheBytes := range []int64{200 << 10, 8 << 20} {
		rnd := newRand(uint64(seed))
		opt := Options{Cache: NewCache(cacheBytes)}
		disks := []*Disk{openWith(t, opt), openWith(t, opt)}
		models := []*store.Mem{store.NewMem(), store.NewMem()}
		var disk *Disk
		var model *store.Mem

		key := func() []byte {
			// Some keys directly follow others, and some differ only beyond their keyPrefix.
			suffix := []string{"", "\x00", "a long name", "a long name too"}[rnd.IntN(4)]
			return append(numberedKey(byte('a'+rnd.IntN(2)), rnd.IntN(30)), suffix...)
		}
		bounds := func() (lo, hi []byte) {
			lo, hi = key(), key()
			if bytes.Compare(lo, hi) > 0 {
				lo, hi = hi, lo
			}
			if rnd.IntN(8) == 0 {
				hi = []byte{hi[0] + 1}
			}
			return lo, hi
		}
		step := func(deletesRange bool) {
			var batch store.Batch
			for range 1 + rnd.IntN(3) {
				batch.Set(key(), bytes.Repeat([]byte{byte('a' + rnd.IntN(26))}, rnd.IntN(20)))
				batch.Delete(key())
				if deletesRange {
					batch.DeleteRange(bounds())
				}
			}
			check(t, disk.Stage(&batch))
			check(t, model.Stage(&batch))

			for range 8 {
				k := key()
				want, wantErr := model.Get(k)
				got, err := disk.Get(k)
				if !errors.Is(err, wantErr) || !bytes.Equal(got, want) || cap(got) != len(got) {
					t.Fatalf("seed %d: Get(%x): got %q, %v, want %q, %v", seed, k, got, err, want, wantErr)
				}
			}

			lo, hi := bounds()
			most := 1 + rnd.IntN(6)
			want := pairs(t, model, lo, hi, most, func() {})
			got := pairs(t, cachedFirst{disk}, lo, hi, most, func() {})
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d: from %x to %x: got %v, want %v", seed, lo, hi, got, want)
			}
		}

		for round := range 1000 {
			disk, model = disks[round%2], models[round%2]
			step(rnd.IntN(40) == 0)
			if rnd.IntN(10) == 0 {
				disk.db.spans.clear()
			}

			// Neither Stage nor a read may wait for the spill.
			staging := &disk.db.staging
			func() {
				staging.writeMu.Lock()
				defer staging.writeMu.Unlock()
				view := staging.rotate()
				step(false /* deletesRange */)
				check(t, disk.db.writeLocked(view.spilling.newestOps()))
				step(false /* deletesRange */)
				staging.view.Store(&stagingView{active: view.active})
			}()
		}

		if got := opt.Cache.records.size(); got == 0 || got > cacheBytes*3/16 {
			t.Errorf("the records take %d bytes, want from 1 to %d", got, cacheBytes*3/16)
		}
	}
}

// TestConcurrentReads has batches that set all keys to their own number. No read may go back in
// time, and no scan may see two numbers.
func TestConcurrentReads(t *testing.T) {
	const keys, batches = 4, 3000
	disk := openWith(t, Options{})
	lo, hi := numberedKey('a', 0), numberedKey('a', keys)

	var staged atomic.Uint64
	stage := func() {
		var batch store.Batch
		number := staged.Load() + 1
		if number%100 == 0 {
			batch.DeleteRange(lo, hi)
		}
		for i := range keys {
			batch.Set(numberedKey('a', i), binary.BigEndian.AppendUint64(nil, number))
		}
		check(t, disk.Stage(&batch))
		staged.Store(number)
	}
	stage()

	read := func() error {
		seen := []uint64{staged.Load()}
		note := func(_, value []byte) bool {
			seen = append(seen, binary.BigEndian.Uint64(value))
			return true
		}
		for i := range keys {
			value, err := disk.Get(numberedKey('a', i))
			if err != nil {
				return err
			}
			note(nil, value)
		}
		disk.ScanCached(lo, hi, note)

		before := len(seen)
		err := disk.Scan(lo, hi, note)
		scanned := seen[before:]
		if !slices.IsSorted(seen) || len(scanned) != keys || scanned[0] != scanned[keys-1] {
			return fmt.Errorf("got the batches %v, want them in order and the last %d equal", seen, keys)
		}
		return err
	}
	evictAndRead := func() error {
		disk.db.records.invalidate('a', 'a')
		disk.db.spans.clear()
		return read()
	}

	var done atomic.Bool
	var workers sync.WaitGroup
	defer workers.Wait()
	defer done.Store(true)
	for _, work := range []func() error{read, evictAndRead, disk.db.spill} {
		workers.Go(func() {
			for !done.Load() {
				if err := work(); err != nil {
					t.Error(err)
					return
				}
				runtime.Gosched()
			}
		})
	}
	for range batches {
		stage()
		runtime.Gosched()
	}
}

// fewestAllocations returns the allocations of the cheapest of many calls of fn. An average would
// include those of Pebble's background work, on a machine that is slow enough to interleave it.
func fewestAllocations(fn func()) float64 {
	fewest := testing.AllocsPerRun(1, fn)
	for range 20 {
		fewest = min(fewest, testing.AllocsPerRun(1, fn))
	}
	return fewest
}

// TestHotReadsStayCached checks that hot records, missing keys and short ranges need neither Pebble
// nor an allocation, whatever else the store does.
func TestHotReadsStayCached(t *testing.T) {
	const hot, cold = 50, 12000
	disk := openWith(t, Options{Cache: NewCache(4 << 20), MemTableBytes: 512 << 10})
	fill(t, disk, 'b', hot, 100)
	fill(t, disk, 'q', hot, 10)
	fill(t, disk, 'd', cold, 100)

	var chunks, extents [][]byte
	for i := range 2 * hot {
		chunks = append(chunks, numberedKey('b', i))
		extents = append(extents, numberedKey('q', i))
	}
	end := numberedKey('q', 1<<20)
	read := func() {
		for i := range chunks {
			if _, err := disk.Get(chunks[i]); (err == nil) != (i%2 == 0) {
				t.Fatalf("Get of key %d: got %v, want only the even keys to exist", i, err)
			}
			check(t, cachedFirst{disk}.Scan(extents[i], end, stopScan))
		}
	}
	read()

	for _, test := range []struct {
		after string
		do    func()
	}{
		{"one read", func() {}},
		{"overwrites", func() { fill(t, disk, 'b', hot, 101) }},
		{"new keys in the range", func() { fill(t, disk, 'q', 2*hot, 11) }},
		{"the deletion of other ranges", func() {
			var batch store.Batch
			batch.DeleteRange([]byte{'a'}, []byte{'b'})
			otherFile := binary.BigEndian.AppendUint64([]byte{'b'}, 2)
			batch.DeleteRange(otherFile, keyAfter(otherFile))
			check(t, disk.Commit(&batch))
		}},
		{"a long scan", func() {
			before := disk.db.spans.view.Load().bytes
			check(t, disk.Scan(numberedKey('d', 0), numberedKey('d', 2*cold), continueScan))
			if got := disk.db.spans.view.Load().bytes; got != before {
				t.Errorf("the spans take %d bytes after a long scan, want %d as before", got, before)
			}
		}},
		{"lookups of more than the cache holds", func() {
			for i := range cold {
				_, err := disk.Get(numberedKey('d', 2*i))
				check(t, err)
			}
		}},
	} {
		test.do()
		lookupsBefore, iteratorsBefore := disk.Misses()
		allocs := fewestAllocations(read) / float64(len(chunks))
		lookups, iterators := disk.Misses()
		if lookups != lookupsBefore || iterators != iteratorsBefore || allocs >= 0.5 {
			t.Errorf("after %s: got %d lookups, %d iterators and %.1f allocations for a read, want none",
				test.after, lookups-lookupsBefore, iterators-iteratorsBefore, allocs)
		}
	}
}

// TestWrittenStoresLeaveTheCache has ten stores whose memtables together exceed their cache.
func TestWrittenStoresLeaveTheCache(t *testing.T) {
	opt := Options{Cache: NewCache(4 << 20), MemTableBytes: 512 << 10}
	reader := openWith(t, opt)
	fill(t, reader, 'b', 3000, 100)
	read := func() (misses int64) {
		before := opt.Cache.blocks.Metrics().Misses
		check(t, reader.Scan([]byte{'b'}, nil, continueScan))
		return opt.Cache.blocks.Metrics().Misses - before
	}
	cold := read()

	for range 9 {
		fill(t, openWith(t, opt), 'f', 100, 4096)
	}

	// Pebble reads a few blocks of each new table in the background.
	if warm := read(); warm > cold/2 {
		t.Errorf("a repeated scan missed %d blocks, want far fewer than the %d of the first", warm, cold)
	}
}

// TestQuietStoresStayWithinTheCache reads more than the cache holds from stores whose memtables are
// far below their limit.
func TestQuietStoresStayWithinTheCache(t *testing.T) {
	const cacheBytes, records = 1 << 20, 500
	opt := Options{Cache: NewCache(cacheBytes)}
	for range 6 {
		disk := openWith(t, opt)
		fill(t, disk, 'q', records, 1000)
		for i := range records {
			check(t, disk.Scan(numberedKey('q', 2*i), numberedKey('q', 2*records), stopScan))
		}
	}

	// A store gives up the spans beyond its share only when it is next used.
	const most = cacheBytes * 5 / 4
	if got := opt.Cache.Bytes(); got > most {
		t.Errorf("the cache holds %d bytes, want at most %d", got, most)
	}
}

// TestStageIsBounded checks that Stage is cheap, and that its memory is limited even without Spill.
func TestStageIsBounded(t *testing.T) {
	const batches, valueBytes = 2000, 1000
	disk := openWith(t, Options{MemTableBytes: 1 << 20})
	var batch store.Batch
	batch.Set([]byte("state"), make([]byte, valueBytes))
	batch.Delete([]byte("slot"))

	if got := testing.AllocsPerRun(batches, func() { check(t, disk.Stage(&batch)) }); got > 1 {
		t.Errorf("Stage: got %v allocations, want 1", got)
	}
	staging := &disk.db.staging
	if got := staging.view.Load().active.bytes; got > staging.maxBytes {
		t.Errorf("%d bytes are staged, want at most %d", got, staging.maxBytes)
	}
	if got := disk.db.space.committedPos.Load(); got > batches*valueBytes/50 {
		t.Errorf("Pebble got %d bytes, want at most a fiftieth of the %d staged", got, batches*valueBytes)
	}
}

// BenchmarkMetadata does what small reads and overwrites of a large file ask of the metadata.
func BenchmarkMetadata(b *testing.B) {
	const chunks = 4096
	disk := openWith(b, Options{})
	fill(b, disk, 'b', chunks, 300)
	fill(b, disk, 'q', chunks, 10)

	rnd := newRand(1)
	end := numberedKey('q', 2*chunks)
	read := func() (chunk []byte) {
		n := 2 * rnd.IntN(chunks)
		chunk = numberedKey('b', n)
		if _, err := disk.Get(chunk); err != nil {
			b.Fatal(err)
		}
		if err := (cachedFirst{disk}).Scan(numberedKey('q', n), end, stopScan); err != nil {
			b.Fatal(err)
		}
		return chunk
	}

	for range 8 * chunks {
		read()
	}

	b.Run("read", func(b *testing.B) {
		for b.Loop() {
			read()
		}
	})
	b.Run("overwrite", func(b *testing.B) {
		var batch store.Batch
		value := make([]byte, 300)
		for i := 0; b.Loop(); i++ {
			batch.Reset()
			batch.Set(read(), value)
			batch.Set(numberedKey('e', i), value[:20])
			batch.Set(numberedKey('i', 0), value[:100])
			batch.Set(numberedKey('m', 0), value[:100])
			batch.Set(numberedKey('p', i%64), value[:150])
			check(b, disk.Commit(&batch))
		}
	})
}
