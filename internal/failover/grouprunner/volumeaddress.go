package grouprunner

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/failover"
)

const (
	// publishEvery is how often the local node is asked which addresses to publish, if any volume
	// has an agent.
	publishEvery = 100 * time.Millisecond
	// claimLifetime is how long the node's claim is acted on without being confirmed.
	claimLifetime = 2 * time.Second
	// withdrawAfter delays stopping an agent, so that a brief lapse of the lease changes nothing.
	withdrawAfter = time.Second
)

// volumeAddress carries out one order for the agent of a volume's address.
type volumeAddress struct {
	*publisher
	order  failover.PublishOrder
	cancel context.CancelFunc
	done   chan struct{}
}

// volumeAddresses runs the agents of the volumes' addresses as the local node directs.
type volumeAddresses struct {
	cfg  *Config
	open func(o *failover.PublishOrder) resource
	all  map[string]*volumeAddress // by volume
	// confirmed is the time of the last request that the node answered.
	confirmed atomic.Pointer[time.Time]
}

// publishVolumes runs the agents of the volumes' addresses until ctx is canceled, and then stops
// them.
func (r *Runner) publishVolumes(ctx context.Context) {
	(&volumeAddresses{cfg: &r.cfg, open: func(o *failover.PublishOrder) resource {
		provider, kind, _ := strings.Cut(o.Agent, ":")
		a := newAgent(programTracker{state: r.cfg.Dir}, provider, kind, "volume-"+o.Volume, o.With)
		a.untracked = true
		return a
	}}).run(ctx)
}

func (v *volumeAddresses) run(ctx context.Context) {
	v.all = map[string]*volumeAddress{}
	for ctx.Err() == nil {
		reports := []failover.PublishReport{}
		for _, a := range v.all {
			reports = append(reports, failover.PublishReport{Order: a.order, Publication: a.status()})
		}
		asked := time.Now()
		orders, err := withTimeout(ctx, askTimeout, func(ctx context.Context) ([]failover.PublishOrder, error) { return v.cfg.Publish(ctx, reports) })
		if err == nil {
			v.confirmed.Store(&asked)
			v.follow(orders)
		} else if !v.valid() {
			v.follow(nil)
		}
		pause := publishEvery
		if len(v.all) == 0 {
			pause = askEvery
		}
		wait.Pause(ctx, pause)
	}
	v.follow(nil)
	for _, a := range v.all {
		<-a.done
	}
}

// valid reports whether the node's last orders are recent enough to act on.
func (v *volumeAddresses) valid() bool {
	at := v.confirmed.Load()
	return at != nil && time.Since(*at) < claimLifetime
}

// follow starts work on new orders. A volume without an order gets one without an agent, which only
// stops the previous agent.
func (v *volumeAddresses) follow(orders []failover.PublishOrder) {
	for name, a := range v.all {
		switch {
		case slices.ContainsFunc(orders, func(o failover.PublishOrder) bool { return o.Volume == name }):
		case a.order.Agent == "" && wait.Ended(a.done):
			delete(v.all, name)
		default:
			orders = append(slices.Clip(orders), failover.PublishOrder{Volume: name})
		}
	}
	for _, o := range orders {
		if former := v.all[o.Volume]; former == nil || !former.order.Equal(&o) {
			v.all[o.Volume] = v.begin(former, o)
		}
	}
}

func (v *volumeAddresses) begin(former *volumeAddress, o failover.PublishOrder) *volumeAddress {
	ctx, cancel := context.WithCancel(context.Background())
	a := &volumeAddress{order: o, cancel: cancel, done: make(chan struct{})}
	a.publisher = newPublisher(o.Agent, v.open(&o), v.cfg.Log.With("volume", o.Volume))
	if former != nil {
		former.cancel() // kills a call in progress
	}
	go func() {
		defer close(a.done)
		if former != nil {
			<-former.done
			if former.order.Agent != "" && !former.order.SameAgent(&o) {
				if err := former.withdraw(context.WithoutCancel(ctx)); err != nil {
					former.log.Warn("failed to stop the agent of a former address", "err", err)
				}
			}
		}
		switch {
		case o.Claim != "":
			a.keep(ctx, v.valid, nil)
		case o.Agent != "":
			a.standBy(ctx)
		}
	}()
	return a
}

// standBy ensures that the agent is stopped, and reports it if the agent cannot run here.
func (a *volumeAddress) standBy(ctx context.Context) {
	for wait.Pause(ctx, withdrawAfter); ctx.Err() == nil; wait.Pause(ctx, stopRetryInterval) {
		err := a.withdraw(ctx)
		if ctx.Err() != nil {
			return
		}
		a.set(false, err)
		if err == nil {
			return
		}
	}
}
