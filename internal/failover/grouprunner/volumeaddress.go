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
	cfg      *Config
	open     func(order *failover.PublishOrder) resource
	byVolume map[string]*volumeAddress // by volume
	// confirmedAt is the time of the last request that the node answered.
	confirmedAt atomic.Pointer[time.Time]
}

// publishVolumes runs the agents of the volumes' addresses until ctx is canceled, and then stops
// them.
func (r *Runner) publishVolumes(ctx context.Context) {
	open := func(order *failover.PublishOrder) resource {
		provider, kind, _ := strings.Cut(order.Agent, ":")
		a := newAgent(programTracker{stateDir: r.cfg.Dir}, provider, kind, "volume-"+order.Volume, order.With)
		a.untracked = true
		return a
	}

	addresses := &volumeAddresses{cfg: &r.cfg, open: open}
	addresses.run(ctx)
}

// run polls the node and follows its orders. It stops all agents when the last orders have become
// too old, and when ctx is canceled.
func (v *volumeAddresses) run(ctx context.Context) {
	v.byVolume = map[string]*volumeAddress{}
	for ctx.Err() == nil {
		reports := []failover.PublishReport{}
		for _, addr := range v.byVolume {
			reports = append(reports, failover.PublishReport{Order: addr.order, Publication: addr.status()})
		}

		asked := time.Now()
		orders, err := withTimeout(ctx, askTimeout, func(ctx context.Context) ([]failover.PublishOrder, error) {
			return v.cfg.Publish(ctx, reports)
		})
		if err == nil {
			v.confirmedAt.Store(&asked)
			v.follow(orders)
		} else if !v.ordersAreFresh() {
			v.follow(nil /* no orders */)
		}

		pause := publishEvery
		if len(v.byVolume) == 0 {
			pause = askEvery
		}
		wait.Pause(ctx, pause)
	}

	v.follow(nil /* no orders */)
	for _, addr := range v.byVolume {
		<-addr.done
	}
}

// ordersAreFresh reports whether the node's last orders are recent enough to act on.
func (v *volumeAddresses) ordersAreFresh() bool {
	at := v.confirmedAt.Load()
	return at != nil && time.Since(*at) < claimLifetime
}

// follow starts work on the orders that have changed. A volume that is missing from orders gets an
// empty order, which stops its previous agent. It is forgotten once that is done.
func (v *volumeAddresses) follow(orders []failover.PublishOrder) {
	for name, addr := range v.byVolume {
		ordered := slices.ContainsFunc(orders, func(order failover.PublishOrder) bool { return order.Volume == name })
		if ordered {
			continue
		}

		if addr.order.Agent == "" && wait.Ended(addr.done) {
			delete(v.byVolume, name)
		} else {
			orders = append(slices.Clip(orders), failover.PublishOrder{Volume: name})
		}
	}

	for _, order := range orders {
		if former := v.byVolume[order.Volume]; former == nil || !former.order.Equal(&order) {
			v.byVolume[order.Volume] = v.begin(former, order)
		}
	}
}

// begin starts to carry out an order. It first ends the work on the volume's former order, if any,
// and stops that order's agent if the new one differs.
func (v *volumeAddresses) begin(former *volumeAddress, order failover.PublishOrder) *volumeAddress {
	ctx, cancel := context.WithCancel(context.Background())
	addr := &volumeAddress{order: order, cancel: cancel, done: make(chan struct{})}
	addr.publisher = newPublisher(order.Agent, v.open(&order), v.cfg.Log.With("volume", order.Volume))
	if former != nil {
		former.cancel() // kills a call in progress
	}

	go func() {
		defer close(addr.done)
		if former != nil {
			<-former.done
			if former.order.Agent != "" && !former.order.SameAgent(&order) {
				// The next order must not cancel this stop, because that order does not know the
				// former agent and would leave it running.
				if err := former.withdraw(context.WithoutCancel(ctx)); err != nil {
					former.log.Warn("failed to stop the agent of a former address", "err", err)
				}
			}
		}

		switch {
		case order.Claim != "":
			addr.keepPublished(ctx, v.ordersAreFresh, nil /* onAttempt */)
		case order.Agent != "":
			addr.ensureStopped(ctx)
		}
	}()
	return addr
}

// ensureStopped stops the agent on a node that does not serve the volume, and retries until that
// succeeds or ctx is canceled. If the agent cannot be stopped or cannot run here, the problem
// appears in the address's status.
func (a *volumeAddress) ensureStopped(ctx context.Context) {
	wait.Pause(ctx, withdrawAfter)
	for ctx.Err() == nil {
		err := a.withdraw(ctx)
		if ctx.Err() != nil {
			return
		}

		a.set(false /* published */, err)
		if err == nil {
			return
		}
		wait.Pause(ctx, stopRetryInterval)
	}
}
