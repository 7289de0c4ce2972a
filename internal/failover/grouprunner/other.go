package grouprunner

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/failover"
)

// other is a group that this machine may run but does not hold. Some of its resources may be active
// anyway, because they were started manually or at boot.
type other struct {
	failover.Other
	stop context.CancelFunc
	done chan struct{}
	// found is the latest probe result, or nil if there is none yet.
	found       *failover.ProbeReport
	unfitReason string // why the group could not run here
	// monitorErrors holds the last result of each monitor.
	monitorErrors []error
	// problem explains why the last stop failed. Only the probing goroutine uses it.
	problem string
}

const (
	// stopRetryInterval is the delay between attempts to stop resources that are active without a
	// lease.
	stopRetryInterval = 5 * time.Second
	// probeInterval is how often a group that has never been assigned is probed, because
	// administrators may start and stop it manually until then.
	probeInterval = 10 * time.Second
)

// probeOthers probes the groups that this machine does not hold, and stops their resources if
// another machine holds them.
func (r *Runner) probeOthers(now []failover.Other) {
	there := map[string]bool{}
	for _, o := range now {
		name := o.Spec.Name
		there[name] = true
		if r.leaseHolder.Has(name) || r.work[name] != nil {
			continue // the answer is stale, or the group is being stopped
		}
		former := r.others[name]
		if former != nil && former.Held == o.Held && former.Unproven == o.Unproven && former.Unmanaged == o.Unmanaged && former.List == o.List && slices.Equal(former.Spec.Monitors, o.Spec.Monitors) {
			continue
		}
		r.others[name] = r.startProbing(former, o)
	}
	for name, o := range r.others {
		if !there[name] {
			o.stop()
			delete(r.others, name)
		}
	}
}

func (r *Runner) startProbing(former *other, is failover.Other) *other {
	ctx, stop := context.WithCancel(context.Background())
	o := &other{Other: is, stop: stop, done: make(chan struct{}), monitorErrors: make([]error, len(is.Spec.Monitors))}
	if former != nil {
		former.stop()
		if former.List == is.List {
			o.found = former.found
			o.unfitReason = former.unfitReason
		}
		if slices.Equal(former.Spec.Monitors, is.Spec.Monitors) {
			copy(o.monitorErrors, former.monitorErrors)
		}
	}
	go func() {
		defer close(o.done)
		if former != nil {
			<-former.done
		}
		var monitors sync.WaitGroup
		monitors.Go(func() { r.watchOther(ctx, o) })
		defer monitors.Wait()
		g := r.newGroup(failover.Order{Spec: is.Spec}, false)
		defer g.close()
		for ctx.Err() == nil {
			cloned := false
			runCloned := func() {
				var unfit string
				if unfit, cloned = g.runUnpromoted(ctx, o.Unproven); cloned {
					r.call(ctx, func() { o.unfitReason = unfit })
				}
			}
			// A new group is assigned as soon as it has been probed, so the node's fitness must be
			// known by then. The resources of a group that is held elsewhere must stop first.
			if !o.Held && !o.Unmanaged {
				runCloned()
			}
			clean := r.probeOnce(ctx, o, g)
			if o.Held && !o.Unmanaged {
				runCloned()
			}
			if clean && !cloned && o.Held { // cloned resources need continued monitoring
				return
			}
			pause := probeInterval
			if o.Held || o.Unmanaged || cloned {
				pause = stopRetryInterval
			}
			wait.Pause(ctx, pause)
		}
	}()
	return o
}

// probeOnce probes a group and stops its resources if another machine holds it. It reports whether
// all resources are now stopped.
func (r *Runner) probeOnce(ctx context.Context, o *other, g *group) bool {
	say := func(found failover.ProbeReport) {
		found.Name = o.Spec.Name
		found.List = o.List
		r.callAndReport(ctx, func() { o.found = &found })
	}
	runs, first := g.activeResources(ctx)
	switch {
	case ctx.Err() != nil:
		return false
	case runs == "":
		say(failover.ProbeReport{})
		return true
	case !o.Held:
		say(failover.ProbeReport{Runs: runs, First: first})
		return false
	}
	say(failover.ProbeReport{Runs: runs, First: first, Problem: o.problem})
	r.cfg.Log.Warn("stopping resources of a group that another node holds", "group", o.Spec.Name, "resources", runs)
	if err := g.stop(ctx, 0); err != nil {
		r.cfg.Log.Error("failed to stop resources of a group that another node holds", "group", o.Spec.Name, "err", err)
		o.problem = err.Error()
		say(failover.ProbeReport{Runs: runs, First: first, Problem: o.problem})
		return false
	}
	say(failover.ProbeReport{})
	return true
}

// probeResults returns the probe results for the groups that this machine does not hold.
func (r *Runner) probeResults() []failover.ProbeReport {
	var all []failover.ProbeReport
	for _, o := range r.others {
		if o.found != nil {
			found := *o.found
			found.UnfitReason = o.unfitReason
			if err := cmp.Or(o.monitorErrors...); err != nil {
				found.UnfitReason = err.Error()
			}
			all = append(all, found)
		}
	}
	return all
}
