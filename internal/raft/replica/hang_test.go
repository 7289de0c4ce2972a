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

// hangingLog is a log whose disk hangs while the gate is write-locked.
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
		leave func(ctx context.Context, r *Replica) error
	}{
		{"by itself", nil},
		{"transfer", func(ctx context.Context, r *Replica) error { return r.Transfer(ctx, 0, "") }},
		{"resign", func(ctx context.Context, r *Replica) error { return r.Resign(ctx, 0, "a test", "") }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				gates := map[uint64]gate{}
				for id := range uint64(4) {
					gates[id] = make(gate, 1)
				}
				c := newCluster(t, 3, func(cfg *Config) {
					cfg.Log = hangingLog{cfg.Log, gates[cfg.ID.Node()]}
				})
				c.mustDo(c.leader(), 100)
				c.agree()
				l := c.leader()
				gates[l.id].Lock()
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				last := l.replica.Status().Last
				began := time.Now()
				lost := make(chan error, 1)
				go func() { lost <- l.do(ctx, 100) }() // gets no reply until the disk recovers
				for l.replica.Status().Last == last && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
				}
				if tt.leave != nil {
					if err := tt.leave(ctx, l.replica); err != nil && !errors.Is(err, core.ErrNotTakenOver) && !errors.Is(err, core.ErrNotLeader) {
						t.Errorf("the leader does not go: %v", err)
					}
				}
				next := c.leader()
				for next == l && ctx.Err() == nil {
					time.Sleep(time.Millisecond)
					next = c.leader()
				}
				if took := time.Since(began); took > 3*time.Second {
					t.Errorf("another serves after %v", took)
				}
				asked := time.Now()
				l.replica.Status()
				if time.Since(asked) > 0 {
					t.Errorf("Status took %v", time.Since(asked))
				}
				if next == l {
					t.Error("the leader whose disk hangs leads on")
				}
				c.mustDo(next, 100)
				gates[l.id].Unlock()
				cancel()
				<-lost
				c.agree()
			})
		})
	}
}

// Status must not wait for a loop iteration that is blocked on a log read.
func TestStatusWhileTheRunLoopHangs(t *testing.T) {
	// This runs in real time, because the run loop waits for a mutex, which stops virtual time.
	c := newCluster(t, 1, nil)
	l := c.leader()
	before := l.replica.Status()
	hangs := make(chan struct{})
	release := make(chan struct{})
	go l.replica.call(func(int64) { close(hangs); <-release })
	defer close(release)
	<-hangs
	if got := l.replica.Status(); got.Last < before.Last || got.DiskHangsNS == 0 {
		t.Errorf("Status is %+v while nothing moves", got)
	}
}
