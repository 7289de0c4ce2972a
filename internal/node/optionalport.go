package node

import (
	"net"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// listenRetry is the delay between attempts to listen on an optional port.
const listenRetry = 2 * time.Second

// optionalPort is a port whose absence is no reason to stop serving volumes.
type optionalPort struct{ whyUnavailable atomic.Pointer[string] }

// problem explains why the port cannot be bound, or returns "".
func (p *optionalPort) problem() string {
	if why := p.whyUnavailable.Load(); why != nil {
		return *why
	}
	return ""
}

// serveOptional calls serve in the background, as soon as it can listen on the address. key is the
// address's key in the node's configuration file. A conflict on a default address raises no alert,
// because it is expected when several nodes share a machine. Until the address can be bound, port
// holds the reason.
func (n *Node) serveOptional(port *optionalPort, key, address string, isDefault bool, serve func(net.Listener) error) {
	setting := "`" + key + "` in the node's configuration file"
	listener, err := platform.Listen(n.ctx, "tcp", address)
	if err != nil {
		port.whyUnavailable.Store(new(err.Error()))
		if !isDefault {
			n.problems.SetResult(api.FaultNotInEffect, setting, err)
		}
		n.log.Warn("a port is unavailable until its address can be bound; if it is wrong, "+
			"correct it in the node's configuration file and restart the service", "key", key, "err", err)
	}

	n.work.Go(func() {
		for err != nil {
			wait.Pause(n.ctx, wait.UntilBeat(listenRetry))
			if n.ctx.Err() != nil {
				return
			}
			listener, err = platform.Listen(n.ctx, "tcp", address)
		}

		port.whyUnavailable.Store(nil)
		n.problems.Forget(setting)
		n.log.Info("listening", "key", key, "address", listener.Addr().String())
		n.fail(serve(listener))
	})
}
