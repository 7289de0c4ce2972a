package grouprunner

import (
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

// isStarted reports whether the manager has been told to hold the address.
func (a *floatingAddress) isStarted() bool {
	return a.cancelHold != nil
}

// newAddress returns the resource for a group's IP address. If device is empty, the interface is
// selected by its network. mayHold reports whether the group's lease is still valid.
func (r *Runner) newAddress(prefix netip.Prefix, device string, mayHold func() bool) resource {
	return &floatingAddress{
		cfg: address.Config{
			Host:    r.host,
			Prefix:  prefix,
			Device:  device,
			MayHold: mayHold,
			Peers:   r.peerAddresses,
			Logger:  r.cfg.Log,
		},
	}
}

// open creates the manager on first use.
func (a *floatingAddress) open() error {
	if a.manager != nil {
		return nil
	}
	manager, err := address.New(a.cfg)
	a.manager = manager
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

// check implements resource. An address that another program has added to this machine counts as
// up, but unhealthy.
func (a *floatingAddress) check(ctx context.Context) (condition, error) {
	why := errors.New("the address is not assigned to this node")
	if a.manager != nil {
		status := a.manager.Describe()
		// While the resource is started, the manager gets time to restore a lost address.
		deadline := time.Now().Add(regainTimeout)
		for !status.Held && a.isStarted() {
			if ctx.Err() != nil || !time.Now().Before(deadline) {
				break
			}
			wait.Pause(ctx, stepInterval)
			status = a.manager.Describe()
		}

		if status.Held {
			return up, nil
		}
		if status.Err != nil {
			why = status.Err
		}
	}

	// The group does not hold the address, but something else may have added it to the machine.
	assigned, err := platform.OS.Addrs(nil /* all interfaces */)
	if err != nil {
		return failing, err
	}
	for _, prefix := range assigned {
		if prefix.Addr() == a.cfg.Prefix.Addr() {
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
