package wal

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

const testDir = "/data/log"

// testOptions returns deterministic options with small segments.
func testOptions(r *rand.Rand) Options {
	return Options{SegmentBytes: MinSegmentBytes, NoGoroutines: true, Rand: r.Uint64, CacheBytes: 8 << 10}
}

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 1)) }

func mustOpen(t *testing.T, fsys vfs.FS, opts Options) *Log {
	t.Helper()
	log, err := Open(fsys, testDir, opts)
	if err != nil {
		t.Fatal(err)
	}
	return log
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// entry returns an entry whose data is derived from its index and term.
func entry(index, term uint64, size int) raftpb.Entry {
	data := bytes.Repeat([]byte{byte(index), byte(term), 7}, size/3+1)
	return raftpb.Entry{Index: index, Term: term, Data: data[:size]}
}

// span returns the entries from first to last, inclusive, with size bytes of data each.
func span(first, last, term uint64, size int) []raftpb.Entry {
	var out []raftpb.Entry
	for i := first; i <= last; i++ {
		out = append(out, entry(i, term, size))
	}
	return out
}

func sameEntry(a, b raftpb.Entry) bool {
	return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data)
}

// wantLog checks that the log holds exactly want, starting at first.
func wantLog(t *testing.T, log *Log, first uint64, want []raftpb.Entry) {
	t.Helper()
	last := first + uint64(len(want)) - 1
	if log.FirstIndex() != first || log.LastIndex() != last {
		t.Fatalf("log holds %d to %d, want %d to %d", log.FirstIndex(), log.LastIndex(), first, last)
	}

	got, err := log.Entries(first, last+1, 1<<62)
	must(t, err)
	if !slices.EqualFunc(got, want, sameEntry) {
		t.Fatalf("entries differ: got %d, want %d", len(got), len(want))
	}

	for _, e := range want {
		if term, err := log.Term(e.Index); term != e.Term || err != nil {
			t.Fatalf("Term(%d) = %d, %v, want %d", e.Index, term, err, e.Term)
		}
	}
}

func TestAppendAndReopen(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	wantLog(t, log, 1, nil)

	hs := raftpb.HardState{Term: 3, Vote: 2, Commit: 4}
	must(t, log.Append(Batch{Entries: span(1, 5, 1, 1000), HardState: raftpb.HardState{Term: 1}}))
	confChange := raftpb.Entry{Index: 5, Term: 3, Type: raftpb.EntryConfChange}
	must(t, log.Append(Batch{Entries: []raftpb.Entry{entry(4, 2, 10), confChange}, HardState: hs}))
	want := append(span(1, 3, 1, 1000), entry(4, 2, 10), confChange)
	wantLog(t, log, 1, want)

	must(t, log.Close())
	if err := log.Append(Batch{}); !errors.Is(err, ErrClosed) {
		t.Errorf("Append after Close: got %v, want ErrClosed", err)
	}

	fsys.Crash()
	log = mustOpen(t, fsys, opts)
	wantLog(t, log, 1, want)
	if log.HardState() != hs {
		t.Errorf("hard state %+v, want %+v", log.HardState(), hs)
	}

	if _, err := log.Term(6); !errors.Is(err, ErrUnavailable) {
		t.Errorf("Term(6): got %v, want ErrUnavailable", err)
	}
	if _, err := log.Entries(1, 7, 1); !errors.Is(err, ErrUnavailable) {
		t.Errorf("Entries(1, 7): got %v, want ErrUnavailable", err)
	}
}

// TestOneWriteAndOneSync pins the number of system calls and flushes per request.
func TestOneWriteAndOneSync(t *testing.T) {
	fsys := simdisk.New(1)
	log := mustOpen(t, fsys, testOptions(newRand(1)))

	before := fsys.Counters()
	must(t, log.Append(Batch{Entries: span(1, 20, 1, 100), HardState: raftpb.HardState{Term: 1, Vote: 1}}))
	after := fsys.Counters()
	oneOfEach := after.Writes-before.Writes == 1 && after.Syncs-before.Syncs == 1 &&
		after.WriteSyncs-before.WriteSyncs == 1
	if !oneOfEach || after.DirSyncs != before.DirSyncs {
		t.Errorf("Append: counters went from %+v to %+v, want one synced write and no directory sync", before, after)
	}

	must(t, log.Append(Batch{HardState: raftpb.HardState{Term: 1, Vote: 1, Commit: 2}, NoSync: true}))
	if c := fsys.Counters(); c.Syncs != after.Syncs || c.Writes != after.Writes+1 {
		t.Errorf("unsynced commit: counters went from %+v to %+v, want one write and no sync", after, c)
	}

	must(t, log.Append(Batch{HardState: raftpb.HardState{Term: 2, Commit: 2}, NoSync: true}))
	if c := fsys.Counters(); c.Syncs != after.Syncs+1 {
		t.Errorf("a new term with NoSync: got %d syncs, want 1", c.Syncs-after.Syncs)
	}

	must(t, log.Append(Batch{HardState: raftpb.HardState{Term: 2, Commit: 3}, NoSync: true}))
	must(t, log.Append(Batch{}))
	must(t, log.Append(Batch{}))
	if c := fsys.Counters(); c.Syncs != after.Syncs+2 {
		t.Errorf("%d syncs, want the first empty batch to make one", c.Syncs-after.Syncs-1)
	}
}

func TestAppendRefuses(t *testing.T) {
	log := mustOpen(t, simdisk.New(1), testOptions(newRand(1)))
	must(t, log.Append(Batch{Entries: span(1, 10, 2, 10), HardState: raftpb.HardState{Term: 2, Vote: 1, Commit: 5}}))
	must(t, log.TruncatePrefix(3))

	tests := []struct {
		name  string
		batch Batch
		is    error
	}{
		{"gap", Batch{Entries: span(12, 12, 2, 1)}, nil},
		{"gap inside", Batch{Entries: []raftpb.Entry{entry(11, 2, 1), entry(13, 2, 1)}}, nil},
		{"committed", Batch{Entries: span(5, 6, 3, 1)}, nil},
		{"truncated", Batch{Entries: span(3, 4, 3, 1)}, ErrCompacted},
		{"commit beyond the end", Batch{HardState: raftpb.HardState{Term: 2, Vote: 1, Commit: 11}}, nil},
		{"older term", Batch{HardState: raftpb.HardState{Term: 1, Vote: 1}}, nil},
		{"second vote", Batch{HardState: raftpb.HardState{Term: 2, Vote: 3}}, nil},
		{"huge", Batch{Entries: span(11, 11, 2, MinSegmentBytes)}, ErrTooLarge},
		{
			"huge after a small one",
			Batch{Entries: []raftpb.Entry{entry(11, 2, 1), entry(12, 2, MinSegmentBytes)}},
			ErrTooLarge,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			err := log.Append(test.batch)
			wrongKind := test.is != nil && !errors.Is(err, test.is)
			if err == nil || wrongKind || errors.Is(err, ErrFailed) {
				t.Errorf("Append: got %v, want an error other than ErrFailed (specifically: %v)", err, test.is)
			}
			wantLog(t, log, 4, span(4, 10, 2, 10))
		})
	}

	must(t, log.Append(Batch{Entries: span(11, 11, 2, 1), HardState: raftpb.HardState{Term: 2, Vote: 1, Commit: 4}}))
	if c := log.HardState().Commit; c != 5 {
		t.Errorf("the commit index is %d, want it to stay 5", c)
	}
}

func TestMergedBatch(t *testing.T) {
	log := mustOpen(t, simdisk.New(1), testOptions(newRand(1)))
	batch := append(span(1, 5, 1, 10), span(3, 4, 2, 10)...)
	batch = append(batch, span(4, 6, 3, 10)...)
	must(t, log.Append(Batch{Entries: batch}))
	want := append(span(1, 2, 1, 10), entry(3, 2, 10))
	wantLog(t, log, 1, append(want, span(4, 6, 3, 10)...))

	must(t, log.Append(Batch{Entries: append(span(6, 7, 4, 10), span(5, 5, 5, 10)...)}))
	wantLog(t, log, 1, append(want, entry(4, 3, 10), entry(5, 5, 10)))
}

func TestBatchLargerThanSegment(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	want := span(1, 50, 1, 3000)
	must(t, log.Append(Batch{Entries: want, HardState: raftpb.HardState{Term: 1, Commit: 50}}))
	wantLog(t, log, 1, want)

	fsys.Crash()
	log = mustOpen(t, fsys, opts)
	wantLog(t, log, 1, want)
	if s := log.Stats(); s.Segments < 10 || s.SegmentBytes != int64(s.Segments)*MinSegmentBytes {
		t.Errorf("Stats: got %+v, want at least 10 segments of %d bytes", s, MinSegmentBytes)
	}
}

func TestEntriesLimit(t *testing.T) {
	for _, cacheBytes := range []int64{-1, 3000, 1 << 20} {
		t.Run(fmt.Sprint(cacheBytes), func(t *testing.T) {
			opts := testOptions(newRand(1))
			opts.CacheBytes = cacheBytes
			log := mustOpen(t, simdisk.New(1), opts)
			want := span(1, 60, 1, 1000)
			for i := range want {
				must(t, log.Append(Batch{Entries: want[i : i+1]}))
			}

			for lo := uint64(1); lo <= 60; lo++ {
				for n, limit := range []uint64{0, 1, 2500, 5300} {
					got, err := log.Entries(lo, 61, limit)
					must(t, err)
					count := min([]int{1, 1, 2, 5}[n], int(61-lo))
					if !slices.EqualFunc(got, want[lo-1:int(lo)-1+count], sameEntry) {
						t.Fatalf("Entries(%d, 61, %d): %d entries, want %d", lo, limit, len(got), count)
					}
				}
			}

			if got, err := log.Entries(5, 5, 100); len(got) != 0 || err != nil {
				t.Errorf("Entries of an empty range: got %v, %v, want none", got, err)
			}
			if s := log.Stats(); s.CacheBytes > max(cacheBytes, 0) {
				t.Errorf("the cache holds %d bytes, want at most %d", s.CacheBytes, max(cacheBytes, 0))
			}
		})
	}
}

func TestTruncateAndRecycle(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	index := uint64(0)
	grow := func(n uint64) {
		for range n {
			index++
			must(t, log.Append(Batch{Entries: span(index, index, 1+index/100, 1000)}))
		}
	}

	grow(150)
	must(t, log.TruncatePrefix(120))
	if s := log.Stats(); s.FirstIndex != 121 || s.Segments > 5 || s.Spares < 5 {
		t.Errorf("after truncation: got %+v, want first index 121, at most 5 segments and at least 5 spares", s)
	}
	if _, err := log.Entries(120, 122, 1); !errors.Is(err, ErrCompacted) {
		t.Errorf("Entries of what was truncated: got %v, want ErrCompacted", err)
	}
	if term, err := log.Term(120); term != 2 || err != nil {
		t.Errorf("Term(120): got %d, %v, want 2", term, err)
	}
	if _, err := log.Term(119); !errors.Is(err, ErrCompacted) {
		t.Errorf("Term(119): got %v, want ErrCompacted", err)
	}
	if err := log.TruncatePrefix(151); !errors.Is(err, ErrUnavailable) {
		t.Errorf("TruncatePrefix beyond the end: got %v, want ErrUnavailable", err)
	}
	must(t, log.TruncatePrefix(100))

	spares := log.Stats().Spares
	files, err := fsys.List(testDir)
	must(t, err)
	grow(30)
	if s := log.Stats(); s.Spares >= spares {
		t.Errorf("got %d spares after more appends, want fewer than %d", s.Spares, spares)
	}
	if now, err := fsys.List(testDir); err != nil || len(now) > len(files) {
		t.Errorf("List after more appends: got %q, %v, want at most %d files", now, err, len(files))
	}

	// An empty log still knows its last index and term after a crash.
	must(t, log.TruncatePrefix(index))
	wantLog(t, log, index+1, nil)
	for range 2 {
		fsys.Crash()
		log = mustOpen(t, fsys, opts)
		wantLog(t, log, index+1, nil)
		if term, err := log.Term(index); term != 2 || err != nil {
			t.Errorf("Term(%d): got %d, %v, want 2", index, term, err)
		}
	}

	grow(1)
	wantLog(t, log, index, span(index, index, 2, 1000))
}

func TestReset(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	must(t, log.Append(Batch{Entries: span(1, 60, 1, 1000), HardState: raftpb.HardState{Term: 2, Vote: 1, Commit: 10}}))
	if err := log.Reset(9, 1); err == nil {
		t.Error("Reset below the commit index succeeded, want an error")
	}

	must(t, log.Reset(500, 7))
	check := func(want []raftpb.Entry) {
		t.Helper()
		wantLog(t, log, 501, want)
		if term, err := log.Term(500); term != 7 || err != nil {
			t.Errorf("Term(500): got %d, %v, want 7", term, err)
		}
		if hs := log.HardState(); hs != (raftpb.HardState{Term: 7, Commit: 500}) {
			t.Errorf("HardState: got %+v, want term 7, commit index 500 and no vote", hs)
		}
	}
	check(nil)

	fsys.Crash()
	log = mustOpen(t, fsys, opts)
	check(nil)

	must(t, log.Append(Batch{Entries: span(501, 540, 7, 1000)}))
	fsys.Crash()
	log = mustOpen(t, fsys, opts)
	check(span(501, 540, 7, 1000))

	must(t, log.Reset(520, 7)) // a snapshot may also end within the log
	wantLog(t, log, 521, nil)
}

func TestFailedSyncEndsLog(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	log := mustOpen(t, fsys, opts)
	must(t, log.Append(Batch{Entries: span(1, 1, 1, 10)}))

	fsys.AddFault(simdisk.Fault{Ops: simdisk.OpSync, Name: "*.seg", Times: 1})
	if err := log.Append(Batch{Entries: span(2, 2, 1, 10)}); !errors.Is(err, ErrFailed) {
		t.Fatalf("Append with a failing sync: got %v, want ErrFailed", err)
	}

	_, readErr := log.Entries(1, 2, 1)
	_, termErr := log.Term(1)
	for name, err := range map[string]error{
		"Append":         log.Append(Batch{}),
		"Entries":        readErr,
		"Term":           termErr,
		"TruncatePrefix": log.TruncatePrefix(1),
		"Reset":          log.Reset(9, 9),
		"Err":            log.Err(),
	} {
		if !errors.Is(err, ErrFailed) {
			t.Errorf("%s after a failed sync: got %v, want ErrFailed", name, err)
		}
	}
	must(t, log.Close())
}

// TestOpenAfterFailedSync checks that Open rewrites the data that a failed sync left in the page
// cache before trusting it.
func TestOpenAfterFailedSync(t *testing.T) {
	for seed := range uint64(30) {
		fsys := simdisk.New(seed)
		opts := testOptions(newRand(seed))
		log := mustOpen(t, fsys, opts)
		must(t, log.Append(Batch{Entries: span(1, 1, 1, 10)}))

		fsys.AddFault(simdisk.Fault{Ops: simdisk.OpSync, Name: "*.seg", Times: 1})
		if err := log.Append(Batch{Entries: span(2, 2, 1, 10)}); err == nil {
			t.Fatal("Append with a failing sync succeeded, want an error")
		}
		must(t, log.Close())

		log = mustOpen(t, fsys, opts)
		wantLog(t, log, 1, span(1, 2, 1, 10))

		fsys.Crash()
		log = mustOpen(t, fsys, opts)
		wantLog(t, log, 1, span(1, 2, 1, 10))
	}
}

func TestFailedWriteEndsLog(t *testing.T) {
	fsys := simdisk.New(1)
	log := mustOpen(t, fsys, testOptions(newRand(1)))

	fsys.AddFault(simdisk.Fault{Ops: simdisk.OpWrite, Name: "*.seg", Times: 1})
	if err := log.Append(Batch{Entries: span(1, 1, 1, 10)}); !errors.Is(err, ErrFailed) {
		t.Fatalf("Append with a failing write: got %v, want ErrFailed", err)
	}
	if err := log.Append(Batch{Entries: span(1, 1, 1, 10)}); !errors.Is(err, ErrFailed) {
		t.Fatalf("Append after a failed write: got %v, want ErrFailed", err)
	}
}

func TestFullDiskIsSurvived(t *testing.T) {
	for _, sync := range []bool{true, false} {
		fsys := simdisk.New(1)
		opts := testOptions(newRand(1))
		opts.NoGoroutines = sync
		log := mustOpen(t, fsys, opts)

		fsys.SetFree(MinSegmentBytes + 100)
		index := uint64(0)
		var err error
		for err == nil && index < 1000 {
			index++
			err = log.Append(Batch{Entries: span(index, index, 1, 1000)})
		}
		if err == nil || errors.Is(err, ErrFailed) || !strings.Contains(err.Error(), "no space") {
			t.Fatalf("Append on a full disk: got %v, want \"no space\" without ErrFailed", err)
		}
		wantLog(t, log, 1, span(1, index-1, 1, 1000))

		fsys.SetFree(-1)
		for {
			// With a background goroutine, its error from the full disk may have to be consumed
			// first.
			if err = log.Append(Batch{Entries: span(index, index, 1, 1000)}); err == nil {
				break
			}
			if sync {
				t.Fatalf("Append with space again: got %v, want success", err)
			}
			sync = true
		}
		wantLog(t, log, 1, span(1, index, 1, 1000))
		must(t, log.Close())
	}
}

// TestFullDiskIsForgotten fills the disk while a segment is prepared in advance. Space may be
// available again by the time the segment is needed.
func TestFullDiskIsForgotten(t *testing.T) {
	fsys := simdisk.New(1)
	opts := testOptions(newRand(1))
	opts.NoGoroutines = false
	log := mustOpen(t, fsys, opts)
	index := uint64(0)
	fillTo := func(segments int) {
		t.Helper()
		for log.Stats().Segments < segments {
			index++
			must(t, log.Append(Batch{Entries: span(index, index, 1, 1000)}))
		}
	}
	// prepared waits for the result of a preparation without consuming it.
	prepared := func() { log.prepared <- <-log.prepared }

	prepared() // the second segment
	fsys.SetFree(2000)
	fillTo(2)
	prepared() // the third, or its error
	fsys.SetFree(-1)
	fillTo(3)

	wantLog(t, log, 1, span(1, index, 1, 1000))
	must(t, log.Close())
}

// TestReadersAndRecycling runs readers against an appender that truncates. They must see either the
// written data or ErrCompacted.
func TestReadersAndRecycling(t *testing.T) {
	log, err := Open(vfs.OS(), t.TempDir(), Options{SegmentBytes: 64 << 10, CacheBytes: 16 << 10})
	must(t, err)
	must(t, log.Append(Batch{Entries: span(1, 1, 1, 1000)}))

	done := make(chan struct{})
	var wg sync.WaitGroup
	for n := range uint64(3) {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for {
				select {
				case <-done:
					return
				default:
				}

				first := log.FirstIndex()
				last := log.LastIndex()
				if last < first {
					continue
				}
				lo := first + n*(last-first)/3
				got, err := log.Entries(lo, last+1, 20000)
				if errors.Is(err, ErrCompacted) {
					continue
				}
				if err != nil {
					t.Error(err)
					return
				}

				for i, e := range got {
					if !sameEntry(e, entry(lo+uint64(i), e.Term, 1000)) {
						t.Errorf("entry %d differs from what was appended at index %d", e.Index, lo+uint64(i))
						return
					}
				}
			}
		}()
	}

	for i := uint64(2); i < 500; i++ {
		must(t, log.Append(Batch{Entries: span(i, i+2, i, 1000)})) // replaces two entries of the previous batch
		if i%50 == 0 {
			must(t, log.TruncatePrefix(i-20))
		}
	}

	close(done)
	wg.Wait()
	must(t, log.Close())
}
