// Package optionalport opens the ports whose absence is no reason to stop serving volumes: those of
// the web page and of the metrics.
package optionalport

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// listenRetry is the delay between attempts to listen on an optional port.
const listenRetry = 2 * time.Second

// Config configures a Port.
type Config struct {
	Key     string // of the address in the node's configuration file
	Address string
	// IsDefault keeps a conflict from raising an alert. On a default address, it is expected when
	// several nodes share a machine.
	IsDefault bool
	Problems  *report.Problems
	Log       *slog.Logger
}

// Port is an optional port. It is safe for concurrent use.
type Port struct {
	cfg            Config
	whyUnavailable atomic.Pointer[string]
}

// New returns a Port that is not open yet.
func New(cfg Config) *Port { return &Port{cfg: cfg} }

// Problem explains why the port cannot be bound, or returns "".
func (p *Port) Problem() string {
	if why := p.whyUnavailable.Load(); why != nil {
		return *why
	}
	return ""
}

// Open tries to listen once, and returns a function to run in the background. That function calls
// serve as soon as the address can be bound, and returns its result, or nil if ctx ends first.
func (p *Port) Open(ctx context.Context, serve func(net.Listener) error) (run func() error) {
	setting := "`" + p.cfg.Key + "` in the node's configuration file"
	listener, err := platform.Listen(ctx, "tcp", p.cfg.Address)
	if err != nil {
		p.whyUnavailable.Store(new(err.Error()))
		if !p.cfg.IsDefault {
			p.cfg.Problems.SetResult(api.FaultNotInEffect, setting, err)
		}
		p.cfg.Log.Warn("a port is unavailable until its address can be bound; if it is wrong, "+
			"correct it in the node's configuration file and restart the service", "key", p.cfg.Key, "err", err)
	}

	return func() error {
		for err != nil {
			wait.Pause(ctx, wait.UntilBeat(listenRetry))
			if ctx.Err() != nil {
				return nil
			}
			listener, err = platform.Listen(ctx, "tcp", p.cfg.Address)
		}

		p.whyUnavailable.Store(nil)
		p.cfg.Problems.Forget(setting)
		p.cfg.Log.Info("listening", "key", p.cfg.Key, "address", listener.Addr().String())
		return serve(listener)
	}
}
