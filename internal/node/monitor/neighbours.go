package monitor

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
)

// neighboursRetry is how soon it is tried again to ask the neighbours on an interface, and how
// often an interface is looked at that may have been replaced by another one of the same name.
const neighboursRetry = 3 * time.Second

// Neighbours are the networks that clients of this node's volumes come by, by the names of
// interfaces. Volumes share them, so that each neighbour is asked once.
type Neighbours struct {
	run         func(func(ctx context.Context))
	log         *slog.Logger
	mu          sync.Mutex
	all         map[string]*reach.Network
	attachments map[attachmentKey]*clock.Recent[attachment]

	pings pings
}

// NewNeighbours returns those of a node, which has run call functions in goroutines of their own,
// with a context that ends with the node.
func NewNeighbours(run func(func(ctx context.Context)), log *slog.Logger) *Neighbours {
	return &Neighbours{
		run: run, log: log, all: make(map[string]*reach.Network), attachments: make(map[attachmentKey]*clock.Recent[attachment]),
		pings: pings{log: log, all: make(map[pingTarget]*pinged)},
	}
}

// network returns the network behind an interface.
func (c *Neighbours) network(device string) *reach.Network {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.all[device]; n != nil {
		return n
	}
	n := reach.NewNetwork()
	c.all[device] = n
	c.run(func(ctx context.Context) {
		defer c.pings.forget(0)
		for ctx.Err() == nil {
			c.askNeighbours(ctx, device, n)
			wait.Pause(ctx, neighboursRetry)
		}
	})
	return n
}

// askNeighbours asks those on a network whether they are there, until the interface is gone or ctx
// ends.
func (c *Neighbours) askNeighbours(ctx context.Context, device string, network *reach.Network) {
	neighbours, err := address.OpenNeighbours(device, network.Heard)
	if err != nil {
		c.log.Debug("whether clients reach this node is not known", "err", err)
		return
	}
	defer func() {
		if err := neighbours.Close(); err != nil {
			c.log.Debug("the neighbours are no longer asked", "err", err)
		}
	}()
	looked := time.Now()
	for {
		for _, ip := range network.Ask() {
			neighbours.Ask(ip)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(untilAsking()):
		}
		if time.Since(looked) > neighboursRetry {
			c.pings.forget(neighboursRetry)
			if looked = time.Now(); neighbours.Gone() {
				return
			}
		}
	}
}

// untilAsking returns how long it is until the neighbours are asked again: at a moment when the
// node wakes anyway, and not when monitors look at the answers.
func untilAsking() time.Duration { return wait.UntilBeat(reach.Interval) + 2*reach.Interval/3 }
