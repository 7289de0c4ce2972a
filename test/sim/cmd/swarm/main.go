// Command swarm runs the simulator with new seeds on all cores, or runs one seed with its log.
//
//	go run -tags invariants ./test/sim/cmd/swarm -duration 10m
//	go run -tags invariants ./test/sim/cmd/swarm -seed 42 -log
//
// A failing run is shrunk by removing faults, processes, operations and time for as long as it
// fails in the same way. The command prints the end of the shrunk run and the command line that
// reproduces it.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"time"

	"holdfast/test/sim"
)

type options struct {
	duration  time.Duration
	workers   int
	single    bool
	first     uint64
	log       bool
	keepGoing bool
	shrink    time.Duration
	config    sim.Config
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "swarm:", err)
		os.Exit(1)
	}
}

func run() error {
	opt, err := parse()
	if err != nil {
		return err
	}
	if opt.single {
		return one(opt)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	return swarm(ctx, opt)
}

func parse() (options, error) {
	var opt options
	flag.DurationVar(&opt.duration, "duration", time.Minute, "how long to run fresh seeds, in real time")
	flag.IntVar(&opt.workers, "workers", runtime.GOMAXPROCS(0), "runs at a time")
	flag.Uint64Var(&opt.first, "first", 0, "begin with this seed and count up; 0: begin anywhere")
	flag.BoolVar(&opt.log, "log", false, "with -seed: write everything that happens to standard output")
	flag.BoolVar(&opt.keepGoing, "keep-going", false, "go on after a failure")
	flag.DurationVar(&opt.shrink, "shrink", time.Minute,
		"how long to look for a smaller run that fails in the same way, in real time; 0: not at all")
	opt.config.Flags(flag.CommandLine)

	flag.Parse()
	if flag.NArg() > 0 {
		return opt, fmt.Errorf("what is %q to mean?", flag.Arg(0))
	}

	flag.Visit(func(f *flag.Flag) {
		if f.Name == "seed" {
			opt.single = true
		}
	})
	return opt, nil
}

// replay returns the command that reruns a configuration with full logging.
func replay(cfg sim.Config) string {
	return "go run -tags invariants ./test/sim/cmd/swarm " + strings.Join(cfg.Args(), " ") + " -log"
}

// shrink searches for a smaller run that fails like cfg, and describes it.
func shrink(ctx context.Context, cfg sim.Config, limit time.Duration) string {
	if limit <= 0 {
		return ""
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	shrunk := sim.Shrink(ctx, cfg)
	if shrunk == nil {
		return "the run does not fail when it is repeated\n"
	}

	var b strings.Builder
	fmt.Fprintf(&b, "shrunk in %d runs from %v to %v:\n", shrunk.Runs, shrunk.Before, shrunk.After)
	for _, line := range shrunk.Events {
		b.WriteString(line + "\n")
	}
	fmt.Fprintf(&b, "FAIL %v\n     replay: %s\n", shrunk.Err, replay(shrunk.Config))
	return b.String()
}

// one runs one seed.
func one(opt options) error {
	cfg := opt.config
	out := bufio.NewWriterSize(os.Stdout, 1<<20)
	if opt.log {
		cfg.Log = out
	}

	world := sim.New(cfg)
	began := time.Now()
	runErr := world.Run()
	stats := world.Stats()

	if runErr != nil && !opt.log {
		story := shrink(context.Background(), opt.config, opt.shrink)
		fmt.Fprintf(out, "FAIL %v\n     replay: %s\n%s", runErr, replay(opt.config), story)
	}
	took := time.Since(began).Round(time.Millisecond)
	fmt.Fprintf(out, "seed %d: %d events, %v simulated in %v, %d calls answered, %d entries, digest %016x\n",
		cfg.Seed, stats.Events, stats.Simulated.Round(time.Millisecond), took, stats.Calls, stats.Entries,
		world.Digest())

	flushErr := out.Flush()
	if runErr != nil {
		return runErr
	}
	return flushErr
}

// totals sums the workers' results.
type totals struct {
	mu       sync.Mutex
	seeds    int
	failures []uint64
	stats    sim.Stats
	faults   []int
}

func (t *totals) add(stats sim.Stats) {
	t.seeds++
	t.stats.Events += stats.Events
	t.stats.Simulated += stats.Simulated
	t.stats.Calls += stats.Calls
	t.stats.Entries += stats.Entries
	t.stats.Leaders += stats.Leaders
	t.stats.Snapshots += stats.Snapshots
	t.stats.Unknown += stats.Unknown
	t.stats.Histories += stats.Histories
	t.stats.Operations += stats.Operations
	t.stats.Expired += stats.Expired

	t.stats.Outdated += stats.Outdated
	t.stats.Resumed += stats.Resumed
	t.stats.Packed += stats.Packed
	t.stats.Folds += stats.Folds
	t.stats.Fetched += stats.Fetched
	t.stats.ReadRepairs += stats.ReadRepairs
	t.stats.Unrepaired += stats.Unrepaired
	t.stats.Void += stats.Void
	t.stats.LostAppends += stats.LostAppends

	if t.faults == nil {
		t.faults = make([]int, len(stats.Faults))
	}
	for i, n := range stats.Faults {
		t.faults[i] += n
	}
}

func (t *totals) print(took time.Duration) {
	fmt.Printf("%d seeds in %v (%.1f/s), %.2f simulated hours, %d calls, %d entries, %d leaderships, %d snapshots, "+
		"%d operations in %d histories (%d undecided), %d failures\n",
		t.seeds, took.Round(time.Second), float64(t.seeds)/took.Seconds(), t.stats.Simulated.Hours(), t.stats.Calls,
		t.stats.Entries, t.stats.Leaders, t.stats.Snapshots,
		t.stats.Operations, t.stats.Histories, t.stats.Unknown, len(t.failures))

	stats := &t.stats
	fmt.Printf("%d packed writes, %d folds, %d resumed snapshots, %d fetched blocks, %d reads that needed a repair "+
		"(%d in vain), %d void runs (%d by appends)\n",
		stats.Packed, stats.Folds, stats.Resumed, stats.Fetched, stats.ReadRepairs, stats.Unrepaired, stats.Void,
		stats.LostAppends)
}

// swarm runs new seeds until time runs out or a seed fails.
func swarm(ctx context.Context, opt options) error {
	ctx, cancel := context.WithTimeout(ctx, opt.duration)
	defer cancel()

	began := time.Now()
	next := opt.first
	if next == 0 {
		next = rand.Uint64() >> 16
	}
	fmt.Printf("seeds from %d\n", next)

	var total totals
	var wg sync.WaitGroup
	for range opt.workers {
		wg.Go(func() {
			for ctx.Err() == nil {
				total.mu.Lock()
				cfg := opt.config
				cfg.Seed = next
				next++
				total.mu.Unlock()

				world := sim.New(cfg)
				err := world.Run()

				// A failure is printed at once, because shrinking it takes a while.
				story := ""
				if err != nil {
					total.mu.Lock()
					fmt.Printf("FAIL %v\n     replay: %s\n", err, replay(cfg))
					total.mu.Unlock()
					story = shrink(context.WithoutCancel(ctx), cfg, opt.shrink)
				}

				total.mu.Lock()
				total.add(world.Stats())
				if err != nil {
					total.failures = append(total.failures, cfg.Seed)
					fmt.Print(story)
					if !opt.keepGoing {
						cancel()
					}
				}
				total.mu.Unlock()
			}
		})
	}

	report := time.NewTicker(30 * time.Second)
	defer report.Stop()
	finished := make(chan struct{})
	go func() {
		wg.Wait()
		close(finished)
	}()

	for done := false; !done; {
		select {
		case <-report.C:
			total.mu.Lock()
			total.print(time.Since(began))
			total.mu.Unlock()
		case <-finished:
			done = true
		}
	}

	total.print(time.Since(began))
	if total.faults != nil {
		for i, name := range sim.FaultNames() {
			fmt.Printf("%20s %d\n", name, total.faults[i])
		}
	}
	fmt.Printf("%d sessions lost, by silent clients; %d starts with old files refused\n",
		total.stats.Expired, total.stats.Outdated)

	if len(total.failures) > 0 {
		return errors.New("a seed failed")
	}
	return nil
}
