package sim

import (
	"testing"

	"holdfast/test/sim/pinned"
)

// TestMutationsAreFound runs each mutation with a seed that is known to expose it.
func TestMutationsAreFound(t *testing.T) {
	t.Parallel()
	pinned.Check(t, Mutations(), 100, func(m Mutation, seed, limit uint64) (events uint64, found error) {
		w := New(Config{Seed: seed, Mutation: m})
		w.limit = limit
		found = w.Run()
		return w.stats.Events, found
	})
}
