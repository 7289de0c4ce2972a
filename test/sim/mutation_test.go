package sim

import "testing"

// bound is the number of seeds within which each mutation must be detected. At least a quarter of
// the seeds detect a mutation that has its own fault mix, so unrelated changes do not affect the
// test.
const bound = 20

func TestMutationsAreFound(t *testing.T) {
	for i, m := range Mutations() {
		if testing.Short() && i%4 > 0 {
			continue
		}
		t.Run(m.String(), func(t *testing.T) {
			for seed := range uint64(bound) {
				if err := New(Config{Seed: seed, Mutation: m}).Run(); err != nil {
					t.Logf("found by seed %d: %v", seed, err)
					return
				}
			}
			t.Errorf("%d seeds did not find it", bound)
		})
	}
}
