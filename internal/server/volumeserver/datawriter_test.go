package volumeserver

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
)

// pausingDisk is a dataDisk and a dataBacklog. Each change has one byte, and takes pause.
type pausingDisk struct {
	ctx   context.Context
	pause time.Duration
	works bool // the device completes other writes meanwhile
	bytes atomic.Int64
}

func (*pausingDisk) WritebackIsBehind() bool        { return false }
func (*pausingDisk) AwaitWriteback(context.Context) {}
func (*pausingDisk) Writing() bool                  { return false }
func (*pausingDisk) Lags() bool                     { return true }
func (d *pausingDisk) MemoryBytes() int64           { return d.Bytes() }

func (d *pausingDisk) Bytes() int64 { return d.bytes.Load() }

func (d *pausingDisk) WriteProgress() uint64 {
	if !d.works {
		return 0
	}
	return uint64(time.Now().UnixNano())
}

func (d *pausingDisk) WriteNext() error {
	wait.Pause(d.ctx, d.pause)
	d.bytes.Add(-1)
	return nil
}

// TestBusyDiskIsNotHung applies entries for a minute. Raft sees a hang if one of them waits long.
func TestBusyDiskIsNotHung(t *testing.T) {
	for _, tt := range []struct {
		name             string
		pause            time.Duration
		works            bool
		maxBytes         int64
		stalls, reported bool
	}{
		{name: "slow", pause: 50 * time.Millisecond, maxBytes: 100},
		{name: "busy", pause: 45 * time.Second, works: true, maxBytes: 1000},
		{name: "busy until the memory is full", pause: time.Hour, works: true, maxBytes: 100, stalls: true},
		{name: "hung", pause: time.Hour, maxBytes: 1000, stalls: true, reported: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				disk := &pausingDisk{ctx: ctx, pause: tt.pause, works: tt.works}
				w := &dataWriter{disk: disk, backlog: disk, maxBytes: tt.maxBytes, wake: make(chan struct{}, 1)}
				w.drain = func() error { return nil }

				var reported bool
				var workers sync.WaitGroup
				workers.Go(func() { _ = w.run(ctx) })
				workers.Go(func() {
					for wait.Pause(ctx, time.Second) {
						w.sample(false /* checkpointing */)
						reported = reported || w.stalledFor() >= hungDisk
					}
				})

				var longest time.Duration
				for ctx.Err() == nil {
					began := time.Now()
					_, err := w.admit(ctx, 1)
					longest = max(longest, time.Since(began))
					if bytes := disk.bytes.Add(1); err != nil || bytes > tt.maxBytes {
						t.Fatalf("got a backlog of %d and %v, want at most %d", bytes, err, tt.maxBytes)
					}
					w.executed()
				}
				workers.Wait()

				if stalls := longest > maxEntryDelay; stalls != tt.stalls || reported != tt.reported {
					t.Errorf("longest wait %v, reported: %t; want a stall: %t, reported: %t",
						longest, reported, tt.stalls, tt.reported)
				}
			})
		})
	}
}

func TestChangesLeader(t *testing.T) {
	peers := []core.PeerStatus{{ID: 1, Active: true}, {ID: 2}}
	for _, tt := range []struct {
		name string
		raft core.Status
		want bool
	}{
		{"serving", core.Status{Role: core.RoleLeader, Serving: true}, false},
		{"taking over", core.Status{Role: core.RoleLeader}, true},
		{"handing over", core.Status{Role: core.RoleLeader, Serving: true, Transferring: true}, true},
		{"following", core.Status{Role: core.RoleFollower, Leader: 1, Peers: peers}, false},
		{"a silent leader", core.Status{Role: core.RoleFollower, Leader: 2, Peers: peers}, true},
		{"no leader", core.Status{Role: core.RoleFollower, Peers: peers}, true},
	} {
		if got := changesLeader(&tt.raft); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}
