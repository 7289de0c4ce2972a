package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
)

// floatingAddress is a group's IP address. The kernel removes it automatically if this process
// hangs or dies, or if the group's lease expires.
type floatingAddress struct {
	cfg address.Config
	// manager is nil until the first start or stop. Closing it removes the address, and a probe
	// must leave the address in place.
	manager    *address.Manager
	cancelHold context.CancelFunc
}

func (r *Runner) address(prefix netip.Prefix, device string, may func() bool) resource {
	return &floatingAddress{cfg: address.Config{Host: r.host, Prefix: prefix, Device: device, MayHold: may, Peers: r.peerAddresses, Logger: r.cfg.Log}}
}

func (a *floatingAddress) open() error {
	if a.manager != nil {
		return nil
	}
	m, err := address.New(a.cfg)
	a.manager = m
	return err
}

func (a *floatingAddress) start(context.Context) error {
	if err := a.open(); err != nil {
		return err
	}
	// The address is held until stop, not just until start returns.
	ctx, cancel := context.WithCancel(context.Background())
	if a.cancelHold != nil {
		a.cancelHold()
	}
	a.cancelHold = cancel
	return a.manager.Acquire(ctx)
}

func (a *floatingAddress) stop(context.Context) error {
	if err := a.open(); err != nil {
		return err
	}
	if a.cancelHold != nil {
		a.cancelHold()
		a.cancelHold = nil
	}
	return a.manager.Release()
}

// regainTimeout is how long the manager gets to add an address again. The kernel removes it if this
// process stalls, which is no reason to restart anything.
const regainTimeout = 2 * time.Second

func (a *floatingAddress) check(ctx context.Context) (condition, error) {
	why := errors.New("the address is not assigned to this node")
	if a.manager != nil {
		d := a.manager.Describe()
		for end := time.Now().Add(regainTimeout); !d.Held && a.cancelHold != nil && ctx.Err() == nil && time.Now().Before(end); d = a.manager.Describe() {
			wait.Pause(ctx, stepInterval)
		}
		if d.Held {
			return up, nil
		}
		why = cmp.Or(d.Err, why)
	}
	own, err := platform.OS.Addrs(nil)
	if err != nil {
		return failing, err
	}
	for _, p := range own {
		if p.Addr() == a.cfg.Prefix.Addr() {
			return up, errors.New("the address is assigned to this node, but not by this group")
		}
	}
	return down, why
}

func (a *floatingAddress) close() error {
	if a.manager == nil {
		return nil
	}
	return a.manager.Close()
}

func (*floatingAddress) limit(string) time.Duration { return config.DefaultResourceTimeout }
