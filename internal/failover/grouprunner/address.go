package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// movingAddress is an address of a group. The kernel takes it away by itself when this process
// hangs or dies, or the group's time is up.
type movingAddress struct {
	cfg address.Config
	// manager is nil before the first start or stop: it takes the address off when it is closed,
	// and who only looks must leave it where it is.
	manager *address.Manager
	held    context.CancelFunc
}

func (r *Runner) address(prefix netip.Prefix, may func() bool) resource {
	return &movingAddress{cfg: address.Config{Host: r.host, Prefix: prefix, MayHold: may, Peers: r.peerAddresses, Logger: r.cfg.Log}}
}

func (a *movingAddress) open() error {
	if a.manager != nil {
		return nil
	}
	m, err := address.New(a.cfg)
	a.manager = m
	return err
}

func (a *movingAddress) start(context.Context) error {
	if err := a.open(); err != nil {
		return err
	}
	// It is held until stop, not until the start has ended.
	ctx, cancel := context.WithCancel(context.Background())
	if a.held != nil {
		a.held()
	}
	a.held = cancel
	return a.manager.Acquire(ctx)
}

func (a *movingAddress) stop(context.Context) error {
	if err := a.open(); err != nil {
		return err
	}
	if a.held != nil {
		a.held()
		a.held = nil
	}
	return a.manager.Release()
}

func (a *movingAddress) check(context.Context) (condition, error) {
	why := errors.New("it is not here")
	if a.manager != nil {
		d := a.manager.Describe()
		if d.Held {
			return up, nil
		}
		why = cmp.Or(d.Err, why)
	}
	own, err := address.Own()
	if err != nil {
		return ailing, err
	}
	for _, p := range own {
		if p.Addr() == a.cfg.Prefix.Addr() {
			return up, errors.New("the machine has it, but not from this group")
		}
	}
	return down, why
}

func (a *movingAddress) close() error {
	if a.manager == nil {
		return nil
	}
	return a.manager.Close()
}

func (*movingAddress) limit(string) time.Duration { return config.DefaultResourceTimeout }
