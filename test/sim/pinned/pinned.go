// Package pinned checks that a simulator finds each of its mutations, with one known seed for each.
// Most changes to the simulated code also change what a seed does, so the flag -update replaces the
// seeds that no longer work.
package pinned

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"testing"
)

var update = flag.Bool("update", false, "replace the pinned seeds that no longer find their mutations")

const (
	file = "testdata/seeds.json"
	// alternatives is how many further seeds are tried for a cheaper run, once one has been found.
	alternatives = 5
)

// Run simulates a mutation, and returns the cost of the run and the violation that it has found. It
// may end a run whose cost exceeds limit, unless that is 0.
type Run[M any] func(m M, seed, limit uint64) (cost uint64, found error)

// Check runs a subtest for each mutation. -update searches the seeds below bound.
func Check[M fmt.Stringer](t *testing.T, mutations []M, bound uint64, run Run[M]) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var seeds map[string]uint64
	if err := json.Unmarshal(text, &seeds); err != nil {
		t.Fatal(err)
	}

	next := map[string]uint64{}
	for _, mutation := range mutations {
		seed, known := seeds[mutation.String()]
		t.Run(mutation.String(), func(t *testing.T) {
			var found error
			if known {
				_, found = run(mutation, seed, 0)
			}
			if found == nil && !*update {
				t.Fatal("no pinned seed finds this mutation; to find and pin new seeds, run:\n" +
					"./dev test ./test/sim ./test/sim/groups -run TestMutationsAreFound -update")
			}

			if found == nil {
				seed, found = search(mutation, bound, run)
				if found == nil {
					t.Fatalf("none of %d seeds finds it: a check has become weaker, or it needs other faults", bound)
				}
			}
			t.Logf("seed %d finds it: %.200v", seed, found)
		})
		next[mutation.String()] = seed
	}

	if *update {
		text, _ = json.MarshalIndent(next, "", "  ") // such a map cannot fail
		if err := os.WriteFile(file, append(text, '\n'), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// search returns a seed that finds a mutation at a low cost.
func search[M any](mutation M, bound uint64, run Run[M]) (best uint64, found error) {
	var least uint64
	for seed := uint64(0); seed < bound; seed++ {
		cost, err := run(mutation, seed, least)
		cheapest := found == nil || cost < least
		if err != nil && cheapest {
			best = seed
			least = cost
			found = err
			bound = min(bound, seed+1+alternatives)
		}
	}
	return best, found
}
