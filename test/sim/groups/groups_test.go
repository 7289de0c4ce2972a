package groups

import (
	"strings"
	"testing"
)

func TestGroups(t *testing.T) {
	starts, seeds := 0, 100
	if testing.Short() {
		seeds = 20
	}
	for seed := range uint64(seeds) {
		f := New(seed, NoMutation)
		if err := f.Run(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		starts += f.starts
	}
	if starts < 10*seeds {
		t.Errorf("groups were started %d times only", starts)
	}
}

// TestMutationsAreFound checks that every mutation is detected.
func TestMutationsAreFound(t *testing.T) {
	if testing.Short() {
		t.Skip("takes more than a few seconds: left out by -short")
	}
	for m := NoMutation + 1; m < mutations; m++ {
		t.Run(m.String(), func(t *testing.T) {
			for seed := range uint64(1000) {
				if err := New(seed, m).Run(); err != nil && strings.Contains(err.Error(), "at a time") {
					t.Logf("found by seed %d", seed)
					return
				}
			}
			t.Error("1000 seeds did not find it")
		})
	}
}
