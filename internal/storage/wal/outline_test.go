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
	l, err := Open(vfs.OS(), dir, Options{SegmentBytes: 64 << 10, CacheBytes: 3000})
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	return l
}

func TestOutline(t *testing.T) {
	l := openReal(t, t.TempDir())
	want := span(1, 100, 1, 1000)
	want[0].Data, want[5].Type = nil, raftpb.EntryConfChangeV2
	must(t, l.Append(Batch{Entries: want}))
	outline, err := l.Outline(1, 101, math.MaxUint64)
	must(t, err)
	for i, e := range outline {
		if whole := i == 0 || i == 5 || i >= 98; isOutlined(e) == whole || e.Size() != want[i].Size() {
			t.Errorf("entry %d: outlined %v, %d bytes", e.Index, isOutlined(e), len(e.Data))
		}
	}
	if got, err := l.Complete(outline); err != nil || !slices.EqualFunc(got, want, sameEntry) {
		t.Errorf("completed, they are not what was appended (%v)", err)
	}
	must(t, l.Append(Batch{Entries: span(90, 100, 2, 1000)}))
	if _, err := l.Complete(outline); !errors.Is(err, ErrUnavailable) {
		t.Errorf("of entries that were replaced: %v", err)
	}
	must(t, l.Reset(200, 2))
	if _, err := l.Complete(outline); !errors.Is(err, ErrCompacted) {
		t.Errorf("of entries that are gone: %v", err)
	}
}

// TestRelease checks that released entries are read from disk and that entries returned earlier are
// unaffected.
func TestRelease(t *testing.T) {
	l, err := Open(vfs.OS(), t.TempDir(), Options{SegmentBytes: 2 << 20})
	must(t, err)
	defer func() { must(t, l.Close()) }()
	entries := func() []raftpb.Entry {
		return slices.Concat(span(1, 2, 1, buffers.MinBytes), span(3, 3, 1, 100), span(4, 5, 1, buffers.MinBytes))
	}
	must(t, l.Append(Batch{Entries: entries()}))
	before, err := l.Entries(1, 6, math.MaxUint64)
	must(t, err)
	released := 0
	for range 2 {
		l.Release(1, 4, func(data []byte) { clear(data); released++ })
	}
	if released != 2 {
		t.Errorf("%d entries were released, want the second and the fourth", released)
	}
	outline, err := l.Outline(1, 6, math.MaxUint64)
	must(t, err)
	after, err := l.Complete(outline)
	must(t, err)
	if !slices.EqualFunc(before, entries(), sameEntry) || !slices.EqualFunc(after, entries(), sameEntry) {
		t.Error("the entries are not what was appended")
	}
}
