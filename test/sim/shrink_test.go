package sim

import (
	"context"
	"flag"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestShrinkWithoutFailure(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if s := Shrink(ctx, Config{Seed: 1, Duration: 200 * time.Millisecond, Off: FaultNames()}); s != nil {
		t.Errorf("shrinking a run without faults: got the failure %v, want none", s.Err)
	}
}

func parseArgs(t *testing.T, args []string) Config {
	t.Helper()
	var cfg Config
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.Flags(flags)
	if err := flags.Parse(args); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// TestArgs checks that a configuration's flags reproduce it.
func TestArgs(t *testing.T) {
	t.Parallel()
	cfg := Config{
		Seed:       7,
		Nodes:      5,
		Volumes:    1,
		Kind:       Elastic,
		Duration:   1234567,
		Mutation:   ApplyTwice,
		Ruin:       true,
		Endure:     4,
		Only:       []int{},
		Off:        []string{"kill", "crash-all"},
		Processes:  []int{0, 14},
		Lease:      time.Second,
		Operations: 3,
	}
	got := parseArgs(t, cfg.Args())
	if !slices.Equal(got.Args(), cfg.Args()) || got.Only == nil || len(got.Args()) != 25 {
		t.Errorf("got the arguments %q and Only=%#v, want the 25 arguments %q and a non-nil Only",
			got.Args(), got.Only, cfg.Args())
	}

	for _, bad := range [][]string{
		{"-only", "x"},
		{"-processes", "1,"},
		{"-off", "rain"},
		{"-kind", "large"},
		{"-lease", "-1s"},
		{"-mutation", "small"},
	} {
		flags := flag.NewFlagSet("", flag.ContinueOnError)
		flags.SetOutput(&strings.Builder{})
		(&Config{}).Flags(flags)
		if err := flags.Parse(bad); err == nil {
			t.Errorf("%q is accepted, want an error", bad)
		}
	}
}

// TestWithoutSomeFaults checks that omitting some faults does not change the others.
func TestWithoutSomeFaults(t *testing.T) {
	t.Parallel()
	all := New(Config{Seed: 3})
	if err := all.Run(); err != nil {
		t.Fatal(err)
	}

	cfg := Config{Seed: 3, Only: []int{}}
	for i, strike := range all.Strikes() {
		if i%2 == 0 {
			cfg.Only = append(cfg.Only, strike.Ordinal)
		}
	}
	some := New(cfg)
	if err := some.Run(); err != nil {
		t.Fatal(err)
	}

	for _, strike := range some.Strikes() {
		i := slices.IndexFunc(all.Strikes(), func(o Strike) bool { return o.Ordinal == strike.Ordinal })
		if i < 0 {
			t.Errorf("fault %v is not in the whole run", strike)
			continue
		}

		want := all.Strikes()[i]
		gotAt := strike.At - time.Duration(some.began)
		wantAt := want.At - time.Duration(all.began)
		if strike.Kind != want.Kind || gotAt != wantAt {
			t.Errorf("fault %d is %v after %v, want %v after %v as in the whole run",
				strike.Ordinal, strike.Kind, gotAt, want.Kind, wantAt)
		}
	}
	if len(some.Strikes()) != len(cfg.Only) {
		t.Errorf("got %d faults, want %d", len(some.Strikes()), len(cfg.Only))
	}
}
