//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// lockPlay is one step of a locking scenario: the guest, its action, and the expected result.
type lockPlay struct {
	guest int
	step  work.LockStep
	errno string
	found string
}

// plays is the locking scenario for two guests. Byte-range locks use file "f", and flock locks use
// "x".
var plays = func() []lockPlay {
	lock := func(guest int, kind string, start, length int64, errno string) lockPlay {
		step := work.LockStep{File: "f", Do: "fcntl", Kind: kind, Start: start, Length: length}
		return lockPlay{guest: guest, step: step, errno: errno}
	}
	test := func(guest int, start, length int64, found string) lockPlay {
		step := work.LockStep{File: "f", Do: "test", Kind: "w", Start: start, Length: length}
		return lockPlay{guest: guest, step: step, found: found}
	}
	flock := func(guest int, kind, errno string) lockPlay {
		return lockPlay{guest: guest, step: work.LockStep{File: "x", Do: "flock", Kind: kind}, errno: errno}
	}
	closeFile := func(guest int, file string) lockPlay {
		return lockPlay{guest: guest, step: work.LockStep{File: file, Do: "close"}}
	}

	const busy = "EAGAIN"
	return []lockPlay{
		// Adjacent ranges do not conflict, but overlapping ranges do.
		lock(0, "w", 0, 10, ""), lock(1, "w", 10, 10, ""), lock(1, "w", 5, 10, busy), lock(1, "r", 9, 1, busy),
		test(1, 0, 5, "w"), test(1, 20, 5, "u"),

		// Shared locks coexist, and only a sole holder can upgrade.
		lock(0, "r", 100, 10, ""), lock(1, "r", 100, 10, ""), lock(0, "w", 100, 10, busy), test(0, 100, 10, "r"),
		lock(1, "u", 100, 10, ""), lock(0, "w", 100, 10, ""), lock(1, "r", 100, 10, busy),

		// Downgrade a lock, and split it by unlocking the middle.
		lock(0, "r", 100, 10, ""), lock(1, "r", 105, 1, ""), lock(1, "u", 105, 1, ""),
		lock(0, "w", 200, 30, ""), lock(0, "u", 210, 10, ""),
		lock(1, "w", 210, 10, ""), lock(1, "w", 209, 1, busy), lock(1, "w", 220, 1, busy),

		// To the end of the file and beyond.
		lock(0, "w", 1000, 0, ""), lock(1, "w", 1<<40, 1, busy), lock(1, "w", 999, 1, ""),

		// Closing the file releases all locks.
		closeFile(0, "f"),
		lock(1, "w", 0, 0, ""), closeFile(1, "f"),
		lock(0, "w", 0, 0, ""), closeFile(0, "f"),

		// flock also works across machines.
		flock(0, "r", ""), flock(1, "r", ""), flock(0, "w", busy),
		flock(1, "u", ""), flock(0, "w", ""), flock(1, "r", busy),
		flock(0, "u", ""), flock(1, "w", ""), closeFile(1, "x"),
		flock(0, "w", ""), closeFile(0, "x"),
	}
}()

// playLocks mounts on two guests and runs the scenario on them.
func playLocks(t *testing.T, guests []*Guest, s Server, version string) {
	for _, g := range guests {
		if err := g.Mount(t.Context(), s.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := g.Unmount(t.Context(), "/mnt"); err != nil {
				t.Error(err)
			}
		}()
	}
	play(t, guests, version)
}

// play runs the scenario on two guests, and then makes one wait for the other's lock.
func play(t *testing.T, guests []*Guest, name string) {
	for i, p := range plays {
		p.step.File = fmt.Sprintf("/mnt/locks-%s-%s", name, p.step.File)
		var got work.LockOutcome
		if err := guests[p.guest].Run(t.Context(), "lock", p.step, &got); err != nil {
			t.Fatalf("step %d (%+v): %v", i+1, p, err)
		}
		if got.Errno != p.errno || got.Found != p.found {
			t.Errorf("step %d (%+v): got %+v, want Errno %q and Found %q", i+1, p, got, p.errno, p.found)
		}
	}

	waitForLock(t, guests, "/mnt/locks-wait-"+name)
}

// waitForLock checks that a blocked lock is granted after it is released, and not before.
func waitForLock(t *testing.T, guests []*Guest, file string) {
	step := func(kind string, wait bool) work.LockStep {
		return work.LockStep{File: file, Do: "fcntl", Kind: kind, Length: 10, Wait: wait}
	}

	if err := guests[0].Run(t.Context(), "lock", step("w", false /* wait */), nil); err != nil {
		t.Fatal(err)
	}

	waiter, err := guests[1].Start(t.Context(), "lock", step("w", true /* wait */), nil)
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-waiter.Done():
		t.Error("the lock was given while another guest held it")
	case <-time.After(500 * time.Millisecond):
	}

	if err := guests[0].Run(t.Context(), "lock", step("u", false /* wait */), nil); err != nil {
		t.Fatal(err)
	}
	// A client that gets no callback polls at intervals that grow to half a minute.
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	freed := time.Now()
	select {
	case <-waiter.Done():
		t.Logf("the waiter had its lock %v after it was free", time.Since(freed).Round(time.Millisecond))
	case <-ctx.Done():
		t.Fatal("the waiter never got its lock")
	}

	var got work.LockOutcome
	if err := waiter.Wait(&got); err != nil || got.Errno != "" {
		t.Errorf("the waiter: got %+v and error %v, want the lock", got, err)
	}

	if err := guests[1].Run(t.Context(), "lock", work.LockStep{File: file, Do: "close"}, nil); err != nil {
		t.Error(err)
	}
	if err := guests[0].Run(t.Context(), "lock", work.LockStep{File: file, Do: "close"}, nil); err != nil {
		t.Error(err)
	}
}
