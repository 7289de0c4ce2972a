package wal

import (
	"bytes"
	"sync"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

func bufferedEntry(index uint64, size int) Batch {
	data := bytes.Repeat([]byte{byte(index)}, size)
	return Batch{Entries: []raftpb.Entry{{Index: index, Term: 1, Data: data}}, Buffered: true}
}

// TestBufferedAppendsThroughCrashes checks that a crash of the process loses nothing, and that a
// power failure leaves a readable prefix with everything that was synced.
func TestBufferedAppendsThroughCrashes(t *testing.T) {
	lost := 0
	for seed := range uint64(100) {
		disk := simdisk.New(seed)
		rng := newRand(seed)
		opts := packOptions()
		disk.SetTornSectors(false)
		opts.Rand = rng.Uint64
		opts.SegmentBytes = 64 << 10
		opts.Now = func() time.Time { return time.Time{} }

		var last, synced uint64
		for range 8 {
			log, err := Open(disk, "/log", opts)
			must(t, err)
			if got := log.LastIndex(); got < synced || got > last {
				t.Fatalf("seed %d: the log ends at %d, want %d to %d", seed, got, synced, last)
			} else if got < last {
				lost++
			}

			last = log.LastIndex()
			synced = last
			for index := uint64(1); index <= last; index++ {
				if got, err := log.Entries(index, index+1, 0); err != nil || got[0].Data[0] != byte(index) {
					t.Fatalf("seed %d: entry %d does not hold the appended data (error: %v)", seed, index, err)
				}
			}

			for range rng.IntN(8) {
				last++
				b := bufferedEntry(last, []int{50, 3000, packedBytes}[rng.IntN(3)])
				b.Buffered = rng.IntN(6) > 0
				must(t, log.Append(b))
				if rng.IntN(6) == 0 {
					must(t, log.Sync())
					synced = last
				} else if !b.Buffered {
					synced = last
				}
			}

			if rng.IntN(3) == 0 {
				synced = last // only the process ends
			} else {
				disk.Crash()
			}
		}
	}

	if lost == 0 {
		t.Error("no power failure lost a buffered entry, want at least one")
	}
}

func TestBacklogIsBounded(t *testing.T) {
	var now time.Time
	log, err := Open(simdisk.New(1), "/log", Options{NoGoroutines: true, Now: func() time.Time { return now }})
	must(t, err)
	defer log.Close()
	backlog := func(b Batch) int64 {
		must(t, log.Append(b))
		written, synced := log.Backlog()
		return written - synced
	}

	for i, step := range []struct {
		what     string
		size     int
		after    time.Duration
		term     uint64
		buffered bool
	}{
		{"a small entry", 10, 0, 0, true},
		{"one after a pause", 10, MaxBacklogAge, 0, false},
		{"one that fills the backlog", MaxBacklogBytes, 0, 0, true},
		{"the next", 10, 0, 0, false},
		{"one in a new term", 10, 0, 2, false},
	} {
		now = now.Add(step.after)
		b := bufferedEntry(uint64(i+1), step.size)
		b.HardState.Term = step.term
		if got := backlog(b) > 0; got != step.buffered {
			t.Errorf("%s: got buffered = %t, want %t", step.what, got, step.buffered)
		}
	}
}

// TestSyncDuringAppends is for the race detector, and crosses the ends of segments and packs.
func TestSyncDuringAppends(t *testing.T) {
	opts := Options{SegmentBytes: 64 << 10, Bulk: testBulk}
	dir := t.TempDir()
	log, err := Open(vfs.OS(), dir, opts)
	must(t, err)

	const entries = 100
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for log.LastIndex() < entries && log.Err() == nil {
				if err := log.Sync(); err != nil {
					t.Error(err)
				}
				time.Sleep(50 * time.Microsecond)
			}
		})
	}

	for index := uint64(1); index <= entries; index++ {
		b := bufferedEntry(index, []int{3000, packedBytes}[index%2])
		b.Buffered = index%7 > 0
		must(t, log.Append(b))
	}
	wg.Wait()
	must(t, log.Close())

	log, err = Open(vfs.OS(), dir, opts)
	must(t, err)
	defer log.Close()
	if got, err := log.Entries(1, entries+1, 1<<30); err != nil || len(got) != entries {
		t.Errorf("Entries after reopening: got %d entries, %v, want %d", len(got), err, entries)
	}
}
