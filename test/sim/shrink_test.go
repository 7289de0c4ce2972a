package sim

import (
	"context"
	"flag"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestShrink minimizes failures and replays the result from the printed flags.
func TestShrink(t *testing.T) {
	m := AckBeforeMajority
	seed := uint64(0)
	first := New(Config{Mutation: m})
	// Each step of shrinking repeats the run, so look for a short one.
	const events = 8000
	for first.limit = events; first.Run() == nil || first.stats.Events > events || len(first.Strikes()) < 4; first.limit = events {
		seed++
		first = New(Config{Seed: seed, Mutation: m})
	}
	s := Shrink(t.Context(), Config{Seed: seed, Mutation: m})
	if s == nil {
		t.Fatal("the run does not fail again")
	}
	t.Logf("%d runs, from %v to %v: %v", s.Runs, s.Before, s.After, s.Err)
	if s.After.Faults >= s.Before.Faults || s.After.Events >= s.Before.Events {
		t.Errorf("nothing was left out: %v, it was %v", s.After, s.Before)
	}
	if n := len(s.Events); n == 0 || !strings.Contains(s.Events[n-1], "VIOLATION") {
		t.Errorf("the story does not end with the failure: %q", s.Events)
	}
	small := New(s.Config)
	again := New(parseArgs(t, s.Config.Args()))
	if err := again.Run(); err == nil || err.Error() != s.Err.Error() || again.class != first.class {
		t.Errorf("replayed by %q: %v; it was %v", s.Config.Args(), err, s.Err)
	}
	_ = small.Run()
	if again.Digest() != small.Digest() {
		t.Error("the replay is another run")
	}
}

func TestShrinkWithoutFailure(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if s := Shrink(ctx, Config{Seed: 1, Duration: 200 * time.Millisecond, Off: FaultNames()}); s != nil {
		t.Errorf("%v", s.Err)
	}
}

func parseArgs(t *testing.T, args []string) Config {
	t.Helper()
	var cfg Config
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.Flags(fs)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// TestArgs checks that a configuration's flags reproduce it.
func TestArgs(t *testing.T) {
	cfg := Config{Seed: 7, Nodes: 5, Volumes: 1, Kind: Elastic, Duration: 1234567, Mutation: ApplyTwice, Ruin: true, Endure: 4, Only: []int{}, Off: []string{"kill", "crash-all"}, Processes: []int{0, 14}, Lease: time.Second, Operations: 3}
	got := parseArgs(t, cfg.Args())
	if !slices.Equal(got.Args(), cfg.Args()) || got.Only == nil || len(got.Args()) != 25 {
		t.Errorf("%q became %q", cfg.Args(), got.Args())
	}
	for _, bad := range [][]string{{"-only", "x"}, {"-processes", "1,"}, {"-off", "rain"}, {"-kind", "large"}, {"-lease", "-1s"}, {"-mutation", "small"}} {
		fs := flag.NewFlagSet("", flag.ContinueOnError)
		fs.SetOutput(&strings.Builder{})
		(&Config{}).Flags(fs)
		if fs.Parse(bad) == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}

// TestWithoutSomeFaults checks that omitting some faults does not change the others.
func TestWithoutSomeFaults(t *testing.T) {
	all := New(Config{Seed: 3})
	if err := all.Run(); err != nil {
		t.Fatal(err)
	}
	cfg := Config{Seed: 3, Only: []int{}}
	for i, f := range all.Strikes() {
		if i%2 == 0 {
			cfg.Only = append(cfg.Only, f.Ordinal)
		}
	}
	some := New(cfg)
	if err := some.Run(); err != nil {
		t.Fatal(err)
	}
	for _, f := range some.Strikes() {
		i := slices.IndexFunc(all.Strikes(), func(o Strike) bool { return o.Ordinal == f.Ordinal })
		if i < 0 || all.Strikes()[i].Kind != f.Kind || (all.Strikes()[i].At-time.Duration(all.began)) != f.At-time.Duration(some.began) {
			t.Errorf("fault %v is another one in the whole run", f)
		}
	}
	if len(some.Strikes()) != len(cfg.Only) {
		t.Errorf("%d faults of %d", len(some.Strikes()), len(cfg.Only))
	}
}
