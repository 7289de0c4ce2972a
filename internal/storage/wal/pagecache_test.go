//go:build integration

package wal

import (
	"os"
	"testing"
	"unsafe"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"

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

// fullFile is a file for which no more space can be set aside.
type fullFile struct{ vfs.File }

func (fullFile) Preallocate(_, _ int64) error { return unix.ENOSPC }

// isCached reports whether the page of a file at off is in the page cache.
func isCached(t *testing.T, name string, off int64) bool {
	t.Helper()
	file, err := os.Open(name)
	must(t, err)
	defer file.Close()

	pageSize := int64(os.Getpagesize())
	page, err := unix.Mmap(int(file.Fd()), off/pageSize*pageSize, 1, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer func() { must(t, unix.Munmap(page)) }()

	var resident byte
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&page[0])), 1,
		uintptr(unsafe.Pointer(&resident)))
	if errno != 0 {
		t.Fatalf("mincore: %v", errno)
	}
	return resident&1 != 0
}

// TestPackAndPageCache checks which bulk bypasses the page cache, and that a reader then gets the
// data instead of the zeros that it has cached before.
func TestPackAndPageCache(t *testing.T) {
	const entryBytes = 1<<20 + 100
	wanted := false
	opts := packOptions()
	opts.SegmentBytes = 16 << 20
	opts.CacheBulk = func([]byte) bool { return wanted }
	log, err := Open(vfs.OS(), vfstest.Ext4(t), opts)
	must(t, err)
	defer log.Close()

	readPack := func() {
		_, err := os.ReadFile(log.PackPath(log.packer.id))
		must(t, err)
	}
	steps := []struct {
		name       string
		before     func()
		wantCached bool
	}{
		{"the first in a pack", func() {}, false},
		{"likely to be read", func() { wanted = true }, true},
		{"no longer likely to be read", func() { wanted = false }, false},
		{"after the preallocated space was read", readPack, false},
		{"lengthening the pack", func() { log.packer.file = fullFile{log.packer.file} }, true},
	}

	want := span(1, uint64(len(steps)), 1, entryBytes)
	for i, step := range steps {
		step.before()
		must(t, log.Append(Batch{Entries: want[i : i+1]}))

		id, off, _ := log.Locate(want[i].Index)
		if got := isCached(t, log.PackPath(id), int64(off)); got != step.wantCached {
			t.Errorf("%s: got cached = %t, want %t", step.name, got, step.wantCached)
		}
	}
	wantLog(t, log, 1, want)
}
