package replica

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// hangingLog is a log whose disk hangs while the gate is locked.
type hangingLog struct {
	durable.Log
	gate gate
}

// gate is a mutex that lets virtual time pass.
type gate chan struct{}

func (g gate) Lock()   { g <- struct{}{} }
func (g gate) Unlock() { <-g }

func (l hangingLog) Append(b wal.Batch) error {
	l.gate.Lock()
	defer l.gate.Unlock()
	return l.Log.Append(b)
}

// TestReplicaWhoseDiskHangs checks that a leader with a hung disk transfers leadership
// automatically, on Transfer and on Resign, and that Status still responds.
func TestReplicaWhoseDiskHangs(t *testing.T) {
	for _, tt := range []struct {
		name  string
		leave func(ctx context.Context, replica *Replica) error
	}{
		{"by itself", nil},
		{"transfer", func(ctx context.Context, replica *Replica) error { return replica.Transfer(ctx, 0, "") }},
		{"resign", func(ctx context.Context, replica *Replica) error { return replica.Resign(ctx, 0, "a test", "") }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				gates := map[uint64]gate{}
				for id := range uint64(4) {
					gates[id] = make(gate, 1)
				}
				group := newCluster(t, 3, func(cfg *Config) {
					cfg.Log = hangingLog{cfg.Log, gates[cfg.ID.Node()]}
				})
				group.mustDo(group.leader(), 100)
				group.agree()

				leader := group.leader()
				gates[leader.id].Lock()
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				last := leader.replica.Status().Last
				began := time.Now()
				finished := make(chan struct{})
				go func() {
					defer close(finished)
					_ = leader.do(ctx, 100) // gets no reply until the disk recovers
				}()
				for leader.replica.Status().Last == last && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
				}

				if tt.leave != nil {
					err := tt.leave(ctx, leader.replica)
					if err != nil && !errors.Is(err, core.ErrNotTakenOver) && !errors.Is(err, core.ErrNotLeader) {
						t.Errorf("giving up leadership: got %v, want nil, ErrNotTakenOver or ErrNotLeader", err)
					}
				}
				next := group.leader()
				for next == leader && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
					next = group.leader()
				}
				if took := time.Since(began); took > 3*time.Second {
					t.Errorf("another serves after %v, want at most 3s", took)
				}

				asked := time.Now()
				leader.replica.Status()
				if time.Since(asked) > 0 {
					t.Errorf("Status took %v, want no wait", time.Since(asked))
				}

				if next == leader {
					t.Error("the leader whose disk hangs leads on")
				}
				group.mustDo(next, 100)

				gates[leader.id].Unlock()
				cancel()
				<-finished
				group.agree()
			})
		})
	}
}

// Status must not wait for a loop iteration that is blocked on a log read.
func TestStatusWhileTheRunLoopHangs(t *testing.T) {
	// This runs in real time, because the run loop waits for a mutex, which stops virtual time.
	group := newCluster(t, 1, nil)
	leader := group.leader()
	before := leader.replica.Status()
	if err := leader.replica.Ping(t.Context()); err != nil {
		t.Errorf("Ping of a working replica: %v", err)
	}

	hangs := make(chan struct{})
	release := make(chan struct{})
	go leader.replica.call(func(int64) {
		close(hangs)
		<-release
	})
	defer close(release)
	<-hangs

	if got := leader.replica.Status(); got.Last < before.Last || got.DiskHangsNS == 0 {
		t.Errorf("Status is %+v while the run loop hangs, want DiskHangsNS set and Last at least %d", got, before.Last)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*statusTimeout)
	defer cancel()
	if err := leader.replica.Ping(ctx); err == nil {
		t.Error("Ping succeeds while the run loop hangs")
	}
}
