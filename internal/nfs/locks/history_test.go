package locks

import (
	"math/rand/v2"
	"testing"
	"time"

	"holdfast/internal/volume/schema"
)

// TestHistory records a stream of new files for three hours, and reloads the table.
func TestHistory(t *testing.T) {
	const oldFiles, start = 10_000, int64(1e18)
	table := NewTable(DefaultLimits)
	kv := newKV(t)
	random := rand.New(rand.NewPCG(1, 2))

	recordedAt := make(map[schema.Ino]int64)
	now := start
	for ; now < start+int64(3*time.Hour); now += int64(time.Second / 2) {
		ino := schema.Ino(oldFiles + 1 + random.IntN(1<<20))
		table.index.history.now = now
		table.index.history.record(kv, ino)
		recordedAt[ino] = now
	}
	if len(kv.m) > historyBuckets {
		t.Errorf("got %d records, want at most %d", len(kv.m), historyBuckets)
	}
	if err := table.Load(kv.scan); err != nil {
		t.Fatal(err)
	}

	for ino, at := range recordedAt {
		if now-at <= int64(time.Hour) && !table.Delegations.RecentlyLocked(ino, now) {
			t.Fatalf("file %d is forgotten after %v, want it kept for an hour", ino, time.Duration(now-at))
		}
		if table.Delegations.RecentlyLocked(ino, now+int64(81*time.Minute)) {
			t.Fatalf("file %d is known after 81 idle minutes, want it forgotten", ino)
		}
	}
	for ino := schema.Ino(1); ino <= oldFiles; ino++ {
		if table.Delegations.RecentlyLocked(ino, now) {
			t.Fatalf("file %d counts as locked, want none below those that were", ino)
		}
	}
}
