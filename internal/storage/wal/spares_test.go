package wal

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs/simdisk"
)

// TestFullDiskIsEnough checks that a log can continue on a full disk by releasing unneeded
// segments, even if the last segment is completely full.
func TestFullDiskIsEnough(t *testing.T) {
	fsys := simdisk.New(1)
	log := mustOpen(t, fsys, testOptions(newRand(1)))
	var index, commit uint64
	add := func(size int) error {
		err := log.Append(Batch{Entries: span(index+1, index+1, 1, size)})
		if err == nil {
			index++
		}
		return err
	}

	for log.Stats().Segments < 3 {
		must(t, add(1000))
	}

	fsys.SetFree(0)
	for round := range 20 {
		var err error
		for _, size := range []int{1000, 100, 8, 0} { // ever smaller, until nothing fits
			for err = nil; err == nil && index < 1e5; {
				err = add(size)
			}
		}
		for err = nil; err == nil && commit < index; { // the smallest possible frames
			commit++
			err = log.Append(Batch{HardState: raftpb.HardState{Term: 1, Commit: commit}})
		}
		if err == nil || errors.Is(err, ErrFailed) {
			t.Fatalf("round %d: Append on a full disk: got %v, want an error other than ErrFailed", round, err)
		}

		must(t, log.TruncatePrefix(index))
		must(t, add(1000))
	}

	must(t, log.Close())
	log = mustOpen(t, fsys, testOptions(newRand(1)))
	must(t, add(1000))
	must(t, log.Close())
}

// TestSegmentsGrow checks that a small log uses little disk space.
func TestSegmentsGrow(t *testing.T) {
	opts := testOptions(newRand(1))
	opts.FirstBytes = MinSegmentBytes
	opts.SegmentBytes = 4 * MinSegmentBytes
	fsys := simdisk.New(1)
	log := mustOpen(t, fsys, opts)

	var sizes []int64
	entries := span(1, 200, 1, 1000)
	for i := range entries {
		must(t, log.Append(Batch{Entries: entries[i : i+1]}))
		if s := log.Stats(); s.Segments > len(sizes) {
			sizes = append(sizes, s.SegmentBytes)
		}
	}

	want := []int64{1, 2, 4, 8, 12} // cumulative
	for i := range want {
		want[i] *= MinSegmentBytes
	}
	if !slices.Equal(sizes[:len(want)], want) {
		t.Errorf("the segments have %d bytes together, want %d", sizes, want)
	}

	must(t, log.Close())
	log = mustOpen(t, fsys, opts)
	wantLog(t, log, 1, entries)
	must(t, log.TruncatePrefix(150)) // the small segments are not reused
	if s := log.Stats(); s.DiskBytes() != int64(s.Segments+s.Spares)*opts.SegmentBytes {
		t.Errorf("%d segments and %d spares take %d bytes, want %d each",
			s.Segments, s.Spares, s.DiskBytes(), opts.SegmentBytes)
	}
	must(t, log.Close())
}

// TestLongBatchOnFullDisk appends a batch of several segments while the disk has space for only
// one. The whole batch must be rejected until there is enough space.
func TestLongBatchOnFullDisk(t *testing.T) {
	fsys := simdisk.New(1)
	log := mustOpen(t, fsys, testOptions(newRand(1)))
	must(t, log.Append(Batch{Entries: span(1, 1, 1, 1000)}))

	size := log.opts.SegmentBytes
	long := Batch{Entries: span(2, 40, 1, int(size/10))}
	for _, free := range []int64{0, size, 3 * size} {
		fsys.SetFree(free)
		if err := log.Append(long); err == nil || errors.Is(err, ErrFailed) {
			t.Fatalf("Append with room for %d segments: got %v, want an error other than ErrFailed", free/size, err)
		}
		if got := log.LastIndex(); got != 1 {
			t.Fatalf("with room for %d segments the log ends at %d, want 1", free/size, got)
		}
		if have, _, err := fsys.Space("/"); err != nil || int64(have) != free {
			t.Errorf("Space after the refused batch: got %d free bytes, %v, want %d", have, err, free)
		}
	}

	fsys.SetFree(8 * size)
	must(t, log.Append(long))
	must(t, log.Close())
	log = mustOpen(t, fsys, testOptions(newRand(1)))
	if got := log.LastIndex(); got != 40 {
		t.Errorf("the log ends at %d, want 40", got)
	}
	must(t, log.Close())
}

// TestLimitBytes checks how many former segments are kept for reuse.
func TestLimitBytes(t *testing.T) {
	log := mustOpen(t, simdisk.New(1), testOptions(newRand(1)))
	index := uint64(0)
	rewrite := func() {
		t.Helper()
		for log.Stats().Segments < 6 {
			index++
			must(t, log.Append(Batch{Entries: span(index, index, 1, 1000)}))
		}
		must(t, log.TruncatePrefix(index))
	}
	want := func(spares int) {
		t.Helper()
		if s := log.Stats(); s.Segments != 1 || s.Spares != spares {
			t.Errorf("%d segments and %d spares, want 1 and %d", s.Segments, s.Spares, spares)
		}
	}

	size := log.opts.SegmentBytes
	rewrite()
	want(5)

	must(t, log.LimitBytes(3*size))
	want(2)

	must(t, log.LimitBytes(1))
	want(1)
	rewrite()
	want(1)

	must(t, log.LimitBytes(100*size))
	rewrite()
	want(5)
	must(t, log.Close())
}

// TestLimitIncludesPreparedSegment checks that the spares leave room for the segment that is
// prepared in advance. An idle volume would otherwise try forever to trim its log to the limit.
func TestLimitIncludesPreparedSegment(t *testing.T) {
	opts := testOptions(newRand(1))
	opts.NoGoroutines = false
	log := mustOpen(t, simdisk.New(1), opts)

	index := uint64(0)
	for log.Stats().Segments < 2*MinSegments {
		index++
		must(t, log.Append(Batch{Entries: span(index, index, 1, 1000)}))
	}
	must(t, log.TruncatePrefix(index))

	limit := MinSegments * opts.SegmentBytes
	must(t, log.LimitBytes(limit))
	stats := log.Stats()
	if used := stats.DiskBytes() + stats.NextBytes; used > limit {
		t.Errorf("the log takes %d bytes, want at most %d: %+v", used, limit, stats)
	}
	must(t, log.Close())
}

// TestSmallLogOnFullDisk checks that a log whose segments are still small can take any amount of
// data in the space that it has been given, even in batches that span segments.
func TestSmallLogOnFullDisk(t *testing.T) {
	const first = MinSegmentBytes
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	opts.FirstBytes = first
	opts.SegmentBytes = 16 * first
	log := mustOpen(t, fsys, opts)

	must(t, log.LimitBytes(MinSegments*first))
	fsys.SetFree(8 * first)
	index := uint64(0)
	add := func() {
		must(t, log.Append(Batch{Entries: span(index+1, index+20, 1, 1000)}))
		index += 20
		must(t, log.TruncatePrefix(index))
	}
	for range 100 {
		add()
	}

	fsys.SetFree(1 << 30)
	must(t, log.LimitBytes(1<<30))
	for range 2000 {
		index++
		must(t, log.Append(Batch{Entries: span(index, index, 1, 1000)}))
	}
	if got := log.Stats().SpareBytes; got != opts.SegmentBytes {
		t.Errorf("with space again, the spares have %d bytes, want %d", got, opts.SegmentBytes)
	}
}

// TestShrink lowers the limit of a log that has large segments, on a disk without a free byte.
func TestShrink(t *testing.T) {
	const first = MinSegmentBytes
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	opts.FirstBytes = first
	opts.SegmentBytes = 16 * first
	opts.NoGoroutines = false
	log := mustOpen(t, fsys, opts)
	for i := range uint64(1000) {
		must(t, log.Append(Batch{Entries: span(i+1, i+1, 1, 1000)}))
	}
	must(t, log.TruncatePrefix(990))

	fsys.SetFree(0)
	must(t, log.LimitBytes(MinSegments*first))
	wantLog(t, log, 991, span(991, 1000, 1, 1000))
	must(t, log.Append(Batch{Entries: span(1001, 1001, 1, 1000)}))
	must(t, log.TruncatePrefix(1000))
	must(t, log.Close())

	names, err := fsys.List(log.dir)
	must(t, err)
	for _, name := range names {
		if info, err := fsys.Stat(log.dir + "/" + name); err != nil || info.Size != first ||
			len(names) > MinSegments+1 {
			t.Errorf("%s of %v: got %d bytes, %v, want at most %d files of %d bytes",
				name, names, info.Size, err, MinSegments+1, first)
		}
	}

	log = mustOpen(t, fsys, opts)
	wantLog(t, log, 1001, span(1001, 1001, 1, 1000))
	must(t, log.Close())
}
