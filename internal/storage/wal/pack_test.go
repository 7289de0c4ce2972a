package wal

import (
	"bytes"
	"errors"
	"math"
	"path"
	"syscall"
	"testing"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"

	"go.etcd.io/raft/v3/raftpb"
)

const (
	testHeadBytes = 10
	// packedBytes is the size of an entry with two pages of bulk, of which a test's pack holds two.
	packedBytes = 2*pageBytes + 100
)

// testBulk selects the whole pages that follow a short header.
func testBulk(data []byte) (off, n int) {
	return testHeadBytes, (len(data) - testHeadBytes) / pageBytes * pageBytes
}

func packOptions() Options {
	opts := testOptions(newRand(1))
	opts.Bulk = testBulk
	opts.CacheBytes = -1
	return opts
}

// packOf returns the ID of the pack that holds the bulk of an entry.
func packOf(t *testing.T, log *Log, index uint64) uint64 {
	t.Helper()
	id, _, ok := log.Locate(index)
	if !ok || id == 0 || id >= packIDLimit {
		t.Fatalf("Locate(%d): got pack %x, %t, want a valid pack ID", index, id, ok)
	}
	return id
}

// wantPacks checks the number of packs that the log holds and that are in its directory.
func wantPacks(t *testing.T, log *Log, want int) {
	t.Helper()
	names, err := log.fs.List(log.dir)
	must(t, err)
	files := 0
	for _, name := range names {
		if path.Ext(name) == packSuffix {
			files++
		}
	}

	if held := log.Stats().Packs; held != want || files != want {
		t.Fatalf("%d packs are held and %d exist, want %d", held, files, want)
	}
}

func TestPacks(t *testing.T) {
	for _, tt := range []struct {
		name   string
		fs     vfs.FS
		dir    string
		cached bool
	}{
		{"simulated", simdisk.New(1), testDir, false},
		{"direct", vfs.OS(), t.TempDir(), false},
		{"cached", vfs.OS(), t.TempDir(), true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			opts := packOptions()
			opts.SegmentBytes = 1 << 20
			opts.CacheBulk = func([]byte) bool { return tt.cached }
			log, err := Open(tt.fs, tt.dir, opts)
			must(t, err)
			want := append(span(1, 7, 1, 300<<10), entry(8, 1, 100))
			must(t, log.Append(Batch{Entries: want[:1]}))
			must(t, log.Append(Batch{Entries: want[1:]}))
			must(t, log.Close())

			opts.Bulk = nil
			log, err = Open(tt.fs, tt.dir, opts)
			must(t, err)
			defer log.Close()
			wantLog(t, log, 1, want)
			wantPacks(t, log, 3)

			for _, e := range want {
				at, n := testBulk(e.Data)
				id, off, ok := log.Locate(e.Index)
				if ok != (n > 0) {
					t.Fatalf("Locate(%d): got found = %t, want %t", e.Index, ok, n > 0)
				}
				if !ok {
					continue
				}

				file, err := vfs.ReadFile(tt.fs, log.PackPath(id))
				must(t, err)
				if off%pageBytes != 0 || !bytes.Equal(file[off:][:n], e.Data[at:][:n]) {
					t.Errorf("Locate(%d): got offset %d, want the page boundary at which its bulk lies", e.Index, off)
				}
			}

			outline, err := log.Outline(1, 9, 700<<10)
			must(t, err)
			if len(outline) != 2 || len(outline[1].Data) != len(want[1].Data) {
				t.Errorf("the outline has %d entries, want 2 of their original length", len(outline))
			}

			var ends int64
			for _, e := range log.SegmentEnds() {
				ends += e.Bytes
			}
			if s := log.Stats(); s.PackBytes < 7*296<<10 || s.DiskBytes() != ends {
				t.Errorf("Stats: got %+v, want at least %d bytes in packs and %d on disk", s, 7*296<<10, ends)
			}
		})
	}
}

// btrfs is a file system whose new files claim to be on Btrfs.
type btrfs struct{ vfs.FS }

type btrfsFile struct{ vfs.File }

func (btrfsFile) Kind() vfs.Kind { return vfs.Btrfs }

func (b btrfs) Create(name string) (vfs.File, error) {
	file, err := b.FS.Create(name)
	return btrfsFile{file}, err
}

func TestPackBytesWithoutPreallocation(t *testing.T) {
	log := mustOpen(t, btrfs{simdisk.New(1)}, packOptions())
	for index := uint64(1); index <= 5; index++ {
		must(t, log.Append(Batch{Entries: span(index, index, 1, packedBytes)}))
		if got, want := uint64(log.Stats().PackBytes), index*2*pageBytes; got != want {
			t.Fatalf("the packs of %d entries take %d bytes, want %d", index, got, want)
		}
	}
}

func TestInvalidBulkIsIgnored(t *testing.T) {
	for _, bulk := range []struct{ off, length int }{
		{-1, pageBytes}, {0, -pageBytes}, {0, 100}, {101, 2 * pageBytes}, {math.MaxInt, pageBytes},
	} {
		opts := packOptions()
		opts.Bulk = func([]byte) (int, int) { return bulk.off, bulk.length }
		log := mustOpen(t, simdisk.New(1), opts)
		must(t, log.Append(Batch{Entries: span(1, 1, 1, packedBytes)}))
		wantLog(t, log, 1, span(1, 1, 1, packedBytes))
		wantPacks(t, log, 0)
	}
}

func TestPacksAreReleased(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(log *Log) error
		left int
	}{
		{"part of a pack", func(log *Log) error { return log.TruncatePrefix(1) }, 3},
		{"whole pack", func(log *Log) error { return log.TruncatePrefix(3) }, 2},
		{"active pack", func(log *Log) error { return log.TruncatePrefix(5) }, 0},
		{"reset", func(log *Log) error { return log.Reset(2, 2) }, 0},
		{"replaced", func(log *Log) error {
			return errors.Join(log.Append(Batch{Entries: span(2, 2, 2, 10)}), log.TruncatePrefix(1))
		}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fsys, opts := simdisk.New(1), packOptions()
			log := mustOpen(t, fsys, opts)
			must(t, log.Append(Batch{Entries: span(1, 5, 1, packedBytes)}))
			active := packOf(t, log, 5)

			must(t, tt.do(log))
			wantPacks(t, log, tt.left)

			fsys.Crash()
			log = mustOpen(t, fsys, opts)
			wantPacks(t, log, tt.left)

			next := log.LastIndex() + 1
			must(t, log.Append(Batch{Entries: span(next, next, 2, packedBytes)}))
			if packOf(t, log, next) == active {
				t.Error("a pack was extended after the log was reopened, want a new pack")
			}
		})
	}
}

func TestDamagedPayload(t *testing.T) {
	for _, tt := range []struct {
		name   string
		damage func(fsys *simdisk.Disk, name string) error
	}{
		{"rot", func(fsys *simdisk.Disk, name string) error { return fsys.FlipBit(name, 5000, 1) }},
		{"missing", (*simdisk.Disk).Remove},
		{"short", func(fsys *simdisk.Disk, name string) error {
			return vfs.WriteFile(fsys, name, make([]byte, 100))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fsys, opts := simdisk.New(1), packOptions()
			log := mustOpen(t, fsys, opts)
			want := span(1, 4, 1, packedBytes)
			must(t, log.Append(Batch{Entries: want}))
			must(t, log.Close())

			must(t, tt.damage(fsys, log.PackPath(packOf(t, log, 1))))
			log = mustOpen(t, fsys, opts)
			_, err := log.Entries(1, 5, math.MaxUint64)
			var bad *PayloadError
			if !errors.As(err, &bad) || bad.Index != 1 || !errors.Is(err, ErrCorrupt) {
				t.Fatalf("Entries: got %v, want a PayloadError for entry 1 that is ErrCorrupt", err)
			}

			must(t, log.TruncatePrefix(2))
			wantLog(t, log, 3, want[2:])
		})
	}
}

// TestUnreadablePayloadIsNotTorn checks that a read error at startup costs no entry and no vote.
func TestUnreadablePayloadIsNotTorn(t *testing.T) {
	fsys, opts := simdisk.New(1), packOptions()
	want := span(1, 2, 1, packedBytes)
	state := raftpb.HardState{Term: 2, Vote: 7}
	must(t, mustOpen(t, fsys, opts).Append(Batch{Entries: want, HardState: state}))

	fsys.AddFault(simdisk.Fault{Ops: simdisk.OpRead, Name: "*.pack", Times: 1})
	if _, err := Open(fsys, testDir, opts); err == nil {
		t.Fatal("the log was opened although its last payload could not be verified")
	}

	log := mustOpen(t, fsys, opts)
	wantLog(t, log, 1, want)
	if log.HardState() != state {
		t.Errorf("HardState: got %+v, want %+v", log.HardState(), state)
	}
}

func TestPackOnFullDisk(t *testing.T) {
	for _, tt := range []struct {
		name  string
		fault simdisk.Fault
	}{
		{"create", simdisk.Fault{Ops: simdisk.OpNames, Name: "*.pack", Times: 1}},
		{"write", simdisk.Fault{Ops: simdisk.OpWrite, Name: "*.pack"}},
		{"sync", simdisk.Fault{Ops: simdisk.OpSync, Name: "*.pack"}},
		{"frame", simdisk.Fault{Ops: simdisk.OpWrite, Name: "*.seg", Times: 1}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fsys, opts := simdisk.New(1), packOptions()
			log := mustOpen(t, fsys, opts)
			want := span(1, 4, 1, packedBytes)
			must(t, log.Append(Batch{Entries: want[:1]}))

			tt.fault.Err = syscall.ENOSPC
			remove := fsys.AddFault(tt.fault)
			attempts := 3
			if tt.fault.Times > 0 {
				attempts = 1
			}
			for range attempts {
				if err := log.Append(Batch{Entries: want[1:]}); !isFull(err) || log.Err() != nil {
					t.Fatalf("Append: got %v and Err() = %v, want a full disk and no lasting error", err, log.Err())
				}
			}

			remove()
			must(t, log.Append(Batch{Entries: want[1:]}))
			wantLog(t, log, 1, want)

			fsys.Crash()
			log = mustOpen(t, fsys, opts)
			wantLog(t, log, 1, want)
			must(t, log.TruncatePrefix(4))
			wantPacks(t, log, 0)
		})
	}
}

// TestOneReadCachesLittle checks that a reader must keep lagging to keep writes in the page cache.
func TestOneReadCachesLittle(t *testing.T) {
	opts := packOptions()
	opts.SegmentBytes = 8 << 20
	opts.CacheBytes = -1
	log, err := Open(simdisk.New(1), testDir, opts)
	must(t, err)
	defer log.Close()

	const entryBytes = 512 << 10
	must(t, log.Append(Batch{Entries: span(1, 1, 1, entryBytes)}))
	outline, err := log.Outline(1, 2, 1<<20)
	must(t, err)
	_, err = log.Complete(outline)
	must(t, err)

	must(t, log.Append(Batch{Entries: span(2, 3, 1, entryBytes)}))
	if !log.expectsReads() {
		t.Error("right after a read, writes bypass the page cache, want them cached")
	}
	must(t, log.Append(Batch{Entries: span(4, 3+readAheadFactor, 1, entryBytes)}))
	if log.expectsReads() {
		t.Error("long after a single read, writes are cached, want them to bypass the page cache")
	}
}
