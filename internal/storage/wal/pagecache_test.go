//go:build integration

package wal

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/vfstest"
)

// TestPageCacheIsForReaders checks that a log switches between direct and buffered writes without
// losing data.
func TestPageCacheIsForReaders(t *testing.T) {
	dir := vfstest.Ext4(t)
	log := openReal(t, dir)
	d := vfs.OpenDirect(log.active.file)
	d.Close()
	if d == nil {
		t.Fatal("OpenDirect returned nil, want direct I/O on ext4")
	}

	want := span(1, 150, 1, 1000)
	wantDirect := map[int]bool{8: false, 9: true, 15: true, 21: false, 70: false, 90: true}
	for i, e := range want {
		must(t, log.Append(Batch{Entries: want[i : i+1], Cached: i == 8}))
		if direct, ok := wantDirect[i]; ok && direct != (log.direct != nil) {
			t.Errorf("entry %d is written past the page cache: got %t, want %t", e.Index, !direct, direct)
		}

		switch i {
		case 11:
			must(t, log.Append(Batch{HardState: raftpb.HardState{Commit: 3}, NoSync: true}))
		case 20:
			outline, err := log.Outline(1, 2, 0)
			must(t, err)
			_, err = log.Complete(outline)
			must(t, err)
		}
	}

	must(t, log.Close())
	wantLog(t, openReal(t, dir), 1, want)
}
