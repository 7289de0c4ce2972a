//go:build faults

package lab

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/test/lab/work"
	"holdfast/test/seed"
)

var chaosLength = flag.Duration("chaos", 5*time.Minute, "how long TestChaos and TestEndurance run")

const (
	// chaosDisk is the size of a node's file system. It is larger than a run needs, so the disk is
	// full only when the test fills it.
	chaosDisk = 2 << 30
	// chaosFullGrace is how long after space is freed an out-of-space error may still reach the
	// harness, given the client's in-flight requests.
	chaosFullGrace = stallTime
)

// guestClocks lists the possible offsets of a client's clock. An offset lasts until the clock is
// set again.
var guestClocks = []time.Duration{0, time.Hour, -time.Hour, 20 * 365 * 24 * time.Hour, -20 * 365 * 24 * time.Hour}

// chaos is a run of random faults. The seed determines the faults, but not the state in which they
// hit the cluster.
type chaos struct {
	t   *testing.T
	rnd *rand.Rand
	c   *Cluster
	// guests are the clients, with their loads.
	guests []*Guest
	loads  []*Load
	start  time.Time
	done   map[string]int
	// full lists the intervals during which clients may get out-of-space errors.
	full []fullDiskInterval
	// snapshots means that even overwriting needs space, so the loads stop while a disk is full.
	snapshots bool
	// keepsSpace rules out full disks, for clients that cannot cope with them.
	keepsSpace bool
}

type fullDiskInterval struct{ start, end time.Time }

// TestChaos impairs nodes at random, one at a time or all together, under load from two clients
// with three mounts.
func TestChaos(t *testing.T) {
	t.Parallel()
	length := *chaosLength
	seed := seed.Value(t)
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3), DiskBytes: chaosDisk, Tick: DefaultTick}, 2)
	x := &chaos{t: t, rnd: rand.New(rand.NewPCG(seed, 0)), c: c, guests: guests, done: make(map[string]int)}
	x.loads = startChaosLoads(t, c, guests, seed)

	x.start = time.Now()
	for time.Since(x.start) < length && !t.Failed() {
		x.round()
	}

	x.logf("the end: %v", x.done)
	x.checkRefusals()
	x.finish()
}

// startChaosLoads starts a load on each guest, and a second load over NFSv3 on the last guest.
func startChaosLoads(t *testing.T, s Server, guests []*Guest, seed uint64) (loads []*Load) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	begin := func(g *Guest, version, dir string, args work.LoadArgs) {
		t.Helper()
		if err := g.Mount(ctx, s.Export(), version, dir); err != nil {
			t.Fatal(err)
		}

		args.Dir = dir
		args.Fills = true
		args.Fsx = 2
		args.Seed = seed + uint64(100*len(loads))
		load, err := g.StartLoad(t.Context(), args)
		if err != nil {
			t.Fatal(err)
		}
		loads = append(loads, load)
	}

	for i, g := range guests {
		begin(g, "4.2", "/mnt", work.LoadArgs{Holds: i == 0, Sparse: true})
	}
	last := guests[len(guests)-1]
	begin(last, "3", "/mnt3", work.LoadArgs{Name: last.Name + "-v3", NoLocks: true})
	return loads
}

func (x *chaos) logf(format string, args ...any) {
	x.t.Helper()
	x.t.Logf("%6.1fs %s", time.Since(x.start).Seconds(), fmt.Sprintf(format, args...))
}

// round impairs one node, or kills all nodes, and waits until the cluster is healthy again.
func (x *chaos) round() {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), 4*longWait)
	defer cancel()

	leader, err := x.c.AwaitHealthy(ctx)
	if err != nil {
		x.t.Fatal(err)
	}

	// Make all random choices before observing any outcome, so that they depend only on the seed.
	node := x.c.Nodes[x.rnd.IntN(len(x.c.Nodes))]
	if x.rnd.IntN(2) == 0 {
		node = leader
	}
	possible := x.faultsOf(node)
	faults := []chaosFault{possible[x.rnd.IntN(len(possible))]}
	second := possible[x.rnd.IntN(len(possible))]
	if second.compatibleWith(faults[0]) && x.rnd.IntN(3) == 0 {
		faults = append(faults, second)
	}

	hold := time.Duration(x.rnd.IntN(3000)) * time.Millisecond
	untilBack := x.rnd.IntN(2) == 0
	killsAll := x.rnd.IntN(10) == 0
	guest := x.guests[x.rnd.IntN(len(x.guests))]
	wrongClock := x.rnd.IntN(4) == 0
	ahead := guestClocks[x.rnd.IntN(len(guestClocks))]

	start := time.Now()
	if wrongClock {
		x.done["client's clock"]++
		x.logf("the clock of %s is ahead by %v", guest.Name, ahead)
		if err := guest.SetClock(ctx, ahead); err != nil {
			x.t.Fatal(err)
		}
	}

	var filled *Node
	if killsAll {
		x.done["all killed"]++
		x.logf("all nodes are killed and started again")
		if err := killAll(x.c); err != nil {
			x.t.Fatal(err)
		}
	} else {
		wasFull := x.impair(ctx, node, leader == node, faults, hold, untilBack)
		if wasFull {
			filled = node
		}
	}

	healed := time.Now()
	x.awaitBack(ctx, "all faults were repaired", healed)
	if err := x.awaitHealthy(ctx, filled); err != nil {
		x.t.Fatal(err)
	}
	x.logf("  healthy %v after the repair; longest gaps %v", time.Since(healed).Round(time.Millisecond), x.gaps(start))
	x.checkNodes()
}

// faultsOf returns the faults that a node can have.
func (x *chaos) faultsOf(node *Node) []chaosFault {
	faults := slices.Clone(chaosFaults)
	if node.FastDisk != nil {
		// filesGone knows only copies that are in one directory.
		faults = slices.DeleteFunc(faults, func(f chaosFault) bool { return f.part == "files" })
		faults = append(faults, chaosFault{"fast part full", "disk", fillFastPart})
	}
	if x.keepsSpace {
		faults = slices.DeleteFunc(faults, func(f chaosFault) bool { return f.part == "disk" })
	}
	return faults
}

// awaitHealthy waits until all nodes are in sync. filled is the node whose disk was full, or nil.
// That node may exit because of an earlier failed write even after space is freed, and is then
// restarted as systemd would do.
func (x *chaos) awaitHealthy(ctx context.Context, filled *Node) error {
	if filled == nil {
		_, err := x.c.AwaitHealthy(ctx)
		return err
	}
	for {
		watched, cancel := context.WithCancel(ctx)
		ended := filled.Process.Done()
		go func() {
			select {
			case <-ended:
				cancel()
			case <-watched.Done():
			}
		}()

		_, err := x.c.AwaitHealthy(watched)
		interrupted := watched.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil || !interrupted {
			return err
		}

		x.logf("  node %s ended itself for lack of space and is started again", filled.Name)
		if err := restart(filled); err != nil {
			return err
		}
	}
}

// impair applies the faults to a node, holds them for a while or until service resumes, and heals
// them. It reports whether the node's disk was full.
func (x *chaos) impair(
	ctx context.Context, node *Node, leads bool, faults []chaosFault, hold time.Duration, untilBack bool,
) (filled bool) {
	x.t.Helper()
	var heals []func() error
	fullSince := time.Time{}
	for _, fault := range faults {
		x.done[fault.name]++
		x.logf("node %s (leads: %v): %s", node.Name, leads, fault.name)
		if fault.part == "disk" {
			fullSince = time.Now()
		}
		heal, err := fault.apply(ctx, x.c, node)
		if err != nil {
			x.t.Fatalf("%s of node %s: %v", fault.name, node.Name, err)
		}
		heals = append(heals, heal)
	}
	filled = !fullSince.IsZero()

	select {
	case <-time.After(hold):
	case <-ctx.Done():
	}
	loadsAreStuck := x.snapshots && filled
	if untilBack && !loadsAreStuck {
		x.awaitBack(ctx, "the impairment of node "+node.Name, time.Now())
	}

	for _, heal := range heals {
		if err := heal(); err != nil {
			x.t.Fatal(err)
		}
	}

	if filled {
		x.full = append(x.full, fullDiskInterval{start: fullSince, end: time.Now().Add(chaosFullGrace)})
	}
	return filled
}

// awaitBack waits until all loads make progress again.
func (x *chaos) awaitBack(ctx context.Context, after string, since time.Time) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, longWait)
	defer cancel()

	for i, load := range x.loads {
		if err := load.AwaitBeats(ctx, since, 1); err != nil {
			all, errs := x.c.volumes(x.t.Context())
			x.t.Fatalf("load %d does not go on after %s: %v\n%s", i, after, err, x.c.describe(all, errs))
		}
	}
}

func (x *chaos) gaps(since time.Time) (gaps []time.Duration) {
	for _, load := range x.loads {
		gaps = append(gaps, load.LongestGap(since).Round(time.Millisecond))
	}
	return gaps
}

// checkNodes detects nodes that exited unexpectedly and log messages that indicate a defect.
func (x *chaos) checkNodes() {
	x.t.Helper()
	for _, n := range x.c.Nodes {
		select {
		case <-n.Process.Done():
			x.t.Errorf("node %s has ended by itself:\n%s", n.Name, n.Log(40))
		default:
		}
		if log := n.Log(1 << 20); strings.Contains(log, "panic: ") || strings.Contains(log, "fatal error: ") {
			x.t.Errorf("node %s has crashed:\n%s", n.Name, n.Log(200))
		}
	}

	for i, load := range x.loads {
		if errs := load.Errors(); len(errs) > 0 {
			x.t.Errorf("load %d: got errors %q, want none", i, errs)
		}
	}
}

// checkRefusals checks that clients got out-of-space errors only while a disk was full.
func (x *chaos) checkRefusals() {
	x.t.Helper()
	for i, load := range x.loads {
		for _, at := range load.Refusals() {
			justified := slices.ContainsFunc(x.full, func(full fullDiskInterval) bool {
				return !at.Before(full.start) && at.Before(full.end)
			})
			if !justified {
				x.t.Errorf("load %d was refused for lack of space at %.1fs, when no disk was full",
					i, at.Sub(x.start).Seconds())
			}
		}
	}
}

// finish stops the loads, verifies their results, and compares the replicas.
func (x *chaos) finish() {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), longWait)
	defer cancel()
	if _, err := x.c.AwaitHealthy(ctx); err != nil {
		x.t.Fatal(err)
	}

	// If the last fault was a full disk, the leader learns within two seconds that space is
	// available again. A load that stops earlier ends on an error and can verify less of its data.
	now := time.Now()
	for i, load := range x.loads {
		if err := load.AwaitBeats(ctx, now, 40); err != nil { // 4 s
			x.t.Fatalf("load %d does not go on: %v", i, err)
		}
	}

	stopLoads(x.t, x.c, x.guests, x.loads, "4.2")
	checkEqual(x.t, x.c)
}
