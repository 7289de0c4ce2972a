//go:build long

package sim

import (
	"strings"
	"testing"
)

// TestShrink minimizes failures and replays the result from the printed flags.
func TestShrink(t *testing.T) {
	t.Parallel()
	mutation := AckBeforeMajority

	// Each step of shrinking repeats the run, so look for a short one.
	const events = 8000
	var seed uint64
	var first *World
	for {
		first = New(Config{Seed: seed, Mutation: mutation})
		first.limit = events
		err := first.Run()
		if err != nil && first.stats.Events <= events && len(first.Strikes()) >= 4 {
			break
		}
		seed++
	}

	shrunk := Shrink(t.Context(), Config{Seed: seed, Mutation: mutation})
	if shrunk == nil {
		t.Fatal("Shrink found no failure, want the run to fail again")
	}
	t.Logf("%d runs, from %v to %v: %v", shrunk.Runs, shrunk.Before, shrunk.After, shrunk.Err)
	if shrunk.After.Faults >= shrunk.Before.Faults || shrunk.After.Events >= shrunk.Before.Events {
		t.Errorf("after shrinking: got %v, want fewer faults and events than %v", shrunk.After, shrunk.Before)
	}
	if n := len(shrunk.Events); n == 0 || !strings.Contains(shrunk.Events[n-1], "VIOLATION") {
		t.Errorf("got the events %q, want them to end with a VIOLATION", shrunk.Events)
	}

	small := New(shrunk.Config)
	again := New(parseArgs(t, shrunk.Config.Args()))
	if err := again.Run(); err == nil || err.Error() != shrunk.Err.Error() || again.class != first.class {
		t.Errorf("replayed by %q: got %v (class %v), want %v (class %v)",
			shrunk.Config.Args(), err, again.class, shrunk.Err, first.class)
	}
	_ = small.Run()
	if again.Digest() != small.Digest() {
		t.Errorf("the replay has the digest %x, want the shrunk run's %x", again.Digest(), small.Digest())
	}
}
