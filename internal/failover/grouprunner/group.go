package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// group holds the resources of a group on this machine. Only one goroutine uses it at a time.
type group struct {
	r              *Runner
	order          failover.Order
	programTracker programTracker
	resources      []resource
	// begun records, for each resource, whether it may be fully or partly started.
	begun      []bool
	restarts   restartCount
	monitors   monitorSet
	recovering atomic.Bool   // the group has failed and is not healthy again yet
	ran        atomic.Bool   // the group has been healthy here
	unkillable atomic.Bool   // the last stop ran into a hung process
	until      atomic.Int64  // when the lease expires; set by Run's goroutine
	behind     atomic.Uint64 // see failover.Order.Behind; set by Run's goroutine
}

// mayRun reports whether the group may run here now.
func (g *group) mayRun() bool { return now() < time.Duration(g.until.Load()) }

// newGroup opens the resources. inherited means that an earlier process may have started them.
func (r *Runner) newGroup(o failover.Order, inherited bool) *group {
	g := &group{r: r, order: o, programTracker: programTracker{r.cfg.Dir, o.Spec.Name}}
	for i := range o.Spec.Resources {
		g.resources = append(g.resources, r.open(&o.Spec.Resources[i], g, fmt.Sprintf("%s-%d", o.Spec.Name, i+1)))
		g.begun = append(g.begun, inherited)
	}
	g.ran.Store(inherited)
	g.follow(&o)
	return g
}

// follow applies the parts of an order that may change while the group is running. Any goroutine
// may call it.
func (g *group) follow(o *failover.Order) {
	g.monitors.set(g.r.monitors(&o.Spec))
	g.restarts.retried(o.Retries)
}

// describe completes a report with the details that the lease holder does not know. Any goroutine
// may call it.
func (g *group) describe(report *failover.GroupReport) {
	report.RestartReason = g.restarts.last(time.Now())
	if report.State == failover.Running && g.recovering.Load() {
		report.State = failover.Starting
		report.Problem = report.RestartReason
	}
	report.Publications = g.publications()
	report.Hangs = report.State != failover.Ended && g.hangs()
}

// hangs computes failover.GroupReport.Hangs. A hang counts only if the group has been healthy on
// this machine; otherwise storage that hangs everywhere would cause all machines to be reset, one
// after another.
func (g *group) hangs() bool {
	return g.ran.Load() && (g.unkillable.Load() || slices.ContainsFunc(g.resources, func(res resource) bool {
		v, ok := res.(*volumes)
		return ok && v.hangs.Load()
	}))
}

// close releases the in-process state of the resources.
func (g *group) close() {
	for _, res := range g.resources {
		if c, ok := res.(interface{ close() error }); ok {
			if err := c.close(); err != nil {
				g.r.cfg.Log.Warn("failed to release an address cleanly", "group", g.order.Spec.Name, "err", err)
			}
		}
	}
}

func (g *group) spec(i int) *config.GroupResource { return &g.order.Spec.Resources[i] }

func (g *group) resourceName(i int) string { return g.order.Spec.ResourceName(i) }

// act runs an action on a resource with its timeout, and adds the resource's name to any error.
func (g *group) act(ctx context.Context, i int, action string, f func(ctx context.Context) error) error {
	began := time.Now()
	_, err := withTimeout(ctx, timeout(g.spec(i), g.resources[i], action), func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	if action != "monitor" {
		g.r.cfg.Log.Info(action, "group", g.order.Spec.Name, "resource", g.resourceName(i), "took", time.Since(began).Round(time.Millisecond), "err", err)
	}
	if err != nil {
		return fmt.Errorf("%s: %s: %w", g.resourceName(i), action, err)
	}
	return nil
}

// check runs a resource's monitor action.
func (g *group) check(ctx context.Context, i int) (is condition, err error) {
	err = g.act(ctx, i, "monitor", func(ctx context.Context) error {
		is, err = g.resources[i].check(ctx)
		return err
	})
	if is == up || is == failing {
		g.begun[i] = true
	}
	return is, err
}

// start starts the resources that are not running yet, beginning at index from.
func (g *group) start(ctx context.Context, from int) error {
	if err := g.programTracker.end(ctx); err != nil {
		return err
	}
	if err := g.monitors.ready(ctx); err != nil {
		return err
	}
	for i := from; i < len(g.resources); i++ {
		if err := g.startOne(ctx, i); err != nil {
			return err
		}
		if copies, ok := g.resources[i].(replicatedResource); ok && g.behind.Load() == 0 {
			if _, err := withTimeout(ctx, timeout(g.spec(i), g.resources[i], "start"), func(ctx context.Context) (struct{}, error) {
				return struct{}{}, copies.outdatePeer(ctx)
			}); err != nil {
				return fmt.Errorf("%s: record that the other copy is outdated: %w", g.resourceName(i), err)
			}
		}
	}
	return nil
}

// startOne starts a resource, unless it is running and healthy.
func (g *group) startOne(ctx context.Context, i int) error {
	is, err := g.check(ctx, i)
	if is == up && err == nil {
		return nil // it was already running before this process started
	}
	if is == up || is == failing {
		if err := g.act(ctx, i, "stop", g.resources[i].stop); err != nil {
			return err
		}
	}
	before := g.begun[i]
	g.begun[i] = true
	err = g.act(ctx, i, "start", g.resources[i].start)
	if unable := (*unableError)(nil); errors.As(err, &unable) {
		g.begun[i] = before
	}
	return err
}

// stop stops the resources in reverse order down to index downTo, and verifies each stop. A stop
// that failed or timed out may still have worked, but a resource in an unknown state does not count
// as stopped.
func (g *group) stop(ctx context.Context, downTo int) (err error) {
	defer func() { g.unkillable.Store(errors.Is(err, errHangs) || (err != nil && g.monitors.hang(ctx))) }()
	if err := g.programTracker.end(ctx); err != nil {
		return err
	}
	for i := len(g.resources) - 1; i >= downTo; i-- {
		failed := g.act(ctx, i, "stop", g.resources[i].stop)
		if g.order.Spec.Storage != config.StorageShared {
			// A file system disappears from the mount table while umount is still writing to its
			// disk.
			if err := g.programTracker.end(ctx); err != nil {
				return fmt.Errorf("%s: stop: %w", g.resourceName(i), err)
			}
		}
		is, why := g.check(ctx, i)
		switch {
		case is == down, is == unclear && !g.begun[i], is != up && failed == nil:
			g.begun[i] = false
		case is == up:
			return fmt.Errorf("a resource is still running: %w", cmp.Or(failed, why, errors.New(g.resourceName(i))))
		default:
			return fmt.Errorf("%w; the resource may still be running: %w", failed, why)
		}
	}
	return nil
}

// run starts the group and monitors it until ctx is canceled or the group cannot run here. It calls
// started when all resources are running and all monitors have succeeded.
func (g *group) run(ctx context.Context, started func()) error {
	if err := g.start(ctx, 0); err != nil {
		return err
	}
	for {
		at, why := g.watch(ctx, func() {
			g.recovering.Store(false)
			g.ran.Store(true)
			started()
		})
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		g.recovering.Store(true)
		if err := g.restart(ctx, at, why); err != nil {
			return err
		}
	}
}

// runUnmanaged leaves the group as it is until ctx is canceled. Addresses and volumes exist only as
// long as this process attends to them, so it goes on doing that where they were running.
func (g *group) runUnmanaged(ctx context.Context, started func()) error {
	g.recovering.Store(false)
	started()
	for i := 0; i < len(g.resources) && g.ran.Load(); i++ {
		is, err := g.check(ctx, i)
		_, cloud := g.resources[i].(*cloudAddress)
		if _, own := g.resources[i].(*floatingAddress); (own || cloud) && (is != up || err != nil) {
			_ = g.act(ctx, i, "start", g.resources[i].start) // act logs a failure
		} else if is != up {
			break
		}
	}
	for ; ctx.Err() == nil; wait.Pause(ctx, volumesEvery) {
		for i, res := range g.resources {
			if _, own := res.(*volumes); own {
				_, _ = g.check(ctx, i) // prompts a restarted node to reopen the volumes
			}
		}
	}
	return context.Cause(ctx)
}

// watch waits for a failure and returns the index of the first resource that may have caused it, or
// 0 if a monitor failed. It calls the well callback once all monitors have succeeded.
func (g *group) watch(ctx context.Context, well func()) (int, error) {
	ctx, fail := context.WithCancelCause(ctx)
	var monitors sync.WaitGroup
	monitors.Go(func() { fail(g.monitors.watch(ctx, well)) })
	if len(g.order.Spec.DRBDResources()) > 0 {
		monitors.Go(func() { g.watchCopies(ctx) })
	}
	defer monitors.Wait()
	defer fail(nil)
	next := make([]time.Time, len(g.resources))
	for i := range next {
		next[i] = time.Now().Add(every(g.spec(i)))
	}
	for {
		at := 0
		for i := range next {
			if next[i].Before(next[at]) {
				at = i
			}
		}
		wait.Pause(ctx, time.Until(next[at]))
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		is, err := g.check(ctx, at)
		next[at] = time.Now().Add(every(g.spec(at)))
		if ctx.Err() != nil || (is == up && err == nil) {
			continue
		}
		return at, cmp.Or(err, fmt.Errorf("%s is not running", g.resourceName(at)))
	}
}

// copiesEvery is how often outdated copies are checked. The group cannot fail over to such a copy,
// so the check does not wait for the resource's monitor interval, which may be minutes.
const copiesEvery = 3 * time.Second

// watchCopies reports when the outdated copies on other nodes have caught up. It reads the mark
// (failover.Order.Behind) first, because only a check made after receiving the mark counts.
func (g *group) watchCopies(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Pause(ctx, copiesEvery) {
		if behind := g.behind.Load(); behind != 0 && g.inSync(ctx) {
			g.r.callAndReport(ctx, func() { g.r.leaseHolder.CaughtUp(g.order.Spec.Name, g.order.Epoch, behind) })
		}
	}
}

// inSync reports whether all of the group's DRBD resources are in sync. One is not enough, because
// a mark covers all of a node's copies.
func (g *group) inSync(ctx context.Context) bool {
	for _, res := range g.resources {
		if d, ok := res.(drbd); ok && !d.inSync(ctx) {
			return false
		}
	}
	return true
}

// runUnpromoted starts the group's cloned resources, which run on all nodes. unfit explains why the
// group could not run here, if that is the case. The second result reports whether the group has
// any cloned resources. unproven is failover.Other.Unproven.
func (g *group) runUnpromoted(ctx context.Context, unproven bool) (unfit string, any bool) {
	for i, res := range g.resources {
		a, ok := res.(clonedResource)
		if !ok {
			continue
		}
		any = true
		_, err := withTimeout(ctx, timeout(g.spec(i), res, "start"), func(ctx context.Context) (struct{}, error) {
			why, err := a.runUnpromoted(ctx)
			if copies, ok := res.(replicatedResource); ok && unproven && err == nil {
				why = cmp.Or(copies.unproven(ctx), why)
			}
			unfit = cmp.Or(unfit, why)
			return struct{}{}, err
		})
		if err != nil && ctx.Err() == nil {
			g.r.cfg.Log.Warn("a promotable resource is not running on this node", "group", g.order.Spec.Name, "resource", g.resourceName(i), "err", err)
			unfit = cmp.Or(unfit, err.Error())
		}
	}
	return unfit, any
}

func every(c *config.GroupResource) time.Duration {
	if c.Every != 0 {
		return time.Duration(c.Every)
	}
	if c.Volumes != "" {
		return volumesEvery
	}
	return config.DefaultResourceEvery
}

// restart restarts a failed resource and the later resources, which depend on it.
func (g *group) restart(ctx context.Context, at int, why error) error {
	if !g.restarts.add(time.Now(), why) {
		return fmt.Errorf("%w (already restarted %d times on this node)", why, maxRestarts)
	}
	g.r.cfg.Log.Warn("group failed; restarting it", "group", g.order.Spec.Name, "err", why)
	if err := g.stop(ctx, at); err != nil {
		return err
	}
	return g.start(ctx, at)
}

// activeResources returns the names of the active resources, regardless of how they were started,
// and the index of the first one, or -1 if there is none.
func (g *group) activeResources(ctx context.Context) (names string, first int) {
	var all []string
	first = -1
	for i := range g.resources {
		if is, _ := g.check(ctx, i); is == up || is == failing {
			if first < 0 {
				first = i
			}
			all = append(all, g.resourceName(i))
		}
	}
	return strings.Join(all, ", "), first
}
