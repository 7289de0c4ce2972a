package wal

import (
	"errors"
	"math"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/buffers"
	"holdfast/internal/storage/vfs"
)

func openReal(t *testing.T, dir string) *Log {
	t.Helper()
	log, err := Open(vfs.OS(), dir, Options{SegmentBytes: 64 << 10, CacheBytes: 3000})
	must(t, err)
	t.Cleanup(func() { must(t, log.Close()) })
	return log
}

func TestOutline(t *testing.T) {
	log := openReal(t, t.TempDir())
	want := span(1, 100, 1, 1000)
	want[0].Data = nil
	want[5].Type = raftpb.EntryConfChangeV2
	must(t, log.Append(Batch{Entries: want}))

	outline, err := log.Outline(1, 101, math.MaxUint64)
	must(t, err)
	for i, e := range outline {
		// The empty entry, the configuration change and the cached entries are not outlined.
		whole := i == 0 || i == 5 || i >= 98
		if isOutlined(e) == whole || e.Size() != want[i].Size() {
			t.Errorf("entry %d: got outlined = %t and size %d, want %t and %d",
				e.Index, isOutlined(e), e.Size(), !whole, want[i].Size())
		}
	}
	if got, err := log.Complete(outline); err != nil || !slices.EqualFunc(got, want, sameEntry) {
		t.Errorf("Complete: got %d entries, %v, want the %d that were appended", len(got), err, len(want))
	}

	must(t, log.Append(Batch{Entries: span(90, 100, 2, 1000)}))
	if _, err := log.Complete(outline); !errors.Is(err, ErrUnavailable) {
		t.Errorf("Complete of replaced entries: got %v, want ErrUnavailable", err)
	}

	must(t, log.Reset(200, 2))
	if _, err := log.Complete(outline); !errors.Is(err, ErrCompacted) {
		t.Errorf("Complete after Reset: got %v, want ErrCompacted", err)
	}
}

// TestRelease checks that released entries are read from disk and that entries returned earlier are
// unaffected.
func TestRelease(t *testing.T) {
	log, err := Open(vfs.OS(), t.TempDir(), Options{SegmentBytes: 2 << 20})
	must(t, err)
	defer func() { must(t, log.Close()) }()
	entries := func() []raftpb.Entry {
		return slices.Concat(span(1, 2, 1, buffers.MinBytes), span(3, 3, 1, 100), span(4, 5, 1, buffers.MinBytes))
	}
	must(t, log.Append(Batch{Entries: entries()}))
	before, err := log.Entries(1, 6, math.MaxUint64)
	must(t, err)

	released := 0
	for range 2 {
		log.Release(1, 4, func(data []byte) {
			clear(data)
			released++
		})
	}
	if released != 2 {
		t.Errorf("%d entries were released, want the second and the fourth", released)
	}

	outline, err := log.Outline(1, 6, math.MaxUint64)
	must(t, err)
	after, err := log.Complete(outline)
	must(t, err)
	if !slices.EqualFunc(before, entries(), sameEntry) || !slices.EqualFunc(after, entries(), sameEntry) {
		t.Error("the entries read before or after Release differ from those that were appended")
	}
}
