//go:build faults

package lab

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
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
	full [][2]time.Time
	// snapshots means that even overwriting needs space, so the loads stop while a disk is full.
	snapshots bool
}

// TestChaos impairs nodes at random, one at a time or all together, under load from two clients
// with three mounts.
func TestChaos(t *testing.T) {
	t.Parallel()
	length, seed := *chaosLength, seed.Value(t)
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
		l, err := g.StartLoad(t.Context(), args)
		if err != nil {
			t.Fatal(err)
		}
		loads = append(loads, l)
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
	faults := []chaosFault{chaosFaults[x.rnd.IntN(len(chaosFaults))]}
	second := chaosFaults[x.rnd.IntN(len(chaosFaults))]
	if second.compatibleWith(faults[0]) && x.rnd.IntN(3) == 0 {
		faults = append(faults, second)
	}
	hold, untilBack, all := time.Duration(x.rnd.IntN(3000))*time.Millisecond, x.rnd.IntN(2) == 0, x.rnd.IntN(10) == 0
	guest, wrong, ahead := x.guests[x.rnd.IntN(len(x.guests))], x.rnd.IntN(4) == 0, guestClocks[x.rnd.IntN(len(guestClocks))]
	start := time.Now()
	if wrong {
		x.done["client's clock"]++
		x.logf("the clock of %s is ahead by %v", guest.Name, ahead)
		if err := guest.SetClock(ctx, ahead); err != nil {
			x.t.Fatal(err)
		}
	}
	var filled *Node
	if all {
		x.done["all killed"]++
		x.logf("all nodes are killed and started again")
		if err := killAll(x.c); err != nil {
			x.t.Fatal(err)
		}
	} else {
		if x.impair(ctx, node, leader == node, faults, hold, untilBack) {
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
func (x *chaos) impair(ctx context.Context, n *Node, leads bool, faults []chaosFault, hold time.Duration, untilBack bool) (filled bool) {
	x.t.Helper()
	var heals []func() error
	fullSince := time.Time{}
	for _, f := range faults {
		x.done[f.name]++
		x.logf("node %s (leads: %v): %s", n.Name, leads, f.name)
		if f.part == "disk" {
			fullSince = time.Now()
		}
		heal, err := f.apply(ctx, x.c, n)
		if err != nil {
			x.t.Fatalf("%s of node %s: %v", f.name, n.Name, err)
		}
		heals = append(heals, heal)
	}
	select {
	case <-time.After(hold):
	case <-ctx.Done():
	}
	if untilBack && (!x.snapshots || fullSince.IsZero()) {
		x.awaitBack(ctx, "the impairment of node "+n.Name, time.Now())
	}
	for _, heal := range heals {
		if err := heal(); err != nil {
			x.t.Fatal(err)
		}
	}
	if !fullSince.IsZero() {
		x.full = append(x.full, [2]time.Time{fullSince, time.Now().Add(chaosFullGrace)})
	}
	return !fullSince.IsZero()
}

// awaitBack waits until all loads make progress again.
func (x *chaos) awaitBack(ctx context.Context, after string, since time.Time) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, longWait)
	defer cancel()
	for i, l := range x.loads {
		if err := l.AwaitBeats(ctx, since, 1); err != nil {
			all, errs := x.c.volumes(x.t.Context())
			x.t.Fatalf("load %d does not go on after %s: %v\n%s", i, after, err, x.c.describe(all, errs))
		}
	}
}

func (x *chaos) gaps(since time.Time) (gaps []time.Duration) {
	for _, l := range x.loads {
		gaps = append(gaps, l.LongestGap(since).Round(time.Millisecond))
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
	for i, l := range x.loads {
		if errs := l.Errors(); len(errs) > 0 {
			x.t.Errorf("load %d saw errors: %q", i, errs)
		}
	}
}

// checkRefusals checks that clients got out-of-space errors only while a disk was full.
func (x *chaos) checkRefusals() {
	x.t.Helper()
	for i, l := range x.loads {
		for _, at := range l.Refusals() {
			justified := false
			for _, f := range x.full {
				justified = justified || (!at.Before(f[0]) && at.Before(f[1]))
			}
			if !justified {
				x.t.Errorf("load %d was refused for lack of space at %.1fs, when no disk was full", i, at.Sub(x.start).Seconds())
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
	for i, l := range x.loads {
		if err := l.AwaitBeats(ctx, now, 40); err != nil { // 4 s
			x.t.Fatalf("load %d does not go on: %v", i, err)
		}
	}
	stopLoads(x.t, x.c, x.guests, x.loads, "4.2")
	checkEqual(x.t, x.c)
}
