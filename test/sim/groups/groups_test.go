package groups

import (
	"strings"
	"testing"
	"time"

	"holdfast/test/sim/pinned"
	"holdfast/test/tier"
)

func TestGroups(t *testing.T) {
	starts := 0
	seeds := tier.Size(20, 300)
	for seed := range uint64(seeds) {
		world := New(seed, NoMutation)
		if err := world.Run(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		starts += world.starts
	}

	if starts < 10*seeds {
		t.Errorf("groups were started %d times, want at least %d", starts, 10*seeds)
	}
}

func TestMutationsAreFound(t *testing.T) {
	var all []Mutation
	for m := NoMutation + 1; m < mutations; m++ {
		all = append(all, m)
	}

	pinned.Check(t, all, 1000, func(m Mutation, seed, _ uint64) (uint64, error) {
		world := New(seed, m)
		if err := world.Run(); err != nil && strings.Contains(err.Error(), "at a time") {
			return uint64(world.now), err
		}
		return 0, nil
	})
}

// TestStallWithinHoldTime stalls a holder, and cuts it off, for its whole hold time.
func TestStallWithinHoldTime(t *testing.T) {
	for seed := range uint64(20) {
		world := New(seed, NoMutation)
		world.calm = true
		advance := func(d time.Duration) {
			for end := world.now + d; world.now < end; world.now += step {
				world.lead()
				world.deliver()
				for _, m := range world.machines {
					world.step(m)
				}
			}
		}
		advance(2 * time.Minute)

		// A machine that holds two groups is fenced after the shorter hold time.
		groups := world.state.State().Failover
		starts := world.starts
		hold := min(groups[0].Spec.Hold(), groups[1].Spec.Hold())
		holder := world.machines[groups[0].Holder-1]
		if seed%2 == 0 {
			holder.pausedUntil = world.now + hold
		} else {
			holder.cutUntil = world.now + hold
		}

		advance(2 * time.Minute)
		if world.starts != starts || !world.allRun() {
			t.Errorf("seed %d: a stall of %v stopped or restarted a group, want all to keep running:\n%s",
				seed, hold, world.tail())
		}
	}
}
