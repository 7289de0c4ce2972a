package diskstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"holdfast/test/bubble"
)

// TestNamesOfKilledProcess kills a process, leaving its changes in the page cache, and replays them
// as Redo does. The directories must still be synced.
func TestNamesOfKilledProcess(t *testing.T) {
	dir := t.TempDir()
	changes := func(d *Disk) {
		check(t, d.WriteObject(1, 0, []byte("x")))
		check(t, d.WriteObject(2, chunkBytes, []byte("x")))
		check(t, d.WriteObject(3, 0, []byte("x")))
		check(t, d.RemoveObject(3))
		check(t, d.WriteObject(4, chunkBytes, []byte("x")))
		check(t, d.TruncateObject(4, 1))
	}

	d := openDisk(t, dir)
	changes(d)
	want := slices.Collect(maps.Keys(d.dirtyDirs))
	check(t, d.Close()) // syncs no object

	d = openDisk(t, dir)
	changes(d)
	for _, dir := range want {
		if _, ok := d.dirtyDirs[dir]; !ok {
			t.Errorf("%s is not marked for a sync after the replay, want it marked", dir)
		}
	}

	check(t, d.SyncObjects(context.Background()))
	if len(d.dirtyDirs) > 0 {
		t.Errorf("%d directories are left to sync, want none", len(d.dirtyDirs))
	}
	check(t, d.Close())
}

// TestFailedSyncIsFinal fails a sync while its caller cancels it. The state of the page cache is
// still unknown, so no later sync may succeed.
func TestFailedSyncIsFinal(t *testing.T) {
	d := openDisk(t, t.TempDir())
	ctx, cancel := context.WithCancel(context.Background())
	check(t, d.WriteObject(1, 0, []byte("x")))

	cancel()
	if err := d.SyncObjects(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled sync: got %v, want context.Canceled", err)
	}
	check(t, d.SyncObjects(context.Background()))

	check(t, d.WriteObject(1, 0, []byte("x")))
	d.markDirDirty("no such name \x00")
	failure := d.SyncObjects(ctx)
	if failure == nil || errors.Is(failure, context.Canceled) {
		t.Errorf("canceled sync that fails: got %v, want the failure itself", failure)
	}
	if err := d.SyncObjects(context.Background()); !errors.Is(err, failure) {
		t.Errorf("sync after the failure: got %v, want %v", err, failure)
	}
	check(t, d.Close())
}

// TestSmallWritesDoNotPileUp checks that no write waits for writeback until more than
// writebackBytes have followed it, and that writeback does not start for each write.
func TestSmallWritesDoNotPileUp(t *testing.T) { bubble.Test(t, testSmallWritesDoNotPileUp) }

func testSmallWritesDoNotPileUp(t *testing.T) {
	const files, writes = 3, 4 * writebackBytes / 4096
	d := openDisk(t, t.TempDir())
	cached := map[uint64]int{} // the bytes of each object that wait for writeback
	starts := 0
	d.writeback.stepRuns = maxStepRuns
	d.writeback.write = func(ranges []fileRange) {
		for _, part := range ranges {
			delete(cached, part.key.id)
			starts++
		}
	}

	for i := range writes {
		id := uint64(1 + i%files)
		cached[id] += 4096
		check(t, d.WriteObject(id, int64(i)*4096, make([]byte, 4096)))
		d.writeback.worker.Wait()
		if bytes := cached[1] + cached[2] + cached[3]; bytes >= writebackBytes {
			t.Fatalf("after write %d, %d bytes wait for writeback, want fewer than %d", i, bytes, writebackBytes)
		}
	}

	if starts > 4*files {
		t.Errorf("writeback started %d times, want at most %d", starts, 4*files)
	}
	check(t, d.Close())
}
