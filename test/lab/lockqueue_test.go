//go:build clients

package lab

import (
	"context"
	"testing"
	"time"

	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

// startLock requests an exclusive lock on a byte and waits for it in the background.
func startLock(t *testing.T, g *Guest, file string, at int64) *control.Task {
	t.Helper()
	task, err := g.Start(t.Context(), "lock", work.LockStep{File: file, Do: "fcntl", Kind: "w", Start: at, Length: 1, Wait: true}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return task
}

// awaitLock returns the errno with which a lock was denied, or "".
func awaitLock(t *testing.T, task *control.Task) string {
	t.Helper()
	select {
	case <-task.Done():
	case <-time.After(25 * time.Second): // clients that are not notified retry after 30 s
		t.Fatal("a client was not told of its lock")
	}
	var o work.LockOutcome
	if err := task.Wait(&o); err != nil {
		t.Fatal(err)
	}
	return o.Errno
}

// awaitWaiters waits until count clients are waiting for locks.
func awaitWaiters(t *testing.T, n *Node, count int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for {
		locks, err := n.api.Locks(ctx, clusterVolume)
		waiting := 0
		for _, l := range locks {
			if l.Waits && l.WaitsForAddress != "" {
				waiting++
			}
		}
		if waiting == count {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%d wait, want %d: %v", waiting, count, err)
		case <-time.After(pollEvery):
		}
	}
}

// queueTogether makes clients of both versions wait for one lock, and kills the leader before the
// lock is released. The clients get the lock in arrival order.
func queueTogether(t *testing.T, c *Cluster, guests []*Guest) {
	const file = "/mnt/queue"
	leader := awaitHealthy(t, c)
	if got := awaitLock(t, startLock(t, guests[0], file, 0)); got != "" {
		t.Fatal(got)
	}
	first := startLock(t, guests[2], file, 0) // over NFSv4.2
	awaitWaiters(t, leader, 1)
	second := startLock(t, guests[1], file, 0)
	awaitWaiters(t, leader, 2)
	heal, err := c.Lose(t.Context(), leader, LossKill)
	if err != nil {
		t.Fatal(err)
	}
	// Linux reconnects when it has a request to send, and is notified then.
	fileStep(t, guests[2], work.FileStep{Path: "/mnt/else", Do: "write", Size: 1}, "")
	freed := time.Now()
	for i, next := range []struct {
		frees *Guest
		task  *control.Task
	}{{guests[0], first}, {guests[2], second}} {
		lockStep(t, next.frees, file, "close")
		if got := awaitLock(t, next.task); got != "" {
			t.Errorf("waiter %d: %s", i+1, got)
		}
		t.Logf("waiter %d had its lock after %v", i+1, time.Since(freed).Round(time.Millisecond))
		freed = time.Now()
	}
	lockStep(t, guests[1], file, "close")
	if err := heal(); err != nil {
		t.Fatal(err)
	}
}

// waitForEachOther deadlocks two clients on each other's locks and checks that one of them gets an
// error.
func waitForEachOther(t *testing.T, a, b *Guest) {
	const file = "/mnt/circle"
	for at, g := range []*Guest{a, b} {
		if got := awaitLock(t, startLock(t, g, file, int64(at))); got != "" {
			t.Fatal(got)
		}
	}
	waits := []*control.Task{startLock(t, a, file, 1), startLock(t, b, file, 0)}
	told, other := 0, 1
	select {
	case <-waits[0].Done():
	case <-waits[1].Done():
		told, other = 1, 0
	case <-time.After(longWait):
		t.Fatal("both wait for ever")
	}
	if got := awaitLock(t, waits[told]); got != "EDEADLK" {
		t.Errorf("the client that was told has %q", got)
	}
	lockStep(t, []*Guest{a, b}[told], file, "close")
	if got := awaitLock(t, waits[other]); got != "" {
		t.Errorf("the other has %q", got)
	}
	lockStep(t, []*Guest{a, b}[other], file, "close")
}
