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
		world.advance(2 * time.Minute)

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

		world.advance(2 * time.Minute)
		if world.starts != starts || !world.allRun() {
			t.Errorf("seed %d: a stall of %v stopped or restarted a group, want all to keep running:\n%s",
				seed, hold, world.tail())
		}
	}
}

// advance lets time pass without injecting faults.
func (w *World) advance(duration time.Duration) {
	for end := w.now + duration; w.now < end; w.now += step {
		w.lead()
		w.deliver()
		for _, node := range w.machines {
			w.step(node)
		}
	}
}

// TestLeaseFollowsTiming checks that slow timing restarts no group, and that the lease returns to
// its usual length afterward.
func TestLeaseFollowsTiming(t *testing.T) {
	slowElection := func(w *World) {
		w.advance(3 * time.Second)
		w.leaseEnd = w.now
		w.nextElection = w.now + 3*slowestElection
	}

	for name, slowDown := range map[string]func(*World){
		"starved leader": func(w *World) {
			w.machines[w.leader].slowUntil = w.now + 20*time.Second
			slowElection(w)
		},
		"starved holder": func(w *World) {
			holder := w.machines[w.state.State().Failover[0].Holder-1]
			holder.slowUntil = w.now + 20*time.Second
			w.advance(3 * time.Second)
			holder.pausedUntil = w.now + resetAfter - time.Second
		},
		"long tick": func(w *World) {
			w.setTick(time.Second)
			slowElection(w)
			w.advance(20 * time.Second)
			w.setTick(20 * time.Millisecond)
		},
	} {
		for seed := range uint64(5) {
			world := New(seed, NoMutation)
			world.calm = true
			world.advance(time.Minute)
			starts := world.starts
			usual := world.state.State().BaseLease()

			slowDown(world)
			world.advance(5 * time.Minute)
			if world.starts != starts || !world.allRun() {
				t.Errorf("%s, seed %d: a group was stopped, want all to keep running:\n%s", name, seed, world.tail())
			}
			if got := world.state.State().GroupLease; got.Length != usual || got.Former != 0 {
				t.Errorf("%s, seed %d: the lease is %+v in the end, want only %v", name, seed, got, usual)
			}
		}
	}
}
