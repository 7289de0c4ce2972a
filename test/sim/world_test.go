package sim

import (
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/test/seed"
	"holdfast/test/tier"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // a run has a small heap and much garbage
	os.Exit(m.Run())
}

// run runs a configuration and, on failure, explains how to get more detail.
func run(t *testing.T, cfg Config) *World {
	t.Helper()
	w := New(cfg)
	if err := w.Run(); err != nil {
		t.Errorf("%v\nto replay: go run -tags invariants ./test/sim/cmd/swarm %s -log",
			err, strings.Join(cfg.Args(), " "))
	}
	return w
}

func TestWithoutFaults(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: time.Second, RetainBytes: 64 << 10}
	cached := 0
	recalls := 0
	closes := 0
	offered := 0

	for _, nodes := range []int{1, 2, 3} {
		t.Run(fmt.Sprintf("nodes=%d", nodes), func(t *testing.T) {
			world := run(t, Config{Seed: uint64(nodes), Nodes: nodes, Faults: &faults, Duration: 2 * time.Second})
			stats := world.Stats()
			if stats.Operations < 300 || stats.Histories < 12 {
				t.Errorf("got %+v, want at least 300 operations and 12 histories", stats)
			}
			if stats.Unlogged == 0 {
				t.Error("every open went through the log, want some that bypass it")
			}
			if stats.Leaders != 1 {
				t.Errorf("got %d leaderships although nothing went wrong, want 1", stats.Leaders)
			}

			cached += stats.Cached
			recalls += stats.RecallWaits
			closes += stats.Closes
			offered += stats.Offered
		})
	}

	if cached == 0 {
		t.Error("no client has read anything under a delegation, want at least one")
	}
	if closes == 0 {
		t.Error("every CLOSE of a new file went through the log, want some that bypass it")
	}
	if offered == 0 {
		t.Error("every delegation was granted through the log, want some that bypass it")
	}
	if recalls == 0 {
		t.Error("no request has waited for a recall, want at least one")
	}
}

func TestDeterminism(t *testing.T) {
	t.Parallel()
	for seed := range tier.Size[uint64](1, 10) {
		first := run(t, Config{Seed: seed})
		second := run(t, Config{Seed: seed})
		if first.Digest() != second.Digest() {
			t.Errorf("seed %d: the second run has the digest %x, want the first run's %x",
				seed, second.Digest(), first.Digest())
		}
	}
}

// regressions lists seeds that once found a bug, for the long tier. Changing the simulation changes
// what a seed does, so each bug also has its own test next to the fix.
var regressions = []uint64{
	111, 30252, 40695, 70021, 8014804039481, 30000426,
	2961329089561, 56191148274348, 200966830446496, 257809670727779, 149340726273098, 79419580149857,
	174466617628415, 31996807380846, 31996807380879, 9971475709080, 9971475714000, 271113786716675,
	271113786719948, 187903778105624, 2862708155620, 559834171774, 128933178223217, 128933178225891,
	128933178227214, 28, 42, 129462109885881, 47553408373362, 47553408373453,
	190739541213255, 242942856660640, 242942856660860, 242942856660942, 128168525347282, 57064529363090,
	211743010141605, 211743010143584, 133984359751571, 177999335806181, 35819723714571,
}

func TestSeeds(t *testing.T) {
	t.Parallel()
	seeds := slices.Clone(tier.Size(nil, regressions))
	last := tier.Size[uint64](4, 40)
	for seed := range last {
		seeds = append(seeds, seed)
	}

	for _, seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { run(t, Config{Seed: seed}) })
	}
}

// TestFreshSeeds runs seeds that depend on the flag -seed.
func TestFreshSeeds(t *testing.T) {
	t.Parallel()
	first := seed.Rand(t).Uint64() >> 16
	for i := range tier.Size[uint64](2, 500) {
		t.Run(fmt.Sprintf("seed=%d", first+i), func(t *testing.T) {
			t.Parallel()
			run(t, Config{Seed: first + i})
		})
	}
}

// TestRenewalsAreHeld tries the seeds that may have a Linux client.
func TestRenewalsAreHeld(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: time.Second}
	for seed := uint64(3); seed < 40; seed += 4 {
		stats := run(t, Config{Seed: seed, Nodes: 1, Faults: &faults, Duration: 6 * time.Second}).Stats()
		if stats.HeldRenewals > 0 && stats.Cached > 0 {
			return
		}
	}
	t.Error("no run has both held renewals and reads under delegations, want one")
}
