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

func packOf(t *testing.T, l *Log, index uint64) uint64 {
	t.Helper()
	id, _, ok := l.Locate(index)
	if !ok || id == 0 || id >= packIDLimit {
		t.Fatalf("entry %d lies in pack %x (%v)", index, id, ok)
	}
	return id
}

// wantPacks checks the number of packs that the log holds and that are in its directory.
func wantPacks(t *testing.T, l *Log, want int) {
	t.Helper()
	names, err := l.fs.List(l.dir)
	must(t, err)
	files := 0
	for _, name := range names {
		if path.Ext(name) == packSuffix {
			files++
		}
	}
	if held := l.Stats().Packs; held != want || files != want {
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
			opts.CacheBulk = func() bool { return tt.cached }
			l, err := Open(tt.fs, tt.dir, opts)
			must(t, err)
			want := append(span(1, 7, 1, 300<<10), entry(8, 1, 100))
			must(t, l.Append(Batch{Entries: want[:1]}))
			must(t, l.Append(Batch{Entries: want[1:]}))
			must(t, l.Close())
			opts.Bulk = nil
			l, err = Open(tt.fs, tt.dir, opts)
			must(t, err)
			defer l.Close()
			wantLog(t, l, 1, want)
			wantPacks(t, l, 3)
			for _, e := range want {
				at, n := testBulk(e.Data)
				id, off, ok := l.Locate(e.Index)
				if ok != (n > 0) {
					t.Fatalf("Locate(%d) = %v", e.Index, ok)
				}
				if !ok {
					continue
				}
				file, err := vfs.ReadFile(tt.fs, l.PackPath(id))
				must(t, err)
				if off%pageBytes != 0 || !bytes.Equal(file[off:][:n], e.Data[at:][:n]) {
					t.Errorf("the bulk of entry %d is not at %d", e.Index, off)
				}
			}
			outline, err := l.Outline(1, 9, 700<<10)
			must(t, err)
			if len(outline) != 2 || len(outline[1].Data) != len(want[1].Data) {
				t.Errorf("the outline has %d entries", len(outline))
			}
			var ends int64
			for _, e := range l.SegmentEnds() {
				ends += e.Bytes
			}
			if s := l.Stats(); s.PackBytes < 7*296<<10 || s.DiskBytes() != ends {
				t.Errorf("the ends add up to %d bytes: %+v", ends, s)
			}
		})
	}
}

func TestInvalidBulkIsIgnored(t *testing.T) {
	for _, r := range [][2]int{{-1, pageBytes}, {0, -pageBytes}, {0, 100}, {101, 2 * pageBytes}, {math.MaxInt, pageBytes}} {
		opts := packOptions()
		opts.Bulk = func([]byte) (int, int) { return r[0], r[1] }
		l := mustOpen(t, simdisk.New(1), opts)
		must(t, l.Append(Batch{Entries: span(1, 1, 1, packedBytes)}))
		wantLog(t, l, 1, span(1, 1, 1, packedBytes))
		wantPacks(t, l, 0)
	}
}

func TestPacksAreReleased(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(l *Log) error
		left int
	}{
		{"part of a pack", func(l *Log) error { return l.TruncatePrefix(1) }, 3},
		{"whole pack", func(l *Log) error { return l.TruncatePrefix(3) }, 2},
		{"active pack", func(l *Log) error { return l.TruncatePrefix(5) }, 0},
		{"reset", func(l *Log) error { return l.Reset(2, 2) }, 0},
		{"replaced", func(l *Log) error {
			return errors.Join(l.Append(Batch{Entries: span(2, 2, 2, 10)}), l.TruncatePrefix(1))
		}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fsys, opts := simdisk.New(1), packOptions()
			l := mustOpen(t, fsys, opts)
			must(t, l.Append(Batch{Entries: span(1, 5, 1, packedBytes)}))
			active := packOf(t, l, 5)
			must(t, tt.do(l))
			wantPacks(t, l, tt.left)
			fsys.Crash()
			l = mustOpen(t, fsys, opts)
			wantPacks(t, l, tt.left)
			next := l.LastIndex() + 1
			must(t, l.Append(Batch{Entries: span(next, next, 2, packedBytes)}))
			if packOf(t, l, next) == active {
				t.Error("a pack was extended after the log was reopened")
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
			l := mustOpen(t, fsys, opts)
			want := span(1, 4, 1, packedBytes)
			must(t, l.Append(Batch{Entries: want}))
			must(t, l.Close())
			must(t, tt.damage(fsys, l.PackPath(packOf(t, l, 1))))
			l = mustOpen(t, fsys, opts)
			_, err := l.Entries(1, 5, math.MaxUint64)
			var bad *PayloadError
			if !errors.As(err, &bad) || bad.Index != 1 || !errors.Is(err, ErrCorrupt) {
				t.Fatalf("Entries: %v", err)
			}
			must(t, l.TruncatePrefix(2))
			wantLog(t, l, 3, want[2:])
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
	l := mustOpen(t, fsys, opts)
	wantLog(t, l, 1, want)
	if l.HardState() != state {
		t.Errorf("hard state %+v", l.HardState())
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
			l := mustOpen(t, fsys, opts)
			want := span(1, 4, 1, packedBytes)
			must(t, l.Append(Batch{Entries: want[:1]}))
			tt.fault.Err = syscall.ENOSPC
			remove := fsys.AddFault(tt.fault)
			for range max(3-2*tt.fault.Times, 1) {
				if err := l.Append(Batch{Entries: want[1:]}); !isFull(err) || l.Err() != nil {
					t.Fatalf("Append: %v; the log's error: %v", err, l.Err())
				}
			}
			remove()
			must(t, l.Append(Batch{Entries: want[1:]}))
			wantLog(t, l, 1, want)
			fsys.Crash()
			l = mustOpen(t, fsys, opts)
			wantLog(t, l, 1, want)
			must(t, l.TruncatePrefix(4))
			wantPacks(t, l, 0)
		})
	}
}
