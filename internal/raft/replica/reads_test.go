package replica

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// unreadLog is a log that calls a function before it reads entries from its disk.
type unreadLog struct {
	durable.Log
	reads func()
}

func (l unreadLog) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	if wal.IsOutline(entries) {
		l.reads()
	}
	return l.Log.Complete(entries)
}

// TestReadForLaggardHangs checks that the leader keeps serving during a hung read, and transfers
// leadership if the read takes too long.
func TestReadForLaggardHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed atomic.Bool
		hung := make(chan uint64, 1)
		release := make(chan struct{})
		defer close(release)
		var laggard atomic.Uint64
		group := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID.Node()
			cfg.DiskTimeout = 4 * time.Second
			cfg.Log = unreadLog{cfg.Log, func() {
				if id != laggard.Load() && armed.Swap(false) {
					hung <- id
					<-release
				}
			}}
		})

		laggard.Store(group.leader().id%3 + 1)
		away := group.stop(laggard.Load())
		for range wal.DefaultCacheBytes>>20 + 4 {
			group.mustDo(group.leader(), 1<<20)
		}
		group.agree()

		armed.Store(true)
		group.start(away.id, nil, away.sm)
		select {
		case id := <-hung:
			if by := group.mustDo(group.nodes[id], 100); by.id != id {
				t.Error("the leader does not serve while it reads")
			}
		case <-time.After(20 * time.Second):
			t.Fatal("the read worker reads nothing")
		}
		group.agree() // through another leader
	})
}

// cachedLog records whether the last batch with entries requested caching.
type cachedLog struct {
	durable.Log
	cached *atomic.Bool
}

func (l cachedLog) Append(b wal.Batch) error {
	if len(b.Entries) > 0 {
		l.cached.Store(b.Cached)
	}
	return l.Log.Append(b)
}

func TestLogIsCachedWhileOneIsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cached [4]atomic.Bool
		group := newCluster(t, 3, func(cfg *Config) { cfg.Log = cachedLog{cfg.Log, &cached[cfg.ID.Node()]} })
		writeUntil := func(want bool) {
			t.Helper()
			began := time.Now()
			for cached[1].Load() != want || cached[2].Load() != want {
				group.mustDo(group.leader(), 100)
				if time.Since(began) > 20*time.Second {
					t.Fatalf("the logs are cached: %v and %v, want %v for both",
						cached[1].Load(), cached[2].Load(), want)
				}
				time.Sleep(50 * time.Millisecond)
			}
		}

		group.mustDo(group.leader(), 100)
		group.agree()
		away := group.stop(3)
		writeUntil(true)

		group.start(away.id, nil, away.sm)
		writeUntil(false)
	})
}
