package grouprunner

import (
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/failover"
)

// otherGroup is a group that this machine may run but does not hold. Some of its resources may be
// active anyway, because they were started manually or at boot.
type otherGroup struct {
	failover.Other
	stop context.CancelFunc
	done chan struct{}
	// lastProbe is the latest probe result, or nil if there is none yet.
	lastProbe   *failover.ProbeReport
	unfitReason string // why the group could not run here
	// monitorErrors holds the last result of each monitor.
	monitorErrors []error
	// stopProblem explains why the last stop failed. Only the probing goroutine uses it.
	stopProblem string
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
func (r *Runner) probeOthers(wanted []failover.Other) {
	listed := map[string]bool{}
	for _, latest := range wanted {
		name := latest.Spec.Name
		listed[name] = true
		if r.leaseHolder.Has(name) || r.work[name] != nil {
			continue // the answer is stale, or the group is being stopped
		}

		former := r.others[name]
		if former != nil && former.matches(&latest) {
			continue
		}
		r.others[name] = r.startProbing(former, latest)
	}

	for name, probed := range r.others {
		if !listed[name] {
			probed.stop()
			delete(r.others, name)
		}
	}
}

// matches reports whether the probing that is in progress also suits the cluster's latest answer.
func (o *otherGroup) matches(latest *failover.Other) bool {
	sameState := o.Held == latest.Held && o.Unproven == latest.Unproven && o.Unmanaged == latest.Unmanaged
	return sameState && o.List == latest.List && slices.Equal(o.Spec.Monitors, latest.Spec.Monitors)
}

// startProbing starts to probe a group. It takes over from former, which may be nil, and keeps
// those of its results that still apply.
func (r *Runner) startProbing(former *otherGroup, latest failover.Other) *otherGroup {
	ctx, stop := context.WithCancel(context.Background())
	probed := &otherGroup{
		Other:         latest,
		stop:          stop,
		done:          make(chan struct{}),
		monitorErrors: make([]error, len(latest.Spec.Monitors)),
	}
	if former != nil {
		former.stop()
		if former.List == latest.List {
			probed.lastProbe = former.lastProbe
			probed.unfitReason = former.unfitReason
		}
		if slices.Equal(former.Spec.Monitors, latest.Spec.Monitors) {
			copy(probed.monitorErrors, former.monitorErrors)
		}
	}

	go func() {
		defer close(probed.done)
		if former != nil {
			<-former.done
		}

		var monitors sync.WaitGroup
		monitors.Go(func() { r.watchOther(ctx, probed) })
		defer monitors.Wait()

		r.keepProbing(ctx, probed)
	}()
	return probed
}

// keepProbing probes a group and keeps its cloned resources running, until ctx is canceled or
// nothing is left to watch.
func (r *Runner) keepProbing(ctx context.Context, probed *otherGroup) {
	resources := r.newGroup(failover.Order{Spec: probed.Spec}, false /* inherited */)
	defer resources.close()

	for ctx.Err() == nil {
		// The order of the two steps depends on the group. A new group is assigned as soon as it
		// has been probed, so its cloned resources start first, to show whether this node is fit.
		// For a group that is held elsewhere, the probe comes first, because it stops the resources
		// that must not run here.
		hasClones := false
		if !probed.Held && !probed.Unmanaged {
			hasClones = r.runClones(ctx, probed, resources)
		}
		stopped := r.probeOnce(ctx, probed, resources)
		if probed.Held && !probed.Unmanaged {
			hasClones = r.runClones(ctx, probed, resources)
		}

		// A group that is held elsewhere needs no more probes once it has stopped here, unless it
		// has cloned resources to monitor.
		if stopped && !hasClones && probed.Held {
			return
		}

		pause := probeInterval
		if probed.Held || probed.Unmanaged || hasClones {
			pause = stopRetryInterval
		}
		wait.Pause(ctx, pause)
	}
}

// runClones starts a group's cloned resources, and records why they make this machine unfit, if
// they do. It reports whether the group has any.
func (r *Runner) runClones(ctx context.Context, probed *otherGroup, resources *group) bool {
	unfit, hasClones := resources.runUnpromoted(ctx, probed.Unproven)
	if hasClones {
		r.call(ctx, func() { probed.unfitReason = unfit })
	}
	return hasClones
}

// probeOnce probes a group and stops its resources if another machine holds it. It reports whether
// all resources are now stopped.
func (r *Runner) probeOnce(ctx context.Context, probed *otherGroup, resources *group) bool {
	report := func(found failover.ProbeReport) {
		found.Name = probed.Spec.Name
		found.List = probed.List
		r.callAndReport(ctx, func() { probed.lastProbe = &found })
	}

	active, first := resources.activeResources(ctx)
	switch {
	case ctx.Err() != nil:
		return false
	case active == "":
		report(failover.ProbeReport{})
		return true
	case !probed.Held:
		report(failover.ProbeReport{Runs: active, First: first})
		return false
	}

	// The stop may take long, so the cluster is first told that resources are active here.
	report(failover.ProbeReport{Runs: active, First: first, Problem: probed.stopProblem})
	r.cfg.Log.Warn("stopping resources of a group that another node holds",
		"group", probed.Spec.Name, "resources", active)
	if err := resources.stop(ctx, 0 /* downTo */); err != nil {
		r.cfg.Log.Error("failed to stop resources of a group that another node holds",
			"group", probed.Spec.Name, "err", err)
		probed.stopProblem = err.Error()
		report(failover.ProbeReport{Runs: active, First: first, Problem: probed.stopProblem})
		return false
	}

	report(failover.ProbeReport{})
	return true
}

// probeResults returns the probe results for the groups that this machine does not hold. As the
// reason why this machine is unfit, the first failed monitor takes precedence over a problem with a
// cloned resource.
func (r *Runner) probeResults() []failover.ProbeReport {
	var all []failover.ProbeReport
	for _, probed := range r.others {
		if probed.lastProbe == nil {
			continue
		}

		found := *probed.lastProbe
		found.UnfitReason = probed.unfitReason
		for _, err := range probed.monitorErrors {
			if err != nil {
				found.UnfitReason = err.Error()
				break
			}
		}
		all = append(all, found)
	}
	return all
}
