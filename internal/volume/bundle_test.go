package volume

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

func (s *site) countObjects() (count int) {
	check(s.t, s.mem.ListObjects(func(uint64) bool {
		count++
		return true
	}))
	return count
}

// writeFiles creates files of a size, whose names and seeds are their numbers.
func (s *site) writeFiles(count, size int) (files []schema.Ino) {
	for i := range count {
		file := s.create(fmt.Sprint(i))
		s.ok(s.write(file, 0, noise(uint64(i), size), false /* bulk */))
		files = append(files, file)
	}
	return files
}

func TestWhichFilesGetHomeObjects(t *testing.T) {
	for _, tt := range []struct {
		name           string
		old, bulk      bool
		writes, length int
		want           bool
	}{
		{name: "small", writes: 1, length: 9000},
		{name: "small, before the upgrade is final", old: true, writes: 1, length: 9000, want: true},
		{name: "appended to a few times", writes: 10, length: 3000},
		{name: "appended to very often", writes: 40, length: 3000, want: true},
		{name: "1 MiB in small writes", writes: 8, length: 128 << 10},
		{name: "more in small writes", writes: 9, length: 128 << 10, want: true},
		{name: "large, with a partial block", bulk: true, writes: 3, length: 512<<10 + 100},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node := newSite(t)
			if !tt.old {
				node.upgrade()
			}

			// Two files take turns, so that their pieces do not merge.
			files := []schema.Ino{node.create("a"), node.create("b")}
			data := noise(1, tt.writes*tt.length)
			for off := 0; off < len(data); off += tt.length {
				for _, file := range files {
					node.ok(node.write(file, uint64(off), data[off:off+tt.length], tt.bulk))
				}
			}

			for _, file := range files {
				node.wantData(file, 0, data)
				if _, got := node.mem.ObjectBytes(uint64(file)); got != tt.want {
					t.Errorf("inode %d has a home object: got %t, want %t", file, got, tt.want)
				}
			}
		})
	}
}

// TestBundlesReturnTheirSpace fills more than one bundle, with a file across the boundary.
func TestBundlesReturnTheirSpace(t *testing.T) {
	const (
		count = 68
		size  = 250 * content.BlockBytes
	)
	node := newKeyedSite(t)
	files := node.writeFiles(count, size)
	node.checkpoint()
	want := func(objects int, bytes uint64) {
		t.Helper()
		if node.countObjects() != objects || node.hostBytes() != bytes {
			t.Fatalf("got %d objects with %d bytes, want %d with %d",
				node.countObjects(), node.hostBytes(), objects, bytes)
		}
	}

	for i := 0; i < count; i += 2 {
		node.remove(fmt.Sprint(i))
	}
	want(2, count*size)
	if !node.v.HasUnswept(count/2*size) || node.v.HasUnswept(count/2*size+1) {
		t.Errorf("HasUnswept does not find exactly %d bytes", count/2*size)
	}

	// A sweep that is repeated after a crash must not count its blocks twice.
	for seed := range uint64(4) {
		node.checkpoint()
		want(2, count/2*size)
		node.crash(rand.New(rand.NewPCG(seed, 1)))
	}

	for i := 1; i < count; i += 2 {
		node.wantData(files[i], 0, noise(uint64(i), size))
		node.remove(fmt.Sprint(i))
	}
	node.checkpoint()
	want(1, 0)
}

// hookedStore calls functions before some of a store's methods.
type hookedStore struct {
	store.Store
	onSync  func()
	onWrite func(off int64, data []byte)
}

func (s *hookedStore) SyncObjects(ctx context.Context) error {
	if hook := s.onSync; hook != nil {
		s.onSync = nil
		hook()
	}
	return s.Store.SyncObjects(ctx)
}

func (s *hookedStore) WriteObject(id uint64, off int64, data []byte) error {
	if s.onWrite != nil {
		s.onWrite(off, data)
	}
	return s.Store.WriteObject(id, off, data)
}

func newHookedSite(t *testing.T) (*site, *hookedStore) {
	node := newKeyedSite(t)
	hooks := &hookedStore{Store: node.mem}
	node.store = hooks
	node.open()
	return node, hooks
}

// TestSweepStopsAtItsCheckpoint removes a file during a checkpoint, which does not cover that.
func TestSweepStopsAtItsCheckpoint(t *testing.T) {
	const size = 2 * content.BlockBytes
	node, hooks := newHookedSite(t)
	node.writeFiles(2, size)
	node.remove("0")
	hooks.onSync = func() { node.remove("1") }

	for _, want := range []uint64{size, 0} {
		node.checkpoint()
		if got := node.hostBytes(); got != want {
			t.Errorf("the host stores %d bytes, want %d", got, want)
		}
	}
}

func TestReplayWritesWholeBlocks(t *testing.T) {
	node, hooks := newHookedSite(t)
	files := node.writeFiles(3, 9000)
	check(t, node.mem.FlushMeta(t.Context()))

	var end int64
	hooks.onWrite = func(off int64, data []byte) {
		if off != end || len(data)%content.BlockBytes != 0 {
			t.Errorf("got a write of %d bytes at %d, want whole blocks at %d", len(data), off, end)
		}
		end = off + int64(len(data))
	}
	node.crash(rand.New(rand.NewPCG(1, 1)))

	if end != 9*content.BlockBytes {
		t.Errorf("the replay has written up to %d, want 9 blocks", end)
	}
	node.wantData(files[2], 0, noise(2, 9000))
}

// A crash usually loses the metadata too, so that the entries are applied again instead of redone.
func TestRepeatedEntriesWriteWholeBlocks(t *testing.T) {
	node, hooks := newHookedSite(t)
	node.v.Backlog.SetReplayEnd(node.v.Applied() + 100)
	hooks.onWrite = func(off int64, data []byte) {
		if len(data)%content.BlockBytes != 0 {
			t.Errorf("got a write of %d bytes at %d, want whole blocks", len(data), off)
		}
	}

	files := node.writeFiles(3, 9000)
	node.wantData(files[2], 0, noise(2, 9000))
}

// TestRebuildBundlesOldFiles copies files that were written before the upgrade.
func TestRebuildBundlesOldFiles(t *testing.T) {
	const size = 3 * content.BlockBytes
	source := newSite(t)
	files := source.writeFiles(20, size)

	early := newSite(t)
	rebuild(t, early, source)
	if got := early.countObjects(); got != len(files) {
		t.Errorf("before the upgrade is final: got %d objects, want one for each of %d files", got, len(files))
	}

	source.upgrade()
	late := newSite(t)
	rebuild(t, late, source)
	for i, file := range files {
		late.wantData(file, 0, noise(uint64(i), size))
		if _, off := late.locate(file, 0); off != uint64(i*size) {
			t.Errorf("file %d lies at %d, want %d", i, off, i*size)
		}
	}
}

// TestSweepLeavesTheLengthAlone removes a file whose data has never arrived. Setting the length of
// its bundle could undo a concurrent append.
func TestSweepLeavesTheLengthAlone(t *testing.T) {
	disk := openDisk(t, t.TempDir())
	defer disk.Close()

	const bundle = 0xc000_0000_0000_0000
	check(t, disk.WriteObject(bundle, 0, noise(1, 2*content.BlockBytes)))
	check(t, content.SweepBundles(t.Context(), disk, []content.Range{{File: bundle, First: 1, End: 5}}))
	if length, err := disk.ObjectLength(bundle); length != 2*content.BlockBytes || err != nil {
		t.Errorf("got the length %d and %v, want 2 blocks", length, err)
	}
}
