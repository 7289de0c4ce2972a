package monitor

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
)

// neighborsRetry is the delay before probing is retried on an interface. It is also the interval
// between checks of whether the interface was replaced by another of the same name.
const neighborsRetry = 3 * time.Second

// Neighbors holds the client networks of this node's volumes, by interface name. Volumes share
// them, so that each neighbor is probed only once.
type Neighbors struct {
	platform    platform.Platform
	run         func(func(ctx context.Context))
	log         *slog.Logger
	mu          sync.Mutex
	all         map[string]*reach.Network
	attachments map[attachmentKey]*clock.Recent[attachment]

	pings pings
}

// NewNeighbors returns the Neighbors of a node. run must call its argument in a new goroutine, with
// a context that is done when the node stops.
func NewNeighbors(machine platform.Platform, run func(func(ctx context.Context)), log *slog.Logger) *Neighbors {
	return &Neighbors{
		platform:    machine,
		run:         run,
		log:         log,
		all:         make(map[string]*reach.Network),
		attachments: make(map[attachmentKey]*clock.Recent[attachment]),
		pings:       pings{log: log, all: make(map[pingTarget]*pingState)},
	}
}

// hasKernel reports whether the platform has raw sockets, routes and a neighbor cache.
func (n *Neighbors) hasKernel() bool {
	_, virtual := n.platform.(address.Virtual)
	return !virtual
}

// network returns the network behind an interface. The first call starts to probe its hosts.
func (n *Neighbors) network(device string) *reach.Network {
	n.mu.Lock()
	defer n.mu.Unlock()

	if network := n.all[device]; network != nil {
		return network
	}

	network := reach.NewNetwork()
	n.all[device] = network
	if !n.hasKernel() {
		return network // a simulated machine cannot send probes
	}

	n.run(func(ctx context.Context) {
		defer n.pings.forget(0 /* idle */)
		for ctx.Err() == nil {
			n.askNeighbors(ctx, device, network)
			wait.Pause(ctx, neighborsRetry)
		}
	})
	return network
}

// askNeighbors probes the hosts on a network until the interface is gone or ctx is done.
func (n *Neighbors) askNeighbors(ctx context.Context, device string, network *reach.Network) {
	neighbors, err := address.OpenNeighbors(device, network.RecordReply)
	if err != nil {
		n.log.Debug("cannot determine whether clients can reach this node", "err", err)
		return
	}
	defer func() {
		if err := neighbors.Close(); err != nil {
			n.log.Debug("failed to stop probing the neighbors", "err", err)
		}
	}()

	checkedAt := time.Now()
	for {
		round := pace.From(ctx).Begin()
		for _, ip := range network.NextProbes() {
			neighbors.Ask(ip)
		}
		if !wait.Pause(ctx, untilNextRound()) {
			return
		}
		if round.Disturbed() {
			network.DiscardRound()
		}

		// Now and then, drop the pings that no volume uses, and check that the interface has not
		// been replaced by another of the same name.
		if time.Since(checkedAt) > neighborsRetry {
			n.pings.forget(neighborsRetry)
			checkedAt = time.Now()
			if neighbors.Gone() {
				return
			}
		}
	}
}

// untilNextRound returns the delay until the next round of probes. Rounds are scheduled for a
// moment when the node wakes anyway, but not for the moment when monitors read the results.
func untilNextRound() time.Duration { return wait.UntilBeat(reach.Interval) + 2*reach.Interval/3 }
