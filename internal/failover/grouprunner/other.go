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

// other is a group that this machine may run and does not have. Something of it may run all the
// same: it was started by hand, or with the machine.
type other struct {
	failover.Other
	stop context.CancelFunc
	done chan struct{}
	// found is what is known to run of it; nil if nothing is known yet.
	found *failover.Looked
	unfit string // why it could not run here
	// failing has the last result of each monitor.
	failing []error
	// problem is why it could not be stopped last time; only the goroutine uses it that looks.
	problem string
}

const (
	// againEvery is how soon it is tried again to stop what runs without permission.
	againEvery = 5 * time.Second
	// lookEvery is how often it is looked what runs of a group that nobody has had yet, as people
	// start and stop it by hand until then.
	lookEvery = 10 * time.Second
)

// look finds out what runs of the groups that this machine does not have, and stops it where
// another machine has them.
func (r *Runner) look(now []failover.Other) {
	there := map[string]bool{}
	for _, o := range now {
		name := o.Spec.Name
		there[name] = true
		if r.tenant.Has(name) || r.work[name] != nil {
			continue // the answer is older, or it is just being stopped
		}
		former := r.others[name]
		if former != nil && former.Held == o.Held && former.List == o.List && slices.Equal(former.Spec.Monitors, o.Spec.Monitors) {
			continue
		}
		r.others[name] = r.beginLook(former, o)
	}
	for name, o := range r.others {
		if !there[name] {
			o.stop()
			delete(r.others, name)
		}
	}
}

func (r *Runner) beginLook(former *other, is failover.Other) *other {
	ctx, stop := context.WithCancel(context.Background())
	o := &other{Other: is, stop: stop, done: make(chan struct{}), failing: make([]error, len(is.Spec.Monitors))}
	if former != nil {
		former.stop()
		if former.List == is.List {
			o.found, o.unfit = former.found, former.unfit
		}
		if slices.Equal(former.Spec.Monitors, is.Spec.Monitors) {
			copy(o.failing, former.failing)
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
			clean := r.lookOnce(ctx, o, g)
			if unfit, any := g.attend(ctx); any {
				clean = false // and will never be
				r.call(ctx, func() { o.unfit = unfit })
			}
			if clean && o.Held {
				return
			}
			pause := lookEvery
			if o.Held {
				pause = againEvery
			}
			wait.Pause(ctx, pause)
		}
	}()
	return o
}

// lookOnce finds out what runs of a group, and stops it if another machine has that. It reports
// whether nothing runs any more.
func (r *Runner) lookOnce(ctx context.Context, o *other, g *group) bool {
	say := func(found failover.Looked) {
		found.Name, found.List = o.Spec.Name, o.List
		r.news(ctx, func() { o.found = &found })
	}
	runs, first := g.found(ctx)
	switch {
	case ctx.Err() != nil:
		return false
	case runs == "":
		say(failover.Looked{})
		return true
	case !o.Held:
		say(failover.Looked{Runs: runs, First: first})
		return false
	}
	say(failover.Looked{Runs: runs, First: first, Problem: o.problem})
	r.cfg.Log.Warn("what belongs to another machine runs here, and is stopped", "group", o.Spec.Name, "resources", runs)
	if err := g.stop(ctx, 0); err != nil {
		r.cfg.Log.Error("it cannot be stopped", "group", o.Spec.Name, "err", err)
		o.problem = err.Error()
		say(failover.Looked{Runs: runs, First: first, Problem: o.problem})
		return false
	}
	say(failover.Looked{})
	return true
}

// looked says what is known of groups that this machine does not have.
func (r *Runner) looked() []failover.Looked {
	var all []failover.Looked
	for _, o := range r.others {
		if o.found != nil {
			found := *o.found
			found.Unfit = o.unfit
			if err := cmp.Or(o.failing...); err != nil {
				found.Unfit = err.Error()
			}
			all = append(all, found)
		}
	}
	return all
}
