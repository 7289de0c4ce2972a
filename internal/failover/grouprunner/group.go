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
	runner         *Runner
	order          failover.Order
	programTracker programTracker
	resources      []resource
	// mayBeStarted records, for each resource, whether it may be fully or partly started.
	mayBeStarted []bool
	restarts     restartCount
	monitors     monitorSet
	recovering   atomic.Bool   // the group has failed and is not healthy again yet
	wasHealthy   atomic.Bool   // the group has been healthy here
	unkillable   atomic.Bool   // the last stop ran into a hung process
	leaseEndNS   atomic.Int64  // when the lease expires; set by Run's goroutine
	outdatedMark atomic.Uint64 // see failover.Order.Behind; set by Run's goroutine
}

// mayRun reports whether the group may run here now.
func (g *group) mayRun() bool { return now() < time.Duration(g.leaseEndNS.Load()) }

// newGroup opens the resources. inherited means that an earlier process may have started them.
func (r *Runner) newGroup(order failover.Order, inherited bool) *group {
	g := &group{runner: r, order: order, programTracker: programTracker{stateDir: r.cfg.Dir, group: order.Spec.Name}}
	for i := range order.Spec.Resources {
		instance := fmt.Sprintf("%s-%d", order.Spec.Name, i+1)
		g.resources = append(g.resources, r.newResource(&order.Spec.Resources[i], g, instance))
		g.mayBeStarted = append(g.mayBeStarted, inherited)
	}

	g.wasHealthy.Store(inherited)
	g.follow(&order)
	return g
}

// follow applies the parts of an order that may change while the group is running. Any goroutine
// may call it.
func (g *group) follow(order *failover.Order) {
	g.monitors.set(g.runner.monitors(&order.Spec))
	g.restarts.resetOnRetry(order.Retries)
}

// describe completes a report with the details that the lease holder does not know. Any goroutine
// may call it.
func (g *group) describe(report *failover.GroupReport) {
	report.RestartReason = g.restarts.lastReason(time.Now())
	// The lease holder is not told of a restart on the same machine, so it still reports Running.
	if report.State == failover.Running && g.recovering.Load() {
		report.State = failover.Starting
		report.Problem = report.RestartReason
	}
	report.Publications = g.publications()
	report.Hangs = report.State != failover.Ended && g.hangs()
}

// hangs reports whether the group's storage is stalled or its last stop met a process that cannot
// be killed (failover.GroupReport.Hangs). A hang counts only if the group has been healthy on this
// machine; otherwise storage that hangs everywhere would cause all machines to be reset, one after
// another.
func (g *group) hangs() bool {
	if !g.wasHealthy.Load() {
		return false
	}
	if g.unkillable.Load() {
		return true
	}

	return slices.ContainsFunc(g.resources, func(res resource) bool {
		storage, ok := res.(*volumes)
		return ok && storage.hangs.Load()
	})
}

// close releases the in-process state of the resources. Only addresses have any.
func (g *group) close() {
	for _, res := range g.resources {
		if closer, ok := res.(interface{ close() error }); ok {
			if err := closer.close(); err != nil {
				g.runner.cfg.Log.Warn("failed to release an address cleanly", "group", g.order.Spec.Name, "err", err)
			}
		}
	}
}

func (g *group) spec(i int) *config.GroupResource { return &g.order.Spec.Resources[i] }

func (g *group) resourceName(i int) string { return g.order.Spec.ResourceName(i) }

// act runs f with the timeout of an action of resource i, and adds the resource's name to any
// error. action is "start", "stop" or "monitor", and f must perform that action.
func (g *group) act(ctx context.Context, i int, action string, f func(ctx context.Context) error) error {
	began := time.Now()
	limit := timeout(g.spec(i), g.resources[i], action)
	if action == "monitor" {
		limit += g.runner.slack()
	}

	err := doWithTimeout(ctx, limit, f)
	if action != "monitor" {
		g.runner.cfg.Log.Info(action, "group", g.order.Spec.Name, "resource", g.resourceName(i),
			"took", time.Since(began).Round(time.Millisecond), "err", err)
	}

	if err != nil {
		return fmt.Errorf("%s: %s: %w", g.resourceName(i), action, err)
	}
	return nil
}

// check runs the monitor action of resource i. A resource that is found active is marked in
// mayBeStarted, even if this process did not start it.
func (g *group) check(ctx context.Context, i int) (state condition, err error) {
	err = g.act(ctx, i, "monitor", func(ctx context.Context) error {
		state, err = g.resources[i].check(ctx)
		return err
	})
	if state == up || state == failing {
		g.mayBeStarted[i] = true
	}
	return state, err
}

// start starts the resources that are not running yet, beginning at index from.
func (g *group) start(ctx context.Context, from int) error {
	// Programs that an earlier operation abandoned must not run concurrently with this start.
	if err := g.programTracker.killAbandoned(ctx); err != nil {
		return err
	}
	if err := g.monitors.checkPreconditions(ctx); err != nil {
		return err
	}

	for i := from; i < len(g.resources); i++ {
		if err := g.startOne(ctx, i); err != nil {
			return err
		}

		// If the other copy receives no writes, the cluster must know before the later resources
		// write. A nonzero g.outdatedMark means that it knows already.
		if copies, ok := g.resources[i].(replicatedResource); ok && g.outdatedMark.Load() == 0 {
			limit := timeout(g.spec(i), g.resources[i], "start")
			if err := doWithTimeout(ctx, limit, copies.outdatePeer); err != nil {
				return fmt.Errorf("%s: record that the other copy is outdated: %w", g.resourceName(i), err)
			}
		}
	}
	return nil
}

// startOne starts a resource, unless it is running and healthy.
func (g *group) startOne(ctx context.Context, i int) error {
	state, err := g.check(ctx, i)
	if state == up && err == nil {
		return nil // it was already running before this process started
	}
	// An unhealthy or partly running resource is stopped first, so that it starts cleanly.
	if state == up || state == failing {
		if err := g.act(ctx, i, "stop", g.resources[i].stop); err != nil {
			return err
		}
	}

	wasBegun := g.mayBeStarted[i]
	g.mayBeStarted[i] = true
	err = g.act(ctx, i, "start", g.resources[i].start)
	if isUnable(err) {
		g.mayBeStarted[i] = wasBegun // nothing was started
	}
	return err
}

// stop stops the resources in reverse order down to index downTo, and verifies each stop. A stop
// that failed or timed out may still have worked, but a resource in an unknown state does not count
// as stopped.
func (g *group) stop(ctx context.Context, downTo int) (err error) {
	// A stop that fails while a process is blocked on I/O is reported as a hang; see hangs.
	defer func() {
		hung := errors.Is(err, errHangs)
		if err != nil && !hung {
			hung = g.monitors.anyUnkillable(ctx)
		}
		g.unkillable.Store(hung)
	}()

	if err := g.programTracker.killAbandoned(ctx); err != nil {
		return err
	}

	for i := len(g.resources) - 1; i >= downTo; i-- {
		stopErr := g.act(ctx, i, "stop", g.resources[i].stop)
		if g.order.Spec.Storage != config.StorageShared {
			// An abandoned stop program must be gone before the check is believed: a file system
			// disappears from the mount table while umount is still writing to its disk.
			if err := g.programTracker.killAbandoned(ctx); err != nil {
				return fmt.Errorf("%s: stop: %w", g.resourceName(i), err)
			}
		}

		if err := g.verifyStop(ctx, i, stopErr); err != nil {
			return err
		}
		g.mayBeStarted[i] = false
	}
	return nil
}

// verifyStop returns an error unless a resource counts as stopped. stopErr is the result of its
// stop action.
func (g *group) verifyStop(ctx context.Context, i int, stopErr error) error {
	state, checkErr := g.check(ctx, i)
	if state == up {
		why := stopErr
		if why == nil {
			why = checkErr
		}
		if why == nil {
			why = errors.New(g.resourceName(i))
		}
		return fmt.Errorf("a resource is still running: %w", why)
	}

	// If the check is inconclusive, a successful stop action is believed.
	neverRanHere := state == unclear && !g.mayBeStarted[i]
	if state == down || neverRanHere || stopErr == nil {
		return nil
	}
	return fmt.Errorf("%w; the resource may still be running: %w", stopErr, checkErr)
}

// run starts the group and monitors it until ctx is canceled or the group cannot run here. It calls
// started when all resources are running and all monitors have succeeded. That happens again after
// each restart.
func (g *group) run(ctx context.Context, started func()) error {
	if err := g.start(ctx, 0 /* from */); err != nil {
		return err
	}

	for {
		index, why := g.watch(ctx, func() {
			g.recovering.Store(false)
			g.wasHealthy.Store(true)
			started()
		})
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		g.recovering.Store(true)
		if err := g.restart(ctx, index, why); err != nil {
			return err
		}
	}
}

// runUnmanaged leaves the group as it is until ctx is canceled. Addresses and volumes exist only as
// long as this process attends to them, so it goes on doing that where they were running. It calls
// started immediately.
func (g *group) runUnmanaged(ctx context.Context, started func()) error {
	g.recovering.Store(false)
	started()

	// Addresses are restored only up to the first other resource that is not running, because later
	// resources depend on earlier ones.
	for i := 0; i < len(g.resources) && g.wasHealthy.Load(); i++ {
		state, err := g.check(ctx, i)
		healthy := state == up && err == nil
		_, cloud := g.resources[i].(*cloudAddress)
		_, floating := g.resources[i].(*floatingAddress)
		isAddress := floating || cloud
		if isAddress && !healthy {
			_ = g.act(ctx, i, "start", g.resources[i].start) // act logs a failure
		} else if state != up {
			break
		}
	}

	for ctx.Err() == nil {
		for i, res := range g.resources {
			if _, ok := res.(*volumes); ok {
				_, _ = g.check(ctx, i) // prompts a restarted node to reopen the volumes
			}
		}
		wait.Pause(ctx, volumesEvery)
	}
	return context.Cause(ctx)
}

// watch waits for a failure and returns the index of the first resource that may have caused it, or
// 0 if a monitor failed. It calls onHealthy once all monitors have succeeded.
func (g *group) watch(ctx context.Context, onHealthy func()) (int, error) {
	// A failed monitor cancels ctx with its error as the cause, which the loop below returns.
	ctx, fail := context.WithCancelCause(ctx)
	var monitors sync.WaitGroup
	monitors.Go(func() { fail(g.monitors.watch(ctx, onHealthy)) })
	if len(g.order.Spec.DRBDResources()) > 0 {
		monitors.Go(func() { g.watchCopies(ctx) })
	}
	defer monitors.Wait()
	defer fail(nil)

	due := make([]time.Time, len(g.resources)) // when each resource is checked next
	for i := range due {
		due[i] = time.Now().Add(checkInterval(g.spec(i)))
	}

	for {
		next := 0
		for i := range due {
			if due[i].Before(due[next]) {
				next = i
			}
		}
		wait.Pause(ctx, time.Until(due[next]))
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}

		state, err := g.check(ctx, next)
		due[next] = time.Now().Add(checkInterval(g.spec(next)))
		switch {
		case ctx.Err() != nil:
			continue // the check was interrupted, so its result means nothing
		case err != nil:
			return next, err
		case state != up:
			return next, fmt.Errorf("%s is not running", g.resourceName(next))
		}
	}
}

// copiesEvery is how often outdated copies are checked. The group cannot fail over to such a copy,
// so the check does not wait for the resource's monitor interval, which may be minutes.
const copiesEvery = 3 * time.Second

// watchCopies reports when the outdated copies on other nodes have caught up. It reads the mark
// (failover.Order.Behind) first, because only a check made after receiving the mark counts.
func (g *group) watchCopies(ctx context.Context) {
	for ctx.Err() == nil {
		if behind := g.outdatedMark.Load(); behind != 0 && g.inSync(ctx) {
			g.runner.callAndReport(ctx, func() {
				g.runner.leaseHolder.RecordCaughtUp(g.order.Spec.Name, g.order.Epoch, behind)
			})
		}
		wait.Pause(ctx, copiesEvery)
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

// runUnpromoted starts the group's cloned resources, which run on all nodes. unfit is the first
// reason why the group could not run here, if there is one, and hasClones reports whether the group
// has any cloned resources. If the cluster has never run the group (unproven), each replicated
// resource must also show that its local copy is the latest.
func (g *group) runUnpromoted(ctx context.Context, unproven bool) (unfit string, hasClones bool) {
	for i, res := range g.resources {
		clone, ok := res.(clonedResource)
		if !ok {
			continue
		}
		hasClones = true

		err := doWithTimeout(ctx, timeout(g.spec(i), res, "start"), func(ctx context.Context) error {
			why, err := clone.runUnpromoted(ctx)
			if copies, ok := res.(replicatedResource); ok && unproven && err == nil {
				why = cmp.Or(copies.unproven(ctx), why)
			}
			unfit = cmp.Or(unfit, why)
			return err
		})
		if err != nil && ctx.Err() == nil {
			g.runner.cfg.Log.Warn("a promotable resource is not running on this node",
				"group", g.order.Spec.Name, "resource", g.resourceName(i), "err", err)
			unfit = cmp.Or(unfit, err.Error())
		}
	}
	return unfit, hasClones
}

// checkInterval returns the interval between the checks of a resource.
func checkInterval(spec *config.GroupResource) time.Duration {
	if spec.Every != 0 {
		return time.Duration(spec.Every)
	}
	if spec.Volumes != "" {
		return volumesEvery
	}
	return config.DefaultResourceEvery
}

// restart restarts a failed resource and the later resources, which depend on it. index is the
// position of the failed resource, and why is its failure. If the group has had maxRestarts within
// restartWindow, nothing is restarted and the error wraps why.
func (g *group) restart(ctx context.Context, index int, why error) error {
	if !g.restarts.tryAdd(time.Now(), why) {
		return fmt.Errorf("%w (already restarted %d times on this node)", why, maxRestarts)
	}

	g.runner.cfg.Log.Warn("group failed; restarting it", "group", g.order.Spec.Name, "err", why)
	if err := g.stop(ctx, index); err != nil {
		return err
	}
	return g.start(ctx, index)
}

// activeResources returns the names of the active resources, regardless of how they were started,
// and the index of the first one, or -1 if there is none.
func (g *group) activeResources(ctx context.Context) (names string, first int) {
	var all []string
	first = -1
	for i := range g.resources {
		if state, _ := g.check(ctx, i); state == up || state == failing {
			if first < 0 {
				first = i
			}
			all = append(all, g.resourceName(i))
		}
	}
	return strings.Join(all, ", "), first
}
