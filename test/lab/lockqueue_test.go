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
	step := work.LockStep{File: file, Do: "fcntl", Kind: "w", Start: at, Length: 1, Wait: true}
	task, err := g.Start(t.Context(), "lock", step, nil)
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

	var outcome work.LockOutcome
	if err := task.Wait(&outcome); err != nil {
		t.Fatal(err)
	}
	return outcome.Errno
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
func queueTogether(t *testing.T, cluster *Cluster, guests []*Guest) {
	const file = "/mnt/queue"
	leader := awaitHealthy(t, cluster)
	if got := awaitLock(t, startLock(t, guests[0], file, 0)); got != "" {
		t.Fatalf("the first lock: got %s, want success", got)
	}

	first := startLock(t, guests[2], file, 0) // over NFSv4.2
	awaitWaiters(t, leader, 1)
	second := startLock(t, guests[1], file, 0)
	awaitWaiters(t, leader, 2)

	heal, err := cluster.Lose(t.Context(), leader, LossKill)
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
			t.Errorf("waiter %d: got %s, want the lock", i+1, got)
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
func waitForEachOther(t *testing.T, first, second *Guest) {
	const file = "/mnt/circle"
	guests := []*Guest{first, second}
	for at, g := range guests {
		if got := awaitLock(t, startLock(t, g, file, int64(at))); got != "" {
			t.Fatalf("the lock on byte %d: got %s, want success", at, got)
		}
	}

	waits := []*control.Task{startLock(t, first, file, 1), startLock(t, second, file, 0)}
	told, other := 0, 1
	select {
	case <-waits[0].Done():
	case <-waits[1].Done():
		told, other = 1, 0
	case <-time.After(longWait):
		t.Fatal("both clients still wait, want EDEADLK for one")
	}
	if got := awaitLock(t, waits[told]); got != "EDEADLK" {
		t.Errorf("the client that was answered first: got %q, want EDEADLK", got)
	}

	lockStep(t, guests[told], file, "close")
	if got := awaitLock(t, waits[other]); got != "" {
		t.Errorf("the other client: got %q, want the lock", got)
	}
	lockStep(t, guests[other], file, "close")
}
