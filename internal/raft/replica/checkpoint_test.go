package replica

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// watchedSM reports its checkpoints.
type watchedSM struct {
	durable.StateMachine
	checkpoints chan uint64
}

func (s watchedSM) Checkpoint(ctx context.Context) (uint64, error) {
	index, err := s.StateMachine.Checkpoint(ctx)
	s.checkpoints <- index
	return index, err
}

func TestCheckpointFollowsBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkpoints := make(chan uint64, 100)
		group := newCluster(t, 1, func(cfg *Config) {
			cfg.CheckpointInterval = time.Hour
			cfg.BurstPause = 50 * time.Millisecond
			cfg.StateMachine = watchedSM{cfg.StateMachine, checkpoints}
		})

		for range minBurstBytes >> 20 {
			group.mustDo(group.leader(), 1<<20)
		}
		select {
		case <-checkpoints:
		case <-time.After(20 * time.Second):
			t.Fatal("no checkpoint follows the burst")
		}
	})
}

// TestSlowCheckpointIsNotRepeated logs a small entry while a checkpoint is running.
func TestSlowCheckpointIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkpoints := make(chan uint64, 1)
		checkpoints <- 0 // holds up the first checkpoint
		group := newCluster(t, 1, func(cfg *Config) {
			cfg.CheckpointInterval = time.Hour
			cfg.CheckpointBytes = 1 << 20
			cfg.StateMachine = watchedSM{cfg.StateMachine, checkpoints}
		})
		for _, bytes := range []int{100, 1 << 20, 100} {
			group.mustDo(group.leader(), bytes)
			synctest.Wait()
		}

		<-checkpoints
		<-checkpoints
		select {
		case <-checkpoints:
			t.Error("a second checkpoint follows the first")
		case <-time.After(time.Second):
		}
	})
}

func TestBurst(t *testing.T) {
	for _, tt := range []struct {
		name        string
		count, size int
		want        bool
	}{
		{"many small entries", 4096, 4096, false},
		{"a few large entries", 3, 1 << 20, false},
		{"many large entries", 8, 1 << 20, true},
	} {
		b := burst{began: make(chan struct{}, 1)}
		b.add(slices.Repeat([]raftpb.Entry{{Data: make([]byte, tt.size)}}, tt.count))
		if got := len(b.began) > 0; got != tt.want {
			t.Errorf("%s: a burst began: %v, want %v", tt.name, got, tt.want)
		}
	}
}

// rottenLog cannot read one entry from its disk.
type rottenLog struct {
	durable.Log
	index *atomic.Uint64
}

func (l rottenLog) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	for i, e := range entries {
		if e.Index == l.index.Load() && wal.IsOutline(entries[i:i+1]) {
			return nil, &wal.PayloadError{Index: e.Index}
		}
	}
	return l.Log.Complete(entries)
}

// resumingSM records the point from which it is asked to resume.
type resumingSM struct {
	durable.StateMachine
	resumed *atomic.Value
}

func (resumingSM) ResumePoint() []byte { return []byte("halfway") }

func (s resumingSM) ResumeSnapshot(point []byte) (durable.Snapshot, error) {
	s.resumed.Store(string(point))
	return s.Snapshot(0)
}

// TestDamagedEntryIsDropped checks that a member that needs a damaged entry gets a snapshot, which
// starts at the member's resume point.
func TestDamagedEntryIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rotten atomic.Uint64
		var resumed atomic.Value
		group := newCluster(t, 3, func(cfg *Config) {
			cfg.Log = rottenLog{cfg.Log, &rotten}
			cfg.StateMachine = resumingSM{cfg.StateMachine, &resumed}
		})

		away := group.stop(group.leader().id%3 + 1)
		index := group.mustDo(group.leader(), 1<<20).log.LastIndex()
		for range wal.DefaultCacheBytes>>20 + 4 {
			group.mustDo(group.leader(), 1<<20)
		}
		group.agree()

		rotten.Store(index)
		group.start(away.id, nil, away.sm)
		group.agree()

		for _, node := range group.all() {
			if err := node.replica.Err(); err != nil {
				t.Errorf("node %d: %v", node.id, err)
			}
		}
		if got := resumed.Load(); got != "halfway" {
			t.Errorf("the snapshot was resumed from %v, want halfway", got)
		}
	})
}
