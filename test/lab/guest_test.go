package lab

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"holdfast/test/seed"
)

// This file and the others without a build tag hold the helpers that several parts share.

const (
	// longWait bounds a wait for something that takes seconds.
	longWait = 3 * time.Minute
	// stallTime tells a client that a new leader has woken, which takes a second or two, from one
	// that has waited for its own timeout or for a grace period, which take a minute or more.
	stallTime = 40 * time.Second
	// groupTick is the longest tick that leaves the leases of groups at their defaults.
	groupTick = 50 * time.Millisecond
)

var roundsFlag = flag.Int("rounds", 0, "how often to repeat a test's faults, in place of its default")

// rounds returns the number of repetitions.
func rounds(usual int) int { return cmp.Or(*roundsFlag, usual) }

// randomFile returns the path of a file with random bytes, which guests can read too.
func randomFile(t *testing.T, l *Lab, size int) string {
	f, err := os.CreateTemp(l.Dir, "random")
	mustAll(t, err)
	_, err = f.Write(seed.Bytes(t, size))
	mustAll(t, err, f.Close())
	return f.Name()
}

// TestMain removes the binary that tests share.
func TestMain(m *testing.M) {
	code := m.Run()
	if built.dir != "" {
		if err := os.RemoveAll(built.dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	os.Exit(code)
}

// built is the binary that tests share.
var built struct {
	once      sync.Once
	dir, path string
	err       error
}

// holdfastBinary returns the binary named by LAB_HOLDFAST, or builds a binary on first use.
func holdfastBinary(t testing.TB) string {
	t.Helper()
	if path := os.Getenv("LAB_HOLDFAST"); path != "" {
		return path
	}

	built.once.Do(func() {
		// If this process is killed, the next lab treats the directory as a stale lab and removes
		// it.
		built.dir, built.err = os.MkdirTemp(labsDir, fmt.Sprintf("%s%d-build-", labPrefix, os.Getpid()))
		if built.err == nil {
			built.path, built.err = build(context.Background(), built.dir, "holdfast/cmd/holdfast", "holdfast")
		}
	})
	if built.err != nil {
		t.Fatal(built.err)
	}
	return built.path
}

// bootGuests boots guests and waits until they are ready.
func bootGuests(t *testing.T, l *Lab, count int) []*Guest {
	t.Helper()
	return startGuests(t, l, count)()
}

// startGuests starts guests, and returns a function that waits until they are ready.
func startGuests(t *testing.T, l *Lab, count int) (await func() []*Guest) {
	t.Helper()
	guests, err := l.StartGuests(t.Context(), count)
	if err != nil {
		t.Fatal(err)
	}

	return func() []*Guest {
		t.Helper()
		if err := AwaitGuests(t.Context(), guests); err != nil {
			t.Fatal(err)
		}
		return guests
	}
}
