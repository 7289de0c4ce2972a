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

// group are the resources of a group as it runs here. Only one goroutine at a time uses it.
type group struct {
	r         *Runner
	order     failover.Order
	starts    starts
	resources []resource
	// begun says of each resource whether something of it may have been started.
	begun      []bool
	restarted  restartCount
	monitors   monitoring
	mending    atomic.Bool   // it has failed, and does not run well again yet
	ran        atomic.Bool   // it has run well here
	unkillable atomic.Bool   // its last stop has met something that hangs
	until      atomic.Int64  // when its time here runs out; Run's goroutine sets it
	behind     atomic.Uint64 // as in failover.Order; likewise
}

// may reports whether the group may run here now.
func (g *group) may() bool { return now() < time.Duration(g.until.Load()) }

// newGroup opens the resources. inherited: a process before this one may have started them.
func (r *Runner) newGroup(o failover.Order, inherited bool) *group {
	g := &group{r: r, order: o, starts: starts{r.cfg.Folder, o.Spec.Name}}
	for i := range o.Spec.Resources {
		g.resources = append(g.resources, r.open(&o.Spec.Resources[i], g, fmt.Sprintf("%s-%d", o.Spec.Name, i+1)))
		g.begun = append(g.begun, inherited)
	}
	g.ran.Store(inherited)
	g.follow(&o)
	return g
}

// follow takes from an order what may change while the group runs. Any goroutine may call it.
func (g *group) follow(o *failover.Order) {
	g.monitors.set(g.r.monitors(&o.Spec))
	g.restarted.retried(o.Retries)
}

// describe adds to a report what the tenant does not know. Any goroutine may call it.
func (g *group) describe(report *failover.GroupReport) {
	report.Restarted = g.restarted.last(time.Now())
	if report.State == failover.Running && g.mending.Load() {
		report.State, report.Problem = failover.Starting, report.Restarted
	}
	report.Hangs = report.State != failover.Ended && g.hangs()
}

// hangs is failover.GroupReport.Hangs. Storage that hangs from the start does not count: where it
// does so for all, they would be reset in turns.
func (g *group) hangs() bool {
	return g.ran.Load() && (g.unkillable.Load() || slices.ContainsFunc(g.resources, func(res resource) bool {
		v, ok := res.(*volumes)
		return ok && v.hangs.Load()
	}))
}

// close gives up what the resources need in this process.
func (g *group) close() {
	for _, res := range g.resources {
		if c, ok := res.(interface{ close() error }); ok {
			if err := c.close(); err != nil {
				g.r.cfg.Log.Warn("an address could not be given up in order", "group", g.order.Spec.Name, "err", err)
			}
		}
	}
}

func (g *group) spec(i int) *config.GroupResource { return &g.order.Spec.Resources[i] }

// act does something with a resource within its time, and names the resource if that fails.
func (g *group) act(ctx context.Context, i int, action string, f func(ctx context.Context) error) error {
	began := time.Now()
	_, err := within(ctx, timeout(g.spec(i), g.resources[i], action), func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	if action != "monitor" {
		g.r.cfg.Log.Info(action, "group", g.order.Spec.Name, "resource", g.spec(i).String(), "took", time.Since(began).Round(time.Millisecond), "err", err)
	}
	if err != nil {
		return fmt.Errorf("%s: %s: %w", g.spec(i), action, err)
	}
	return nil
}

// check asks how a resource is.
func (g *group) check(ctx context.Context, i int) (is condition, err error) {
	err = g.act(ctx, i, "monitor", func(ctx context.Context) error {
		is, err = g.resources[i].check(ctx)
		return err
	})
	if is == up || is == ailing {
		g.begun[i] = true
	}
	return is, err
}

// start starts what does not run yet, from a resource on.
func (g *group) start(ctx context.Context, from int) error {
	if err := g.starts.end(ctx); err != nil {
		return err
	}
	if err := g.monitors.ready(ctx); err != nil {
		return err
	}
	for i := from; i < len(g.resources); i++ {
		is, err := g.check(ctx, i)
		if is == up && err == nil {
			continue // it ran before this process began
		}
		if is == up || is == ailing {
			if err := g.act(ctx, i, "stop", g.resources[i].stop); err != nil {
				return err
			}
		}
		before := g.begun[i]
		g.begun[i] = true
		if err := g.act(ctx, i, "start", g.resources[i].start); err != nil {
			if unable := (*unableError)(nil); errors.As(err, &unable) {
				g.begun[i] = before
			}
			return err
		}
	}
	return nil
}

// stop stops everything down to a resource, and makes sure of it: a stop that failed, or took too
// long, may have done its work, but nothing has stopped because nobody can tell.
func (g *group) stop(ctx context.Context, downTo int) (err error) {
	defer func() { g.unkillable.Store(errors.Is(err, errHangs) || err != nil && g.monitors.hang(ctx)) }()
	if err := g.starts.end(ctx); err != nil {
		return err
	}
	for i := len(g.resources) - 1; i >= downTo; i-- {
		failed := g.act(ctx, i, "stop", g.resources[i].stop)
		if g.order.Spec.Storage != config.StorageShared {
			// A file system is in no table any more while umount still writes to its disk.
			if err := g.starts.end(ctx); err != nil {
				return fmt.Errorf("%s: stop: %w", g.spec(i), err)
			}
		}
		is, why := g.check(ctx, i)
		switch {
		case is == down, is == unclear && !g.begun[i], is != up && failed == nil:
			g.begun[i] = false
		case is == up:
			return fmt.Errorf("it still runs: %w", cmp.Or(failed, why, errors.New(g.spec(i).String())))
		default:
			return fmt.Errorf("%w, and nobody can tell whether it still runs: %w", failed, why)
		}
	}
	return nil
}

// run starts the group and looks after it until ctx ends, or it cannot run here. started is called
// when all runs, and the monitors agree.
func (g *group) run(ctx context.Context, started func()) error {
	if err := g.start(ctx, 0); err != nil {
		return err
	}
	for {
		at, why := g.watch(ctx, func() {
			g.mending.Store(false)
			g.ran.Store(true)
			started()
		})
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		g.mending.Store(true)
		if err := g.restart(ctx, at, why); err != nil {
			return err
		}
	}
}

// watch waits for a failure, and returns the first resource that may be to blame: for a monitor,
// that is any. It calls well when all monitors have succeeded.
func (g *group) watch(ctx context.Context, well func()) (int, error) {
	ctx, fail := context.WithCancelCause(ctx)
	var monitors sync.WaitGroup
	monitors.Go(func() { fail(g.monitors.watch(ctx, well)) })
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
		g.compare(ctx, at)
		next[at] = time.Now().Add(every(g.spec(at)))
		if ctx.Err() != nil || is == up && err == nil {
			continue
		}
		return at, cmp.Or(err, fmt.Errorf("%s does not run", g.spec(at)))
	}
}

// compare finds out whether copies on other nodes that were behind have caught up. Only what is
// seen after it was known that they are behind says so.
func (g *group) compare(ctx context.Context, i int) {
	behind := g.behind.Load()
	copied, ok := g.resources[i].(interface {
		whole(ctx context.Context) bool
	})
	if behind == 0 || !ok || !copied.whole(ctx) {
		return
	}
	g.r.news(ctx, func() { g.r.tenant.Whole(g.order.Spec.Name, g.order.Epoch, behind) })
}

// attend starts what of the group runs on all nodes. It returns why the group could not run here,
// and whether there is anything to attend to.
func (g *group) attend(ctx context.Context) (unfit string, any bool) {
	for i, res := range g.resources {
		a, ok := res.(attendant)
		if !ok {
			continue
		}
		any = true
		_, err := within(ctx, timeout(g.spec(i), res, "start"), func(ctx context.Context) (struct{}, error) {
			why, err := a.attend(ctx)
			unfit = cmp.Or(unfit, why)
			return struct{}{}, err
		})
		if err != nil && ctx.Err() == nil {
			g.r.cfg.Log.Warn("what runs on all nodes of a group does not run here", "group", g.order.Spec.Name, "resource", g.spec(i).String(), "err", err)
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

// restart starts a resource that has failed again, and those behind it, which build upon it.
func (g *group) restart(ctx context.Context, at int, why error) error {
	if !g.restarted.add(time.Now(), why) {
		return fmt.Errorf("%w (it was started anew here %d times before)", why, restarts)
	}
	g.r.cfg.Log.Warn("a group has failed and is started anew", "group", g.order.Spec.Name, "err", why)
	if err := g.stop(ctx, at); err != nil {
		return err
	}
	return g.start(ctx, at)
}

// found names the resources that run, whoever started them, and says which is the first; -1: none.
func (g *group) found(ctx context.Context) (names string, first int) {
	var all []string
	first = -1
	for i := range g.resources {
		if is, _ := g.check(ctx, i); is == up || is == ailing {
			if first < 0 {
				first = i
			}
			all = append(all, g.spec(i).String())
		}
	}
	return strings.Join(all, ", "), first
}
