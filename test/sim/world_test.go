package sim

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// run runs a configuration and, on failure, explains how to get more detail.
func run(t *testing.T, cfg Config) *World {
	t.Helper()
	w := New(cfg)
	if err := w.Run(); err != nil {
		t.Errorf("%v\nto replay: go run ./test/sim/cmd/swarm %s -log", err, strings.Join(cfg.Args(), " "))
	}
	return w
}

func TestWithoutFaults(t *testing.T) {
	f := Faults{Interval: time.Second, RetainBytes: 64 << 10}
	cached, localChange, heard := 0, 0, 0
	for _, n := range []int{1, 2, 3} {
		t.Run(fmt.Sprintf("nodes=%d", n), func(t *testing.T) {
			w := run(t, Config{Seed: uint64(n), Nodes: n, Faults: &f, Duration: 2 * time.Second})
			st := w.Stats()
			if st.Operations < 300 || st.Histories < 12 {
				t.Errorf("the clients did next to nothing: %+v", st)
			}
			cached, localChange, heard = cached+st.Cached, localChange+st.Unsaid, heard+st.Heard
			if st.Unlogged == 0 {
				t.Error("every open went through the log")
			}
			if st.Leaders != 1 {
				t.Errorf("%d leaderships although nothing went wrong", st.Leaders)
			}
		})
	}
	if cached == 0 {
		t.Error("no client has read anything under a delegation")
	}
	if localChange == 0 || heard == 0 {
		t.Errorf("%d changes under write delegations, %d answers about them", localChange, heard)
	}
}

func TestDeterminism(t *testing.T) {
	for seed := range uint64(3) {
		a, b := run(t, Config{Seed: seed}), run(t, Config{Seed: seed})
		if a.Digest() != b.Digest() {
			t.Errorf("seed %d: two runs differ", seed)
		}
	}
}

// regressions lists seeds that once found a bug, and are run in addition to the first few. Changing
// the simulation changes what a seed does, so each bug also has its own test next to the fix.
var regressions = []uint64{111, 30252, 40695, 70021, 8014804039481, 30000426, 2961329089561, 56191148274348, 200966830446496, 257809670727779, 149340726273098, 79419580149857, 174466617628415,
	31996807380846, 31996807380879, 9971475709080, 9971475714000, 271113786716675, 271113786719948, 187903778105624, 2862708155620, 559834171774,
	128933178223217, 128933178225891, 128933178227214, 28, 42}

func TestSeeds(t *testing.T) {
	seeds := append([]uint64(nil), regressions...)
	last := uint64(40)
	if testing.Short() {
		last = 8
	}
	for seed := range last {
		seeds = append(seeds, seed)
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { run(t, Config{Seed: seed}) })
	}
}

// TestFreshSeeds runs new seeds for the duration in HOLDFAST_SIM (20 s by default).
func TestFreshSeeds(t *testing.T) {
	d, s := 20*time.Second, os.Getenv("HOLDFAST_SIM")
	if testing.Short() && s == "" {
		t.Skip("takes its time; not in short mode unless HOLDFAST_SIM says how long")
	}
	if s != "" {
		var err error
		if d, err = time.ParseDuration(s); err != nil {
			t.Fatal(err)
		}
	}
	deadline := time.Now().Add(d)
	next := rand.Uint64() >> 16
	var mu sync.Mutex
	var wg sync.WaitGroup
	seeds := 0
	for range 2 {
		wg.Go(func() {
			for time.Now().Before(deadline) && !t.Failed() {
				mu.Lock()
				seed := next
				next++
				seeds++
				mu.Unlock()
				run(t, Config{Seed: seed})
			}
		})
	}
	wg.Wait()
	t.Logf("%d seeds", seeds)
}
