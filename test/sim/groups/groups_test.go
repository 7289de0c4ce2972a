package groups

import (
	"strings"
	"testing"
	"time"

	"holdfast/test/sim/pinned"
	"holdfast/test/tier"
)

func TestGroups(t *testing.T) {
	starts, seeds := 0, tier.Size(20, 300)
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

func TestMutationsAreFound(t *testing.T) {
	var all []Mutation
	for m := NoMutation + 1; m < mutations; m++ {
		all = append(all, m)
	}
	pinned.Check(t, all, 1000, func(m Mutation, seed, _ uint64) (uint64, error) {
		f := New(seed, m)
		if err := f.Run(); err != nil && strings.Contains(err.Error(), "at a time") {
			return uint64(f.now), err
		}
		return 0, nil
	})
}

// TestStallWithinHoldTime stalls a holder, and cuts it off, for its whole hold time.
func TestStallWithinHoldTime(t *testing.T) {
	for seed := range uint64(20) {
		f := New(seed, NoMutation)
		f.calm = true
		advance := func(d time.Duration) {
			for end := f.now + d; f.now < end; f.now += step {
				f.lead()
				f.deliver()
				for _, m := range f.machines {
					f.step(m)
				}
			}
		}
		advance(2 * time.Minute)
		// A machine that holds two groups is fenced after the shorter hold time.
		groups := f.state.State().Failover
		g, starts := groups[0], f.starts
		hold := min(g.Spec.Hold(), groups[1].Spec.Hold())
		if m := f.machines[g.Holder-1]; seed%2 == 0 {
			m.pausedUntil = f.now + hold
		} else {
			m.cutUntil = f.now + hold
		}
		advance(2 * time.Minute)
		if f.starts != starts || !f.allRun() {
			t.Errorf("seed %d: a group was restarted after %v:\n%s", seed, hold, f.tail())
		}
	}
}
