package sim

import (
	"context"
	"testing"
)

// TestShrinkToEmptyList checks that removing the last fault selects none, and not all.
func TestShrinkToEmptyList(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	search := &shrinker{ctx: ctx, best: Config{Only: []int{1}}}

	var candidate *Config
	search.list(func(cfg *Config) *[]int {
		if cfg != &search.best {
			candidate = cfg
			cancel() // the candidate need not run
		}
		return &cfg.Only
	})

	if candidate.Only == nil || len(candidate.Only) != 0 {
		t.Errorf("the candidate has the faults %#v, want an empty list that is not nil", candidate.Only)
	}
}
